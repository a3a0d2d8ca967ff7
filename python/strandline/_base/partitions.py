"""Aliases for the plain tuples that identify partitions and offset ranges."""

from typing import TypeAlias

# A topic name and partition number. A `TopicPartition` is also accepted, but costs more to construct.
Partition: TypeAlias = tuple[str, int]
# A half-open range of offsets: the first offset, and the offset after the last.
OffsetRange: TypeAlias = tuple[int, int]
