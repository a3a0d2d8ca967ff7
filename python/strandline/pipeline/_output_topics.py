"""Opens a pipeline's output topics, and notices when one is recreated."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from strandline._jobs.origins import lineage_of_topic
from strandline._jobs.topics import exists
from strandline.pipeline import _topics as topics
from strandline.pipeline._specs import PipelineError
from strandline.pipeline._watermarks import WatermarkRecord

if TYPE_CHECKING:
    from strandline.pipeline._context import PipelineContext
    from strandline.pipeline._writer import MicroBatchWriter, PipelineState

LOG = logging.getLogger("strandline")


class OutputTopics:
    """The output topics of one producer, and their watermarks."""

    def __init__(
        self,
        context: PipelineContext,
        writer: MicroBatchWriter,
        saved: PipelineState | None,
        *,
        recheck_interval: float,
    ) -> None:
        """Start without topics. An open topic is checked at most once per `recheck_interval` seconds."""
        self._context = context
        self._writer = writer
        self._recheck_interval = recheck_interval
        # The watermark record of each open topic, or `None` if its watermark topic is unusable.
        self._marks_by_topic: dict[str, WatermarkRecord | None] = {}
        self._checked_at: dict[str, float] = {}

        # A new pipeline could duplicate results that are already in its outputs. A start position or a reset accepts
        # that. The list is checkpointed, because a function can name another output in any call.
        self.empty_outputs: list[str] | None = None
        if not context.spec.has_explicit_start:
            self.empty_outputs = [] if saved is None else saved.get("empty_outputs")
        self._is_resumed = saved is not None and "windows" in saved and saved.get("origin") is None

    @property
    def marks(self) -> dict[str, WatermarkRecord]:
        """The watermark records to publish, by output topic."""
        return {topic: mark for topic, mark in self._marks_by_topic.items() if mark is not None}

    def open_all(self, saved: PipelineState) -> None:
        """Open the declared outputs, and those in the checkpoint that the query may still write."""
        spec = self._context.spec
        saved_watermarks = {topic: WatermarkRecord(**fields) for topic, fields in saved.get("outputs", {}).items()}
        declared_outputs = spec.named_outputs()
        for topic in declared_outputs:
            self.open(topic, saved_watermarks.get(topic))

        for topic, watermark in saved_watermarks.items():
            if topic in declared_outputs:
                continue
            # A query function can write to topics that are not declared, so reopen those. Retire any others.
            if spec.sql is None and exists(self._context.client, topic):
                self.open(topic, watermark)
            else:
                self._writer.retire(topic)

        if spec.may_reject:
            topics.try_rejected(self._writer)

    def open(self, topic: str, saved: WatermarkRecord | None = None) -> WatermarkRecord | None:
        """Prepare to write to a topic, and return its watermark record, if it has one."""
        context = self._context
        if topic not in self._marks_by_topic:
            self._open_new(topic, saved)
            self._checked_at[topic] = context.now()
        elif context.now() >= self._checked_at[topic] + self._recheck_interval:
            self._writer.recheck(topic)
            self._checked_at[topic] = context.now()

        if topic in self._writer.recreated:
            if not context.spec.has_explicit_start:
                # After a migration, the topics may be copies whose origin the client is not permitted to see.
                for name in [*(rows.topic for rows in context.spec.rows.values()), topic]:
                    lineage_of_topic(context.client, name).check_visible(context.spec.job, name)
                raise self._lost_results(topic)
            self._writer.recreated.remove(topic)
            advice = "if no other producer writes to the outputs, call reset(clear=True) to rebuild them"
            effect = f"The recreated topic receives only new results: {advice}"
            LOG.warning("%s found that its output topic %s was deleted. %s", context.title, topic, effect)
        return self._marks_by_topic[topic]

    def _lost_results(self, topic: str) -> PipelineError:
        problem = f"its output topic {topic} was deleted, so it lacks the earlier results"
        advice = (
            "call reset(clear=True) to recompute all outputs if no other producer writes to them, or define the "
            'pipeline with start="latest" to resume from its checkpoint without those results'
        )
        return PipelineError(f"pipeline {self._context.spec.name!r} has stopped, because {problem}: {advice}")

    def _would_duplicate(self, topic: str) -> PipelineError:
        problem = f"topic {topic} already contains records that it has not written, so results could be duplicated"
        after_rename = 'After a rename, pass start=strandline.committed("OLD_NAME")'
        if self._context.spec.window or self._context.spec.states:
            after_rename = "After a rename, restore the old name, whose checkpoint holds the open windows and the state"
        advice = (
            'use an empty output topic, or define the pipeline with start= to append: "earliest" for all input '
            f'records, or "latest" for new ones. {after_rename}'
        )
        return PipelineError(f"pipeline {self._context.spec.name!r} has stopped, because {problem}: {advice}")

    def _open_new(self, topic: str, saved: WatermarkRecord | None) -> None:
        context = self._context
        mark = self._marks_by_topic[topic] = topics.open_output(self._writer, topic, saved)
        context.output_topics = list(self._marks_by_topic)

        if self.empty_outputs is not None and topic not in self.empty_outputs:
            # The watermark record has the topic's end offsets, which saves a request for a new topic.
            is_unused = mark is not None and not any(mark.ends)
            if not is_unused and topics.has_records(context.client, topic):
                raise self._would_duplicate(topic)
            self.empty_outputs.append(topic)

        if not self._is_resumed:
            self._writer.recreated.discard(topic)
