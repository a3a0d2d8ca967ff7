"""Replaces a pipeline's checkpoint with one that has only a start position."""

from __future__ import annotations

from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any

from strandline import errors
from strandline.pipeline import _topics as topics
from strandline.pipeline._clearing import clear_outputs, delete_records
from strandline.pipeline._specs import PipelineError
from strandline.pipeline._starts import resolve_start
from strandline.pipeline._writer import MicroBatchWriter

if TYPE_CHECKING:
    from strandline._base.clients import Connected
    from strandline.pipeline._specs import Spec
    from strandline.pipeline._writer import PipelineState
    from strandline.typing import Position


def reset(spec: Spec, client: Connected, start: Position | None, *, clear: bool) -> None:
    """Discard the checkpoint and the changelogs. With `clear`, also delete the records in the output topics."""
    state: Any = {} if start is None else resolve_start(spec, client, start)

    with closing(MicroBatchWriter(spec, client)) as writer:
        saved: PipelineState = {}
        with suppress(PipelineError):  # an unreadable checkpoint is discarded too
            saved = writer.load() or {}

        outputs = {*spec.named_outputs(), *saved.get("outputs", {}), *saved.get("written", ())}
        for output in saved.get("outputs", {}):
            writer.retire(output)
        if clear:
            clear_outputs(writer, sorted(outputs), saved)

        # Save the output topics so that a later reset can clear them, even if only the query function names them.
        state["written"] = sorted(outputs)
        # Commit only the new checkpoint, without results, rejected rows, offsets or watermarks.
        writer.write_micro_batch([], [], state, {}, {})

        # The commit made the changelog records obsolete, so failing to delete them is harmless.
        for topic in saved.get("changelogs", {}):
            with suppress(errors.KafkaError):
                delete_records(writer, topic)

    topics.warn_of_rows_counted_twice(spec, client, outputs, is_cleared=clear)
