"""The arguments of `process` and `process_batches`."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._workers.handlers import check
from strandline._workers.schedule import no_ordering_keys

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._workers.schedule import OrderingKey
    from strandline.typing import ExceptionClasses

LOG = logging.getLogger("strandline")
DEFAULT_RETRIES = 5
# Maximum retry backoff, in seconds.
MAX_BACKOFF = 60.0
# Cap on the backoff exponent, which keeps the power of two from overflowing a float.
MAX_DOUBLINGS = 1000


class Rules(NamedTuple):
    """The settings of a worker pool."""

    handler: Callable[[Any], object]
    workers: int
    # `None` if failures use up the default retries only while other calls succeed.
    retries: int | None
    backoff: float
    reject_on: ExceptionClasses | None = None
    pause_on: ExceptionClasses | None = None
    # `None` if the handler takes one message instead of a list.
    max_records: int | None = None
    max_wait: float = 0.0
    ordering_keys: Callable[[list[Any]], list[OrderingKey]] = no_ordering_keys

    @property
    def batch_size(self) -> int:
        """The maximum number of messages in one handler call."""
        return self.max_records or 1

    @property
    def max_retries(self) -> int:
        """The number of retries that a message may use up."""
        return DEFAULT_RETRIES if self.retries is None else self.retries

    def retry_delay(self, failures: int) -> float:
        """Return the seconds to wait after this many failed attempts, of which there is at least one."""
        return min(self.backoff * 2.0 ** min(failures - 1, MAX_DOUBLINGS), MAX_BACKOFF)

    def check(self, *, is_async: bool) -> None:
        """Raise a `ValueError` if a number is out of range, and a `TypeError` for a handler of the wrong kind."""
        minimums = {"workers": 1, "backoff": 0}
        if self.retries is not None:
            minimums.update(retries=0)
        if self.max_records is not None:
            minimums.update(max_records=1, max_wait=0)

        for name, minimum in minimums.items():
            value = getattr(self, name)
            # Unlike `value < minimum`, this also rejects NaN.
            if not value >= minimum:
                error_message = f"{name} is {value}: it must be at least {minimum}"
                raise ValueError(error_message)

        check(self.handler, is_async=is_async, is_batched=self.max_records is not None)

        if self.backoff > MAX_BACKOFF and self.max_retries:
            LOG.warning(
                "backoff is %g s, but retries are at most %g s apart. To retry a message much later, send it to a "
                "topic of delayed messages",
                self.backoff,
                MAX_BACKOFF,
            )
