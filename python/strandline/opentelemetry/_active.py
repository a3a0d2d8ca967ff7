"""Makes a span current, and restores the earlier context when the span ends.

`context.detach` requires that spans end in reverse order, in the thread or task that started them. A loop's span ends
whenever its iterator is advanced or dropped, so it guarantees neither: `zip` interleaves the spans of two consumers,
and any thread can drop an iterator.
"""

from __future__ import annotations

from contextvars import ContextVar, Token

from opentelemetry import context, trace

from strandline.opentelemetry._errors import end_span

# The spans that this thread or task has started or inherited, oldest first. Another task may have ended some of them.
_STARTED: ContextVar[tuple[ActiveSpan, ...]] = ContextVar("strandline_started_spans", default=())
# Marks a span's context, and every context that the application derives from it.
_SPAN_KEY = context.create_key("strandline-span")


def open_spans() -> list[ActiveSpan]:
    """Return the spans of this thread or task that have not ended, oldest first."""
    return [active for active in _STARTED.get() if active.is_open]


class ActiveSpan:
    """A span that is current until it ends."""

    def __init__(self, span: trace.Span, parent: context.Context | None) -> None:
        """Make the span current."""
        self._span = span
        self._previous = context.get_current()
        self._context = context.set_value(_SPAN_KEY, span, trace.set_span_in_context(span, parent))
        self._token: Token[tuple[ActiveSpan, ...]] | None = _STARTED.set((*open_spans(), self))
        context.attach(self._context)

    @property
    def is_open(self) -> bool:
        """Whether the span has not ended."""
        return self._token is not None

    def end_block(self, error: BaseException | None) -> None:
        """End the span of a `with` block. Cancellation and interrupts do not count as errors."""
        self._close(is_block=True)
        end_span(self._span, error if isinstance(error, Exception) else None)

    def end_iteration(self) -> None:
        """End the span of a loop's message."""
        self._close(is_block=False)
        end_span(self._span)

    def _close(self, *, is_block: bool) -> None:
        """Remove this span from the open spans, and restore the context that was current before it, if appropriate."""
        spans = open_spans()
        if not self._release_token():
            # The context is current in another thread or task, where it can only be changed in place.
            dict.clear(self._context)
            dict.update(self._context, self._previous)
            return

        position = spans.index(self)
        del spans[position]
        _STARTED.set(tuple(spans))

        is_newest = position == len(spans)
        if not is_newest:
            # Spans can end out of order. The next span must restore this span's predecessor instead of this span.
            spans[position]._previous = self._previous
        if is_block or (is_newest and not self._has_outlived_enclosing_span()):
            context.attach(self._previous)

    def _release_token(self) -> bool:
        """Mark the span as ended, and return whether it was started in this thread or task."""
        token = self._token
        self._token = None
        assert token is not None, "a span ends once"
        try:
            _STARTED.reset(token)
        except ValueError:
            return False
        return True

    def _has_outlived_enclosing_span(self) -> bool:
        """Return whether the application took the message in a span of its own, and has since left that span."""
        if context.get_value(_SPAN_KEY) is self._span:
            return False
        enclosing = trace.get_current_span(self._previous)
        return enclosing.get_span_context().is_valid and not enclosing.is_recording()
