"""Ends the span of a send with its result.

Results are read with `_peek`, so that the producer still logs a failure that the application has not checked.
"""

from __future__ import annotations

import os
import threading
from asyncio import CancelledError
from typing import TYPE_CHECKING

from strandline._strandline import AsyncDelivery, Delivery, RecordMetadata
from strandline.errors import KafkaError
from strandline.opentelemetry._attributes import MESSAGE_COUNT, OFFSET, PARTITION
from strandline.opentelemetry._errors import end_span, guarded

if TYPE_CHECKING:
    from opentelemetry.trace import Span

    from strandline.types import SentTable

_CANCELLED = "the application stopped waiting, and the record may still be written"


class _PendingSend:
    """The span of a record that the broker has not acknowledged yet."""

    def __init__(self, span: Span) -> None:
        self._span: Span | None = span
        self._lock = threading.RLock()

    def end(self, result: RecordMetadata | BaseException | None) -> None:
        """End the span, or wait for the thread that is ending it. `None` is an unknown result."""
        with self._lock:
            span = self._span
            self._span = None
            if span is None:
                return

            if isinstance(result, RecordMetadata):
                with guarded():
                    span.set_attribute(PARTITION, str(result.partition))
                    if result.offset is not None:
                        span.set_attribute(OFFSET, result.offset)
            end_span(span, result if isinstance(result, BaseException) else None)


class _PendingAsyncSend(_PendingSend):
    """The done callback of an `AsyncDelivery`."""

    def __call__(self, delivery: AsyncDelivery) -> None:
        result = delivery._peek()
        self.end(CancelledError(_CANCELLED) if result is None else result)

    def __del__(self) -> None:
        # An event loop that closes drops its callbacks. The consumer's span still needs this parent.
        self.end(None)


_PENDING: dict[Delivery, _PendingSend] = {}
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_PENDING.clear)


def end_on_delivery(span: Span, delivery: Delivery | AsyncDelivery) -> None:
    """End a record's span once the record has been written or has failed."""
    with guarded():
        if not span.is_recording():
            span.end()
        elif (result := delivery._peek()) is not None:
            # Awaiting a finished delivery does not suspend, so a callback would run too late.
            _PendingSend(span).end(result)
        elif isinstance(delivery, AsyncDelivery):
            delivery.add_done_callback(_PendingAsyncSend(span))
        else:
            _PENDING[delivery] = _PendingSend(span)
            delivery.add_done_callback(end_if_delivered)


def end_if_delivered(delivery: Delivery) -> None:
    """End the span of a blocking producer's record, if its result is known."""
    pending = _PENDING.get(delivery)
    if pending is not None and (result := delivery._peek()) is not None:
        pending.end(result)
        _PENDING.pop(delivery, None)


def end_pending_sends() -> None:
    """End the spans of unflushed records at exit, before the tracer provider shuts down."""
    for delivery, pending in _PENDING.copy().items():
        pending.end(delivery._peek())


def end_table_send(span: Span, sent: SentTable | None, error: BaseException | None) -> None:
    """End the span of `send_table`, whose exception has the result if rows failed."""
    if isinstance(error, KafkaError):
        sent = error.result
    if sent is not None:
        with guarded():
            span.set_attribute(MESSAGE_COUNT, sent.rows + len(sent.failed))
    end_span(span, error)
