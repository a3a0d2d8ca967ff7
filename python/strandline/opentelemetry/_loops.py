"""Keeps each message's span current during the body of a `for` or `async for` loop."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from strandline.opentelemetry._coroutine import ObservedCoroutine

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._strandline import Message
    from strandline.opentelemetry._spans import ActiveSpan, Spans

#: Whether a traced loop is calling the consumer, whose `__next__` must then not record a second span.
IS_IN_LOOP: ContextVar[bool] = ContextVar("strandline_traced_loop", default=False)


class LoopSpan:
    """The span of a loop's current message. The last span ends when the loop drops its iterator."""

    def __init__(self, spans: Spans) -> None:
        """Start without a span."""
        self._spans = spans
        self._active: ActiveSpan | None = None

    def switch(self, message: Message | None) -> None:
        """End the current span, and start one for `message`."""
        active, self._active = self._active, None
        if active is not None:
            active.end()
        if message is not None:
            self._active = self._spans.start_process(message)

    def __del__(self) -> None:
        """End the last span."""
        self.switch(None)


class _ConsumerLoop:
    """Wraps a consumer's native iterator."""

    def __init__(self, spans: Spans, native: Any) -> None:
        self._spans = spans
        self._native = native
        self._span = LoopSpan(spans)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._native, name)


def _advance(span: LoopSpan, step: Callable[[Any], Any], native: Any) -> Any:
    span.switch(None)
    token = IS_IN_LOOP.set(True)
    try:
        return step(native)
    finally:
        IS_IN_LOOP.reset(token)


class TracedLoop(_ConsumerLoop):
    """The iterator of a `Consumer`."""

    def __iter__(self) -> TracedLoop:
        """Return an iterator for one loop, so that the end of that loop can be detected."""
        return TracedLoop(self._spans, iter(self._native))

    def __next__(self) -> Message:
        """Return the next message, and start its span."""
        span = self._span
        message: Message = _advance(span, next, self._native)
        # The native iterator detects an interrupt by being dropped, so a traceback must not keep it alive.
        del self
        span.switch(message)
        return message


class TracedAsyncLoop(_ConsumerLoop):
    """The iterator of an `AsyncConsumer`."""

    def __aiter__(self) -> TracedAsyncLoop:
        """Return an iterator for one loop, so that the end of that loop can be detected."""
        return TracedAsyncLoop(self._spans, aiter(self._native))

    def __anext__(self) -> ObservedCoroutine:
        """Return the next message, and start its span."""
        span = self._span
        return ObservedCoroutine(_advance(span, anext, self._native), lambda message, _error: span.switch(message))
