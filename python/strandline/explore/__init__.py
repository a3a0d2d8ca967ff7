"""Crash testing and replay testing for Kafka applications.

`explore` finds the crash points at which a consumer loses or duplicates work. `replay` compares two
versions of a program on recorded traffic. They back the `kafka_explore` and `kafka_replay`
fixtures, but do not depend on pytest.

Examples
--------
>>> import strandline as sl
>>> from strandline.explore import explore
>>> def seed(cluster: sl.Cluster) -> None:
...     with cluster.producer() as producer:
...         producer.send("orders", "tea")
>>> report = explore(["./billing", "{bootstrap_servers}"], seed=seed)  # doctest: +SKIP
"""

from __future__ import annotations

import inspect
import math
import os
import tempfile
import time
import warnings
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from strandline._base.arguments import convert
from strandline._strandline import Cluster
from strandline.explore import _comparison as comparison, _offsets as offsets
from strandline.explore._explorer import Explorer, Options
from strandline.explore._launcher import Launcher
from strandline.explore._report import ExplorationError, Finding, Report, Result
from strandline.explore._rules import BaselineProfile, Rules, early_ends
from strandline.explore._run import Run
from strandline.explore._schedule import AT_LINES, KINDS, parse
from strandline.explore._trial import TICK, Trial
from strandline.explore._verdicts import EXPECTATIONS
from strandline.testing._seeds import fill

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from strandline.explore._launcher import Program
    from strandline.explore._schedule import Kind
    from strandline.explore._verdicts import Expectation
    from strandline.results import Differences
    from strandline.typing import Duration, Names, PathName, Paths, Settings, Topics

__all__ = ["ExplorationError", "Finding", "Report", "Result", "Run", "explore", "replay"]


def explore(
    program: Program,
    *,
    seed: Callable[[Cluster], object] | None = None,
    outcome: Callable[[Run], Iterable[object]] | None = None,
    expect: Expectation = "at_least_once",
    done: Callable[[Run], object] | None = None,
    reset: Callable[[Run], object] | None = None,
    schedule: str | None = None,
    faults: int = 1,
    kinds: Sequence[Kind] = KINDS,
    max_runs: int = 200,
    repeats: int = 3,
    find_all: bool = False,
    allow_stuck: bool = False,
    workers: int | None = None,
    timeout: Duration = 15.0,
    trace: Paths = (),
    cluster: Cluster | None = None,
) -> Report:
    """Inject a fault at each of a program's crash points, and report lost or duplicated work.

    Each run executes the program in a child process, with its own fork of the seeded cluster and an
    empty directory. The outcome is compared with a baseline from three fault-free runs.

    Parameters
    ----------
    program : callable or list of str
        Program to test. A function or coroutine function can take a `Run` or no arguments. A parameter
        with a default value receives the `Run` only if it is named `run` or annotated as `Run`.

        A list is run as a command, with `{bootstrap_servers}` and `{folder}` substituted. Either kind
        of program can also read the `KAFKA_BOOTSTRAP_SERVERS` and `STRANDLINE_RUN_FOLDER` environment
        variables.
    seed : callable, optional
        Function or coroutine function that receives a `Cluster` and writes the program's input. It runs
        once. A few records are enough.
    outcome : callable, optional
        Function that receives the finished `Run` and returns the completed work, as a list or DataFrame
        in any order. Defaults to the keys and values of the committed records in the program's output
        topics.
    expect : {"at_least_once", "at_most_once", "exactly_once"}, default "at_least_once"
        Delivery guarantee to check.
    done : callable, optional
        Function that receives the `Run` and returns whether the program has finished its work. By
        default, the work is finished once the program's groups have committed all their input.
    reset : callable, optional
        Function that receives the `Run` before it starts and clears any state that the program keeps
        outside `run.folder`.
    schedule : str, optional
        Run only this fault schedule, copied from a report, such as `"stall:billing.py:23#1"`.
    faults : {1, 2}, default 1
        Maximum number of faults per run. With 2, pairs are tested after single faults.
    kinds : list of str, optional
        Kinds of faults to inject: `"stall"`, `"hold"`, `"lose"`, `"kill"`, `"kill-after"`, `"zombie"`,
        `"raise"` and `"refuse"`. Defaults to all.
    max_runs : int, default 200
        Maximum number of schedules to test.
    repeats : int, default 3
        Number of times to repeat a failed run. A failure counts as a finding only if it recurs.
    find_all : bool, default False
        Continue after the first finding.
    allow_stuck : bool, default False
        Report stuck runs without counting them as findings.
    workers : int, optional
        Number of concurrent runs. Defaults to two per CPU core (at least 4 and at most 8), or 1 if
        `reset` is given.
    timeout : float, str or timedelta, default 15.0
        Seconds without progress after which a run is considered stuck. The total run time is limited to
        ten times this value.
    trace : path-like or list of path-like, optional
        Files or directories of installed packages in which to inject faults. Code outside installed
        packages is always traced.
    cluster : Cluster, optional
        Cluster to fork as the starting state. It is not modified, and must have a single broker without
        TLS or authentication.

    Returns
    -------
    Report
        The results. Call `check()` to raise an `AssertionError` if there are findings.

    Raises
    ------
    ExplorationError
        If the program fails, hangs, does nothing or is nondeterministic even without faults. Also
        raised if `outcome` or `done` fails after a fault, in which case the message includes the
        schedule and the sequence of events.
    """
    if expect not in EXPECTATIONS:
        raise ValueError(f"expect is {expect!r}: it must be one of {', '.join(EXPECTATIONS)}")
    if faults not in (1, 2):
        raise ValueError(f"faults is {faults!r}: it must be 1, or 2 for pairs")
    if not kinds or any(kind not in KINDS for kind in kinds):
        raise ValueError(f"kinds is {kinds!r}: it must be a list of values from {', '.join(KINDS)}")

    if workers is None:
        # With `reset`, the program keeps state outside its run's directory, which concurrent runs would share.
        workers = 1 if reset else min(max(2 * (os.cpu_count() or 1), 4), 8)
    timeout = convert.seconds("timeout", timeout)
    trace = convert.paths("trace", trace)
    _check_positive(max_runs=max_runs, repeats=repeats, workers=workers, timeout=timeout)
    _check_synchronous(outcome=outcome, done=done, reset=reset)
    if not all(map(os.path.exists, trace)):
        raise ValueError(f"trace is {trace!r}: it must be a list of existing files and directories")

    fixed_schedule = None if schedule is None else parse(schedule)
    if fixed_schedule and not callable(program) and any(fault.kind in AT_LINES for fault in fixed_schedule):
        raise ValueError(f"schedule is {schedule!r}: a command is not traced, so it supports only request faults")

    # `KINDS` is in search order, whatever the order of the argument.
    selected_kinds = [kind for kind in KINDS if kind in kinds]
    options = Options(
        outcome=outcome,
        reset=reset,
        expect=expect,
        schedule=fixed_schedule,
        faults=faults,
        kinds=selected_kinds,
        max_runs=max_runs,
        repeats=repeats,
        workers=workers,
        find_all=find_all,
        allow_stuck=allow_stuck,
    )

    with ExitStack() as stack:
        directory = _temp_directory(stack)
        launcher = stack.enter_context(closing(Launcher(program, directory / "server", trace)))
        seeded = stack.enter_context(Cluster() if cluster is None else _fork(cluster))
        if seed is not None:
            fill(seeded, seed)

        launcher.wait_ready()
        rules = Rules(
            stall_timeout=timeout, total_timeout=10 * timeout, done=done, seeded_topics=offsets.filled_topics(seeded)
        )
        return Explorer(seeded, launcher, directory, rules, options).explore()


def replay(
    snapshot: PathName | Cluster,
    old: Program,
    new: Program,
    *,
    ignore: Names = (),
    by: Literal["key", "offset"] = "key",
    topics: Topics | None = None,
    rewind: bool = True,
    done: Callable[[Run], object] | None = None,
    reset: Callable[[Run], object] | None = None,
    timeout: Duration = 15.0,
    config: Settings | None = None,
) -> Differences:
    """Run two versions of a program on forks of a snapshot, and compare their output.

    Parameters
    ----------
    snapshot : path-like or Cluster
        Snapshot or single-broker cluster that holds the input. It is not modified.
    old : callable or list of str
        Baseline version: a function that takes a `Run` or no arguments, or a command in which
        `{bootstrap_servers}` and `{folder}` are substituted.
    new : callable or list of str
        Version under test, in either form. It runs after `old` has finished.
    ignore : str or list of str, optional
        Headers (`"header:trace"`) and JSON fields (`"card.number"`) to ignore. Timestamps and offsets
        are always ignored.
    by : {"key", "offset"}, default "key"
        Whether to pair records in order within each key or within each partition. With `"key"`, order is
        ignored for any key whose records span several output partitions or may come from several input
        partitions. Records without a key are treated as one key.
    topics : str, Topic or list of str or Topic, optional
        Topics to compare. Defaults to those that either version wrote to.
    rewind : bool, default True
        Reset all groups to the earliest offsets first. If `False`, they resume from their committed
        offsets.
    done : callable, optional
        Function that receives the `Run` and returns whether the program has finished its work. By
        default, the work is finished once the program's groups have committed all their input.
    reset : callable, optional
        Function that receives the `Run` before it starts and clears any state that the program keeps
        outside `run.folder`.
    timeout : float, str or timedelta, default 15.0
        Seconds without progress after which a program is considered stuck.
    config : dict or path-like, optional
        Broker configuration for the cluster restored from the snapshot.

    Returns
    -------
    Differences
        One row per difference, with the new version's output in `here` and the old version's in
        `there`.

    Raises
    ------
    ExplorationError
        If either version fails or hangs, or neither writes any records.
    ValueError
        If one of `topics` does not exist, or neither version writes to any of them.
    """
    timeout = convert.seconds("timeout", timeout)
    ignored = convert.names("ignore", ignore or ())
    selected_topics = None if topics is None else convert.topics("topics", topics)
    _check_positive(timeout=timeout)
    if by not in ("key", "offset"):
        raise ValueError(f'by is {by!r}: it must be "key" or "offset"')
    _check_synchronous(done=done, reset=reset)

    with ExitStack() as stack:
        directory = _temp_directory(stack)
        programs = {"old": old, "new": new}
        launchers = {
            name: stack.enter_context(closing(Launcher(programs[name], directory / name))) for name in programs
        }

        if isinstance(snapshot, Cluster):
            recorded = stack.enter_context(_fork(snapshot))
        else:
            recorded = Cluster(from_snapshot=convert.path("snapshot", snapshot), schema_registry=True, config=config)
            stack.enter_context(recorded)
        if rewind:
            offsets.rewind(recorded.admin())

        rules = Rules(
            stall_timeout=timeout,
            total_timeout=math.inf,
            done=done,
            is_traced=False,
            seeded_topics=offsets.filled_topics(recorded),
        )
        forks = {name: stack.enter_context(recorded.fork()) for name in programs}
        written_topics: set[str] = set()
        read_topics: set[str] = set()
        for name, launcher in launchers.items():
            launcher.wait_ready()
            with closing(Trial(forks[name], launcher, directory / name, rules, BaselineProfile())) as trial:
                if reset is not None:
                    reset(trial.run)
                for _ in trial.play(schedule=()):
                    time.sleep(TICK)
            if trial.stuck_reason:
                raise ExplorationError(f"the {name} version does not finish even without faults: {trial.stuck_reason}")

            written_topics.update(trial.traffic.written())
            read_topics.update(trial.traffic.topics().difference(trial.traffic.written()))
            for reason in early_ends(f"the {name} version", rules, [trial]):
                warnings.warn(f"the replay may be incomplete: {reason}", stacklevel=2)

        if not written_topics:
            raise ExplorationError(
                "neither version has written to a topic, so there is nothing to compare: the snapshot must contain "
                "records that their consumer groups have not read yet"
            )

        existing = {name for fork in forks.values() for name in fork.admin().list_topics()}
        compared = comparison.chosen(selected_topics, written_topics, existing)
        return comparison.differences(forks["new"], forks["old"], compared, ignored, by, recorded, read_topics)


def _check_positive(**values: float) -> None:
    for name, value in values.items():
        if not value > 0:
            raise ValueError(f"{name} is {value!r}: it must be greater than 0")


def _check_synchronous(**functions: object) -> None:
    for name, function in functions.items():
        if inspect.iscoroutinefunction(function):
            raise TypeError(f"{name} is a coroutine function: it must be a plain function, which may call asyncio.run")


def _temp_directory(stack: ExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="strandline-", ignore_cleanup_errors=True)))


def _fork(cluster: Cluster) -> Cluster:
    protocol = cluster.client_config(style="librdkafka").get("security.protocol", "PLAINTEXT")
    if len(cluster.brokers) != 1 or protocol.upper() != "PLAINTEXT":
        raise ValueError(
            f"the cluster has {len(cluster.brokers)} brokers and uses {protocol}: "
            "it must have one broker, and neither TLS nor users"
        )
    return cluster.fork()
