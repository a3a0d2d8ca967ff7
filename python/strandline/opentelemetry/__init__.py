"""OpenTelemetry tracing for producers, consumers and queues. Requires `opentelemetry-api`."""

from __future__ import annotations

import atexit
import threading
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any

try:
    from opentelemetry import trace
except ModuleNotFoundError:
    raise ModuleNotFoundError("tracing needs opentelemetry-api: pip install opentelemetry-api") from None

from strandline._strandline import __version__
from strandline._workers import handlers
from strandline.opentelemetry._instruments import ClientInstruments
from strandline.opentelemetry._methods import traced_methods
from strandline.opentelemetry._sends import end_pending_sends
from strandline.opentelemetry._spans import Spans

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from strandline._strandline import Message

__all__ = ["ClientInstruments", "StrandlineInstrumentor", "process_span"]

_LOCK = threading.Lock()
# The methods that tracing has replaced, by class and name.
_ORIGINALS: dict[tuple[type, str], Any] = {}


class StrandlineInstrumentor:
    """Enables tracing for all producers, consumers and queues in this process.

    `opentelemetry-instrument` does this automatically.

    Examples
    --------
    >>> from strandline.opentelemetry import StrandlineInstrumentor
    >>> StrandlineInstrumentor().instrument()
    >>> StrandlineInstrumentor().uninstrument()
    """

    def instrument(self, *, tracer_provider: trace.TracerProvider | None = None, **options: object) -> None:
        """Start tracing, replacing any earlier tracer provider.

        Parameters
        ----------
        tracer_provider : TracerProvider, optional
            Provider that creates the spans. Defaults to the global provider.
        **options : object
            Ignored. OpenTelemetry distributions pass their own options to every instrumentor.
        """
        spans = Spans(trace.get_tracer("strandline", __version__, tracer_provider))
        with _LOCK:
            for owner, name, wrap in traced_methods():
                original = _ORIGINALS.setdefault((owner, name), getattr(owner, name))
                setattr(owner, name, wrap(spans, original))
            handlers.TRACING.span = spans.process

            # Exit hooks run in reverse order, and this one must precede the tracer provider's shutdown.
            atexit.unregister(end_pending_sends)
            atexit.register(end_pending_sends)

    def uninstrument(self) -> None:
        """Stop tracing."""
        with _LOCK:
            for (owner, name), original in _ORIGINALS.items():
                setattr(owner, name, original)
            _ORIGINALS.clear()
            handlers.TRACING.span = None


def process_span(message: Message) -> AbstractContextManager[None]:
    """Continue a message's trace in a `with` block. Has no effect unless tracing is enabled.

    Use it for messages from `poll` or `next`. Loops and `process` handlers already run in such a span.

    Parameters
    ----------
    message : Message
        Message that the block processes.

    Returns
    -------
    context manager
        Makes a new span current, as a child of the span that sent the message.

    Examples
    --------
    >>> import strandline as sl
    >>> from strandline.opentelemetry import process_span
    >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    ...     _ = producer.send("orders", "tea").result()
    ...     for message in cluster.consumer("orders", start="earliest").poll(timeout=10):
    ...         with process_span(message):
    ...             print(message.value)
    b'tea'
    """
    span = handlers.TRACING.span
    return nullcontext() if span is None else span(message, None)
