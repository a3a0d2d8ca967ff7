"""`strandline run FILE.py`: runs the jobs that a file defines, as a service."""

from __future__ import annotations

import argparse
import logging
import math
import os
import runpy
import signal
import sys
import threading
import time
import traceback
from pathlib import Path
from typing import Any, Literal, Protocol, runtime_checkable

from strandline._base.arguments import convert
from strandline._base.clock import monotonic
from strandline._jobs import monitoring
from strandline._jobs.job import BaseJob
from strandline._jobs.run import LOG, Run, halt
from strandline._jobs.supervisor import Supervisor
from strandline._jobs.watchdog import STALL_TIMEOUT
from strandline.errors import JobError, KafkaError

# Total time allowed for stopping all jobs after a signal, in seconds. Process supervisors typically kill after 30.
DEADLINE = 25.0
# With --keep-going, how long one job's startup may delay the next job's, in seconds.
_MAX_STARTUP_WAIT = 10.0


@runtime_checkable
class _CheckedJob(Protocol):
    """A job that has a batching check: a pipeline."""

    def _with_check(self, check: bool) -> BaseJob[Any]: ...


def _stall_timeout(text: str) -> float:
    try:
        seconds: float = convert.duration("the timeout", float(text) if text.replace(".", "").isdigit() else text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if seconds < 1:
        raise argparse.ArgumentTypeError(f"the timeout is {text}: expected at least 1s")
    return seconds


def _parser() -> argparse.ArgumentParser:
    description = "Run the pipelines, views, exports, captures, sinks and mirrors that a Python file defines."
    parser = argparse.ArgumentParser("strandline run", description=description)
    parser.add_argument("file", type=Path, metavar="FILE.py", help="a file that assigns jobs to variables")
    parser.add_argument("--until", choices=["latest", "end"], help="catch up and exit; end also closes open windows")
    keep_going = "when a job fails, keep the others running and restart it with backoff (no restart with --until)"
    parser.add_argument("--keep-going", action="store_true", help=keep_going)
    parser.add_argument("--no-check", action="store_true", help="skip the batching check of pipelines, as check=False")
    parser.add_argument("--metrics", metavar="[HOST:]PORT", help="serve /metrics and /healthz (default host 127.0.0.1)")
    stall = "fail /healthz when a job makes no progress for this long (default 5m)"
    parser.add_argument("--stall-timeout", type=_stall_timeout, default=STALL_TIMEOUT, metavar="DURATION", help=stall)
    return parser


def _load(file: Path, parser: argparse.ArgumentParser) -> dict[str, BaseJob[Any]]:
    """Run a file, and return the jobs in its variables, lists and dicts."""
    sys.path.insert(0, str(file.resolve().parent))
    values: list[object] = []
    for value in runpy.run_path(str(file)).values():
        if type(value) is dict:
            values += value.values()
        elif type(value) in (list, tuple):
            values += value
        else:
            values.append(value)

    jobs: dict[str, BaseJob[Any]] = {}
    for job in values:
        if isinstance(job, BaseJob) and (other := jobs.setdefault(job.name, job)) is not job:
            kind = job._kind if job._kind == other._kind else "job"
            parser.error(f"{file} has two {kind}s named {job.name!r}: rename one")
    if not jobs:
        factories = "client.pipeline(...), view(...), export(...), sink(...) or capture(...)"
        parser.error(f"{file} defines no job: assign the result of {factories} to a variable")
    return jobs


def main(arguments: list[str]) -> int:
    """Run the command, and return its exit code."""
    parser = _parser()
    options = parser.parse_args(arguments)
    if not options.file.is_file():
        parser.error(f"file {options.file} not found")
    if options.metrics and (options.until or not options.metrics.rpartition(":")[2].isdigit()):
        parser.error("--metrics must be PORT or HOST:PORT, and cannot be combined with --until")

    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    jobs = _load(options.file, parser)
    if options.no_check:
        jobs = {
            name: job._with_check(check=False) if isinstance(job, _CheckedJob) else job for name, job in jobs.items()
        }

    try:
        jobs = _in_order(jobs)
        _create_links(list(jobs.values()), keep_going=options.keep_going)
        if options.until:
            return _run_once(jobs, options.until, keep_going=options.keep_going)
        _follow(jobs, options.metrics, keep_going=options.keep_going, stall_timeout=options.stall_timeout)
    except Exception as error:
        _print_error(error)
        return 1
    return 0


def _print_error(error: Exception) -> None:
    if isinstance(error, JobError | KafkaError | OSError):
        print(f"strandline: {error}", file=sys.stderr)
    else:
        traceback.print_exception(error)


def _run_once(jobs: dict[str, BaseJob[Any]], until: Literal["latest", "end"], *, keep_going: bool) -> int:
    exit_code = 0
    for name, job in jobs.items():
        try:
            print(f"{name}: {job._run(until, creates_topic_on_failure=True)}")
        except Exception as error:
            if not keep_going:
                raise
            print(f"{name}: failed")
            _print_error(error)
            exit_code = 1
    return exit_code


def _upstream_jobs(jobs: dict[str, BaseJob[Any]]) -> dict[str, set[str]]:
    """Return, for each job, the other jobs that write its inputs."""
    upstream = {}
    for name, job in jobs.items():
        inputs = job._reads()
        inputs |= {source[len("views.") :] for source in inputs if source.lower().startswith("views.")}
        upstream[name] = {other for other, writer in jobs.items() if any(map(writer._writes, inputs))} - {name}
    return upstream


def _in_order(jobs: dict[str, BaseJob[Any]]) -> dict[str, BaseJob[Any]]:
    """Sort jobs so that each follows its upstream jobs, which lets `--until` finish with no lag between them."""
    upstream = _upstream_jobs(jobs)
    pending = list(jobs)
    ordered = {}
    while pending:
        name = next((name for name in pending if upstream[name].isdisjoint(pending)), pending[0])
        pending.remove(name)
        ordered[name] = jobs[name]
    return ordered


def _create_links(jobs: list[BaseJob[Any]], *, keep_going: bool = False) -> None:
    """Create the outputs that other jobs read. Otherwise, pipelines that feed each other would wait forever."""
    inputs = {job.name: job._reads() for job in jobs}
    for job in jobs:
        read_by_others = [topics for name, topics in inputs.items() if name != job.name]
        try:
            job._create_outputs(set().union(*read_by_others))
        except (JobError, KafkaError) as error:
            if not keep_going:
                raise
            LOG.warning("could not create the outputs of job %r: %s", job.name, error)


def _end_process(signals: list[int]) -> None:
    """Exit immediately, because a micro-batch may be blocked on brokers that are down. Jobs recover as after a kill."""
    try:
        LOG.warning("exiting %g s after the signal: the next run repeats any uncommitted micro-batches", DEADLINE)
    finally:
        os._exit(128 + signals[0])


def _catch_signals(signals: list[int]) -> threading.Timer:
    """Append each SIGINT and SIGTERM to `signals`. The first starts the returned timer, which ends the process."""
    deadline = threading.Timer(DEADLINE, _end_process, [signals])
    deadline.daemon = True

    def on_signal(number: int, _frame: object) -> None:
        signals.append(number)
        if len(signals) == 1:
            deadline.start()

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, on_signal)
    return deadline


def _follow(jobs: dict[str, BaseJob[Any]], address: str | None, *, keep_going: bool, stall_timeout: float) -> None:
    """Run jobs until a signal arrives or any job ends. With `keep_going`, run until no job is left to restart."""
    started_at = monotonic()
    signals: list[int] = []
    # Received signals are appended to `signals`. The first starts the timer, which ends the process if it expires.
    shutdown_timer = _catch_signals(signals)
    supervisors: dict[str, Supervisor] = {}

    def runs() -> dict[str, Run[Any]]:
        return {name: supervisor.run for name, supervisor in list(supervisors.items())}

    def start(job: BaseJob[Any], *, has_upstream: bool) -> None:
        startup_deadline = monotonic() + (_MAX_STARTUP_WAIT if keep_going else math.inf)
        supervisor = Supervisor(job, started_at, has_upstream=has_upstream, stall_timeout=stall_timeout)
        # The health check must include a job that hangs during startup.
        supervisors[job.name] = supervisor
        while not supervisor.run._runner.begun.wait(0.1) and not signals and monotonic() < startup_deadline:
            pass

    def should_continue() -> bool:
        if not keep_going:
            return all(run.running for run in runs().values())
        for supervisor in supervisors.values():
            if not signals:
                supervisor.check()
        return not all(supervisor.is_done for supervisor in supervisors.values())

    if address:
        print(f"metrics: {monitoring.serve(address, runs)}/metrics", flush=True)

    try:
        # Start downstream jobs first. Otherwise, a job that starts at "latest" would miss its upstream job's first
        # records.
        for name, upstream in reversed(_upstream_jobs(jobs).items()):
            start(jobs[name], has_upstream=bool(upstream))
        print(f"running: {', '.join(jobs)}", flush=True)

        while not signals and should_continue():
            time.sleep(0.1)
    finally:
        halt(runs().values())
        shutdown_timer.cancel()
        if not signals:
            for consequence in filter(None, (run._runner.left_behind() for run in runs().values())):
                print(f"strandline: all jobs in the file have stopped, and {consequence}", file=sys.stderr)

    # `status` raises a failed job's error. With `keep_going`, a shutdown by signal is always a success.
    if not (keep_going and signals):
        for run in runs().values():
            run.status()
