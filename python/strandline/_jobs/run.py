"""A job that runs in a thread, and how a notebook shows it."""

from __future__ import annotations

import atexit
import html
import logging
import math
import sys
import threading
from typing import TYPE_CHECKING, Any, Generic

from strandline._base.arguments import convert
from strandline._base.clock import monotonic
from strandline._jobs.display import html_table
from strandline._jobs.runner import StatusT
from strandline.errors import ClosedError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from typing_extensions import Self

    from strandline._base.clients import Connected
    from strandline._jobs.identity import JobId
    from strandline._jobs.runner import BaseRunner
    from strandline.typing import Duration

LOG = logging.getLogger("strandline")
# The jobs that run in this process, by the address of their cluster.
_RUNNING: dict[tuple[str, JobId], Run[Any]] = {}
# How often a display is updated, in seconds.
REFRESH = 1.0
# How long a job that is stopped may wait within its step, in seconds.
PATIENCE = 3.0


def running_here(client: Connected, job: JobId) -> Run[Any] | None:
    """Return the run of a job that this process has started, if it has not ended."""
    return _RUNNING.get((client.bootstrap_servers, job))


def halt(runs: Iterable[Run[Any]], timeout: float = math.inf) -> None:
    """Stop these runs at once, and wait until all have ended, or for `timeout` seconds in all."""
    stopped = list(runs)
    for run in stopped:
        run._runner.stopping.set()
    deadline = monotonic() + timeout
    while True:
        interrupt_at = min(monotonic() + PATIENCE, deadline)
        for run in stopped:
            run._ended.wait(interrupt_at - monotonic())
        stopped = [run for run in stopped if run.running]
        if not stopped or monotonic() >= deadline:
            return
        for run in stopped:
            run._runner.interrupt()


@atexit.register
def _stop_all() -> None:
    halt(_RUNNING.values(), 10)


class Run(Generic[StatusT]):
    """A job that runs in a thread; created by the method `start` of the job. `LivePipeline` is another name for it.

    A notebook shows its newest rows, rate, lag and rejected rows, and keeps them up to date. It runs until `stop()`,
    the end of its ``with`` block, or an error, which `status`, `wait` and `stop` raise.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster:
    ...     with cluster.producer() as producer:
    ...         _ = producer.send("orders", {"item": "tea"})
    ...     inputs = {"orders": sl.rows("orders")}
    ...     copy = cluster.pipeline("copy", "FROM orders", inputs=inputs, output="copies")
    ...     with copy.start() as run:
    ...         run.running
    True
    """

    __module__ = "strandline"

    def __init__(self, runner: BaseRunner[StatusT], is_cancelled: Callable[[], object] = bool) -> None:
        """Start the thread, and wait until the job has saved its start or has failed, or the wait is cancelled."""
        self._runner = runner
        self._key = (runner.client.bootstrap_servers, runner.job)
        self._error: BaseException | None = None
        self._ended = threading.Event()
        self._last = (monotonic(), 0, 0.0)
        _RUNNING[self._key] = self
        threading.Thread(target=self._run, name=f"strandline-{runner.kind}-{runner.name}", daemon=True).start()
        try:
            while not runner.begun.wait(0.1) and not is_cancelled():
                pass
        except BaseException:
            runner.stopping.set()
            raise

    def _run(self) -> None:
        try:
            self._runner.run()
        except BaseException as error:  # status, wait and stop raise it
            if isinstance(error, ClosedError) and not self._runner.has_query_failed:
                LOG.info("%s has stopped with its cluster", self._runner.title)
            else:
                self._error = error
                LOG.error("%s has stopped: %s", self._runner.title, error)
        finally:
            if _RUNNING.get(self._key) is self:
                del _RUNNING[self._key]
            self._ended.set()
            self._runner.begun.set()

    @property
    def running(self) -> bool:
        """Whether it has not ended yet."""
        return not self._ended.is_set()

    def status(self) -> StatusT:
        """Return its counts and its lag, or raise the error that has ended it."""
        if self._error is not None:
            raise self._error
        return self._runner.status

    def wait(self, timeout: Duration | None = None) -> StatusT:
        """Wait until it has ended, at most `timeout` seconds, and return `status()`."""
        self._ended.wait(None if timeout is None else convert.seconds("timeout", timeout))
        return self.status()

    def stop(self) -> StatusT:
        """End it after its current step, and return `status()`. Open windows stay open for the next run."""
        halt([self])
        return self.status()

    def __enter__(self) -> Self:
        """Return the job itself."""
        return self

    def __exit__(self, *exception: object) -> None:
        """Stop it."""
        self.stop()

    def __repr__(self) -> str:
        """Show the state and the counts."""
        status, now = self._runner.status, monotonic()
        if now - self._last[0] >= REFRESH / 2:
            self._last = (now, status.read, (status.read - self._last[1]) / (now - self._last[0]))
        state = f"{self._last[2]:,.0f} rows/s" if self.running else "stopped"
        state = state if self._error is None else f"failed: {self._error}"
        counts = status._summary()
        counts += f"; waits for {status.waits_for}" if status.waits_for and self.running else ""
        return f"{self._runner.kind.capitalize()} {self._runner.name!r}: {state}; {counts}"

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
