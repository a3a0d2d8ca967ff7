"""The result topic of a view."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING

import pyarrow as pa

from strandline import errors
from strandline._jobs.origins import lineage_of_topic, topic_id
from strandline._jobs.topic_configs import COMPACTED, STATE_CHECK, TopicConfigs, configs_for_check
from strandline._sql import view_tables
from strandline.scan import Scan, _latest as latest
from strandline.view._results import KeptResult, json_of

if TYPE_CHECKING:
    from strandline._jobs.log import StateLog
    from strandline._sql.view_tables import ViewState
    from strandline._strandline import NativeScan
    from strandline.view._results import Changes, Result
    from strandline.view._specs import ViewSpec

LOG = logging.getLogger("strandline")
# The compaction lag gives a reader time to read the result as of one checkpoint. Segments are small and short-lived
# because only closed segments are compacted, and a reader scans every key written after the oldest live row.
CONFIGS = TopicConfigs(
    COMPACTED, tuning={"min.compaction.lag.ms": "300000", "segment.ms": "300000", "segment.bytes": str(16 << 20)}
)
# The configs with which earlier releases created the topic.
EARLIER_CONFIGS = {"cleanup.policy": "compact", "min.compaction.lag.ms": "3600000", "segment.bytes": str(64 << 20)}
_KEY = "\x1fkey"


class ResultTopic:
    """Writes the differences between results, and mirrors the topic's rows in memory."""

    def __init__(self, spec: ViewSpec, log: StateLog[ViewState]) -> None:
        """Create the topic unless it exists, and read its rows."""
        self._spec = spec
        self._log = log

        # The topic may have been deleted, so discard what the log knows about it.
        log.forget(spec.name)
        log.create(spec.name, partitions=1, configs=CONFIGS)
        log.check_compacted(spec.name)
        # Wait until earlier commits are visible, so that the rows read below are complete.
        log.settle(spec.name)
        self._upgrade_configs()

        self.lineage = lineage_of_topic(log.client, spec.name)
        self._topic = log.client.topic(spec.name)
        records = latest.at_checkpoint(self._topic._job_scan(columns=["offset"])._native)
        rows = latest.shaped(self._topic, records, columns=["key", "value", "offset"]).to_pyarrow()
        self.kept_result = KeptResult(rows["key"], rows["value"], rows["offset"])
        # The loaded records, while their values in `kept_result` are not JSON yet.
        self._undecoded_records: NativeScan | None = None if spec.value_format == "json" else records
        # Loading an empty topic sends no fetch request, so it does not prove the READ permission.
        self._has_fetched = any(first < end for _, first, end in records.ranges)

    def _upgrade_configs(self) -> None:
        name = self._spec.name
        if EARLIER_CONFIGS.items() <= configs_for_check(self._log.client, name, STATE_CHECK).items():
            tuning = dict(CONFIGS.tuning)
            try:
                self._log.client.admin().alter_configs(topic=name, set=tuning)
            except errors.KafkaError as error:
                LOG.warning("view %r could not set %s on its topic, so reads may be slower: %s", name, tuning, error)

    def check_readable(self) -> None:
        """Warn after the first write if the next run will not be authorized to load the result."""
        name = self._spec.name
        ends = self._log.written_ends(name)
        if self._has_fetched or not any(ends.values()):
            return

        partition = max(ends, key=ends.__getitem__)
        scan = self._topic.scan(columns=["key"], isolation_level="read_uncommitted")
        last_record = scan._native.within([(partition, ends[partition] - 1, ends[partition])])
        try:
            Scan(last_record).to_pyarrow()
        except errors.TopicAuthorizationFailedError:
            LOG.warning("view %r lacks READ permission on topic %s, so it will fail when it restarts", name, name)
        self._has_fetched = True

    def was_deleted(self) -> bool:
        """Return whether the topic was deleted since it was loaded."""
        with suppress(errors.UnknownTopicOrPartitionError):
            return topic_id(self._log.client.topic(self._spec.name).scan(columns=["offset"])) != self.lineage.own_id
        return True

    def decode(self, state: ViewState, result: Result) -> None:
        """Convert the loaded values to JSON for comparison. Values with another schema or format will be rewritten."""
        if self._undecoded_records is None:
            return

        rows = self.kept_result.rows()
        values = pa.nulls(rows.num_rows, pa.large_binary())
        if (state.get("columns"), state.get("value_format")) == (result.columns, self._spec.value_format):
            table = view_tables.table_of(self._spec.name, state, ())
            assert table is not None
            batches = table.rows(self._topic, self._undecoded_records, table.schema.names)
            values = json_of(pa.Table.from_batches(batches, table.schema))

        self.kept_result = KeptResult(rows["key"], values, rows["offset"])
        self._undecoded_records = None

    def delete(self, keys: pa.ChunkedArray) -> None:
        """Send tombstones in the open transaction."""
        if len(keys):
            tombstones = pa.table({"key": keys, "value": pa.nulls(len(keys), pa.binary())})
            self._log.send(self._spec.name, tombstones, key="key", value="value")
            self.kept_result.delete(keys)

    def write(self, result: Result, changes: Changes) -> None:
        """Send the changes in the open transaction."""
        name = self._spec.name
        # Deletions come first, so that a consumer never holds a row under both its old and its new key.
        self.delete(changes.deleted_keys)
        if not changes.upserts.num_rows:
            return

        self.kept_result.upsert(changes.upserts, self._log.written_ends(name).get(0, 0))
        if self._spec.value_format == "json":
            self._log.send(name, changes.upserts.select(["key", "value"]), key="key", value="value")
        else:
            rows = result.rows.filter(changes.is_changed).append_column(_KEY, changes.upserts["key"])
            options = {"value_format": self._spec.value_format, "schema": result.rows.schema}
            self._log.send(name, rows, key=_KEY, value=result.rows.column_names, **options)

    def location(self) -> ViewState:
        """Return the checkpoint fields that tell readers where the current rows are."""
        ends = {str(partition): end for partition, end in self._log.written_ends(self._spec.name).items()}
        starts = {}
        # Offsets are tracked for one partition only. A topic that the user created may have more.
        if ends.keys() == {"0"}:
            oldest = self.kept_result.oldest_offset()
            starts["0"] = ends["0"] if oldest is None else oldest
        return {"id": self.lineage.saved_id, "starts": starts, "ends": ends}
