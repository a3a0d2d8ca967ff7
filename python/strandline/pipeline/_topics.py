"""Checks at startup that a pipeline's topics have the permissions and configs that the run needs."""

from __future__ import annotations

import logging
import warnings
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from strandline import errors
from strandline._base.background import in_background
from strandline._jobs.identity import STATE_SUFFIX
from strandline._jobs.log import last_record
from strandline._jobs.origins import lineage_of
from strandline._jobs.topic_configs import COMPACTED, TopicConfigs, configs_for_check
from strandline._jobs.topics import ends as log_ends
from strandline.pipeline._specs import PipelineError
from strandline.pipeline._watermarks import WatermarkRecord, topic_of

if TYPE_CHECKING:
    from strandline._base.clients import Connected
    from strandline.pipeline._specs import Spec
    from strandline.pipeline._writer import MicroBatchWriter

LOG = logging.getLogger("strandline")
# Use small segments: only closed segments are compacted, and a downstream pipeline reads every watermark at startup.
_WATERMARK_CONFIGS = TopicConfigs(COMPACTED, tuning={"segment.bytes": str(1 << 20)})


def has_records(client: Connected, topic: str) -> bool:
    """Return whether a topic exists and contains a committed record."""
    try:
        log = client.topic(topic).scan(columns=["offset"])
    except errors.UnknownTopicOrPartitionError:
        return False
    if all(first >= end for first, end in log._ranges.values()):
        return False

    try:
        return log.limit(1).count() > 0
    except errors.TopicAuthorizationFailedError:
        # Without READ permission, aborted records cannot be told from committed ones.
        return True


def retention_of(client: Connected, topic: str) -> int | None:
    """Return a topic's `retention.ms`, or `None` if time-based retention is disabled or unknown."""
    configs = configs_for_check(client, topic, "that retention keeps the records that a pipeline needs")
    retention = int(configs["retention.ms"]) if "delete" in configs.get("cleanup.policy", "") else -1
    return retention if retention >= 0 else None


def check_inputs(spec: Spec, client: Connected, until: str | None) -> None:
    """Reject inputs whose retention could delete rows of open windows. `until="end"` leaves no window open."""
    for rows in spec.rows.values():
        # This fails if the topic is missing.
        _ = client.topic(rows.topic).num_partitions
        needed_ms = (spec.window or 0) + spec.overlap + spec.lateness + rows.before + rows.after
        if spec.sessions is not None:
            needed_ms += spec.sessions.longest or spec.sessions.gap
        if until != "end" and (retention := retention_of(client, rows.topic)) is not None and retention < needed_ms:
            message = f"retention.ms for topic {rows.topic} is {retention}, but a restart of pipeline"
            advice = 'increase the retention, or use run(until="end") if the input is complete'
            raise PipelineError(f"{message} {spec.name!r} rereads the last {needed_ms} ms: {advice}")


def check_tables(spec: Spec, client: Connected) -> None:
    """Reject tables that have lost records to retention, and warn if the pipeline's own output is going to."""
    for name, table in spec.tables.items():
        if (retention := retention_of(client, table.topic)) is None:
            continue

        message = f"retention.ms for topic {table.topic} is {retention}, so table {name!r} of pipeline {spec.name!r}"
        has_lost_records = any(client.topic(table.topic).earliest_offsets())
        if has_lost_records and not spec.accepts_deleted_records:
            advice = (
                "set cleanup.policy to compact and send those keys again, or define the pipeline with "
                'start="earliest" to use the records that remain'
            )
            raise PipelineError(f"{message} has lost the keys that did not change: {advice}")
        if has_lost_records or table.topic == spec.output:
            warnings.warn(f"{message} loses keys that do not change: set cleanup.policy to compact", stacklevel=1)


def warn_of_rows_counted_twice(spec: Spec, client: Connected, outputs: set[str], *, is_cleared: bool) -> None:
    """Warn after a reset about each pipeline that could count an output's rows from both the old and the new run."""
    for name, table in spec.tables.items():
        if table.topic in outputs and not is_cleared and has_records(client, table.topic):
            message = f"input {name!r} of pipeline {spec.name!r} is its output {table.topic}, which keeps its rows"
            advice = (
                "delete them with reset(clear=True) if no other producer writes to the outputs, or use a "
                "strandline.state, which every reset clears"
            )
            warnings.warn(f"{message}, so the next run may count rows twice: {advice}", stacklevel=4)

    # Find downstream pipelines by their state topics. Each one commits its offsets to a group with its name.
    for state_topic in client.topics():
        if not state_topic.endswith(STATE_SUFFIX) or state_topic == spec.state_topic:
            continue
        # The topic may not belong to a pipeline, or this client may not be authorized to read it.
        with suppress(errors.KafkaError, TypeError, ValueError):
            downstream = state_topic.removesuffix(STATE_SUFFIX)
            read_outputs = outputs & {topic for topic, _ in client.admin().committed_offsets(downstream)}
            state = (last_record(client.topic(state_topic)) if read_outputs else None) or {}
            if "inputs" in state or ("outputs" in state and not is_cleared):
                message = (
                    f"pipeline {downstream!r} reads {min(read_outputs)}, which pipeline {spec.name!r} will write again"
                )
                advice = (
                    "call reset(clear=True) on both, starting with the downstream pipeline, if no other producer "
                    "writes to their outputs"
                )
                warnings.warn(f"{message}, so it may count rows twice: {advice}", stacklevel=4)


def _write_problem(writer: MicroBatchWriter, topic: str, **options: Any) -> str | None:
    """Create a topic if necessary. Return the reason why the pipeline cannot write to it, or `None`."""
    try:
        writer.create(topic, **options)
    except errors.KafkaError as error:
        if error.retriable or isinstance(error, errors.ClosedError):
            raise
        return f"cannot use topic {topic} ({error})"
    return f"lacks WRITE permission on topic {topic}" if writer.client.topic(topic)._denies_writing() else None


def try_rejected(writer: MicroBatchWriter) -> None:
    """Warn if the first rejected row would stop the pipeline."""
    if (problem := _write_problem(writer, writer.spec.rejected_topic)) is not None:
        warnings.warn(f"pipeline {writer.spec.name!r} {problem}, so its first rejected row will stop it", stacklevel=1)


def open_output(writer: MicroBatchWriter, topic: str, saved: WatermarkRecord | None) -> WatermarkRecord | None:
    """Create an output topic and its watermark topic.

    Return the watermark record to publish, or `None` if the watermark topic is unusable.
    """
    name = writer.spec.name
    writer.create(topic)
    if (problem := _output_problem(writer, topic)) is not None:
        warnings.warn(f"pipeline {name!r} {problem}, so its first result will stop it", stacklevel=1)

    if (problem := _watermark_problem(writer, topic_of(topic))) is not None:
        LOG.warning("pipeline %r %s, so pipelines that read %s get no watermarks", name, problem, topic)
        return None
    return _watermark_record(writer, topic, saved)


def _output_problem(writer: MicroBatchWriter, topic: str) -> str | None:
    problem = _write_problem(writer, topic)
    if problem is None and not writer.spec.keys_of(topic):
        configs = configs_for_check(writer.client, topic, "that a pipeline's output accepts records without keys")
        if "compact" in configs.get("cleanup.policy", ""):
            return f"has no key= for topic {topic}, which is compacted"
    return problem


def _watermark_problem(writer: MicroBatchWriter, topic: str) -> str | None:
    problem = _write_problem(writer, topic, partitions=1, configs=_WATERMARK_CONFIGS)
    if problem is None:
        configs = configs_for_check(writer.client, topic, "that retention will not delete a pipeline's watermarks")
        if configs.get("cleanup.policy", "compact") != "compact":
            return f"needs cleanup.policy=compact for topic {topic}"
    return problem


def _watermark_record(writer: MicroBatchWriter, topic: str, saved: WatermarkRecord | None) -> WatermarkRecord:
    """Return the first watermark record of this run for an output topic."""
    client = writer.client
    watermark_topic = topic_of(topic)
    scan = writer.once_known(lambda: client.topic(topic).scan(columns=["offset"], isolation_level="read_uncommitted"))
    lookup = in_background(lambda: lineage_of(client, scan))
    began = writer.once_known(lambda: log_ends(client.topic(watermark_topic))[0])
    lineage = lookup.result()

    # Reuse the saved record unless the topics were recreated or failed over, which invalidates its offsets.
    is_same_log = saved is not None and lineage.continues(saved.id) and not lineage.has_failed_over(saved.id)
    if saved is not None and is_same_log and saved.began < began:
        return replace(saved, id=lineage.saved_id)
    ends = [end for _, (_, end) in sorted(scan._ranges.items())]
    return WatermarkRecord(lineage.saved_id, began, ends, ends)
