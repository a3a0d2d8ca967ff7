"""Warnings about a scan's columns and ranges."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pyarrow

    from strandline._strandline import NativeScan


def warn_case_collision(schema: pyarrow.Schema) -> None:
    """Warn the caller of `Scan.to_duckdb` about column names that differ only in case."""
    from strandline.scan._arrays import alike_names

    for first, other in alike_names(schema):
        warnings.warn(f"DuckDB ignores case, so {other} refers to the column {first}: rename or drop one", stacklevel=3)


def warn_incomplete_ranges(scan: NativeScan) -> None:
    """Warn if the scan's offsets alone do not determine its rows. This reads no records."""
    offset_count = sum(end - start for _, start, end in scan.ranges)
    if not offset_count:
        return

    state = scan.state()
    start_time, end_time = state["times"]
    steps = []
    # A `latest()` scan selects individual offsets within its ranges.
    if state["selection"] is not None:
        if sum(map(len, state["selection"].values())) < offset_count:
            steps.append("save topic.scan().positions instead, and pass it as end to the same latest() call")
    elif start_time is not None or end_time is not None:
        steps.append("pass the same absolute start and end times to scan() before calling within(ranges)")
    if scan.most is not None and scan.most < offset_count:
        steps.append(f"call limit({scan.most}) on the pinned scan")
    if steps:
        warnings.warn(
            f"ranges may include rows that this scan of {scan.topic} excludes. To read the same rows later, "
            + ", then ".join(steps),
            stacklevel=3,
        )
