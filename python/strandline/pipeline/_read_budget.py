"""Derives the byte limits of a pipeline's reads from its memory limit."""

from __future__ import annotations

# The bounds of a micro-batch's byte budget.
MIN_BATCH_BYTES = 1 << 20
MAX_BATCH_BYTES = 64 << 20


def batch_bytes(memory: int) -> int:
    """Return the byte budget of a micro-batch. The rest of `memory` is for read-ahead, the query and its results."""
    return min(max(memory // 8, MIN_BATCH_BYTES), MAX_BATCH_BYTES)


def partition_share(budget_bytes: int, partition_count: int) -> int:
    """Return a partition's share of a read. Half of the budget is left for the rows that exceed their shares."""
    return max(1, budget_bytes // 2 // partition_count)
