"""Aliases for the plain tuples that identify partitions and offset ranges."""

# A topic name and partition number. A `TopicPartition` is also accepted, but costs more to construct.
type Partition = tuple[str, int]
# A half-open range of offsets: the first offset, and the offset after the last.
type OffsetRange = tuple[int, int]
