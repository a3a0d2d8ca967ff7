"""Decides which offsets a scan's `with` block commits: only those of rows that the application received."""

from __future__ import annotations

import os
import warnings
from contextlib import contextmanager
from typing import TYPE_CHECKING

from strandline._base.progress import reported
from strandline.errors import InvalidRequestError, OffsetOutOfRangeError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.progress import Progress
    from strandline._strandline import NativeBatch, NativeBatches, NativeScan

# A partition number, start offset and end offset, as in `NativeScan.ranges`.
type _PartitionRange = tuple[int, int, int]

_forks = 0


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_parent=_count_fork)


def fork_count() -> int:
    """Return how many times this process has forked. A fork can pass splits to a worker without pickling them."""
    return _forks


def tracked_batches(scan: NativeScan, reader: NativeBatches, progress: Progress) -> Iterator[NativeBatch]:
    """Yield the reader's batches, and mark each as received if the scan has a consumer group."""
    # Limited and narrowed scans have no group, because they may skip rows.
    has_group = scan.group_id is not None
    for batch in reported(reader, progress, scan.topic):
        if has_group:
            reader.mark_yielded()
        yield batch


@contextmanager
def read_attempt(scan: NativeScan) -> Iterator[None]:
    """Record a failure to read, convert or store a scan's rows, in case the application catches the exception."""
    try:
        yield
    except BaseException:
        scan.mark_failed()
        raise


def commit_received(scan: NativeScan, *, has_forked: bool) -> None:
    """Commit the offsets of the received rows when a `with` block exits, or warn if that is not possible."""
    if scan.is_unread:
        _require_no_rows(scan)

    # Commit everything if no row is outstanding, and otherwise up to the last row that `to_batches` yielded.
    if not _has_rows(scan, scan.unreceived(has_forked)):
        scan.commit(scan.positions)
    elif (last_row := scan.last_yielded) is not None:
        scan.commit(_positions_after(scan, *last_row))
    elif scan.has_failed:
        warnings.warn(
            f"nothing was committed for group {scan.group_id}, because a read of its scan of {scan.topic} failed, so "
            "the next run gets the same rows: fix the error that the block caught, or call commit() to skip the rows",
            stacklevel=3,
        )
    else:
        # An engine does not tell its source whether a query finished or was abandoned.
        warnings.warn(
            f"nothing was committed for group {scan.group_id}, because the block read only part of its scan of "
            f"{scan.topic}, so the next run gets the same rows: call commit() inside the block to skip the unread "
            "rows, for example after a query that finished early because it joins an empty table; to cap a run, pass "
            "limit= to scan()",
            stacklevel=3,
        )


def _require_no_rows(scan: NativeScan) -> None:
    """Raise if the scan has rows, which would be committed unread."""
    if not _has_rows(scan, scan.ranges):
        return

    advice = (
        "to skip rows on purpose, or after a query that needed none, such as a join with an empty table, call "
        "commit() inside the block; to keep them for the next run, enter the with block only if you will read them, "
        "and run lazy queries inside it"
    )
    raise InvalidRequestError(
        f"nothing was committed for group {scan.group_id}, because the block read none of the rows of its scan of "
        f"{scan.topic}: {advice}"
    )


def _has_rows(scan: NativeScan, ranges: list[_PartitionRange]) -> bool:
    """Return whether these offsets contain a row, rather than only transaction markers or aborted records."""
    records = scan.failing_at_gaps()
    try:
        return any(records.within([offsets]).limit(1).count() for offsets in ranges)
    except OffsetOutOfRangeError:
        # Do not commit past deleted records, so that the next run reports them.
        return True


def _positions_after(scan: NativeScan, last_partition: int, last_offset: int) -> dict[int, int]:
    """Return the offsets to commit if the given row was the last one received. Rows are ordered by partition."""
    positions = scan.positions
    for partition, start, end in scan.ranges:
        if partition > last_partition and start < end:
            positions[partition] = start
    positions[last_partition] = last_offset + 1
    return positions
