"""Detects that compaction may have removed tombstones before a stale mapping read them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline import errors

if TYPE_CHECKING:
    from strandline._base.clients import Connected

# Kafka's default for `delete.retention.ms`.
_DEFAULT_RETENTION_MS = 86_400_000


def may_have_lost_tombstones(client: Connected, name: str, ranges: dict[int, tuple[int, int]], max_age: float) -> bool:
    """Return whether tombstones may be missing from offset ranges whose records are up to `max_age` seconds old."""
    try:
        if max_age * 1000 < _tombstone_retention_ms(client, name):
            return False

        log = client.topic(name).scan(columns=["offset"])._native
        reader = log.within([(partition, start, end) for partition, (start, end) in ranges.items()]).batches(
            views=False
        )
        for _ in reader:
            pass
    except errors.KafkaError as error:
        if not error.retriable:
            raise
        # A reload is always safe, and waits for the cluster to recover.
        return True
    return reader.has_gaps


def _tombstone_retention_ms(client: Connected, name: str) -> int:
    try:
        entry = client.topic(name).configs().get("delete.retention.ms")
    except errors.TopicAuthorizationFailedError:
        return _DEFAULT_RETENTION_MS
    return _DEFAULT_RETENTION_MS if entry is None or entry.value is None else int(entry.value)
