"""Reports a pipeline's progress, its rejected rows, and what its windows are waiting for."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import pyarrow.compute as pc

from strandline._base.arrow import integer, text
from strandline._jobs.display import newest_rows
from strandline.pipeline._partition_buffer import LATE, NEVER
from strandline.pipeline._waits import describe_wait

if TYPE_CHECKING:
    import pyarrow as pa

    from strandline.pipeline._clocks import PartitionClocks
    from strandline.pipeline._context import PipelineContext
    from strandline.pipeline._partition_buffer import PartitionId
    from strandline.pipeline._read_ahead import InputRanges
    from strandline.pipeline._watermark_reader import WatermarkReader
    from strandline.pipeline._windows import Windows
    from strandline.pipeline._writer import TopicResult

# The number of seconds without progress after which the cause of a stall is logged.
STALL_SECONDS = 5.0


class _Stall(NamedTuple):
    """What the windows are waiting for, and the time at which `reason` or `closed` last changed."""

    reason: str | None
    # The start of the first open window.
    closed: int
    since: float


class ProgressReport:
    """Describes one micro-batch loop in the run's status, log and error messages."""

    def __init__(
        self,
        context: PipelineContext,
        windows: Windows,
        clocks: PartitionClocks,
        watermark_readers: dict[str, WatermarkReader],
    ) -> None:
        """Start without a stall."""
        self._context = context
        self._spec = context.spec
        self._windows = windows
        self._clocks = clocks
        self._watermark_readers = watermark_readers
        self._stall = _Stall(reason=None, closed=NEVER, since=0.0)

    def wait_reason(self, ends: dict[PartitionId, int]) -> str | None:
        """Return the reason why windows remain open, and log it once the pipeline has stalled for a while."""
        windows = self._windows
        wait = None
        if not windows.is_recovering:
            upstreams = {name: reader.upstream for name, reader in self._watermark_readers.items()}
            fully_read = [key for key, end in ends.items() if windows.buffers[key].next_offset >= end]
            wait = describe_wait(
                windows, self._clocks.upstream_status, upstreams, fully_read, self._clocks.drained_partitions
            )

        reason = wait.reason if wait else None
        closed_until = windows.closed or NEVER
        now = self._context.now()
        # A new reason or a newly closed window restarts the stall timer. A wait is an obstacle if it blocks windows
        # that the rows already received could otherwise close.
        if reason != self._stall.reason or closed_until != self._stall.closed:
            self._stall = _Stall(reason, closed_until, since=now)
        elif wait and wait.is_obstacle and self._context.until is None and now >= self._stall.since + STALL_SECONDS:
            self._context.log_once(wait.reason, f"waits for {wait.reason}")
        return wait.reason if wait and (wait.is_obstacle or self._context.until is None) else None

    def upstream_clause(self) -> str:
        """Return a message clause that names the upstream pipelines whose watermarks keep windows open, or ""."""
        readers = [reader for reader in self._watermark_readers.values() if reader.upstream.has_time]
        names = ", ".join(sorted({repr(name) for reader in readers for name in reader.upstream.writers}))
        return f"; the windows wait for the watermarks of pipeline {names}" if names else ""

    def failure_note(self, ranges: InputRanges) -> str:
        """Return the note for an exception that the query raises after these offset ranges were read."""
        described = [
            f"{self._spec.rows[name].topic}-{index} from {start} to {end}"
            for (name, index), (start, end) in ranges.items()
        ]
        offsets = f"; it had read offsets of {', '.join(described[:8])}" if described else ""
        return f"Pipeline {self._spec.name!r} wrote no output for this micro-batch{offsets}."

    def report_commit(self, results: list[TopicResult], rejected: list[pa.Table]) -> None:
        """Update the status after a commit, and log its rejected rows."""
        context = self._context
        windows = self._windows
        if results:
            context.newest = newest_rows(results[-1].rows)

        status = context.status
        context.report(
            read=status.read + windows.rows_read,
            used=status.used + windows.rows_used,
            written=status.written + sum(result.rows.num_rows for result in results),
            rejected=status.rejected + sum(table.num_rows for table in rejected),
            waiting=windows.waiting,
            closed=None if windows.closed is None else windows.closed + self._spec.overlap,
        )
        windows.rows_read = windows.rows_used = 0

        for table in rejected:
            self._log_rejections(table)

    def _log_rejections(self, rows: pa.Table) -> None:
        """Log the first rejected row for each input and reason."""
        kinds = pc.list_element(pc.split_pattern(rows["reason"], ":", max_splits=1), integer(0))
        for kind in pc.unique(kinds).to_pylist():
            index = pc.index(kinds, text(kind).cast(kinds.type)).as_py()
            name, topic, partition, offset, reason = (column[index].as_py() for column in rows.columns[:5])
            message = f"rejected the record at offset {offset} of {topic}-{partition} ({reason})"
            message += f": rejected records are written to {self._spec.rejected_topic}"
            if kind.startswith(LATE) and name in self._watermark_readers:
                message += self._watermark_readers[name].upstream.cause_of_late_rows()
            self._context.log_once(f"{name} {kind}", message)
