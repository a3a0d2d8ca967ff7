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
from itertools import accumulate, pairwise
from typing import TYPE_CHECKING, TypeAlias

from strandline.types import CommittedOffset, TopicPartition

if TYPE_CHECKING:
    from collections.abc import Container, Iterable

    from strandline._strandline import Message

# A topic name and partition number.
Partition: TypeAlias = tuple[str, int]
# An inclusive range of consecutive offsets.
Range: TypeAlias = tuple[int, int]

PLAIN = "done:"
DEFLATED = "done64:"
# Maximum length of the commit metadata. Brokers accept 4096 bytes.
MAX_METADATA_LENGTH = 4000
# Maximum decompressed size of a deflated list.
MAX_INFLATED_BYTES = 1 << 20


class _Progress:
    """The progress of one partition: every offset before `next` is done, unless it is in `open`."""

    __slots__ = ("epoch", "inherited", "next", "open")

    def __init__(self, first: int, inherited: list[Range]) -> None:
        self.next = first
        self.epoch: int | None = None
        self.open: set[int] = set()
        # Ranges completed before this member was assigned the partition, in reverse order.
        self.inherited = inherited[::-1]

    def commit(self, also_done: Container[int] = ()) -> CommittedOffset:
        # Other threads admit and finish messages concurrently. Reading in this order ensures that no message appears
        # done early.
        inherited, end, epoch = self.inherited[::-1], self.next, self.epoch
        holes = sorted(offset for offset in self.open.copy() if offset < end and offset not in also_done)

        done = [(hole + 1, after - 1) for hole, after in pairwise([*holes, end]) if after > hole + 1]
        done += [(max(first, end), last) for first, last in inherited if last >= end]
        offset = holes[0] if holes else end
        return CommittedOffset(offset, listing(offset, done), None if holes else epoch)


class Ledger:
    """The messages that `process` has received. One thread admits them, and any thread may finish them."""

    def __init__(self) -> None:
        """Create an empty ledger."""
        # Messages that the consumer has returned but that have not been admitted yet.
        self.inbox: list[Message] = []
        self._partitions: dict[Partition, _Progress] = {}
        # Partitions that the application has repositioned with a seek. Messages already done there are reprocessed.
        self.sought: set[Partition] = set()

    def __contains__(self, partition: Partition) -> bool:
        """Return whether the partition is being tracked."""
        return partition in self._partitions

    def new_partitions(self) -> dict[TopicPartition, int]:
        """Return the offset of the first inbox message in each partition that is not tracked yet."""
        first: dict[TopicPartition, int] = {}
        for message in self.inbox:
            if (message.topic, message.partition) not in self._partitions:
                first.setdefault(TopicPartition(message.topic, message.partition), message.offset)
        return first

    def begin(self, partition: Partition, first: int, committed: CommittedOffset | None) -> None:
        """Start tracking a partition at `first`, with the last commit's done ranges unless the consumer rewound."""
        inherited = listed(committed) if committed is not None and committed.offset <= first else []
        self._partitions[partition] = _Progress(first, [] if partition in self.sought else inherited)

    def seek(self, partitions: Iterable[Partition]) -> None:
        """Record a seek by the application in these partitions, so that no message is skipped as already done."""
        for name in partitions:
            self.sought.add(name)
            if progress := self._partitions.get(name):
                progress.inherited.clear()

    def admit(self) -> list[Message]:
        """Drain the inbox, and return the messages that are not already done."""
        admitted = []
        for message in self.inbox:
            progress = self._partitions[message.topic, message.partition]
            offset = message.offset
            inherited = progress.inherited
            if offset < progress.next:
                # The consumer has rewound to reprocess these messages.
                inherited.clear()

            while inherited and inherited[-1][1] < offset:
                inherited.pop()
            if not inherited or offset < inherited[-1][0]:
                progress.open.add(offset)
                admitted.append(message)
            # One statement, so that an interrupt cannot separate the offset from its epoch.
            progress.next, progress.epoch = offset + 1, message.leader_epoch

        self.inbox.clear()
        return admitted

    def finish(self, message: Message) -> None:
        """Mark a message as done."""
        # An untracked partition has been reassigned to another member.
        if progress := self._partitions.get((message.topic, message.partition)):
            progress.open.discard(message.offset)

    def offsets(self) -> dict[TopicPartition, CommittedOffset]:
        """Return the offsets to commit."""
        return {TopicPartition(*name): progress.commit() for name, progress in self._partitions.copy().items()}

    def offsets_with(self, messages: Iterable[Message]) -> dict[TopicPartition, CommittedOffset]:
        """Return the offsets to commit for the partitions of these messages, treating the messages as done."""
        done: dict[TopicPartition, set[int]] = {}
        for message in messages:
            done.setdefault(TopicPartition(message.topic, message.partition), set()).add(message.offset)

        offsets = {}
        for name, done_offsets in done.items():
            if progress := self._partitions.get(name):
                offsets[name] = progress.commit(done_offsets)
        return offsets

    def is_open(self, message: Message) -> bool:
        """Return whether a message is admitted and not done."""
        progress = self._partitions.get((message.topic, message.partition))
        return progress is not None and message.offset in progress.open

    def unfinished(self) -> dict[Partition, set[int]]:
        """Return the offsets of the messages that are in the inbox or open. Safe to call from any thread."""
        inbox = self.inbox.copy()
        offsets = {name: progress.open.copy() for name, progress in self._partitions.copy().items()}
        for message in inbox:
            offsets.setdefault((message.topic, message.partition), set()).add(message.offset)
        return offsets

    def positions(self) -> dict[Partition, int]:
        """Return the offsets at which to resume, for partitions where the consumer has read past unfinished work."""
        positions = {(message.topic, message.partition): message.offset for message in reversed(self.inbox)}
        for name, progress in self._partitions.items():
            if progress.open or progress.inherited or name in positions:
                offset = progress.commit().offset
                positions[name] = min(offset, positions.get(name, offset))
        return positions

    def forget(self, partitions: Iterable[Partition]) -> None:
        """Stop tracking partitions that were reassigned to another member."""
        names = set(partitions)
        self.inbox[:] = [message for message in self.inbox if (message.topic, message.partition) not in names]
        self.sought -= names
        for name in names:
            self._partitions.pop(name, None)


def covers(committed: CommittedOffset, offset: int) -> bool:
    """Return whether a commit marks the message at this offset as done."""
    return committed.offset > offset or any(first <= offset <= last for first, last in listed(committed))


def listing(offset: int, done: list[Range]) -> str:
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


def listed(committed: CommittedOffset) -> list[Range]:
    """Decode the done ranges from commit metadata. Return an empty list if another application wrote the metadata."""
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
        except (ValueError, zlib.error):
            return []

    if len(bounds) % 2 or any(after < before for before, after in pairwise([0, *bounds])):
        return []
    offsets = [committed.offset + bound for bound in bounds]
    return list(zip(offsets[::2], offsets[1::2], strict=True))
