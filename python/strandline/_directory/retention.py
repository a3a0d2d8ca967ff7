"""Warns at startup about records that the default retention is about to delete."""

from __future__ import annotations

import logging
import struct
import warnings
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from strandline._base.html import in_time
from strandline.errors import KafkaError

if TYPE_CHECKING:
    from strandline._strandline import Client, Topic

_DEFAULT_RETENTION_MS = 7 * 86_400_000
# The start of a record batch, up to its first record's timestamp.
_FIRST_TIMESTAMP = struct.Struct(">27xq")


def warn_of_expired(client: Client, data_dirs: list[str], now: int) -> None:
    """Warn about topics that use the default retention and whose first record has expired."""
    cutoff = now - _DEFAULT_RETENTION_MS
    # In an object store, the check would download a chunk of every partition at each startup.
    local_dirs = [Path(data_dir) for data_dir in data_dirs if "://" not in data_dir]
    candidates = {name for data_dir in local_dirs for name in _with_old_segments(data_dir, cutoff)}
    if not candidates:
        return

    expired: list[str] = []

    def search() -> None:
        for name in client.topics():
            if name in candidates and _is_expiring(client, client.topic(name), cutoff):
                expired.append(name)

    try:
        in_time(search)
    except KafkaError as error:
        logging.getLogger("strandline").warning("could not check all topics for records past retention: %s", error)

    if expired:
        warnings.warn(
            f"default retention (7 days) is about to delete older records from these topics: {', '.join(expired)}. "
            "The first deletion is 30 seconds after startup by default. To keep all records, run "
            'cluster.admin().alter_configs(all_brokers=True, set={"log.retention.ms": -1})',
            stacklevel=2,
        )


def _with_old_segments(data_dir: Path, cutoff: int) -> set[str]:
    """Find topics with records older than the cutoff from their segment headers, to avoid opening logs at startup."""
    topics = set()
    for partition in (*data_dir.glob("*-*"), *data_dir.glob("broker-*/*-*")):
        # Ignore unreadable files, which the broker reports, and empty segments.
        with suppress(OSError, struct.error):
            segment = min(partition.glob(f"{'[0-9]' * 20}.log"), default=None)
            if segment is None or partition.name.startswith("__"):
                continue

            with segment.open("rb") as file:
                (timestamp,) = _FIRST_TIMESTAMP.unpack(file.read(_FIRST_TIMESTAMP.size))
            if timestamp < cutoff:
                topics.add(partition.name.rpartition("-")[0])
    return topics


def _is_expiring(client: Client, topic: Topic, cutoff: int) -> bool:
    configs = topic.configs()
    if configs["retention.ms"].source != "DEFAULT_CONFIG" or "delete" not in (configs["cleanup.policy"].value or ""):
        return False

    starts = {(topic.name, partition): 0 for partition in range(topic.num_partitions)}
    first_records = client.admin().offsets_for_times(starts).values()
    return any(record is not None and record.timestamp < cutoff for record in first_records)
