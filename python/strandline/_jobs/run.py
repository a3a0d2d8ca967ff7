"""Runs a job in a background thread, and displays its progress in notebooks."""

from __future__ import annotations

import atexit
import html
import logging
import math
import sys
import threading
from typing import TYPE_CHECKING, Any

from strandline._base.arguments import convert
from strandline._base.clock import monotonic
from strandline._jobs.display import html_table
from strandline._jobs.status import JobStatus
from strandline.errors import ClosedError, ClusterFailedError, CorruptMessageError, KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Self

    from strandline._base.clients import Connected
    from strandline._jobs.identity import JobId
    from strandline._jobs.runner import BaseRunner
    from strandline.typing import Duration

LOG = logging.getLogger("strandline")
# Active runs in this process, keyed by cluster address and job ID.
_RUNNING: dict[tuple[str, JobId], Run[Any]] = {}
# Refresh interval of the notebook display, in seconds.
REFRESH = 1.0
# How long to wait for a stopping job before interrupting its micro-batch, in seconds.
INTERRUPT_DELAY = 3.0


def running_here(client: Connected, job: JobId) -> Run[Any] | None:
    """Return the job's active background run in this process, if any."""
    return _RUNNING.get((client.bootstrap_servers, job))


def halt(runs: Iterable[Run[Any]], timeout: float = math.inf) -> None:
    """Stop these runs concurrently, and wait for them to end for up to `timeout` seconds in total."""
    remaining_runs = list(runs)
    for run in remaining_runs:
        run._runner.stopping.set()

    deadline = monotonic() + timeout
    while True:
        interrupt_at = min(monotonic() + INTERRUPT_DELAY, deadline)
        for run in remaining_runs:
            run._ended.wait(interrupt_at - monotonic())
        remaining_runs = [run for run in remaining_runs if run.running]
        if not remaining_runs or monotonic() >= deadline:
            return

        for run in remaining_runs:
            # This run has not noticed the stop request yet, so interrupt whatever it is executing.
            run._runner.interrupt()


@atexit.register
def _stop_all() -> None:
    halt(_RUNNING.values(), 10)


class Run[StatusT: JobStatus]:
    """A job running in a background thread, as returned by `start`.

    The job runs until you call `stop()` or leave the ``with`` block. If the job fails, every method raises its error. A
    notebook displays the job's newest rows, throughput and lag, and keeps them current.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster:
    ...     with cluster.producer() as producer:
    ...         _ = producer.send("orders", {"item": "tea"})
    ...     inputs = {"orders": sl.rows("orders")}
    ...     copy = cluster.pipeline("copy", "FROM orders", inputs=inputs, output="copies")
    ...     with copy.start() as run:
    ...         run.catch_up(timeout=30).written
    1
    """

    __module__ = "strandline"

    def __init__(self, runner: BaseRunner[StatusT], is_cancelled: Callable[[], object] = bool) -> None:
        """Start the thread, and wait until the job saves its start position or fails, or the wait is cancelled."""
        self._runner = runner
        self._key = (runner.client.bootstrap_servers, runner.job)
        self._error: BaseException | None = None
        self._ended = threading.Event()
        # The latest throughput sample, for the display.
        self._sampled_at = monotonic()
        self._sampled_rows = 0
        self._rows_per_second = 0.0

        _RUNNING[self._key] = self
        threading.Thread(target=self._run, name=f"strandline-{runner.kind}-{runner.name}", daemon=True).start()
        try:
            while not runner.begun.wait(0.1) and not is_cancelled():
                pass
        except BaseException:
            runner.stopping.set()
            raise

    def _run(self) -> None:
        """Run the job in its background thread, and keep its error for the caller."""
        try:
            self._runner.run()
        except BaseException as error:  # status, wait and stop raise it
            was_closed = isinstance(error, ClosedError) and not isinstance(error, ClusterFailedError)
            if was_closed and not self._runner.has_query_failed:
                LOG.info("%s has stopped because its cluster was closed", self._runner.title)
            else:
                self._error = error
                LOG.error("%s has stopped: %s", self._runner.title, error)
        finally:
            if _RUNNING.get(self._key) is self:
                del _RUNNING[self._key]
            self._ended.set()
            # Unblock a caller that is still waiting for the job to start.
            self._runner.begun.set()

    @property
    def running(self) -> bool:
        """Whether the job is still running."""
        return not self._ended.is_set()

    def status(self) -> StatusT:
        """Return the job's row counts and current lag, or raise the error that ended it.

        Returns
        -------
        JobStatus
            `lag` is `None` while an input is unreachable. After the run, it is the last value that the job saw.
        """
        if self._error is not None:
            raise self._error
        return self._measured_status()

    def _measured_status(self) -> StatusT:
        has_positions = bool(self._runner.positions)
        lag = self._runner.measure_lag() if self.running else None
        status = self._runner.status
        if (blockage := self._runner.blockage) is not None and status.waits_for is None:
            status = status._with(waits_for=blockage.reason)
        was_measured = has_positions and self.running
        return status._with(lag=lag) if lag is not None or was_measured else status

    def catch_up(self, timeout: Duration | None = None) -> StatusT:
        """Block until the output reflects every input record that was acknowledged before this call.

        Upstream jobs running in this process catch up first. Rows in a pipeline's open windows stay pending.

        Parameters
        ----------
        timeout : float, str or timedelta, optional
            The maximum time to wait. By default there is no limit.

        Returns
        -------
        JobStatus
            The status after catching up.

        Raises
        ------
        TimeoutError
            If the job has not caught up in time. It keeps running.
        JobError
            If the job fails or is stopped first, or an upstream job is in the "failed" or "lost" state.
        """
        from concurrent.futures import Future, wait

        from strandline._jobs import upstream

        seconds = None if timeout is None else convert.seconds("timeout", timeout)
        runner = self._runner
        cancelled = threading.Event()
        result: Future[None] = Future()

        def work() -> None:
            try:
                for run in self._runs_in_dependency_order(set()):
                    run._catch_up(cancelled)
                upstream.check_inputs(runner.client, runner.job, runner.describe().inputs, must_be_current=True)
                result.set_result(None)
            except BaseException as error:  # the caller raises it
                result.set_exception(error)

        # A thread keeps the timeout accurate while a request to an unreachable broker blocks.
        threading.Thread(target=work, name="strandline-catch-up", daemon=True).start()
        try:
            if not wait([result], seconds).done:
                cause = runner.health.error or runner.blockage or runner.status.waits_for
                state = runner.state if cause is None else f"{runner.state}: {cause}"
                raise TimeoutError(f"{runner.title} did not catch up within {seconds:g} s ({state})")
        finally:
            cancelled.set()

        result.result()
        return self.status()

    def _runs_in_dependency_order(self, visited: set[Run[Any]]) -> list[Run[Any]]:
        """Return the runs in this process that feed this one, in dependency order, followed by this one."""
        visited.add(self)
        inputs = self._runner.describe().inputs
        ordered = []
        for (address, _), run in list(_RUNNING.items()):
            if address == self._key[0] and run not in visited and any(map(run._runner.writes, inputs)):
                ordered += run._runs_in_dependency_order(visited)
        return [*ordered, self]

    def _catch_up(self, cancelled: threading.Event) -> None:
        """Wait until this job has caught up, retrying transient errors. Raise if it stops or `cancelled` is set."""
        from concurrent.futures import CancelledError

        from strandline._jobs.health import RETRY

        def pause(seconds: float) -> None:
            if cancelled.wait(seconds):
                raise CancelledError
            if not self.running:
                raise self._error or self._runner.job.error(f"{self._runner.title} is stopped, so it cannot catch up")

        # Fail immediately if the job has already stopped.
        pause(0)
        while True:
            try:
                return self._runner.catch_up(pause)
            except KafkaError as error:
                if not error.retriable or isinstance(error, CorruptMessageError):
                    raise
                pause(RETRY)

    def wait(self, timeout: Duration | None = None) -> StatusT:
        """Block until the job ends.

        Parameters
        ----------
        timeout : float, str or timedelta, optional
            The maximum time to wait. By default there is no limit.

        Returns
        -------
        JobStatus
            The current status. Check `running` to see whether the job has ended.
        """
        self._ended.wait(None if timeout is None else convert.seconds("timeout", timeout))
        return self.status()

    def stop(self) -> StatusT:
        """Stop the job after its current micro-batch. Open windows stay open for the next run.

        Returns
        -------
        JobStatus
            The final status.
        """
        halt([self])
        return self.status()

    def __enter__(self) -> Self:
        """Return this run."""
        return self

    def __exit__(self, *exception: object) -> None:
        """Stop the job."""
        self.stop()

    def __repr__(self) -> str:
        """Show the state and the counts."""
        status = self._measured_status()
        self._sample_throughput(status.read)

        state = f"{self._rows_per_second:,.0f} rows/s" if self.running else "stopped"
        if self._runner.state == "retrying":
            state = f"retrying: {self._runner.health.error}"
        if self._error is not None:
            state = f"failed: {self._error}"

        counts = status._summary()
        if status.waits_for and self.running:
            counts += f"; waits for {status.waits_for}"
        return f"{self._runner.kind.capitalize()} {self._runner.name!r}: {state}; {counts}"

    def _sample_throughput(self, rows_read: int) -> None:
        now = monotonic()
        elapsed = now - self._sampled_at
        if elapsed >= REFRESH / 2:
            self._sampled_at = now
            self._rows_per_second = (rows_read - self._sampled_rows) / elapsed
            self._sampled_rows = rows_read

    def _repr_html_(self) -> str:
        page = f"<p>{html.escape(repr(self))}</p>"
        if (newest := self._runner.newest) is not None:
            page += html_table(newest)
        return page

    def _ipython_display_(self) -> None:
        def bundle() -> dict[str, str]:
            return {"text/html": self._repr_html_(), "text/plain": repr(self)}

        def refresh() -> None:
            while not self._ended.wait(REFRESH):
                shown.update(bundle(), raw=True)
            shown.update(bundle(), raw=True)

        shown = sys.modules["IPython.display"].display(bundle(), raw=True, display_id=True)
        threading.Thread(target=refresh, name="strandline-display", daemon=True).start()
