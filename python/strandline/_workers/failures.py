"""Decides what an exception from a handler means: a bad message, an outage or a broken process."""

from __future__ import annotations

import asyncio
from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

from strandline import errors

if TYPE_CHECKING:
    from strandline.typing import ExceptionClasses

# After these errors, the client that raised them cannot be used again.
FATAL_ERRORS = (
    errors.ClosedError,
    errors.FencedInstanceIdError,
    errors.ForkedError,
    errors.ProducerFencedError,
    errors.TransactionalIdAuthorizationFailedError,
)


class FailureKind(Enum):
    """The meaning of a handler's exception."""

    BAD_MESSAGE = "bad message"
    OUTAGE = "outage"
    FATAL = "fatal"
    UNKNOWN = "unknown"
    # `outage.decide` turns some unknown failures into these.
    SUSPECTED_OUTAGE = "suspected outage"
    STUCK = "stuck"


class Failure(NamedTuple):
    """A failed call of a handler."""

    kind: FailureKind
    error: Exception


class FailureClassifier:
    """Applies the `reject_on` and `pause_on` arguments."""

    def __init__(self, reject_on: ExceptionClasses | None, pause_on: ExceptionClasses | None) -> None:
        """Check the arguments."""
        self._kinds_by_class = dict.fromkeys(_exception_classes("reject_on", reject_on), FailureKind.BAD_MESSAGE)
        for exception_class in _exception_classes("pause_on", pause_on):
            if self._kinds_by_class.get(exception_class) is FailureKind.BAD_MESSAGE:
                error_message = f"{exception_class.__name__} is in both reject_on and pause_on: remove it from one"
                raise ValueError(error_message)
            self._kinds_by_class[exception_class] = FailureKind.OUTAGE

    def classify(self, error: BaseException) -> FailureKind:
        """Return the meaning of an exception. If both arguments match it, the more specific class decides."""
        if _is_fatal(error):
            return FailureKind.FATAL
        if is_producer_busy(error):
            return FailureKind.OUTAGE

        for exception_class in type(error).__mro__:
            if exception_class in self._kinds_by_class:
                return self._kinds_by_class[exception_class]
        return FailureKind.UNKNOWN


def is_producer_busy(error: BaseException) -> bool:
    """Return whether a transaction could not begin, because its producer was in another transaction."""
    return _is_marked(error, "_strandline_producer_is_busy")


def _is_fatal(error: BaseException) -> bool:
    """Return whether an exception is a fatal error of our clients, was raised from one, or is a group with one."""
    pending = [error]
    visited_ids = set()
    while pending:
        current = pending.pop()
        if id(current) in visited_ids:
            continue
        visited_ids.add(id(current))

        if isinstance(current, FATAL_ERRORS) or _is_marked(current, "_strandline_is_fatal"):
            return True
        if isinstance(current, BaseExceptionGroup):
            pending.extend(current.exceptions)
        if current.__cause__ is not None:
            pending.append(current.__cause__)
    return False


def _is_marked(error: BaseException, attribute: str) -> bool:
    # `getattr` would run the `__getattr__` of an application's exception.
    return attribute in vars(error)


def _exception_classes(argument: str, value: object) -> list[type[BaseException]]:
    """Convert an argument that has the form of an `except` clause."""
    if value is None:
        return []

    classes = []
    for item in value if isinstance(value, tuple) else (value,):
        if not (isinstance(item, type) and issubclass(item, BaseException)):
            error_message = f"{argument} is {value!r}: it must be an exception class or a tuple of exception classes"
            raise TypeError(error_message)
        if not issubclass(item, Exception | asyncio.CancelledError) and item is not BaseException:
            error_message = f"{argument} names {item.__name__}, which always stops the workers: remove it"
            raise TypeError(error_message)
        classes.append(item)
    return classes
