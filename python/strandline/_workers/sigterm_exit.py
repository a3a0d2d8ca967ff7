"""Runs the exit hooks when SIGTERM is about to terminate a worker, because the signal itself would skip them."""

from __future__ import annotations

import _thread
import atexit
import os
import signal
import sys
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from strandline._strandline import _at_exit
from strandline._workers.control import LOG, _SigtermHandler

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._workers.control import Control

# Time allowed for the application's `atexit` hooks, in seconds.
HOOKS_TIMEOUT = 5.0


@contextmanager
def exit_hooks_after_sigterm(control: Control) -> Iterator[None]:
    """Close all clients and run the `atexit` hooks, if SIGTERM will terminate the process after the block."""
    try:
        yield
    finally:
        # Only the last loop that is running under the handler shuts the process down.
        handler: object = signal.getsignal(signal.SIGTERM)
        # The default SIGTERM action does not terminate PID 1 in a container.
        if (
            isinstance(handler, _SigtermHandler)
            and handler.has_received_sigterm
            and handler.controls == [control]
            and os.getpid() != 1
        ):
            handler.wait_for_threads()
            # Producers flush first, so that a hook that hangs cannot lose the output of committed messages.
            _at_exit()
            _run_hooks_and_terminate()


def _run_hooks_and_terminate() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _thread.start_new_thread(_terminate_after_timeout, ())
    try:
        atexit._run_exitfuncs()
        for stream in (sys.stdout, sys.stderr):
            with suppress(AttributeError, OSError, ValueError):
                stream.flush()
    finally:
        signal.raise_signal(signal.SIGTERM)


def _terminate_after_timeout() -> None:
    time.sleep(HOOKS_TIMEOUT)
    try:
        LOG.warning("exiting after SIGTERM, although the atexit hooks have not finished within %g s", HOOKS_TIMEOUT)
    finally:
        os.kill(os.getpid(), signal.SIGTERM)
