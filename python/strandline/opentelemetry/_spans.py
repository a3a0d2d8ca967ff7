"""Creates spans that follow OpenTelemetry's messaging conventions. A tracing failure is logged, and never raised."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from opentelemetry import context, propagate, trace
from opentelemetry.trace import Link, SpanContext, SpanKind

from strandline._strandline import Message
from strandline.opentelemetry import _attributes as attributes
from strandline.opentelemetry._active import ActiveSpan
from strandline.opentelemetry._errors import end_span, guarded

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from strandline.opentelemetry._attributes import Attributes, ClientIdentity

# How many received messages `process_span` can attribute to their consumer.
_REMEMBERED_MESSAGES = 10_000


def _extract(headers: Iterable[tuple[str, object]], ambient: context.Context) -> context.Context:
    """Return `ambient`, with the trace and baggage of a record's headers."""
    carrier = {}
    for name, value in headers:
        if isinstance(value, bytes | bytearray | memoryview):
            carrier[name] = bytes(value).decode(errors="replace")
        elif isinstance(value, str):
            carrier[name] = value
    return propagate.extract(carrier, ambient) if carrier else ambient


def _span_of(trace_context: context.Context) -> SpanContext | None:
    span_context = trace.get_current_span(trace_context).get_span_context()
    return span_context if span_context.is_valid else None


def _creation_context(extracted: context.Context, ambient: context.Context) -> SpanContext | None:
    """Return the span that `_extract` found in a record's headers."""
    return None if trace.get_current_span(extracted) is trace.get_current_span(ambient) else _span_of(extracted)


def _links_to_senders(messages: Iterable[Message]) -> list[Link]:
    links = []
    for message in messages:
        sender = _span_of(_extract(message.headers, context.Context()))
        if sender is not None:
            links.append(Link(sender, attributes.of_position(message)))
    return links


def _with_context(headers: list[tuple[str, object]], trace_context: context.Context) -> list[tuple[str, object]]:
    """Return the headers with a span's context, which replaces any invalid context in them."""
    carrier: dict[str, str] = {}
    propagate.inject(carrier, trace_context)

    replaced = {*carrier, "tracestate"} if "traceparent" in carrier else {*carrier}
    kept = [header for header in headers if header[0] not in replaced]
    return [*kept, *((str(name), value.encode()) for name, value in carrier.items())]


class Spans:
    """Creates the spans of one tracer."""

    def __init__(self, tracer: trace.Tracer) -> None:
        """Use this tracer."""
        self._tracer = tracer
        # The client that received each recent message, by `id` and offset. A reference would keep a queue's message
        # locked.
        self._receivers: OrderedDict[tuple[int, int], ClientIdentity] = OrderedDict()

    def _start(
        self, operation: str, kind: SpanKind, client: ClientIdentity | None, details: Attributes, **options: Any
    ) -> trace.Span:
        topic = details.get(attributes.TOPIC)
        name = operation if topic is None else f"{operation} {topic}"
        all_attributes = {
            "messaging.system": "kafka",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            **attributes.of_client(client),
            **details,
        }
        return self._tracer.start_span(name, kind=kind, attributes=all_attributes, **options)

    def start_send(self, client: ClientIdentity, record: Attributes, headers: Any) -> tuple[trace.Span, Any]:
        """Start the span of one record. Return it with a copy of the headers that contains a trace context."""
        try:
            header_pairs = list(headers.items() if isinstance(headers, Mapping) else () if headers is None else headers)
        except TypeError:
            # `send` explains which types are valid.
            return trace.INVALID_SPAN, headers
        if not all(isinstance(pair, tuple) and len(pair) == 2 and isinstance(pair[0], str) for pair in header_pairs):
            return trace.INVALID_SPAN, header_pairs

        span: trace.Span = trace.INVALID_SPAN
        with guarded():
            current_context = context.get_current()
            header_context = _extract(header_pairs, current_context)
            supplied_span_context = _creation_context(header_context, current_context)
            # Inject this span into the headers, unless the caller supplied a trace context there. In that case, link to
            # it.
            if supplied_span_context is None:
                span = self._start("send", SpanKind.PRODUCER, client, record, context=header_context)
                header_pairs = _with_context(header_pairs, trace.set_span_in_context(span, header_context))
            else:
                # Outside any span, a forwarded record such as a dead letter continues the trace in its headers.
                parent = header_context if _span_of(current_context) is None else current_context
                span = self._start(
                    "send", SpanKind.CLIENT, client, record, context=parent, links=[Link(supplied_span_context)]
                )
        return span, header_pairs

    def start_table_send(self, client: ClientIdentity, topic: object) -> trace.Span:
        """Start the span of a whole table. Its records carry no context, so its kind is not `PRODUCER`."""
        with guarded():
            return self._start("send", SpanKind.CLIENT, client, attributes.of_topic(topic))
        return trace.INVALID_SPAN

    def record_receive(self, client: ClientIdentity, received: Message | list[Message], started_at: int) -> None:
        """Record one span that links to each message's sender."""
        with guarded():
            if isinstance(received, Message):
                messages = [received]
                details = attributes.of_message(received)
            else:
                messages = received
                details = attributes.of_batch(received)
            self._remember_receiver(client, messages)

            # Outside any span, a single message continues its sender's trace.
            parent = context.get_current()
            if len(messages) == 1 and _span_of(parent) is None:
                parent = _extract(messages[0].headers, parent)

            options = {"context": parent, "links": _links_to_senders(messages), "start_time": started_at}
            self._start("receive", SpanKind.CLIENT, client, details, **options).end()

    def record_failed_receive(self, client: ClientIdentity, error: Exception, started_at: int) -> None:
        """Record a request for messages that raised."""
        with guarded():
            end_span(self._start("receive", SpanKind.CLIENT, client, {}, start_time=started_at), error)

    def _remember_receiver(self, client: ClientIdentity, messages: Iterable[Message]) -> None:
        for message in messages:
            self._receivers[id(message), message.offset] = client
        while len(self._receivers) > _REMEMBERED_MESSAGES:
            self._receivers.popitem(last=False)

    def start_process(
        self, client: ClientIdentity | None, message: Message, ambient: context.Context
    ) -> ActiveSpan | None:
        """Start a child of the span that sent a message, or else of the `ambient` span, and make it current."""
        with guarded():
            client = client or self._receivers.get((id(message), message.offset))
            parent = _extract(message.headers, ambient)

            links = []
            if (sender := _creation_context(parent, ambient)) is not None:
                links.append(Link(sender))
                if (enclosing := _span_of(ambient)) is not None:
                    links.append(Link(enclosing))

            details = attributes.of_message(message)
            span = self._start("process", SpanKind.CONSUMER, client, details, context=parent, links=links)
            return ActiveSpan(span, parent)
        # `guarded` has logged and suppressed a tracing error.
        return None

    def start_batch(self, client: ClientIdentity | None, messages: Sequence[Message]) -> ActiveSpan | None:
        """Start a span that links to each message's sender, and make it current. It inherits no message's baggage."""
        with guarded():
            links = _links_to_senders(messages)
            span = self._start("process", SpanKind.CONSUMER, client, attributes.of_batch(messages), links=links)
            return ActiveSpan(span, None)
        return None

    @contextmanager
    def process(self, received: Message | list[Message], client: ClientIdentity | None) -> Iterator[None]:
        """Run a block in the span of a message or a batch, and record the block's exception."""
        if isinstance(received, list):
            # Copy the list, because iterating over a poll's result tells the consumer that it was processed.
            active = self.start_batch(client, received[:])
        else:
            active = self.start_process(client, received, context.get_current())

        failure = None
        try:
            yield
        except BaseException as error:
            failure = error
            raise
        finally:
            if active is not None:
                active.end_block(failure)
            # The exception's traceback refers to this frame.
            del failure
