"""Records errors on spans, and keeps failures of tracing itself away from the application."""

from __future__ import annotations

import logging
from contextlib import contextmanager
from typing import TYPE_CHECKING

from opentelemetry.trace import Span, StatusCode

if TYPE_CHECKING:
    from collections.abc import Iterator

LOG = logging.getLogger("strandline")
# The exception types that have been logged as warnings. A broken propagator would otherwise log for every record.
_reported: set[type[Exception]] = set()


@contextmanager
def guarded() -> Iterator[None]:
    """Log an exception from a block of tracing code instead of raising it."""
    try:
        yield
    except Exception as error:
        level = logging.DEBUG if type(error) in _reported else logging.WARNING
        _reported.add(type(error))
        LOG.log(level, "tracing failed, so spans may be missing; records are not affected", exc_info=True)


def end_span(span: Span, error: BaseException | None = None) -> None:
    """End a span, and mark it as failed if there is an error."""
    with guarded():
        try:
            if error is not None:
                span.set_attribute("error.type", type(error).__qualname__)
                span.set_status(StatusCode.ERROR, str(error))
                span.record_exception(error)
        finally:
            span.end()
