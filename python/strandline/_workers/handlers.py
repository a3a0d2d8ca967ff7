"""Validates message handlers, and waits for any deferred work that they return.

If a handler's call returned before its body ran, messages would be marked done without being processed.
"""

from __future__ import annotations

import asyncio
import inspect
from concurrent.futures import Future
from functools import partial
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import TYPE_CHECKING, Any

from strandline._strandline import AsyncDelivery, Delivery
from strandline.errors import KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from contextlib import AbstractContextManager


class _Tracing:
    #: Opens the span in which a handler processes a message or a batch. Its second argument is the `_identity()` of the
    #: consumer or queue. Set by `strandline.opentelemetry`.
    span: Callable[[Any, Any], AbstractContextManager[None]] | None = None


TRACING = _Tracing()


class WrongHandler(BaseException):
    """A handler returned work that it did not perform. This stops the loop and does not count as a message failure."""

    def __init__(self, error_message: str) -> None:
        """Wrap the message in the `TypeError` that is raised to the caller."""
        super().__init__(error_message)
        self.error = TypeError(error_message)


_PENDING_TYPES = (Delivery, AsyncDelivery, Future, asyncio.Future)
_NEEDS_LOOP = (
    "threads cannot await it, so call this method on async_queue(...) or async_consumer(...), or use a plain def"
)
_YIELDS = "its body would never run, so it must return instead of yield"


def check(handler: Any, *, is_async: bool, is_batched: bool) -> None:
    """Raise `TypeError` if inspection shows that the handler cannot process a message, or a batch."""
    argument = "list of messages" if is_batched else "message"
    if not callable(handler):
        error_message = f"handler is {handler!r}: it must be a function that takes a {argument}"
        raise TypeError(error_message)

    function = handler
    while isinstance(function, partial):
        function = function.func
    # Check both a plain function and the `__call__` method of a callable object.
    for called in (function, type(function).__call__):
        if inspect.isgeneratorfunction(called) or inspect.isasyncgenfunction(called):
            error_message = f"handler {handler!r} is a generator: {_YIELDS}"
            raise TypeError(error_message)
        if inspect.iscoroutinefunction(called) and not is_async:
            error_message = f"handler {handler!r} is an async def: {_NEEDS_LOOP}"
            raise TypeError(error_message)

    try:
        signature = inspect.signature(handler, follow_wrapped=False)
    except TypeError, ValueError:
        # Some built-in functions have no signature.
        return
    try:
        signature.bind(None)
    except TypeError as error:
        error_message = f"handler {handler!r} cannot be called with one {argument}: {error}"
        raise TypeError(error_message) from None


def traced(handler: Callable[[Any], object], client_identity: object, *, is_async: bool) -> Callable[[Any], object]:
    """Return a handler that runs in the span of its message or batch, or `handler` itself if tracing is off."""
    span = TRACING.span
    if span is None:
        return handler

    def handle(message: Any) -> None:
        with span(message, client_identity):
            wait_for(handler(message))

    async def handle_async(message: Any) -> None:
        with span(message, client_identity):
            await await_for(handler(message))

    return handle_async if is_async else handle


def wait_for(result: object) -> None:
    """Block until any future or delivery that a threaded handler returned has completed."""
    if isinstance(result, Future | Delivery):
        wait_for(result.result())
    elif isinstance(result, list | tuple):
        errors = []
        for pending in _pending_work(result):
            try:
                wait_for(pending)
            except Exception as error:  # the first is raised below
                errors.append(error)
        _raise_first_cause(errors)
    elif inspect.isawaitable(result):
        if isinstance(result, CoroutineType):
            result.close()
        error_message = f"the handler has returned {result!r}: {_NEEDS_LOOP}"
        raise WrongHandler(error_message)
    else:
        _reject_generator(result)


async def await_for(result: object) -> None:
    """Await any future or awaitable that a handler returned in an event loop."""
    if isinstance(result, Future):
        # An asyncio future cannot hold a `StopIteration`, so signal only completion through a separate future.
        ended: Future[None] = Future()
        ended.set_running_or_notify_cancel()
        result.add_done_callback(lambda _: ended.set_result(None))
        try:
            await asyncio.wrap_future(ended)
        finally:
            result.cancel()
        await await_for(result.result())
    elif inspect.isawaitable(result):
        # An `async def` may itself return an awaitable or a future.
        if (returned := await result) is not None:
            await await_for(returned)
    elif isinstance(result, list | tuple):
        errors = []
        for pending in _pending_work(result):
            try:
                await await_for(pending)
            except Exception as error:  # the first is raised below
                errors.append(error)
        _raise_first_cause(errors)
    else:
        _reject_generator(result)


def _pending_work(results: Sequence[object]) -> list[object]:
    """Return the deliveries and futures in a handler's list. All are awaited, so that no failure stays unseen."""
    return [result for result in results if isinstance(result, _PENDING_TYPES)]


def _raise_first_cause(errors: list[Exception]) -> None:
    """Raise the first error, preferring one that another record did not cause."""
    if errors:
        raise min(errors, key=lambda error: isinstance(error, KafkaError) and error.collateral)


def _reject_generator(result: object) -> None:
    if isinstance(result, GeneratorType | AsyncGeneratorType):
        error_message = f"the handler has returned {result!r}: {_YIELDS}"
        raise WrongHandler(error_message)
