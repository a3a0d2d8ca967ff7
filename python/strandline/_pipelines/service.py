"""`strandline run FILE.py`: runs the pipelines that a file defines, as a service."""

from __future__ import annotations

import argparse
import logging
import runpy
import signal
import sys
import threading
import traceback
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import TYPE_CHECKING

from strandline._pipelines.specs import PipelineError
from strandline.errors import KafkaError
from strandline.pipeline import Pipeline

if TYPE_CHECKING:
    from strandline._pipelines.live import LivePipeline

# The name after `strandline_pipeline_`, the field of the status, the type and the text of each metric.
METRICS = [
    ("rows_read_total", "read", "counter", "Rows that were read."),
    ("rows_written_total", "written", "counter", "Rows that were committed to the output."),
    ("rows_rejected_total", "rejected", "counter", "Rows that were sent to the topic of rejected rows."),
    ("rows_waiting", "waiting", "gauge", "Rows in open windows."),
    ("lag", "lag", "gauge", "Offsets that are not read yet."),
]


def metrics(running: dict[str, LivePipeline]) -> str:
    """Return the metrics in Prometheus' format."""
    lines = []
    for name, field, kind, text in METRICS:
        name = f"strandline_pipeline_{name}"
        lines += [f"# HELP {name} {text}", f"# TYPE {name} {kind}"]
        lines += [f'{name}{{pipeline="{it}"}} {getattr(live._runner.status, field)}' for it, live in running.items()]
    return "\n".join(lines) + "\n"


class _Server(ThreadingHTTPServer):
    running: dict[str, LivePipeline]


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


def _serve(address: str, running: dict[str, LivePipeline]) -> None:
    host, _, port = address.rpartition(":")
    server = _Server((host or "127.0.0.1", int(port)), _Handler)
    server.running = running
    print(f"metrics: http://{host or '127.0.0.1'}:{server.server_port}/metrics", flush=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def main(arguments: list[str]) -> int:
    """Run the command, and return its exit code."""
    parser = argparse.ArgumentParser("strandline run", description="Run the pipelines in the variables of a file.")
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
    found: dict[str, Pipeline] = {}
    for value in runpy.run_path(str(given.file)).values():
        items = value.values() if type(value) is dict else value if type(value) in (list, tuple) else [value]
        for it in (it for it in items if isinstance(it, Pipeline)):
            if found.setdefault(it.name, it) is not it:
                parser.error(f"{given.file} has two pipelines named {it.name!r}: rename one")
    if not found:
        parser.error(f"{given.file} has no pipeline: assign the result of client.pipeline(...) to a variable")
    try:
        found = _in_order(found)
        _create_links(list(found.values()))
        if given.until:
            for name, pipeline in found.items():
                print(f"{name}: {pipeline.run(until=given.until)}")
        else:
            _follow(found, given.metrics)
    except (PipelineError, KafkaError, OSError) as error:
        print(f"strandline: {error}", file=sys.stderr)
        return 1
    except Exception:
        traceback.print_exc()
        return 1
    return 0


def _reads(pipeline: Pipeline) -> set[str]:
    return {it.topic for it in pipeline._spec.rows.values()} | {it.topic for it in pipeline._spec.tables.values()}


def _in_order(pipelines: dict[str, Pipeline]) -> dict[str, Pipeline]:
    """Put each pipeline after those whose output it reads, so that `--until` leaves nothing between them."""
    waiting, ordered = list(pipelines.values()), {}
    while waiting:
        free = (it for it in waiting if not any(of is not it and of._spec.output in _reads(it) for of in waiting))
        first = next(free, waiting[0])
        waiting.remove(first)
        ordered[first.name] = first
    return ordered


def _create_links(pipelines: list[Pipeline]) -> None:
    """Create the outputs that other pipelines read, because pipelines that read each other would wait for ever."""
    from strandline._pipelines.store import Store

    for pipeline in pipelines:
        read = {topic for it in pipelines if it is not pipeline for topic in _reads(it)}
        if (output := pipeline._spec.output) is not None and output in read:
            with closing(Store(pipeline._spec, pipeline._client)) as store:
                store.create(output)


def _follow(pipelines: dict[str, Pipeline], address: str | None) -> None:
    """Run pipelines until a signal arrives, or one of them fails."""
    signals: list[int] = []
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, _frame: signals.append(number))
    running: dict[str, LivePipeline] = {}
    if address:
        _serve(address, running)
    try:
        # Readers first: one that starts at "latest" would miss what the others write before that.
        for name, pipeline in reversed(pipelines.items()):
            running[name] = pipeline.start()
        print(f"running: {', '.join(pipelines)}", flush=True)
        while not signals and all(live.running for live in running.values()):
            next(iter(running.values())).wait(0.1)
    finally:
        for live in running.values():
            live._halt()
    for live in running.values():
        live.status()
