"""The traced versions of the clients' methods. Each function here wraps one kind of method."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import wraps
from typing import Any

from strandline._strandline import AsyncConsumer, AsyncProducer, Consumer, Message, Producer
from strandline.opentelemetry._coroutine import ObservedCoroutine
from strandline.opentelemetry._loops import IS_IN_LOOP, LoopSpan, TracedAsyncLoop, TracedLoop
from strandline.opentelemetry._spans import Spans, end
from strandline.queue import AsyncQueue, Queue

Method = Callable[..., Any]


def traced_methods() -> list[tuple[type, str, Callable[[Spans, Method], Method]]]:
    """Return the class and name of each traced method, and the function that wraps it."""
    return [
        (Producer, "send", _send),
        (AsyncProducer, "send", _send),
        (Producer, "send_table", _send_table),
        (AsyncProducer, "send_table", _send_table),
        (Consumer, "poll", _receive),
        (AsyncConsumer, "poll", _receive),
        (Consumer, "__next__", _receive),
        (AsyncConsumer, "__anext__", _receive),
        (Queue, "next", _receive),
        (AsyncQueue, "next", _receive),
        (Consumer, "__iter__", _consumer_loop),
        (AsyncConsumer, "__aiter__", _consumer_loop),
        (Queue, "__iter__", _queue_loop),
        (AsyncQueue, "__aiter__", _queue_loop),
    ]


def _send(spans: Spans, original: Method) -> Method:
    @wraps(original)
    def send(
        self: object,
        topic: object,
        value: object = None,
        key: object = None,
        partition: object = None,
        timestamp: object = None,
        headers: object = None,
        **options: object,
    ) -> Any:
        span, headers = spans.start_send(topic, headers)
        try:
            delivery = original(self, topic, value, key, partition, timestamp, headers, **options)
        except BaseException as error:
            end(span, error)
            raise
        end(span)
        return delivery

    return send


def _send_table(spans: Spans, original: Method) -> Method:
    @wraps(original)
    def send_table(self: object, topic: object, data: object, **options: object) -> Any:
        span = spans.start_bulk_send(topic)
        try:
            result = original(self, topic, data, **options)
        except BaseException as error:
            end(span, error)
            raise
        if isinstance(self, AsyncProducer):
            return ObservedCoroutine(result, lambda _result, error: end(span, error))
        end(span)
        return result

    return send_table


def _receive(spans: Spans, original: Method) -> Method:
    @wraps(original)
    def receive(self: object, *arguments: object, **options: object) -> Any:
        if IS_IN_LOOP.get():
            return original(self, *arguments, **options)
        started_at = time.time_ns()

        def record(received: Message | list[Message] | None, _error: object = None) -> None:
            if isinstance(received, Message):
                spans.record_receive([received], started_at)
            elif received:
                # Copy the list, because iterating over it would tell the consumer that its messages were processed.
                spans.record_receive(received[:], started_at)

        result = original(self, *arguments, **options)
        if isinstance(self, AsyncConsumer | AsyncQueue):
            return ObservedCoroutine(result, record)
        record(result)
        return result

    return receive


def _consumer_loop(spans: Spans, original: Method) -> Method:
    @wraps(original)
    def iterate(self: object) -> TracedLoop | TracedAsyncLoop:
        loop = TracedAsyncLoop if isinstance(self, AsyncConsumer) else TracedLoop
        return loop(spans, original(self))

    return iterate


def _queue_loop(spans: Spans, original: Method) -> Method:
    # A queue's iterator inspects its caller to learn why the loop ended, so it must not be wrapped.
    @wraps(original)
    def iterate(self: object) -> Any:
        loop = original(self)
        loop._trace(LoopSpan(spans))
        return loop

    return iterate
