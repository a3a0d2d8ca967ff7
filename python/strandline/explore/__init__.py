"""Finds where a consumer loses or doubles work, and compares two versions of one on recorded traffic.

The fixtures `kafka_explore` and `kafka_replay` call these functions. This module does not depend on pytest.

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
from strandline.explore._judge import EXPECTATIONS
from strandline.explore._launcher import Launcher
from strandline.explore._report import ExplorationError, Finding, Report, Result
from strandline.explore._rules import Habits, Rules, early_ends
from strandline.explore._run import Run
from strandline.explore._schedule import AT_LINES, KINDS, parse
from strandline.explore._trial import TICK, Trial
from strandline.testing._seeds import fill

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from strandline.explore._judge import Expectation
    from strandline.explore._launcher import Program
    from strandline.explore._schedule import Kind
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
    """Run a program with a fault at each point where it can be interrupted, and report lost and doubled work.

    Each run has a fork of the seeded cluster, an empty folder, and the program in a child process. Its outcome is
    compared with that of three runs without faults.

    Parameters
    ----------
    program : callable or list of str
        A function or coroutine function that takes a `Run`, or nothing. Or a command, in which `{bootstrap_servers}`
        and `{folder}` are replaced. Both get the variables `KAFKA_BOOTSTRAP_SERVERS` and `STRANDLINE_RUN_FOLDER`.
        A parameter with a default gets the `Run` only if it is named `run` or annotated as one.
    seed : callable, optional
        Gets a `Cluster` once, and writes the program's input. A few records are enough. It may be `async def`.
    outcome : callable, optional
        Gets the `Run` after its end, and returns the work that was done, as a list in any order, or as the rows of a
        data frame. By default the keys and values of the committed records in the topics that the program wrote to.
    expect : {"at_least_once", "at_most_once", "exactly_once"}, default "at_least_once"
        The guarantee to check.
    done : callable, optional
        Gets the `Run`, and returns whether the work is done. By default that is when the program's groups have
        committed their inputs to the end.
    reset : callable, optional
        Gets the `Run` before its start, and empties what the program keeps outside `run.folder`.
    schedule : str, optional
        Run only these faults, as a report names them: "stall:billing.py:23#1".
    faults : {1, 2}, default 1
        With 2, pairs of faults follow the single ones.
    kinds : list of str, optional
        The faults to try, of "stall", "hold", "lose", "kill", "kill-after", "zombie", "raise" and "refuse"; by
        default all.
    max_runs : int, default 200
        The largest number of schedules to try.
    repeats : int, default 3
        How often a failed run is repeated. It is a finding if it fails again.
    find_all : bool, default False
        Go on after the first finding.
    allow_stuck : bool, default False
        List stuck runs in the report, but not as findings.
    workers : int, optional
        How many runs go side by side. By default two for each core, from 4 to 8, and one if there is a `reset`.
    timeout : float, str or timedelta, default 15.0
        A run is stuck after this many seconds without progress, or after ten times as long in all.
    trace : list of path-like, optional
        Files and folders of installed packages whose lines are points too. Those of all other files are.
    cluster : Cluster, optional
        A cluster to begin with, which is not changed. It must have one broker, and neither TLS nor users.

    Returns
    -------
    Report
        Its `check()` fails if there is a finding.

    Raises
    ------
    ExplorationError
        If without any fault the program fails, does not finish, does nothing, or does different work each time.
        Also if `outcome` or `done` raises an exception after a fault; the error has the schedule and the story.
    """
    if expect not in EXPECTATIONS:
        raise ValueError(f"expect is {expect!r}: it must be one of {', '.join(EXPECTATIONS)}")
    if faults not in (1, 2):
        raise ValueError(f"faults is {faults!r}: it must be 1, or 2 for pairs")
    if not kinds or any(kind not in KINDS for kind in kinds):
        raise ValueError(f"kinds is {kinds!r}: it must be a list of some of {', '.join(KINDS)}")
    if workers is None:
        workers = 1 if reset else min(max(2 * (os.cpu_count() or 1), 4), 8)
    timeout, trace = convert.seconds("timeout", timeout), convert.paths("trace", trace)
    _check_positive(max_runs=max_runs, repeats=repeats, workers=workers, timeout=timeout)
    _check_plain(outcome=outcome, done=done, reset=reset)
    if not all(map(os.path.exists, trace)):
        raise ValueError(f"trace is {trace!r}: it must be a list of files and folders that exist")
    only = None if schedule is None else parse(schedule)
    if only and not callable(program) and any(fault.kind in AT_LINES for fault in only):
        raise ValueError(f"schedule is {schedule!r}: a command has no lines, so its faults must be at requests")
    chosen = [kind for kind in KINDS if kind in kinds]
    options = Options(outcome, reset, expect, only, faults, chosen, max_runs, repeats, workers, find_all, allow_stuck)
    with ExitStack() as stack:
        folder = _folder(stack)
        launcher = stack.enter_context(closing(Launcher(program, folder / "server", trace)))
        seeded = stack.enter_context(Cluster() if cluster is None else _fork(cluster))
        if seed is not None:
            fill(seeded, seed)
        launcher.wait_ready()
        rules = Rules(timeout, 10 * timeout, done, seeded=offsets.filled_topics(seeded))
        return Explorer(seeded, launcher, folder, rules, options).explore()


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
    """Run two versions of a program on forks of a snapshot, and return what they wrote differently.

    Parameters
    ----------
    snapshot : path-like or Cluster
        A snapshot, or a cluster with one broker, which is not changed.
    old, new : callable or list of str
        The programs, as in `explore`. They run one after the other.
    ignore : str or list of str, optional
        Headers and fields of JSON values that do not count, as in `Cluster.diff`. Timestamps and offsets never count.
    by : {"key", "offset"}, default "key"
        Match the records of each key in their order, or those of each partition. If the records of a key, or those
        without one, are in several partitions or may come from several, "key" matches them in any order.
    topics : str, Topic or list of those, optional
        The topics to compare; by default those that either version wrote to.
    rewind : bool, default True
        First set all groups back to the earliest records. Otherwise they go on at their committed offsets.
    done, reset : callable, optional
        As in `explore`.
    timeout : float, str or timedelta, default 15.0
        How many seconds a program may make no progress.
    config : dict, optional
        The broker's keys for the cluster that starts from a snapshot.

    Returns
    -------
    Differences
        A row for each difference, with the new version's record `here` and the old one's `there`.

    Raises
    ------
    ExplorationError
        If a version fails or does not finish, or neither writes to a topic.
    ValueError
        If one of `topics` does not exist, or neither version writes to any of them.
    """
    timeout, ignored = convert.seconds("timeout", timeout), convert.names("ignore", ignore or ())
    wanted = None if topics is None else convert.topics("topics", topics)
    _check_positive(timeout=timeout)
    if by not in ("key", "offset"):
        raise ValueError(f'by is {by!r}: it must be "key" or "offset"')
    _check_plain(done=done, reset=reset)
    with ExitStack() as stack:
        folder = _folder(stack)
        programs = {"old": old, "new": new}
        launchers = {name: stack.enter_context(closing(Launcher(programs[name], folder / name))) for name in programs}
        if isinstance(snapshot, Cluster):
            recorded = stack.enter_context(_fork(snapshot))
        else:
            recorded = Cluster(from_snapshot=convert.path("snapshot", snapshot), schema_registry=True, config=config)
            stack.enter_context(recorded)
        if rewind:
            offsets.rewind(recorded.admin())
        rules = Rules(timeout, math.inf, done, traces=False, seeded=offsets.filled_topics(recorded))
        forks = {name: stack.enter_context(recorded.fork()) for name in programs}
        written: set[str] = set()
        read: set[str] = set()
        for name, launcher in launchers.items():
            launcher.wait_ready()
            with closing(Trial(forks[name], launcher, folder / name, rules, Habits())) as trial:
                if reset is not None:
                    reset(trial.run)
                for _ in trial.play(()):
                    time.sleep(TICK)
            if trial.stuck:
                raise ExplorationError(f"the {name} version does not finish without any fault: {trial.stuck}")
            written.update(trial.traffic.written())
            read.update(trial.traffic.topics().difference(trial.traffic.written()))
            for reason in early_ends(f"the {name} version", rules, [trial]):
                warnings.warn(f"the replay may be incomplete: {reason}", stacklevel=2)
        if not written:
            raise ExplorationError(
                "neither version has written to a topic, so there is nothing to compare: "
                "the snapshot must have records that their groups have left to read"
            )
        existing = {name for fork in forks.values() for name in fork.admin().list_topics()}
        compared = comparison.chosen(wanted, written, existing)
        return comparison.differences(forks["new"], forks["old"], compared, ignored, by, recorded, read)


def _check_positive(**values: float) -> None:
    for name, value in values.items():
        if not value > 0:
            raise ValueError(f"{name} is {value!r}: it must be more than 0")


def _check_plain(**functions: object) -> None:
    for name, function in functions.items():
        if inspect.iscoroutinefunction(function):
            raise TypeError(f"{name} is a coroutine function: it must be a plain function, which may call asyncio.run")


def _folder(stack: ExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="strandline-", ignore_cleanup_errors=True)))


def _fork(cluster: Cluster) -> Cluster:
    protocol = cluster.client_config(style="librdkafka").get("security.protocol", "PLAINTEXT")
    if len(cluster.brokers) != 1 or protocol.upper() != "PLAINTEXT":
        raise ValueError(
            f"the cluster has {len(cluster.brokers)} brokers and uses {protocol}: "
            "it must have one broker, and neither TLS nor users"
        )
    return cluster.fork()
