"""A job's position in one input topic, and the checks that the position is still valid.

Pipelines, exports and sinks all read through an `InputCursor`. The cursor detects discontinuities, and the job handles
them: it either stops with recovery advice specific to its output, or takes a new snapshot.
"""

from __future__ import annotations

import hashlib
import time
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypedDict

from strandline._jobs import topics
from strandline._jobs.epochs import EpochRange, LeaderEpochs
from strandline._jobs.origins import lineage_of, topic_id
from strandline._jobs.topic_configs import configs_for_check
from strandline.errors import JobError, OffsetOutOfRangeError
from strandline.scan import _ends as scan_ends, _latest as latest

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from strandline._base.clients import Connected
    from strandline._jobs.identity import JobId
    from strandline._jobs.origins import Lineage
    from strandline._jobs.topics import Ranges
    from strandline._strandline import NativeScan
    from strandline.scan import Scan

ONLY_RETAINED = "only rows that the topic still contains will be restored"


class Discontinuity(NamedTuple):
    """Why a job cannot resume from its position."""

    kind: Literal["recreated", "expired", "truncated", "compacted"]
    # A description of the problem, phrased to follow "because" in an error message.
    problem: str
    # The `start=` value that skips only the lost records, or `None` if skipping would leave the output incorrect.
    restart: str | dict[int, int] | None

    def advice(self, rebuild: str) -> str:
        """Return recovery advice for the job. `rebuild` says how to start over with an empty output."""
        if self.restart is None:
            return rebuild
        return f"call reset(start={self.restart!r}) to keep the existing rows and resume there, or {rebuild}"


class SavedEpochs(TypedDict):
    """The leader epochs of a job's positions, in their JSON form."""

    # The topic's `Lineage.saved_id`. A mirrored copy has the same offsets, but its own epochs.
    id: str
    # An `EpochRange` for each partition.
    partitions: dict[str, list[int]]


class InputCursor:
    """Reads one topic for one attempt of a job."""

    def __init__(
        self,
        job: JobId,
        client: Connected,
        topic: str,
        error_for: Callable[[Discontinuity], Exception],
        *,
        partitions: list[int] | None = None,
        saved_id: str | None = None,
    ) -> None:
        """Initialize without sending requests. `saved_id` is the `Lineage.saved_id` from the job's checkpoint."""
        self.topic = client.topic(topic)
        # The next offset to read in each partition. Pipelines track positions in each `PartitionBuffer` instead.
        self.positions: dict[int, int] = {}
        # `None` until the first scan.
        self.known_lineage: Lineage | None = None
        self._job = job
        self._client = client
        self._error_for = error_for
        self._partitions = partitions
        self._saved_id = saved_id
        # The most recent scan of all committed offsets. Reads within its ranges skip the offset lookup.
        self._last_log: Scan | None = None
        self._epochs = LeaderEpochs(self.topic)

    @property
    def lineage(self) -> Lineage:
        """The topic's lineage. Raises if the checkpoint belongs to another topic."""
        if self.known_lineage is None:
            self.log()
        assert self.known_lineage is not None
        return self.known_lineage

    @property
    def known_ranges(self) -> Ranges:
        """The committed offsets of each partition, as of the last lookup."""
        return (self.log() if self._last_log is None else self._last_log)._ranges

    @property
    def id_to_save(self) -> str | None:
        """The topic id for the job's next checkpoint."""
        return self._saved_id if self.known_lineage is None else self.known_lineage.saved_id

    @property
    def has_failed_over(self) -> bool:
        """Whether the topic failed over after the checkpoint was written."""
        return self.lineage.has_failed_over(self._saved_id)

    def rewound(self, offsets: Mapping[int, int]) -> dict[int, int]:
        """Return checkpointed offsets, rewound to the failover point if the topic has since failed over."""
        return {
            partition: self.lineage.rewound(self._saved_id, partition, offset) for partition, offset in offsets.items()
        }

    def restore_epochs(self, saved: SavedEpochs | None) -> None:
        """Make `check_epochs` verify the leader epochs of a checkpoint, if it has any for this topic."""
        if saved is not None and saved["id"] == self.lineage.saved_id:
            self._epochs.restore({int(index): EpochRange(*read) for index, read in saved["partitions"].items()})

    def epochs_to_save(self, offsets: Mapping[int, int]) -> SavedEpochs:
        """Return the leader epochs for a checkpoint at these offsets."""
        partitions = {str(partition): list(read) for partition, read in self._epochs.ranges_at(offsets).items()}
        return {"id": self.lineage.saved_id, "partitions": partitions}

    def check_epochs(self, positions: Mapping[int, int]) -> None:
        """Raise if the log has lost records that the job has read. Call this between `log` and reading its records."""
        lost = self._epochs.find_lost(self.known_ranges, positions)
        if not lost:
            return

        restart = dict(positions)
        for partition, offsets in lost.items():
            restart[partition] = min(offsets.start, positions.get(partition, 0))

        partition, offsets = min(lost.items())
        log_end = topics.ends(self.topic)[partition]
        if log_end <= offsets.start:
            raise self._truncated_error(partition, offsets.stop, f"and that log ends at {log_end}", restart)
        causes = "for example, after an unclean leader election, a power loss or a restore"
        rewrite = f"but that log was truncated to offset {offsets.start} and rewritten ({causes})"
        raise self._truncated_error(partition, offsets.stop, rewrite, restart)

    def log(self, start: Any = "earliest", end: Any = "latest", **options: Any) -> Scan:
        """Return an offsets-only scan of the cursor's partitions between two positions."""
        scan = self.topic._job_scan(start, end, partitions=self._partitions, columns=["offset"], **options)
        log = self._check_same_topic(scan)

        is_whole = isinstance(start, str) and isinstance(end, str) and (start, end) == ("earliest", "latest")
        if is_whole and options.get("isolation_level", "read_committed") == "read_committed":
            self._last_log = log
        return log

    def offsets_at(self, position: Any) -> dict[int, int]:
        """Resolve a `start=` argument to offsets, and stop the job if records after it were deleted."""
        try:
            scan = self._check_same_topic(self.topic.scan(position, partitions=self._partitions, columns=["offset"]))
        except OffsetOutOfRangeError as error:
            # Jobs retry this error, but a start position stays out of range.
            raise JobError(f"the job cannot start at {position!r}: {error}") from error

        offsets = {partition: first for partition, (first, _) in scan._ranges.items()}
        self.check_epochs(offsets)
        return offsets

    def scan(self, ranges: Ranges, *, allow_expired: bool = False, **options: Any) -> Scan:
        """Return a scan of exactly these offsets, with the given options of `Topic.scan`.

        Raises if part of a range is missing from the log, unless `allow_expired` is set.
        """
        needs_lookup = allow_expired or not options.keys().isdisjoint(latest.RECORD_OPTIONS)
        # Fast path: narrow the previous scan if it covers the ranges, which avoids an offset lookup.
        if self._last_log is not None and not needs_lookup:
            offsets = [(partition, first, end) for partition, (first, end) in sorted(ranges.items())]
            records = self._last_log._native.within(offsets)
            if records.ranges == offsets:
                return latest.shaped(self.topic, records, **options)

        starts = {partition: first for partition, (first, _) in ranges.items()}
        ends = scan_ends.UncheckedEnds({partition: end for partition, (_, end) in ranges.items()})
        scan = self._check_same_topic(self.topic._job_scan(starts, ends, partitions=sorted(ranges), **options))
        if allow_expired:
            return scan

        # A scan clamps its ranges to the log, so a different range means expired records or a truncated log.
        scanned_ranges = scan._ranges
        for partition, (first, end) in ranges.items():
            if first < end and scanned_ranges.get(partition) != (first, end):
                log = self.log()._ranges
                log_start, log_end = log.get(partition, (0, 0))
                if first < log_start:
                    raise self._expired_error(partition, first, log)
                raise self.truncated(partition, end, log_end)
        return scan

    def _check_same_topic(self, scan: Scan) -> Scan:
        if self.known_lineage is None:
            lineage = lineage_of(self._client, scan)
            if lineage.continues(self._saved_id):
                self.known_lineage = lineage
                return scan
            lineage.check_visible(self._job, self.topic.name)
        elif topic_id(scan) == self.known_lineage.own_id:
            return scan

        problem = f"topic {self.topic.name} was deleted and recreated"
        raise self._error_for(Discontinuity("recreated", problem, "earliest"))

    def checked_log(self) -> Scan:
        """Return a scan of the committed offsets, after checking that the log still continues at every position."""
        log = self.log()
        self.check_epochs(self.positions)
        for partition, (first, end) in log._ranges.items():
            position = self.positions.get(partition, 0)
            if position < first:
                raise self._expired_error(partition, position, log._ranges)
            # An open transaction can hide offsets that the job has already passed.
            if position > end and position > topics.ends(self.topic)[partition]:
                raise self.truncated(partition, position, end)
        return log

    def unread(self, ends: Mapping[int, int]) -> Ranges:
        """Return the non-empty ranges between the positions and `ends`."""
        ranges = {}
        for partition, end in ends.items():
            position = self.positions.get(partition, 0)
            if position < end:
                ranges[partition] = position, end
        return ranges

    def records(self, ranges: Ranges) -> NativeScan:
        """Return the committed records in these ranges, as of the last lookup."""
        log = self.log() if self._last_log is None else self._last_log
        return log._native.within([(partition, first, end) for partition, (first, end) in ranges.items()])

    def _expired_error(self, partition: int, position: int, log: Ranges) -> Exception:
        lost = f"offsets {position} to {log[partition][0] - 1} of {self.topic.name}-{partition}"
        problem = f"retention or DeleteRecords has deleted {lost} before they were processed"
        restart = {index: max(first, self.positions.get(index, 0)) for index, (first, _) in log.items()}
        return self._error_for(Discontinuity("expired", problem, restart))

    def truncated(self, partition: int, position: int, log_end: int) -> Exception:
        """Return the error for a partition that ends before an offset that the job has read."""
        return self._truncated_error(partition, position, f"and that log ends at {log_end}", self.positions)

    def _truncated_error(self, partition: int, position: int, finding: str, valid_ends: Mapping[int, int]) -> Exception:
        """Return the error for a truncated partition. The job's output matches the log up to `valid_ends`."""
        problem = f"it has read {self.topic.name}-{partition} up to offset {position}, {finding}"
        restart = {}
        for index, (first, end) in self.log()._ranges.items():
            restart[index] = min(end, max(first, valid_ends.get(index, 0)))
        return self._error_for(Discontinuity("truncated", problem, restart))

    def check_tombstones(self, unread: Ranges, unread_since: float) -> None:
        """Raise if compaction may have removed an unread tombstone.

        Records in `unread` are newer than `unread_since`.
        """
        configs = configs_for_check(
            self._client, self.topic.name, "whether compaction has removed unprocessed tombstones"
        )
        if "compact" not in configs.get("cleanup.policy", ""):
            return

        retention = (int(configs["min.compaction.lag.ms"]) + int(configs["delete.retention.ms"])) / 1000
        horizon = time.time() - retention
        if unread_since >= horizon:
            return

        for partition, (first, _) in unread.items():
            # A recent record at the position shows that the topic was only idle.
            scan = self.scan({partition: (first, first + 1)}, columns=["timestamp"], isolation_level="read_uncommitted")
            millis = scan.to_pyarrow()["timestamp"].cast("int64").to_pylist()
            if not millis or (millis[0] or 0) / 1000 < horizon:
                lag = f"it lags by more than min.compaction.lag.ms plus delete.retention.ms of {self.topic.name}"
                problem = f"{lag}, so compaction may have removed tombstones"
                raise self._error_for(Discontinuity("compacted", problem, None))

    def last_records(self, offsets: Mapping[int, int]) -> list[dict[str, Any]]:
        """Return the offset, timestamp, key and value of the last record before each offset."""
        last = self.log()._native.within([(partition, 0, offset) for partition, offset in offsets.items()]).tails(1)
        rows = latest.shaped(self.topic, last, columns=["offset", "timestamp", "key", "value"]).to_pyarrow()
        records: list[dict[str, Any]] = rows.set_column(1, "timestamp", rows["timestamp"].cast("int64")).to_pylist()
        return records

    def fingerprint(self, offsets: Mapping[int, int]) -> int:
        """Return the digest of `last_records`.

        A fork or a restore keeps a topic's id but reuses its later offsets, so only the records reveal the difference.
        """
        return digest(self.last_records(offsets))


def digest(value: object) -> int:
    """Return a stable hash of plain values, as a number that fits in a signed 64-bit integer."""
    return int.from_bytes(hashlib.sha256(ascii(value).encode()).digest()[:7], "big")


def to_saved(offsets: Mapping[int, int]) -> dict[str, int]:
    """Convert offsets to their JSON form."""
    return {str(partition): offset for partition, offset in offsets.items()}


def from_saved(offsets: Mapping[str, int]) -> dict[int, int]:
    """Convert offsets from their JSON form."""
    return {int(partition): offset for partition, offset in offsets.items()}
