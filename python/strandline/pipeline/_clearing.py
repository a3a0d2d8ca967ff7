"""Deletes the records in a pipeline's output and changelog topics during a reset."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING

import pyarrow as pa

from strandline import errors
from strandline._jobs import topics
from strandline._jobs.topic_configs import REJECTIONS

if TYPE_CHECKING:
    from strandline.pipeline._writer import MicroBatchWriter, PipelineState

LOG = logging.getLogger("strandline")
# A crash may leave these configs in place, so they must not let retention delete the last value of a key.
_WHILE_CLEARING = {"cleanup.policy": "compact,delete", "retention.ms": "-1", "retention.bytes": "-1"}
_POLICY_ATTEMPTS = 100


def clear_outputs(writer: MicroBatchWriter, outputs: list[str], saved: PipelineState) -> None:
    """Delete all records in these topics. If a topic policy forbids that, send a tombstone for each key instead."""
    # Look for other producers' records first, because deleting removes the evidence.
    topics_with_foreign_records = [topic for topic in outputs if _may_have_foreign_records(writer, topic, saved)]

    undeletable_topics = []
    for topic in outputs:
        if delete_records(writer, topic):
            writer.note_cleared(topic)
            if topic in topics_with_foreign_records:
                _warn_of_foreign_records(writer, topic)
        else:
            undeletable_topics.append(topic)

    for topic in undeletable_topics:
        _send_tombstones(writer, topic)
        LOG.warning(
            "%s clears topic %s with tombstones, because the cluster rejects a change of its cleanup.policy: consumers "
            "and scans see the old records until compaction removes them, so read it with latest()",
            writer.job.title,
            topic,
        )
        if topic in topics_with_foreign_records:
            _warn_of_foreign_records(writer, topic)


def _may_have_foreign_records(writer: MicroBatchWriter, topic: str, saved: PipelineState) -> bool:
    """Return whether a topic has records, and their number differs from what the checkpoint says was written."""
    if not topics.exists(writer.client, topic):
        return False
    try:
        record_count = writer.client.topic(topic).record_count
    except errors.TopicAuthorizationFailedError:
        return True

    written_count = saved.get("outputs", {}).get(topic, {}).get("rows", 0)
    return record_count not in (0, written_count)


def _warn_of_foreign_records(writer: MicroBatchWriter, topic: str) -> None:
    LOG.warning(
        "%s deleted records from topic %s that another producer may have written. To recover such records, restore "
        "them from a backup",
        writer.job.title,
        topic,
    )


def delete_records(writer: MicroBatchWriter, topic: str) -> bool:
    """Delete the records of a topic, if it exists. Return `False` if the cluster's topic policy prevents that."""
    client = writer.client
    if not topics.exists(client, topic):
        return True

    admin = client.admin()
    # In DeleteRecords, the offset -1 means the high watermark.
    ends = {(topic, partition): -1 for partition in topics.ends(client.topic(topic))}
    try:
        configs = client.topic(topic).configs()
    except errors.TopicAuthorizationFailedError:
        # The missing permission matters only if the topic turns out to be compacted.
        with suppress(errors.PolicyViolationError):
            admin.delete_records(ends)
            return True
        raise

    if configs["cleanup.policy"].value != "compact":
        admin.delete_records(ends)
        return True

    # Kafka rejects DeleteRecords while the cleanup policy is only `compact`.
    entries = [entry for entry in configs.values() if entry.name in _WHILE_CLEARING]
    original_configs = {entry.name: entry.value for entry in entries if entry.source == "DYNAMIC_TOPIC_CONFIG"}
    try:
        admin.alter_configs(topic=topic, set=_WHILE_CLEARING)
    except REJECTIONS:
        return False

    try:
        # The new cleanup policy reaches the partition leaders asynchronously, so retry until it applies.
        for _ in range(_POLICY_ATTEMPTS):
            with suppress(errors.PolicyViolationError):
                admin.delete_records(ends)
                return True
            writer.pause(0.1)
        admin.delete_records(ends)
        return True
    finally:
        admin.alter_configs(
            topic=topic, set=original_configs, delete=[name for name in _WHILE_CLEARING if name not in original_configs]
        )


def _send_tombstones(writer: MicroBatchWriter, topic: str) -> None:
    columns = ["partition", "key"]
    # Read uncommitted, because the last commit's markers may still be pending. Deleting an aborted key is harmless.
    records = writer.client.topic(topic)._job_scan(columns=columns, isolation_level="read_uncommitted").to_pyarrow()
    keys = records.drop_null().group_by(columns).aggregate([])
    if keys.num_rows:
        tombstones = keys.append_column("value", pa.nulls(keys.num_rows, pa.binary()))
        writer.send(topic, tombstones, key="key", value="value", partition="partition")
