"""Waits that return what they have waited for."""

from collections.abc import Callable
from typing import TypeVar

from .waiting import until

T = TypeVar("T")


def settled(what: str, read: Callable[[], T], is_expected: Callable[[T], object]) -> T:
    """Return the first result of `read` that is as expected. If none is, the error shows the last result."""
    last: list[T] = []

    def is_settled() -> object:
        last[:] = [read()]
        return is_expected(last[0])

    try:
        until(what, is_settled)
    except AssertionError as error:
        raise AssertionError(f"{error}; the last result was {last}") from error
    return last[0]


def error_of(call: Callable[[], object], kind: type[Exception]) -> Exception | None:
    """Return the error of this kind that a call raises, or `None` if it succeeds."""
    try:
        call()
    except kind as error:
        return error
    return None


def until_accepted(what: str, call: Callable[[], object], refusal: type[Exception]) -> None:
    """Wait until a broker no longer refuses a call, for example because it has loaded a partition."""
    settled(what, lambda: error_of(call, refusal), lambda error: error is None)
