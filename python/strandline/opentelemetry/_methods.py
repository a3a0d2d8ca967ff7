"""The traced versions of the clients' methods. Each function here wraps one kind of method."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial, wraps
from typing import Any, NamedTuple

from strandline._base.tracing import IS_UNTRACED
from strandline._strandline import AsyncConsumer, AsyncProducer, Consumer, Delivery, Message, Producer
from strandline.opentelemetry import _attributes as attributes
from strandline.opentelemetry._coroutine import ObservedCoroutine
from strandline.opentelemetry._errors import end_span
from strandline.opentelemetry._loops import CALLED_CONSUMER, LoopSpan, TracedAsyncLoop, TracedLoop
from strandline.opentelemetry._sends import end_if_delivered, end_on_delivery, end_table_send
from strandline.opentelemetry._spans import Spans
from strandline.queue import AsyncQueue, Queue

Method = Callable[..., Any]
type _Receiver = Consumer | AsyncConsumer | Queue | AsyncQueue


class TracedMethod(NamedTuple):
    """A method of a client class, and the function that wraps it."""

    owner: type
    name: str
    wrap: Callable[[Spans, Method], Method]


def traced_methods() -> list[TracedMethod]:
    """Return the methods to trace."""
    return [
        TracedMethod(Producer, "send", _send),
        TracedMethod(AsyncProducer, "send", _send),
        TracedMethod(Delivery, "result", _wait_for_delivery),
        TracedMethod(Delivery, "exception", _wait_for_delivery),
        TracedMethod(Producer, "send_table", _send_table),
        TracedMethod(AsyncProducer, "send_table", _send_table),
        TracedMethod(Consumer, "poll", _receive),
        TracedMethod(AsyncConsumer, "poll", _receive),
        TracedMethod(Consumer, "__next__", _receive),
        TracedMethod(AsyncConsumer, "__anext__", _receive),
        TracedMethod(Queue, "next", _receive),
        TracedMethod(AsyncQueue, "next", _receive),
        TracedMethod(Consumer, "__iter__", _consumer_loop),
        TracedMethod(AsyncConsumer, "__aiter__", _consumer_loop),
        TracedMethod(Queue, "__iter__", _queue_loop),
        TracedMethod(AsyncQueue, "__aiter__", _queue_loop),
    ]


def _send(spans: Spans, original: Method) -> Method:
    """Wrap `Producer.send`, so that each record gets a span that ends with its delivery."""

    @wraps(original)
    def send(
        self: Producer | AsyncProducer,
        topic: object,
        value: object = None,
        key: object = None,
        partition: object = None,
        timestamp: object = None,
        headers: object = None,
        **options: object,
    ) -> Any:
        if IS_UNTRACED.get():
            return original(self, topic, value, key, partition, timestamp, headers, **options)

        record = attributes.of_record(topic, partition, key, value)
        span, headers = spans.start_send(self._identity(), record, headers)
        try:
            delivery = original(self, topic, value, key, partition, timestamp, headers, **options)
        except BaseException as error:
            end_span(span, error)
            raise
        end_on_delivery(span, delivery)
        return delivery

    return send


def _wait_for_delivery(_spans: Spans, original: Method) -> Method:
    # The delivery's callback runs in another thread, possibly after this method has returned.
    @wraps(original)
    def wait(self: Delivery, *arguments: object, **options: object) -> Any:
        try:
            return original(self, *arguments, **options)
        finally:
            end_if_delivered(self)

    return wait


def _call_observed(call: Callable[[], Any], on_end: Callable[[Any, BaseException | None], None], is_async: bool) -> Any:
    """Call a method, and pass its result or exception to `on_end`. An asyncio method's result is awaited first."""
    try:
        result = call()
    except BaseException as error:
        on_end(None, error)
        raise

    if is_async:
        return ObservedCoroutine(result, on_end)
    on_end(result, None)
    return result


def _send_table(spans: Spans, original: Method) -> Method:
    @wraps(original)
    def send_table(self: Producer | AsyncProducer, topic: object, data: object, **options: object) -> Any:
        call = partial(original, self, topic, data, **options)
        if IS_UNTRACED.get():
            return call()

        span = spans.start_table_send(self._identity(), topic)
        return _call_observed(call, partial(end_table_send, span), isinstance(self, AsyncProducer))

    return send_table


def _receive(spans: Spans, original: Method) -> Method:
    """Wrap a method that returns messages, so that it records a span for received messages or an error."""

    @wraps(original)
    def receive(self: _Receiver, *arguments: object, **options: object) -> Any:
        # A traced loop that is calling this consumer records its own span.
        if CALLED_CONSUMER.get() == id(self) or IS_UNTRACED.get():
            return original(self, *arguments, **options)

        client = self._native._identity() if isinstance(self, Queue | AsyncQueue) else self._identity()
        started_at = time.time_ns()

        def record(received: Message | list[Message] | None, error: BaseException | None) -> None:
            if isinstance(received, Message):
                spans.record_receive(client, received, started_at)
            elif received:
                # Copy the list, because iterating over it would tell the consumer that its messages were processed.
                spans.record_receive(client, received[:], started_at)
            elif isinstance(error, Exception) and not isinstance(error, StopIteration | StopAsyncIteration):
                spans.record_failed_receive(client, error, started_at)

        call = partial(original, self, *arguments, **options)
        return _call_observed(call, record, isinstance(self, AsyncConsumer | AsyncQueue))

    return receive


def _consumer_loop(spans: Spans, original: Method) -> Method:
    @wraps(original)
    def iterate(self: Consumer | AsyncConsumer) -> Any:
        native = original(self)
        if CALLED_CONSUMER.get() == id(self):
            return native

        span = LoopSpan(spans, self._identity())
        if isinstance(self, Consumer):
            return TracedLoop(native, id(self), span)
        span.end_with_generators()
        return TracedAsyncLoop(native, id(self), span)

    return iterate


def _queue_loop(spans: Spans, original: Method) -> Method:
    # A queue's iterator inspects its caller to learn why the loop ended, so it must not be wrapped.
    @wraps(original)
    def iterate(self: Queue | AsyncQueue) -> Any:
        loop = original(self)
        span = LoopSpan(spans, self._native._identity())
        if isinstance(self, AsyncQueue):
            span.end_with_generators()
        loop._trace(span)
        return loop

    return iterate
