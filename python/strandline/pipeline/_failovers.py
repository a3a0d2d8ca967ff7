"""Rewinds a checkpoint's offsets to the failover point, because later offsets refer to different records."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, cast

from strandline._jobs.log import checkpoints
from strandline._jobs.origins import lineage_of_topic
from strandline._jobs.topics import exists

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._base.clients import Connected
    from strandline._jobs.origins import Lineage
    from strandline.pipeline._context import PipelineContext
    from strandline.pipeline._specs import Spec
    from strandline.pipeline._writer import PipelineState


def consistent_checkpoint(client: Connected, spec: Spec, state: PipelineState) -> PipelineState:
    """Return the newest checkpoint whose input records and state changes have all survived a failover.

    A mirror may copy the inputs, the checkpoints and the changelogs up to different micro-batches. Rewinding only the
    offsets would leave an `sl.state` or the previous rows with records that they lack or count twice. Without a
    failover, `state` is returned.
    """
    if not spec.has_stored_rows or "windows" not in state:
        return state

    inputs = [state["inputs"][name] for name in state["windows"]["lanes"]]
    lineages = {
        saved["topic"]: lineage_of_topic(client, saved["topic"]) for saved in inputs if exists(client, saved["topic"])
    }
    # A missing or recreated topic is reported later.
    if not all(saved["topic"] in lineages and lineages[saved["topic"]].continues(saved["id"]) for saved in inputs):
        return state
    if not any(lineages[saved["topic"]].has_failed_over(saved["id"]) for saved in inputs):
        return state

    for checkpoint in checkpoints(client.topic(spec.state_topic)):
        # A reset has discarded all earlier checkpoints.
        if "windows" not in checkpoint:
            break
        if _has_its_inputs(checkpoint, lineages) and _has_its_changes(client, checkpoint):
            return cast("PipelineState", checkpoint)
    raise spec.needs_reset("none of its checkpoints matches its inputs and its stored rows after a failover")


def _has_its_inputs(checkpoint: PipelineState, lineages: dict[str, Lineage]) -> bool:
    for name, saved_partitions in checkpoint["windows"]["lanes"].items():
        saved = checkpoint["inputs"][name]
        if (lineage := lineages.get(saved["topic"])) is None:
            return False
        for partition, saved_partition in saved_partitions.items():
            if lineage.rewound(saved["id"], int(partition), saved_partition["next"]) < saved_partition["next"]:
                return False
    return True


def _has_its_changes(client: Connected, checkpoint: PipelineState) -> bool:
    """Return whether each changelog contains the checkpoint's last change, in a committed transaction."""
    for topic, saved in checkpoint["changelogs"].items():
        end = saved.get("end")
        if end is None or not exists(client, topic):
            return False
        if end == saved["first"]:
            continue

        log = client.topic(topic).scan(columns=["offset"])._native
        if not log.within([(0, end - 1, end)]).count():
            return False
    return True


def rewind(context: PipelineContext, state: PipelineState) -> None:
    """Rewind the saved partitions of each input that has failed over since the checkpoint, and log a warning."""
    # A new or reset checkpoint has no positions. Otherwise, "lanes" holds each input's saved partitions.
    if "windows" not in state:
        return

    client = context.client
    for name, saved_partitions in state["windows"]["lanes"].items():
        saved = state["inputs"][name]
        if not exists(client, saved["topic"]):
            continue

        lineage = lineage_of_topic(client, saved["topic"])
        if not lineage.continues(saved["id"]) or not lineage.has_failed_over(saved["id"]):
            continue

        context.warn_of_failover(saved["topic"])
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
