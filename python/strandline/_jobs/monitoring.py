"""The `/metrics` and `/healthz` endpoints of `strandline run`. Errors may quote data, so neither includes them."""

from __future__ import annotations

import threading
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._base import prometheus
from strandline._base.clock import monotonic
from strandline._jobs.health import STATES, UNHEALTHY
from strandline._jobs.runner import LAG_TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from strandline._jobs.run import Run

# Progress metrics, as (name suffix after `strandline_pipeline_`, status field, metric type, help text).
_PROGRESS = [
    ("rows_read_total", "read", "counter", "Rows read."),
    ("rows_written_total", "written", "counter", "Rows committed to the output."),
    ("rows_rejected_total", "rejected", "counter", "Rows sent to the topic or table of rejected rows."),
    ("rows_waiting", "waiting", "gauge", "Rows in open windows."),
    ("lag", "lag", "gauge", "Unprocessed records; WAL bytes for a capture."),
    ("wal_bytes", "wal_bytes", "gauge", "WAL bytes retained by a capture's replication slot."),
]


def _state(run: Run[Any]) -> str:
    return "lost" if run.running and run._runner.publisher.is_cluster_unreachable else run._runner.state


def _progress(runs: Mapping[str, Run[Any]]) -> dict[str, dict[str, int]]:
    """Return each job's counters, plus any gauges that can be measured within `LAG_TIMEOUT`."""
    values: dict[str, dict[str, int]] = {}

    def measure(name: str) -> None:
        values[name].update(runs[name]._runner.gauges())

    threads = []
    for name, run in runs.items():
        status = run._runner.status
        fields = [field for field in ("read", "written", "rejected", "waiting") if hasattr(status, field)]
        values[name] = {field: getattr(status, field) for field in fields}
        # Another process may be advancing a stopped job, so this run's positions say nothing about it.
        if run._runner.state != "stopped":
            thread = threading.Thread(target=measure, args=[name], name="strandline-metrics", daemon=True)
            thread.start()
            threads.append(thread)

    deadline = monotonic() + LAG_TIMEOUT
    for thread in threads:
        thread.join(deadline - monotonic())
    return values


def metrics(runs: Mapping[str, Run[Any]]) -> str:
    """Return the metrics of these runs in the Prometheus text format."""
    return "".join([*_progress_metrics(runs), *_health_metrics(runs)])


def _progress_metrics(runs: Mapping[str, Run[Any]]) -> list[str]:
    page = []
    progress = _progress(runs)
    for suffix, field, kind, help_text in _PROGRESS:
        samples = [({"pipeline": name}, values[field]) for name, values in progress.items() if field in values]
        if samples or field != "wal_bytes":
            page.append(prometheus.metric(f"strandline_pipeline_{suffix}", kind, help_text, samples))
    return page


def _health_metrics(runs: Mapping[str, Run[Any]]) -> list[str]:
    states = []
    stalls = []
    ages = []
    errors = []
    for name, run in runs.items():
        # Prometheus reserves the label `job` for the scrape target.
        labels = {"name": name, "kind": run._runner.kind}
        current = _state(run)
        states += [(labels | {"state": state}, int(state == current)) for state in STATES]
        stalls.append((labels, int(run._runner.is_stalled)))
        errors.append((labels, run._runner.health.error_count))
        if (last_success := run._runner.health.last_success) is not None:
            ages.append((labels, round(monotonic() - last_success, 3)))

    return [
        prometheus.metric("strandline_job_state", "gauge", "1 for the job's current state, otherwise 0.", states),
        prometheus.metric("strandline_job_stalled", "gauge", "1 if the job is blocked beyond its timeout.", stalls),
        prometheus.metric("strandline_job_seconds_since_success", "gauge", "Time since the last success.", ages),
        prometheus.metric("strandline_job_errors_total", "counter", "Failed attempts and runs.", errors),
    ]


class HealthResponse(NamedTuple):
    """The response of `/healthz`."""

    status: HTTPStatus
    body: str


def health(runs: Mapping[str, Run[Any]]) -> HealthResponse:
    """Return the status code and the body of `/healthz`."""
    states = {name: _state(run) for name, run in sorted(runs.items())}
    stalled = {name for name, run in runs.items() if run._runner.is_stalled}
    lines = "".join(f"{name}: {state}{' (stalled)' if name in stalled else ''}\n" for name, state in states.items())
    if not states or stalled or any(state in UNHEALTHY for state in states.values()):
        return HealthResponse(HTTPStatus.SERVICE_UNAVAILABLE, f"unhealthy\n{lines}")
    return HealthResponse(HTTPStatus.OK, f"ok\n{lines}")


def serve(address: str, current_runs: Callable[[], Mapping[str, Run[Any]]]) -> str:
    """Serve both endpoints at `[HOST:]PORT` in a background thread, and return the base URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            path = self.path.partition("?")[0]
            if path == "/metrics":
                self._respond(HTTPStatus.OK, metrics(current_runs()), prometheus.CONTENT_TYPE)
            elif path == "/healthz":
                self._respond(*health(current_runs()), "text/plain; charset=utf-8")
            else:
                self.send_error(HTTPStatus.NOT_FOUND, "the endpoints are /metrics and /healthz")

        def _respond(self, status: HTTPStatus, body: str, content_type: str) -> None:
            self.send_response(status)
            self.send_header("Content-Type", content_type)
            self.end_headers()
            self.wfile.write(body.encode())

        def log_message(self, *_: object) -> None:
            """Do not log requests."""

    host, _, port = address.rpartition(":")
    host = host or "127.0.0.1"
    server = ThreadingHTTPServer((host, int(port)), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://{host}:{server.server_port}"
