"""Overlaps independent blocking requests."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from threading import Thread


def in_background[T](function: Callable[[], T]) -> Future[T]:
    """Call `function` in a daemon thread, so that its requests overlap with the caller's."""
    future: Future[T] = Future()

    def work() -> None:
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)

    Thread(target=work, name="strandline-look", daemon=True).start()
    return future
