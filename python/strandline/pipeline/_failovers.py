"""Rewinds a checkpoint's offsets to the failover point, because later offsets refer to different records."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from strandline._jobs.origins import lineage_of_topic
from strandline._jobs.topics import exists

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._base.clients import Connected
    from strandline._jobs.reporter import Reporter
    from strandline.pipeline._writer import PipelineState

# The input, checkpoint and `sl.state` topics may each have been replicated up to a different micro-batch.
_WRONG_STATE = (
    ". Its sl.state rows, such as totals, and any results derived from them may be wrong until you call reset()"
)


def rewind(client: Connected, reporter: Reporter[Any], state: PipelineState, *, has_state_rows: bool) -> None:
    """Rewind the saved partitions of each input that has failed over since the checkpoint, and log a warning."""
    # A new or reset checkpoint has no positions. Otherwise, "lanes" holds each input's saved partitions.
    if "windows" not in state:
        return

    for name, saved_partitions in state["windows"]["lanes"].items():
        saved = state["inputs"][name]
        if not exists(client, saved["topic"]):
            continue

        lineage = lineage_of_topic(client, saved["topic"])
        if not lineage.continues(saved["id"]) or not lineage.has_failed_over(saved["id"]):
            continue

        reporter.warn_of_failover(saved["topic"], _WRONG_STATE if has_state_rows else "")
        for partition, saved_partition in saved_partitions.items():
            _rewind_partition(saved_partition, partial(lineage.rewound, saved["id"], int(partition)))


def _rewind_partition(saved: dict[str, Any], rewound: Callable[[int], int]) -> None:
    end = rewound(saved["next"])
    if end == saved["next"]:
        return

    saved["next"] = end
    saved["oldest"] = min(saved["oldest"], end)
    saved["open"] = min(saved.get("open", saved["oldest"]), end)
    saved["last"] = min(saved.get("last", -1), end - 1)
    saved["span"] = [min(offset, end) for offset in saved.get("span", (0, 0))]
    # Keep the clocks, so that new records for closed windows are late and no window is written twice.
    saved["moves"] = [(min(offset, end), clock) for offset, clock in saved["moves"]]
    saved["limits"] = [(min(offset, end), lateness) for offset, lateness in saved.get("limits", [])]
    # The open windows lost rows, so disable the row count check on recovery.
    saved["held"] = None
