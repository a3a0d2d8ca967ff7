"""`strandline run FILE.py`: runs the jobs that a file defines, as a service."""

from __future__ import annotations

import argparse
import logging
import os
import runpy
import signal
import sys
import threading
import traceback
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from strandline._jobs.job import BaseJob
from strandline._jobs.run import LOG, Run, halt
from strandline.errors import JobError, KafkaError

# How long a stop by a signal may take for all jobs together, in seconds. Supervisors kill a process after 30.
DEADLINE = 25.0
# The name after `strandline_pipeline_`, the field of the status, the type and the text of each metric.
METRICS = [
    ("rows_read_total", "read", "counter", "Rows that were read."),
    ("rows_written_total", "written", "counter", "Rows that were committed to the output."),
    ("rows_rejected_total", "rejected", "counter", "Rows that were sent to the topic or table of rejected rows."),
    ("rows_waiting", "waiting", "gauge", "Rows in open windows."),
    ("lag", "lag", "gauge", "Offsets that are not read yet; for a capture, bytes of WAL."),
    ("wal_bytes", "wal_bytes", "gauge", "Bytes of WAL that the slot of a capture keeps on the server's disk."),
]


def metrics(running: dict[str, Run[Any]]) -> str:
    """Return the metrics in Prometheus' format."""
    lines = []
    for name, field, kind, text in METRICS:
        name = f"strandline_pipeline_{name}"
        values = {it: getattr(live._runner.status, field, None) for it, live in running.items()}
        samples = [f'{name}{{pipeline="{it}"}} {value}' for it, value in values.items() if value is not None]
        if samples or field != "wal_bytes":
            lines += [f"# HELP {name} {text}", f"# TYPE {name} {kind}", *samples]
    return "\n".join(lines) + "\n"


class _Server(ThreadingHTTPServer):
    running: dict[str, Run[Any]]


class _Handler(BaseHTTPRequestHandler):
    server: _Server

    def do_GET(self) -> None:
        if self.path != "/metrics":
            return self.send_error(404, "the metrics are at /metrics")
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.end_headers()
        self.wfile.write(metrics(dict(self.server.running)).encode())
        return None

    def log_message(self, *_: object) -> None:
        """Log no request."""


def _serve(address: str, running: dict[str, Run[Any]]) -> None:
    host, _, port = address.rpartition(":")
    server = _Server((host or "127.0.0.1", int(port)), _Handler)
    server.running = running
    print(f"metrics: http://{host or '127.0.0.1'}:{server.server_port}/metrics", flush=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def main(arguments: list[str]) -> int:
    """Run the command, and return its exit code."""
    description = "Run the jobs in the variables of a file: pipelines, views, exports, sinks, captures and mirrors."
    parser = argparse.ArgumentParser("strandline run", description=description)
    parser.add_argument("file", type=Path, metavar="FILE.py")
    until = "catch up and end, instead of waiting for SIGTERM; end also closes the open windows"
    parser.add_argument("--until", choices=["latest", "end"], help=until)
    parser.add_argument("--metrics", metavar="[HOST:]PORT", help="serve Prometheus' metrics; by default on 127.0.0.1")
    given = parser.parse_args(arguments)
    if not given.file.is_file():
        parser.error(f"there is no file {given.file}")
    if given.metrics and (given.until or not given.metrics.rpartition(":")[2].isdigit()):
        parser.error("--metrics must be PORT or HOST:PORT, and cannot be combined with --until")
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    sys.path.insert(0, str(given.file.resolve().parent))
    found: dict[str, BaseJob[Any]] = {}
    for value in runpy.run_path(str(given.file)).values():
        items = value.values() if type(value) is dict else value if type(value) in (list, tuple) else [value]
        for it in (it for it in items if isinstance(it, BaseJob)):
            if (other := found.setdefault(it.name, it)) is not it:
                kind = it._kind if it._kind == other._kind else "job"
                parser.error(f"{given.file} has two {kind}s named {it.name!r}: rename one")
    if not found:
        advice = (
            "assign the result of client.pipeline(...), view(...), export(...), sink(...) or capture(...) to a variable"
        )
        parser.error(f"{given.file} has no pipeline: {advice}")
    try:
        found = _in_order(found)
        _create_links(list(found.values()))
        if given.until:
            for name, job in found.items():
                print(f"{name}: {job.run(until=given.until)}")
        else:
            _follow(found, given.metrics)
    except (JobError, KafkaError, OSError) as error:
        print(f"strandline: {error}", file=sys.stderr)
        return 1
    except Exception:
        traceback.print_exc()
        return 1
    return 0


def _in_order(jobs: dict[str, BaseJob[Any]]) -> dict[str, BaseJob[Any]]:
    """Put each job after those whose topics it reads, so that `--until` leaves nothing between them."""
    waiting, ordered = list(jobs.values()), {}
    while waiting:
        free = (it for it in waiting if not any(of is not it and any(map(of._writes, it._reads())) for of in waiting))
        first = next(free, waiting[0])
        waiting.remove(first)
        ordered[first.name] = first
    return ordered


def _create_links(jobs: list[BaseJob[Any]]) -> None:
    """Create the outputs that other jobs read, because pipelines that read each other would wait for ever."""
    for job in jobs:
        job._create_outputs({topic for it in jobs if it is not job for topic in it._reads()})


def _end_process(signals: list[int]) -> None:
    """End the process as a kill does, which each job survives, because a step may wait for brokers that are down."""
    try:
        LOG.warning("ending %g s after the signal: the next run repeats the steps that are not committed", DEADLINE)
    finally:
        os._exit(128 + signals[0])


def _follow(jobs: dict[str, BaseJob[Any]], address: str | None) -> None:
    """Run jobs until a signal arrives, or one of them fails."""
    signals: list[int] = []
    deadline = threading.Timer(DEADLINE, _end_process, [signals])
    deadline.daemon = True

    def on_signal(number: int, _frame: object) -> None:
        signals.append(number)
        if len(signals) == 1:
            deadline.start()

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, on_signal)
    running: dict[str, Run[Any]] = {}
    if address:
        _serve(address, running)
    try:
        # Readers first: one that starts at "latest" would miss what the others write before that.
        for name, job in reversed(jobs.items()):
            job._stop_earlier()
            running[name] = Run(job._new_runner(None), lambda: signals)
        print(f"running: {', '.join(jobs)}", flush=True)
        while not signals and all(live.running for live in running.values()):
            next(iter(running.values())).wait(0.1)
    finally:
        halt(running.values())
        deadline.cancel()
        if not signals:
            for harm in filter(None, (live._runner.left_behind() for live in running.values())):
                print(f"strandline: all jobs of the file have stopped, and {harm}", file=sys.stderr)
    for live in running.values():
        live.status()
