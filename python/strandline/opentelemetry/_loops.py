"""Keeps each message's span current during the body of a `for` or `async for` loop."""

from __future__ import annotations

import weakref
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any

from opentelemetry import context

from strandline.opentelemetry._active import open_spans
from strandline.opentelemetry._coroutine import ObservedCoroutine
from strandline.opentelemetry._errors import guarded
from strandline.opentelemetry._generators import running_async_generators

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._strandline import Message
    from strandline.opentelemetry._active import ActiveSpan
    from strandline.opentelemetry._attributes import ClientIdentity
    from strandline.opentelemetry._spans import Spans

#: The `id` of the consumer that a traced loop is calling, whose own methods must then not record a second span.
CALLED_CONSUMER: ContextVar[int | None] = ContextVar("strandline_called_consumer", default=None)


class LoopSpan:
    """The span of a loop's current message. The last span ends when the loop drops its iterator."""

    def __init__(self, spans: Spans, client: ClientIdentity, source: LoopSpan | None = None) -> None:
        """Start without a span. `source` belongs to the stored iterator that this loop advances, if any."""
        self._active: ActiveSpan | None = None
        self._spans = spans
        self._client = client
        self._source = source
        self._initial_context = context.get_current()
        self._generators: list[weakref.ref[object]] = []

    def derive(self) -> LoopSpan:
        """Return the span of another loop over this loop's iterator."""
        return LoopSpan(self._spans, self._client, self)

    def end_with_generators(self) -> None:
        """End the span as soon as the application drops an async generator that contains the loop."""
        # A strong reference to `self` would form a cycle, and so delay `__del__`.
        on_drop = partial(_end_loop_span, weakref.ref(self))
        with guarded():
            self._generators = [weakref.ref(generator, on_drop) for generator in running_async_generators()]

    def switch(self, message: Message | None) -> None:
        """End the current span, and start one for `message`."""
        if self._source is not None:
            self._source.switch(None)
        self.end()

        if message is not None:
            # A message inherits nothing from another loop's message, unless that loop encloses this one.
            ambient = self._initial_context if open_spans() else context.get_current()
            self._active = self._spans.start_process(self._client, message, ambient)

    def end(self) -> None:
        """End the current span."""
        active = self._active
        self._active = None
        if active is not None:
            active.end_iteration()

    def __del__(self) -> None:
        """End the last span."""
        self.end()


def _end_loop_span(reference: weakref.ref[LoopSpan], _generator: object) -> None:
    if (span := reference()) is not None:
        span.end()


class _ConsumerLoop:
    """Wraps a consumer's native iterator."""

    def __init__(self, native: Any, consumer_id: int, span: LoopSpan) -> None:
        self._native = native
        self._consumer_id = consumer_id
        self._span = span

    def __getattr__(self, name: str) -> Any:
        return getattr(self._native, name)


def _call_untraced(method: Callable[[Any], Any], native: Any, consumer_id: int) -> Any:
    """Call a method of a native iterator, which forwards the call to its consumer."""
    token = CALLED_CONSUMER.set(consumer_id)
    try:
        return method(native)
    finally:
        CALLED_CONSUMER.reset(token)


class TracedLoop(_ConsumerLoop):
    """The iterator of a `Consumer`."""

    def __iter__(self) -> TracedLoop:
        """Return an iterator for one loop, so that the end of that loop can be detected."""
        native = _call_untraced(iter, self._native, self._consumer_id)
        return TracedLoop(native, self._consumer_id, self._span.derive())

    def __next__(self) -> Message:
        """Return the next message, and start its span."""
        span = self._span
        span.switch(None)
        message: Message = _call_untraced(next, self._native, self._consumer_id)
        # The native iterator detects an interrupt by being dropped, so a traceback must not keep it alive.
        del self
        span.switch(message)
        return message


class TracedAsyncLoop(_ConsumerLoop):
    """The iterator of an `AsyncConsumer`."""

    def __aiter__(self) -> TracedAsyncLoop:
        """Return an iterator for one loop, so that the end of that loop can be detected."""
        native = _call_untraced(aiter, self._native, self._consumer_id)
        span = self._span.derive()
        span.end_with_generators()
        return TracedAsyncLoop(native, self._consumer_id, span)

    def __anext__(self) -> ObservedCoroutine:
        """Return the next message, and start its span."""
        span = self._span
        span.switch(None)
        next_message = _call_untraced(anext, self._native, self._consumer_id)
        return ObservedCoroutine(next_message, lambda message, _error: span.switch(message))
