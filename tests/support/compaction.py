"""Makes compaction remove a tombstone before a reader has seen it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from support.waiting import until

if TYPE_CHECKING:
    import strandline as sl

#: The configs of a topic whose tombstones are removed as soon as possible.
EAGER = {"cleanup.policy": "compact", "delete.retention.ms": 1, "segment.ms": 1000, "min.cleanable.dirty.ratio": 0}


def compact_away(cluster: sl.Cluster, topic: sl.Topic, key: str) -> None:
    """Delete a key of an `EAGER` topic. Advance the manual clock and write "filler" until no record has the key."""
    with cluster.producer(linger_ms=0) as producer:
        producer.send(topic, None, key=key).result()

    def is_compacted() -> bool:
        cluster.clock.advance("20s")
        with cluster.producer(linger_ms=0) as producer:
            producer.send(topic, {"n": 0}, key="filler").result()
        return key.encode() not in topic.to_pyarrow(columns=["key"])["key"].to_pylist()

    until("the tombstone is gone", is_compacted)
