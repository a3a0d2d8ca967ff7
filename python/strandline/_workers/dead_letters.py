"""Writes permanently failed messages to a dead-letter topic."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

from strandline._workers.reporting import describe, location
from strandline.errors import InvalidRecordError, KafkaError, MessageTooLargeError, RecordListTooLargeError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._strandline import AsyncProducer, HandlerMeter, Message, Producer
    from strandline._workers.control import Control

LOG = logging.getLogger("strandline")
PREFIX = "__dlq.errors."
# Maximum length of the error description in a dead-letter record.
MAX_ERROR_LENGTH = 1000


class DeadLetters:
    """A dead-letter topic and its producer.

    With a synchronous `Producer`, the coroutines block instead of suspending.
    """

    def __init__(
        self, topic: str, producer: Producer | AsyncProducer, control: Control, meter: HandlerMeter, *, is_async: bool
    ) -> None:
        """Initialize the writer. It stops retrying once `control` is stopping."""
        self._topic = topic
        self._producer: Any = producer
        self._control = control
        self._meter = meter
        self._is_async = is_async
        self._has_warned_of_cycle = False

    async def check(self) -> None:
        """Raise if the topic is missing, so that the problem surfaces before the first message fails."""
        partitions = self._producer.partitions_for(self._topic)
        if self._is_async:
            await partitions

    async def write(self, message: Message, group_id: str, deliveries: int, reason: Exception | str) -> None:
        """Write a message with its origin and failure reason, omitting parts if the record is too large."""
        origin = location(message)
        if message.topic == self._topic and not self._has_warned_of_cycle:
            self._has_warned_of_cycle = True
            LOG.warning(
                "dead_letter=%r is also an input topic, so %s is redelivered for as long as it fails: "
                "use a separate dead-letter topic",
                self._topic,
                origin,
            )

        *larger, smallest = _records_largest_first(message, group_id, deliveries, reason)
        for record in larger:
            try:
                return await self._send_keyed(record, origin)
            except (MessageTooLargeError, RecordListTooLargeError) as error:
                LOG.warning("the dead-letter record of %s is too large, so part of it is omitted: %s", origin, error)
        return await self._send(smallest)

    async def _send_keyed(self, letter: dict[str, Any], origin: str) -> None:
        """Send a record. If a compacted topic rejects it for having no key, resend it with its origin as the key."""
        try:
            await self._send(letter)
        except InvalidRecordError:
            if letter["key"] is not None:
                raise
            headers = [*letter["headers"], (PREFIX + "keyless", b"true")]
            await self._send({**letter, "key": origin, "headers": headers})

    async def _send(self, record: dict[str, Any]) -> None:
        while True:
            try:
                delivery = self._producer.send(self._topic, **record)
                if self._is_async:
                    await delivery
                else:
                    delivery.result()
            except KafkaError as error:
                # No backoff is needed: the producer has already retried, or another record was at fault.
                if not (error.retriable or error.collateral) or self._control.is_stopping:
                    raise
                LOG.warning("could not write a dead-letter record to %s, trying again: %s", self._topic, error)
            else:
                self._meter.record_dead_letter()
                return

    async def close(self) -> None:
        """Close the producer."""
        closing = self._producer.close()
        if self._is_async:
            await closing


def _records_largest_first(
    message: Message, group_id: str, deliveries: int, reason: Exception | str
) -> Iterator[dict[str, Any]]:
    """Yield `Producer.send` arguments for the full dead-letter record, then for progressively smaller versions."""
    details = {
        "topic": message.topic,
        "partition": str(message.partition),
        "offset": str(message.offset),
        "group": group_id,
        "delivery.count": str(deliveries),
        "message": reason if isinstance(reason, str) else describe(reason)[:MAX_ERROR_LENGTH],
    }
    added: list[tuple[str, bytes | None]] = [
        (PREFIX + name, text.encode(errors="backslashreplace")) for name, text in details.items()
    ]

    headers = [*message.headers, *added]
    omitted = PREFIX + "omitted"
    # For an empty or truncated record, `redrive` reads the original message, and uses this timestamp to verify it.
    timestamp = (PREFIX + "timestamp", str(message.timestamp).encode())
    is_empty = message.key is None and message.value is None

    yield {"key": message.key, "value": message.value, "headers": [*headers, timestamp] if is_empty else headers}
    # Use an empty value, because a null value would be a tombstone.
    yield {"key": message.key, "value": b"", "headers": [*headers, timestamp, (omitted, b"value")]}
    yield {"key": message.key, "value": b"", "headers": [*added, timestamp, (omitted, b"value,headers")]}
    yield {"key": b"", "value": b"", "headers": [*added[:-1], timestamp, (omitted, b"value,headers,key,message")]}
