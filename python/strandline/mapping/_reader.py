"""Reads a topic from its beginning into a `LatestRecords`."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from typing import TYPE_CHECKING, NoReturn

from strandline import errors
from strandline._base.tracing import untraced
from strandline.mapping._formats import KEY_FORMAT_ADVICE
from strandline.mapping._latest import LatestRecords

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from strandline._base.clients import Connected
    from strandline._strandline import Message
    from strandline.mapping._formats import DecodedRecord, Formats
    from strandline.types import TopicPartition

LOG = logging.getLogger("strandline")
# The delay before a failed request is repeated, in seconds.
RETRY_DELAY = 0.5
# These override the client's configs.
_CONFIGS = {
    "group.id": "",
    "enable.auto.commit": False,
    "auto.offset.reset": "none",
    "allow.auto.create.topics": False,
    "isolation.level": "read_committed",
    "fetch.min.bytes": 1,
    "max.poll.records": 10_000,
}


class Reader:
    """One pass over a topic. All methods must be called on the same event loop."""

    def __init__(self, client: Connected, formats: Formats, on_progress: Callable[[], object]) -> None:
        """Create a reader without partitions. `on_progress` is called after records have been applied."""
        self.records = LatestRecords()
        self.consumer = client.async_consumer(config=_CONFIGS)
        self.partitions: list[TopicPartition] = []
        self._formats = formats
        self._on_progress = on_progress
        # Whether the consumer's positions are ahead of `records`.
        self._is_decoding = False

    def add_partitions(self, starts: Mapping[TopicPartition, int]) -> None:
        """Start reading more partitions at these offsets."""
        self.partitions = [*self.partitions, *starts]
        self.consumer.assign(self.partitions)
        for partition, offset in starts.items():
            self.consumer.seek(partition, offset)

    async def run(self) -> NoReturn:
        """Apply records as they arrive."""
        while True:
            messages = await self._poll()
            for key, error in self._formats.key_errors(messages).items():
                self._note_undecodable_key(messages[0].topic, key, error)

            if self._formats.decodes_on_arrival:
                self._is_decoding = True
                self.records.apply(await self._decode(messages))
                self._is_decoding = False
            else:
                self.records.apply(messages)
            self._on_progress()

    async def _poll(self) -> list[Message]:
        partition_count = len(self.partitions)
        with untraced():
            polling = self.consumer.poll(timeout=None)
        try:
            return (await polling)[:]
        except errors.NoOffsetForPartitionError:
            # A poll runs on another thread, so it can see a new partition between its `assign` and its `seek`.
            if len(self.partitions) == partition_count:
                raise
            return []

    def _note_undecodable_key(self, topic: str, key: bytes, error: Exception) -> None:
        if not self.records.undecodable_keys:
            warning = (
                "the mapping of topic %r has keys that do not match key_format, so lookups need their bytes: %s. %s"
            )
            LOG.warning(warning, topic, error, KEY_FORMAT_ADVICE)
        self.records.undecodable_keys.setdefault(key, str(error))

    async def has_reached(self, ends: dict[TopicPartition, int]) -> bool:
        """Return whether all records before `ends` have been applied. Removes the partitions that have reached them."""
        for partition, end in list(ends.items()):
            if await self.consumer.position(partition) < end or self._is_decoding:
                return False
            del ends[partition]
        return True

    async def _decode(self, messages: list[Message]) -> list[DecodedRecord]:
        """Decode messages, waiting for the schema registry while it is unavailable."""
        decoded = []
        unread = deque(messages)
        has_waited = False
        while unread:
            try:
                decoded.append(self._decode_message(unread[0]))
            except errors.KafkaError as error:
                if not error.retriable:
                    raise
                if not has_waited:
                    LOG.warning("the mapping of topic %r waits for the schema registry: %s", unread[0].topic, error)
                has_waited = True
                await asyncio.sleep(RETRY_DELAY)
                continue
            unread.popleft()
        return decoded

    def _decode_message(self, message: Message) -> DecodedRecord:
        try:
            return self._formats.decode(message)
        except errors.KafkaError:
            raise
        except (ValueError, RecursionError) as error:
            if message.key is not None:
                self._note_undecodable_key(message.topic, message.key, error)
            return self._formats.decode_with_key(message, message.key)
