"""Polling helpers that return the awaited value."""

from collections.abc import Callable

from .waiting import until


def settled[T](what: str, read: Callable[[], T], is_expected: Callable[[T], object]) -> T:
    """Poll `read` until its result is as expected, and return it. On timeout, the error shows the last result."""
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
    """Return the exception of type `kind` that a call raises, or `None` if the call succeeds."""
    try:
        call()
    except kind as error:
        return error
    return None


def until_accepted(what: str, call: Callable[[], object], refusal: type[Exception]) -> None:
    """Retry a call until it stops raising `refusal`, for example while the broker loads a partition."""
    settled(what, lambda: error_of(call, refusal), lambda error: error is None)
