"""Implements `Topic.latest`: finds the offset of the latest record per key, and returns a scan of those offsets."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from strandline._strandline import Topic
from strandline.errors import KafkaError, OffsetOutOfRangeError
from strandline.scan._progress import Display

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._strandline import DataDirTopic, NativeScan
    from strandline.scan import Scan

# The scan options that control which records are read, and how. All other options control the columns.
RECORD_OPTIONS = ("start", "end", "partitions", "isolation_level", "strict", "check_crcs")
# The options that give `keys` its meaning.
_KEY_OPTIONS = ("key_format", "key_schema", "errors")
_USE_REMAINING = 'pass start="earliest" (--start earliest on the command line) to use the records that remain'


def shaped(topic: Topic | DataDirTopic, records: NativeScan, **options: Any) -> Scan:
    """Return a job's scan of an already selected set of records, with the formats and columns given in `options`."""
    start: Any = records
    return topic._job_scan(start, **options)


def latest(topic: Topic | DataDirTopic, as_of: int | None, options: dict[str, Any] | None) -> Scan:
    """Return a scan of the latest record per key before `as_of`, in epoch milliseconds."""
    options = dict(options or {})
    record_options = {name: options.pop(name) for name in RECORD_OPTIONS if name in options}
    if (keys := options.pop("keys", None)) is not None:
        record_options["keys"] = keys
        record_options |= {name: options[name] for name in _KEY_OPTIONS if name in options}
    records = topic.scan(**record_options)._native

    requires_all_keys = record_options.get("start") is None
    has_end = record_options.get("end") not in (None, "latest")
    skips_keyless = keys is not None or tolerates_errors(options)
    with Display():
        selected: Any = select(
            topic, records, as_of, requires_all_keys=requires_all_keys, has_end=has_end, skips_keyless=skips_keyless
        )
        return topic.scan(selected, **options)


def select(
    topic: Topic | DataDirTopic,
    records: NativeScan,
    as_of: int | None,
    *,
    requires_all_keys: bool,
    has_end: bool,
    skips_keyless: bool,
) -> NativeScan:
    """Select the latest record per key for a user's read.

    Set `requires_all_keys` unless the user chose a start, and `has_end` if the user chose where `records` ends.
    Otherwise the selection may include later records, which have replaced those that compaction removed during the
    search. A record without a key raises `ValueError`, unless `skips_keyless` is set.
    """
    if requires_all_keys and (expired := expired_starts(topic, records)):
        partition = min(expired)
        raise OffsetOutOfRangeError(
            f"retention or DeleteRecords has deleted the records of {records.topic}-{partition} before offset "
            f"{expired[partition]}, so keys may be missing: {_USE_REMAINING}. To keep the last record of each key, "
            "set cleanup.policy=compact"
        )

    is_open_ended = not has_end
    selected, may_lack_history = records.last_records(as_of, is_open_ended, requires_keys=not skips_keyless)
    if requires_all_keys and may_lack_history:
        cutoff = "end" if as_of is None else "as_of"
        raise OffsetOutOfRangeError(
            f"compaction has removed records of topic {records.topic}, so a key that was updated after {cutoff} may "
            f"be missing or have an older value: {_USE_REMAINING}. To retain more history, increase "
            "min.compaction.lag.ms"
        )
    return selected


def tolerates_errors(options: Mapping[str, Any]) -> bool:
    """Return whether the user's read options accept records that cannot be represented, such as those without a key."""
    return options.get("errors") not in (None, "raise")


def is_earliest(start: object) -> bool:
    """Return whether the user passed `start="earliest"`, which asks for whatever records a topic retains."""
    return isinstance(start, str) and start == "earliest"


def at_checkpoint(records: NativeScan) -> NativeScan:
    """Select the latest record per key from a job's output, which `min.compaction.lag.ms` protects."""
    selected, _ = records.last_records(None, is_open_ended=False)
    return selected


def expired_starts(topic: Topic | DataDirTopic, records: NativeScan) -> dict[int, int]:
    """Return the log start offset of each partition from which retention may have deleted records.

    `records` must start at the beginning of the log.
    """
    starts = {partition: start for partition, start, _ in records.ranges if start > 0}
    if not starts or not _may_have_retention(topic):
        return {}

    cleared_offsets = records.cleared_offsets()
    return {partition: start for partition, start in starts.items() if start > cleared_offsets.get(partition, 0)}


def _may_have_retention(topic: Topic | DataDirTopic) -> bool:
    """Return whether retention may delete a topic's records. If not, any deletion was deliberate."""
    if not isinstance(topic, Topic):
        return True
    try:
        configs = {name: entry.value for name, entry in topic.configs().items()}
    except KafkaError:
        # A reader may not be authorized to describe the topic's configs.
        return True
    is_unlimited = configs.get("retention.ms") == configs.get("retention.bytes") == "-1"
    return "delete" in (configs.get("cleanup.policy") or "delete") and not is_unlimited
