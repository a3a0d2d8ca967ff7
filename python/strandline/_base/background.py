"""Overlaps independent blocking requests."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from threading import Thread
from typing import TypeVar

_T = TypeVar("_T")


def in_background(ask: Callable[[], _T]) -> Future[_T]:
    """Call `ask` in a daemon thread, so that its requests overlap with the caller's."""
    answer: Future[_T] = Future()

    def work() -> None:
        try:
            answer.set_result(ask())
        except BaseException as error:
            answer.set_exception(error)

    Thread(target=work, name="strandline-look", daemon=True).start()
    return answer
