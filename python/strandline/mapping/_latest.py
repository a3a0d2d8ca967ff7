"""The latest record of each key, by the same rule as `Topic.latest`. This module does no I/O.

A *head* is the last record of a key in one partition. If a key has heads in several partitions, for example because
partitions were added, the newest timestamp wins, and then the higher partition.
"""

from __future__ import annotations

from collections import deque
from operator import attrgetter
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterable


class Record(Protocol):
    """The attributes that decide which record is the latest. A `Message` has them."""

    @property
    def key(self) -> Hashable:
        """The key, or `None` if the record has none."""

    @property
    def value(self) -> object:
        """The value, or `None` for a tombstone."""

    @property
    def partition(self) -> int:
        """The partition number."""

    @property
    def timestamp(self) -> int:
        """Milliseconds since the Unix epoch."""


_precedence = attrgetter("timestamp", "partition")


class LatestRecords:
    """One thread applies records, while any thread can read `current`."""

    def __init__(self) -> None:
        """Start without records."""
        self.current: dict[Hashable, Record] = {}
        # The heads of each key that is deleted or occurs in several partitions. Any other key's only head is current.
        self._heads: dict[Hashable, tuple[Record, ...]] = {}
        # The most recent deletions: each key, and its heads at the time.
        self._deletions: deque[tuple[Hashable, tuple[Record, ...]]] = deque()
        self.deletion_count = 0
        # The number of records that have a value but no key.
        self.keyless_count = 0
        # The error for each key that does not match `key_format`. Such a key is stored as its bytes.
        self.undecodable_keys: dict[Hashable, str] = {}

    def apply(self, records: Iterable[Record]) -> None:
        """Apply records, which must be in offset order within each partition."""
        current = self.current
        heads = self._heads
        for record in records:
            key = record.key
            if key is None:
                self.keyless_count += record.value is not None
                continue
            if record.value is None or key in heads:
                self._merge_into_heads(key, record)
            elif (known := current.setdefault(key, record)) is not record:
                if known.partition == record.partition:
                    current[key] = record
                else:
                    self._merge_into_heads(key, record)

    def undecodable_key_errors(self) -> list[str]:
        """Return the error of each undecodable key that has not been deleted."""
        return [error for key, error in self.undecodable_keys.copy().items() if key in self.current]

    @property
    def has_only_unusable_keys(self) -> bool:
        """Whether there are records, but no key has ever been present and decodable."""
        if self.deletion_count or len(self.current) > len(self.undecodable_keys):
            return False
        return bool(self.keyless_count or self.current)

    def _merge_into_heads(self, key: Hashable, record: Record) -> None:
        """Apply a tombstone, or a record whose key is deleted or occurs in several partitions.

        A *head* is a key's last record in one partition. The newest head is the key's current record.
        """
        known = self.current.get(key)
        earlier = self._heads.get(key, () if known is None else (known,))
        heads = (record, *(head for head in earlier if head.partition != record.partition))
        latest = max(heads, key=_precedence)

        self._heads[key] = heads
        if latest.value is None:
            # Keep the tombstone's head, so that an older record from another partition cannot revive the key.
            self.current.pop(key, None)
            self._deletions.append((key, heads))
            self.deletion_count += 1
            return

        self.current[key] = latest
        if len(heads) == 1:
            # A key's only head is its current record, so it need not be stored twice.
            del self._heads[key]

    def forget_deletions(self, count: int) -> None:
        """Free the keys that were deleted by the time `deletion_count` had this value.

        Every record written before those tombstones must have been applied, in all partitions.
        """
        while self.deletion_count - len(self._deletions) < count:
            key, heads = self._deletions.popleft()
            if self._heads.get(key) is heads:
                del self._heads[key]
