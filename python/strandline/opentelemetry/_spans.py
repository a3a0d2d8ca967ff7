"""Creates spans that follow OpenTelemetry's messaging conventions. A tracing failure is logged, and never raised."""

from __future__ import annotations

import logging
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from opentelemetry import context, propagate, trace
from opentelemetry.trace import Link, SpanKind, StatusCode

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from strandline._strandline import Message

LOG = logging.getLogger("strandline")
# The exception types that have been logged as warnings. A broken propagator would otherwise log for every record.
_reported: set[type[Exception]] = set()


@contextmanager
def _guarded() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        level = logging.DEBUG if type(error) in _reported else logging.WARNING
        _reported.add(type(error))
        LOG.log(level, "tracing failed, so spans may be missing; records are not affected", exc_info=True)


def _extract(headers: Iterable[tuple[str, object]]) -> context.Context:
    """Return the current context, with the trace and baggage of a record's headers."""
    carrier = {}
    for name, value in headers:
        if isinstance(value, bytes):
            carrier[name] = value.decode(errors="replace")
        elif isinstance(value, str):
            carrier[name] = value
    return propagate.extract(carrier, context.get_current())


def _position(message: Message) -> dict[str, Any]:
    return {"messaging.destination.partition.id": str(message.partition), "messaging.kafka.offset": message.offset}


def _links(contexts: Iterable[context.Context]) -> list[Link]:
    """Return a link to each span that was extracted from a record's headers."""
    senders = [trace.get_current_span(extracted).get_span_context() for extracted in contexts]
    return [Link(sender) for sender in senders if sender.is_remote]


def _common_topic(messages: Iterable[Message]) -> str | None:
    topics = {message.topic for message in messages}
    return topics.pop() if len(topics) == 1 else None


def end(span: trace.Span, error: BaseException | None = None) -> None:
    """End a span. Cancellation and interrupts do not count as errors."""
    with _guarded():
        try:
            if isinstance(error, Exception):
                span.set_attribute("error.type", type(error).__qualname__)
                span.set_status(StatusCode.ERROR, str(error))
                span.record_exception(error)
        finally:
            span.end()


class ActiveSpan:
    """A span that is current until it ends."""

    def __init__(self, span: trace.Span, parent: context.Context | None) -> None:
        """Make the span current."""
        self._span = span
        self._previous = context.get_current()
        self._context = trace.set_span_in_context(span, parent)
        context.attach(self._context)

    def end(self, error: BaseException | None = None) -> None:
        """End the span, and restore the previous context."""
        # Another thread or task may drop a loop's iterator, and its context must not change.
        if context.get_current() is self._context:
            context.attach(self._previous)
        end(self._span, error)


class Spans:
    """Creates the spans of one tracer."""

    def __init__(self, tracer: trace.Tracer) -> None:
        """Use this tracer."""
        self._tracer = tracer

    def _start(
        self, operation: str, kind: SpanKind, topic: object, attributes: dict[str, Any], **options: Any
    ) -> trace.Span:
        name = operation
        attributes = {
            "messaging.system": "kafka",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            **attributes,
        }
        if topic is not None:
            topic_name = str(getattr(topic, "name", topic))
            name = f"{operation} {topic_name}"
            attributes["messaging.destination.name"] = topic_name
        return self._tracer.start_span(name, kind=kind, attributes=attributes, **options)

    def start_send(self, topic: object, headers: Any) -> tuple[trace.Span, Any]:
        """Start the span of one record. Return it with a copy of the headers that contains its context."""
        try:
            pairs = list(headers.items() if isinstance(headers, dict) else () if headers is None else headers)
        except TypeError:
            # `send` explains which types are valid.
            return trace.INVALID_SPAN, headers
        if not all(isinstance(pair, tuple) and len(pair) == 2 for pair in pairs):
            return trace.INVALID_SPAN, pairs

        span: trace.Span = trace.INVALID_SPAN
        with _guarded():
            # Outside any span, a forwarded record such as a dead letter continues the trace in its headers.
            is_in_span = trace.get_current_span().get_span_context().is_valid
            parent = None if is_in_span else _extract(pairs)
            span = self._start("send", SpanKind.PRODUCER, topic, {}, context=parent)
            carrier: dict[str, str] = {}
            propagate.inject(carrier, trace.set_span_in_context(span, parent))
            replaced = {*carrier, "tracestate"} if "traceparent" in carrier else {*carrier}
            added = [(str(name), value.encode()) for name, value in carrier.items()]
            pairs = [pair for pair in pairs if pair[0] not in replaced] + added
        return span, pairs

    def start_bulk_send(self, topic: object) -> trace.Span:
        """Start the span of a whole table."""
        with _guarded():
            return self._start("send", SpanKind.PRODUCER, topic, {})
        return trace.INVALID_SPAN

    def record_receive(self, messages: Sequence[Message], started_at: int) -> None:
        """Record one span that links to each message's sender. A single message's sender is also the parent."""
        with _guarded():
            contexts = [_extract(message.headers) for message in messages]
            links = _links(contexts)
            topic = _common_topic(messages)
            if len(messages) == 1:
                parent, attributes = contexts[0], _position(messages[0])
            else:
                parent, attributes = None, {"messaging.batch.message_count": len(messages)}
            options = {"context": parent, "links": links, "start_time": started_at}
            self._start("receive", SpanKind.CONSUMER, topic, attributes, **options).end()

    def start_process(self, message: Message) -> ActiveSpan | None:
        """Start a child of the span that sent a message, and make it current."""
        with _guarded():
            parent = _extract(message.headers)
            span = self._start("process", SpanKind.CONSUMER, message.topic, _position(message), context=parent)
            return ActiveSpan(span, parent)
        return None

    def start_batch(self, messages: Sequence[Message]) -> ActiveSpan | None:
        """Start a span that links to each message's sender, and make it current. It inherits no message's baggage."""
        with _guarded():
            links = _links([_extract(message.headers) for message in messages])
            attributes = {"messaging.batch.message_count": len(messages)}
            span = self._start("process", SpanKind.CONSUMER, _common_topic(messages), attributes, links=links)
            return ActiveSpan(span, None)
        return None

    @contextmanager
    def process(self, received: Message | list[Message]) -> Iterator[None]:
        """Run a block in the span of a message or a batch, and record the block's exception."""
        span = self.start_batch(received) if isinstance(received, list) else self.start_process(received)
        failure = None
        try:
            yield
        except BaseException as error:
            failure = error
            raise
        finally:
            if span is not None:
                span.end(failure)
            # The exception's traceback refers to this frame.
            del failure
