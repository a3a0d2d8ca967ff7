"""A job that runs in a thread, and how a notebook shows it."""

from __future__ import annotations

import atexit
import html
import logging
import math
import sys
import threading
from typing import TYPE_CHECKING, Any

from strandline._arguments import convert
from strandline._clock import monotonic
from strandline.errors import ClosedError

if TYPE_CHECKING:
    from collections.abc import Callable

    from typing_extensions import Self

    from strandline._pipelines.job import BaseRunner
    from strandline._pipelines.specs import PipelineStatus
    from strandline.typing import Duration

LOG = logging.getLogger("strandline")
# The jobs that run in this process, by cluster, kind and name.
_RUNNING: dict[tuple[str, str, str], LivePipeline] = {}
# How often a display is updated, in seconds.
REFRESH = 1.0
# How long a job that is stopped may wait within its step, in seconds.
PATIENCE = 3.0


def stop_earlier(client: Any, kind: str, name: str) -> None:
    """Stop the job of this name that this process has started before, as when a notebook's cell runs again."""
    if (earlier := _RUNNING.get((client.bootstrap_servers, kind, name))) is not None:
        earlier._halt()


@atexit.register
def _stop_all() -> None:
    for live in list(_RUNNING.values()):
        live._halt(10)


class LivePipeline:
    """A pipeline, a sink, a capture or a mirror that runs in a thread; created by their method `start`.

    A notebook shows its newest rows, rate, lag and rejected rows, and keeps them up to date. It runs until `stop()`,
    the end of its ``with`` block, or an error, which `status`, `wait` and `stop` raise.
    """

    __module__ = "strandline"

    def __init__(self, runner: BaseRunner, is_cancelled: Callable[[], object] = bool) -> None:
        """Start the thread, and wait until the job has saved its start or has failed, or the wait is cancelled."""
        self._runner = runner
        self._key = (runner.client.bootstrap_servers, runner.kind, runner.name)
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

    def _halt(self, timeout: float | None = None) -> None:
        self._runner.stopping.set()
        deadline = monotonic() + (math.inf if timeout is None else timeout)
        while not self._ended.wait(min(PATIENCE, deadline - monotonic())) and monotonic() < deadline:
            self._runner.interrupt()

    @property
    def running(self) -> bool:
        """Whether it has not ended yet."""
        return not self._ended.is_set()

    def status(self) -> PipelineStatus:
        """Return its counts and its lag, or raise the error that has ended it."""
        if self._error is not None:
            raise self._error
        return self._runner.status

    def wait(self, timeout: Duration | None = None) -> PipelineStatus:
        """Wait until it has ended, at most `timeout` seconds, and return `status()`."""
        self._ended.wait(None if timeout is None else convert.seconds("timeout", timeout))
        return self.status()

    def stop(self) -> PipelineStatus:
        """End it after its current step, and return `status()`. Open windows stay open for the next run."""
        self._halt()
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
        counts = f"{status.read:,} read, {status.written:,} written, {status.rejected:,} rejected, lag {status.lag:,}"
        counts += f", {status.waiting:,} waiting in open windows" if status.waiting else ""
        counts += "" if status.wal_bytes is None else f" bytes, the slot holds {status.wal_bytes:,} bytes of WAL"
        counts += f"; waits for {status.waits_for}" if status.waits_for and self.running else ""
        return f"{self._runner.kind.capitalize()} {self._runner.name!r}: {state}; {counts}"

    def _repr_html_(self) -> str:
        def row(tag: str, cells: Any) -> str:
            return "<tr>" + "".join(f"<{tag}>{html.escape(f'{cell!s:.80}')}</{tag}>" for cell in cells) + "</tr>"

        page = f"<p>{html.escape(repr(self))}</p>"
        if (newest := self._runner.newest) is not None:
            from strandline._pipelines.store import printable

            rows = "".join(row("td", values.values()) for values in printable(newest))
            page += f"<table>{row('th', newest.column_names)}{rows}</table>"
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
