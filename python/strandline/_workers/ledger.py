"""Tracks which of a consumer's messages are in flight and which are done. A state machine without I/O.

The ledger alone determines every commit that `process` makes, and the consumer's positions afterwards:

```text
the consumer --poll--> inbox --admit--> open --handler returns--> done
```
A message enters the next stage before it leaves the previous one, so an interrupt at any line loses no message.

The committed offset never passes the first unfinished message. The commit metadata lists the later messages that are
done, relative to that offset, so that the partition's next owner can skip them: `done:1-4,7`. If the list is too long,
it is delta-encoded, deflated and stored as Base64 after the prefix `done64:`.
"""

from __future__ import annotations

import base64
import re
import zlib
from contextlib import nullcontext
from itertools import accumulate, pairwise
from typing import TYPE_CHECKING

from strandline._strandline import _offset_ranges
from strandline._workers.offset_set import OffsetSet
from strandline.types import CommittedOffset, TopicPartition

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from contextlib import AbstractContextManager

    from strandline._base.partitions import OffsetRange, Partition
    from strandline._strandline import Message

# An inclusive range of consecutive offsets.
type Range = tuple[int, int]

MAX_OFFSET = 1 << 63
PLAIN = "done:"
DEFLATED = "done64:"
# Maximum length of the commit metadata. Brokers accept 4096 bytes.
MAX_METADATA_LENGTH = 4000
# Maximum decompressed size of a deflated list.
MAX_INFLATED_BYTES = 1 << 20


class _PartitionProgress:
    """The progress of one partition: every offset before `next_offset` is done, unless it is in `open_offsets`."""

    __slots__ = ("inherited_done_ranges", "leader_epoch", "next_offset", "open_bytes", "open_offsets")

    def __init__(self, first: int, inherited: list[Range]) -> None:
        self.next_offset = first
        self.leader_epoch: int | None = None
        self.open_offsets = OffsetSet()
        self.open_bytes = 0
        # Ranges completed before this member was assigned the partition, in reverse order.
        self.inherited_done_ranges = inherited[::-1]

    def offset_to_commit(self, also_done: Iterable[OffsetRange] = ()) -> CommittedOffset:
        # Other threads admit and finish messages concurrently. Reading in this order ensures that no message appears
        # done early.
        inherited, end, epoch = self.inherited_done_ranges[::-1], self.next_offset, self.leader_epoch
        holes = self.open_offsets.copy()
        for first, after in [*also_done, (end, MAX_OFFSET)]:
            holes.remove(first, after)

        unfinished = [*holes.ranges(), (end, end)]
        done = [(first, after - 1) for (_, first), (after, _) in pairwise(unfinished) if after > first]
        done += [(max(first, end), last) for first, last in inherited if last >= end]
        offset = unfinished[0][0]
        return CommittedOffset(offset, encode_done_ranges(offset, done), None if holes else epoch)

    def without_inherited(self, messages: list[Message]) -> list[Message]:
        """Return the messages, which are in offset order, that an earlier owner has not completed."""
        inherited = self.inherited_done_ranges
        index = len(inherited) - 1
        remaining = []
        for message in messages:
            while index >= 0 and inherited[index][1] < message.offset:
                index -= 1
            if index < 0 or message.offset < inherited[index][0]:
                remaining.append(message)
        return remaining

    def advance(self, offset: int, epoch: int | None) -> None:
        """Record that every message before `offset` has been admitted."""
        # One statement, so that an interrupt cannot separate the offset from its epoch.
        self.next_offset, self.leader_epoch = offset, epoch
        while self.inherited_done_ranges and self.inherited_done_ranges[-1][1] < offset:
            self.inherited_done_ranges.pop()


class Ledger:
    """The messages that `process` has received. One thread admits them, and any thread may finish them."""

    def __init__(self, lock: AbstractContextManager[object] | None = None) -> None:
        """Create an empty ledger. If several threads use it, `lock` serializes changes. Reads need no lock."""
        self._lock = lock or nullcontext()
        # Messages that the consumer has returned but that have not been admitted yet.
        self.inbox: list[Message] = []
        self._partitions: dict[Partition, _PartitionProgress] = {}
        # Partitions that the application has repositioned with a seek. Messages already done there are reprocessed.
        self.sought_partitions: set[Partition] = set()

    def __contains__(self, partition: Partition) -> bool:
        """Return whether the partition is being tracked."""
        return partition in self._partitions

    def new_partitions(self) -> dict[TopicPartition, int]:
        """Return the offset of the first inbox message in each partition that is not tracked yet."""
        first_offsets: dict[TopicPartition, int] = {}
        for name, first, _, _, _ in _offset_ranges(self.inbox):
            if name not in self._partitions:
                first_offsets.setdefault(TopicPartition(*name), first)
        return first_offsets

    def begin(self, partition: Partition, first: int, committed: CommittedOffset | None) -> None:
        """Start tracking a partition at `first`, with the last commit's done ranges unless the consumer rewound."""
        inherited = decode_done_ranges(committed) if committed is not None and committed.offset <= first else []
        self._partitions[partition] = _PartitionProgress(
            first, [] if partition in self.sought_partitions else inherited
        )

    def seek(self, partitions: Iterable[Partition]) -> None:
        """Record a seek by the application in these partitions, so that no message is skipped as already done."""
        for name in partitions:
            self.sought_partitions.add(name)
            if progress := self._partitions.get(name):
                progress.inherited_done_ranges.clear()

    def admit(self) -> list[Message]:
        """Drain the inbox, and return the messages that are not already done."""
        admitted: list[Message] = []
        index = 0
        for partition, first, end, size, epoch in _offset_ranges(self.inbox):
            progress = self._partitions[partition]
            messages = self.inbox[index : index + end - first]
            index += end - first
            if first < progress.next_offset:
                # The consumer has rewound to reprocess these messages.
                progress.inherited_done_ranges.clear()

            admitted_ranges = [(partition, first, end, size, epoch)]
            if progress.inherited_done_ranges:
                # The committed metadata lists messages that the partition's previous owner has finished. Skip those.
                messages = progress.without_inherited(messages)
                admitted_ranges = _offset_ranges(messages)
            with self._lock:
                for _, range_first, range_end, range_bytes, _ in admitted_ranges:
                    progress.open_offsets.add(range_first, range_end)
                    progress.open_bytes += range_bytes
            progress.advance(end, epoch)
            admitted += messages

        self.inbox.clear()
        return admitted

    def skip_to(self, positions: Mapping[TopicPartition, CommittedOffset]) -> None:
        """Advance to the consumer's positions, past offsets without a message, such as transaction markers."""
        if self.inbox:
            return
        for name, position in positions.items():
            progress = self._partitions.get(name)
            if progress is not None and position.offset > progress.next_offset:
                progress.advance(position.offset, position.leader_epoch)

    def finish(self, messages: list[Message]) -> None:
        """Mark messages as done."""
        with self._lock:
            for name, first, end, size, _ in _offset_ranges(messages):
                # An untracked partition has been reassigned to another member.
                progress = self._partitions.get(name)
                if progress is not None and progress.open_offsets.remove(first, end):
                    progress.open_bytes = progress.open_bytes - size if progress.open_offsets else 0

    def offsets(self) -> dict[TopicPartition, CommittedOffset]:
        """Return the offsets to commit."""
        return {
            TopicPartition(*name): progress.offset_to_commit() for name, progress in self._partitions.copy().items()
        }

    def offsets_with(self, messages: list[Message]) -> dict[TopicPartition, CommittedOffset]:
        """Return the offsets to commit for the partitions of these messages, treating the messages as done."""
        done: dict[Partition, list[OffsetRange]] = {}
        for name, first, end, _, _ in _offset_ranges(messages):
            done.setdefault(name, []).append((first, end))

        offsets = {}
        for name, ranges in done.items():
            if progress := self._partitions.get(name):
                offsets[TopicPartition(*name)] = progress.offset_to_commit(ranges)
        return offsets

    def is_open(self, message: Message) -> bool:
        """Return whether a message is admitted and not done."""
        progress = self._partitions.get((message.topic, message.partition))
        return progress is not None and message.offset in progress.open_offsets

    def full_partitions(self, max_messages: int, max_bytes: int) -> list[Partition]:
        """Return the partitions whose open messages have reached either limit."""
        full = []
        for name, progress in self._partitions.items():
            if progress.open_offsets and (
                progress.open_bytes >= max_bytes or len(progress.open_offsets) >= max_messages
            ):
                full.append(name)
        return full

    def count_unfinished(self, excluded: list[Message]) -> dict[Partition, int]:
        """Count the messages that are in the inbox or open, except for `excluded`. Safe to call from any thread."""
        inbox = self.inbox.copy()
        offsets = {name: progress.open_offsets.copy() for name, progress in self._partitions.copy().items()}
        for name, first, end, _, _ in _offset_ranges(inbox):
            offsets.setdefault(name, OffsetSet()).add(first, end)
        for name, first, end, _, _ in _offset_ranges(excluded):
            if name in offsets:
                offsets[name].remove(first, end)
        return {name: len(unfinished) for name, unfinished in offsets.items()}

    def positions(self) -> dict[Partition, int]:
        """Return the offsets at which to resume, for partitions where the consumer has read past unfinished work."""
        positions = {(message.topic, message.partition): message.offset for message in reversed(self.inbox)}
        for name, progress in self._partitions.items():
            if progress.open_offsets or progress.inherited_done_ranges or name in positions:
                offset = progress.offset_to_commit().offset
                positions[name] = min(offset, positions.get(name, offset))
        return positions

    def forget(self, partitions: Iterable[Partition]) -> None:
        """Stop tracking partitions that were reassigned to another member."""
        names = set(partitions)
        self.inbox[:] = [message for message in self.inbox if (message.topic, message.partition) not in names]
        self.sought_partitions -= names
        for name in names:
            self._partitions.pop(name, None)


def covers(committed: CommittedOffset, offset: int) -> bool:
    """Return whether a commit marks the message at this offset as done."""
    return committed.offset > offset or any(first <= offset <= last for first, last in decode_done_ranges(committed))


def encode_done_ranges(offset: int, done: list[Range]) -> str:
    """Encode the done ranges as metadata for a commit of `offset`. Ranges that do not fit will be reprocessed."""
    ranges = [(first - offset, last - offset) for first, last in done]
    text = ",".join(str(first) if first == last else f"{first}-{last}" for first, last in ranges)
    text = text and PLAIN + text

    while len(text) > MAX_METADATA_LENGTH:
        bounds = [0, *(bound for pair in ranges for bound in pair)]
        distances = ",".join(str(after - before) for before, after in pairwise(bounds))
        text = DEFLATED + base64.b64encode(zlib.compress(distances.encode(), 9)).decode()
        ranges = ranges[: len(ranges) * 7 // 8]
    return text


def decode_done_ranges(committed: CommittedOffset) -> list[Range]:
    """Decode the done ranges from commit metadata. Return an empty list if another application wrote the metadata.

    Ranges are inclusive, and relative to the committed offset. They are stored as plain text, such as `1-3,7`, or as
    the deflated distances between consecutive bounds.
    """
    text = committed.metadata
    bounds: list[int] = []
    if re.fullmatch(rf"{PLAIN}\d{{1,18}}(-\d{{1,18}})?(,\d{{1,18}}(-\d{{1,18}})?)*", text):
        for part in text.removeprefix(PLAIN).split(","):
            first, _, last = part.partition("-")
            bounds += [int(first), int(last or first)]
    elif text.startswith(DEFLATED):
        try:
            compressed = base64.b64decode(text.removeprefix(DEFLATED))
            distances = zlib.decompressobj().decompress(compressed, MAX_INFLATED_BYTES)
            bounds = list(accumulate(map(int, distances.split(b","))))
        except ValueError, zlib.error:
            return []

    # Valid bounds come in pairs, and never decrease.
    if len(bounds) % 2 or any(after < before for before, after in pairwise([0, *bounds])):
        return []
    offsets = [committed.offset + bound for bound in bounds]
    return list(zip(offsets[::2], offsets[1::2], strict=True))
