"""Which messages of a consumer are handed out, and which are done. A state machine without I/O.

Each commit of `process`, and each position afterwards, is computed from the ledger alone:

```text
the consumer --poll--> inbox --admit--> open --handler returns--> done
```
A message enters the next stage before it leaves the last one, so an interrupt between any two lines loses none.

A group commits offsets only up to the first message that is not done. The metadata of the commit lists the later ones
that are done, relative to the offset, so that the next owner of the partition leaves them out: `done:1-4,7`. A list
that is too long for that is stored as `done64:` and the distances between these numbers, deflated, in Base64.
"""

from __future__ import annotations

import base64
import re
import zlib
from itertools import accumulate, pairwise
from typing import TYPE_CHECKING, TypeAlias

from strandline.types import CommittedOffset, TopicPartition

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline._strandline import Message

# A partition: its topic and its number.
Partition: TypeAlias = tuple[str, int]
# Neighbouring offsets: the first and the last.
Range: TypeAlias = tuple[int, int]

PLAIN = "done:"
DEFLATED = "done64:"
# How long the metadata may be. Brokers accept 4096 bytes.
MAX_METADATA_LENGTH = 4000
# The largest size to which a deflated list is expanded.
MAX_INFLATED_BYTES = 1 << 20


class _Progress:
    """How far one partition is processed: each offset before `next` is done, unless it is open."""

    __slots__ = ("epoch", "inherited", "next", "open")

    def __init__(self, first: int, inherited: list[Range]) -> None:
        self.next = first
        self.epoch: int | None = None
        self.open: set[int] = set()
        # The messages that were done before this member got the partition, the last range first.
        self.inherited = inherited[::-1]

    def commit(self, also_done: int | None = None) -> CommittedOffset:
        # Other threads admit and finish messages meanwhile. In this order of reads, none seems done too early.
        inherited, end, epoch = self.inherited[::-1], self.next, self.epoch
        holes = sorted(offset for offset in self.open.copy() if offset < end and offset != also_done)
        done = [(hole + 1, after - 1) for hole, after in pairwise([*holes, end]) if after > hole + 1]
        done += [(max(first, end), last) for first, last in inherited if last >= end]
        offset = holes[0] if holes else end
        return CommittedOffset(offset, listing(offset, done), None if holes else epoch)


class Ledger:
    """The messages that `process` has got. One thread admits them, and any thread may finish them."""

    def __init__(self) -> None:
        """Begin without messages."""
        # The messages that the consumer has returned, and that are not admitted yet.
        self.inbox: list[Message] = []
        self._partitions: dict[Partition, _Progress] = {}
        # The partitions whose position the program has set. What was done there before is done again.
        self.sought: set[Partition] = set()

    def __contains__(self, partition: Partition) -> bool:
        """Return whether the partition has begun."""
        return partition in self._partitions

    def new_partitions(self) -> dict[TopicPartition, int]:
        """Return the partitions in the inbox that have not begun, with the offset of the first message of each."""
        first: dict[TopicPartition, int] = {}
        for message in self.inbox:
            if (message.topic, message.partition) not in self._partitions:
                first.setdefault(TopicPartition(message.topic, message.partition), message.offset)
        return first

    def begin(self, partition: Partition, first: int, committed: CommittedOffset | None) -> None:
        """Begin with a partition at `first`, after the group's last commit unless the consumer has gone back."""
        inherited = listed(committed) if committed is not None and committed.offset <= first else []
        self._partitions[partition] = _Progress(first, [] if partition in self.sought else inherited)

    def seek(self, partitions: Iterable[Partition]) -> None:
        """Note that the program has set the position in these partitions, so that no message is left out."""
        for name in partitions:
            self.sought.add(name)
            if progress := self._partitions.get(name):
                progress.inherited.clear()

    def admit(self) -> list[Message]:
        """Empty the inbox. Returns the messages that must be processed: the others are done already."""
        admitted = []
        for message in self.inbox:
            progress, offset = self._partitions[message.topic, message.partition], message.offset
            inherited = progress.inherited
            if offset < progress.next:
                # The consumer has gone back, to process these messages again.
                inherited.clear()
            while inherited and inherited[-1][1] < offset:
                inherited.pop()
            if not inherited or offset < inherited[-1][0]:
                progress.open.add(offset)
                admitted.append(message)
            progress.next, progress.epoch = offset + 1, message.leader_epoch
        self.inbox.clear()
        return admitted

    def finish(self, message: Message) -> None:
        """Note that a message is done."""
        # Otherwise the partition belongs to another member.
        if progress := self._partitions.get((message.topic, message.partition)):
            progress.open.discard(message.offset)

    def offsets(self) -> dict[TopicPartition, CommittedOffset]:
        """Return the offsets to commit."""
        return {TopicPartition(*name): progress.commit() for name, progress in self._partitions.copy().items()}

    def offsets_with(self, message: Message) -> dict[TopicPartition, CommittedOffset]:
        """Return the offset to commit in the partition of a message, if that is done too."""
        name = TopicPartition(message.topic, message.partition)
        progress = self._partitions.get(name)
        return {} if progress is None else {name: progress.commit(message.offset)}

    def is_open(self, message: Message) -> bool:
        """Return whether a message is admitted and not done."""
        progress = self._partitions.get((message.topic, message.partition))
        return progress is not None and message.offset in progress.open

    def positions(self) -> dict[Partition, int]:
        """Return where the consumer must continue, for the partitions in which it has returned too much."""
        positions = {(message.topic, message.partition): message.offset for message in reversed(self.inbox)}
        for name, progress in self._partitions.items():
            if progress.open or progress.inherited or name in positions:
                offset = progress.commit().offset
                positions[name] = min(offset, positions.get(name, offset))
        return positions

    def forget(self, partitions: Iterable[Partition]) -> None:
        """Forget partitions that belong to another member."""
        names = set(partitions)
        self.inbox[:] = [message for message in self.inbox if (message.topic, message.partition) not in names]
        self.sought -= names
        for name in names:
            self._partitions.pop(name, None)


def listing(offset: int, done: list[Range]) -> str:
    """Return the metadata for a commit of `offset`. Ranges that do not fit are left out, and processed again."""
    ranges = [(first - offset, last - offset) for first, last in done]
    text = ",".join(str(first) if first == last else f"{first}-{last}" for first, last in ranges)
    text = text and PLAIN + text
    while len(text) > MAX_METADATA_LENGTH:
        bounds = [0, *(bound for both in ranges for bound in both)]
        distances = ",".join(str(after - before) for before, after in pairwise(bounds))
        text = DEFLATED + base64.b64encode(zlib.compress(distances.encode(), 9)).decode()
        ranges = ranges[: len(ranges) * 7 // 8]
    return text


def listed(committed: CommittedOffset) -> list[Range]:
    """Return the ranges in the metadata of a commit. Another program may have written something else there."""
    text, bounds = committed.metadata, []
    if re.fullmatch(rf"{PLAIN}\d{{1,18}}(-\d{{1,18}})?(,\d{{1,18}}(-\d{{1,18}})?)*", text):
        for part in text.removeprefix(PLAIN).split(","):
            first, _, last = part.partition("-")
            bounds += [int(first), int(last or first)]
    elif text.startswith(DEFLATED):
        try:
            distances = zlib.decompressobj().decompress(
                base64.b64decode(text.removeprefix(DEFLATED)), MAX_INFLATED_BYTES
            )
            bounds = list(accumulate(map(int, distances.split(b","))))
        except (ValueError, zlib.error):
            return []
    if len(bounds) % 2 or any(after < before for before, after in pairwise([0, *bounds])):
        return []
    offsets = [committed.offset + bound for bound in bounds]
    return list(zip(offsets[::2], offsets[1::2], strict=True))
