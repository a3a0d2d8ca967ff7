"""Runs a pipeline's query on the rows that are ready, along with its `table` and `state` inputs."""

from __future__ import annotations

import warnings
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from strandline import errors
from strandline._base.arrow import empty_table
from strandline._input.batch import PROBLEM
from strandline._input.job_input import Budget
from strandline.pipeline._checks import BatchingCheck
from strandline.pipeline._frames import column_errors
from strandline.pipeline._input_schema import search_all
from strandline.pipeline._inputs import by_partition
from strandline.pipeline._key_types import with_stable_keys
from strandline.pipeline._merge import merged, ranked
from strandline.pipeline._read_budget import MIN_BATCH_BYTES
from strandline.pipeline._specs import NO_TOPIC, PipelineError
from strandline.pipeline._tables import KeptTable
from strandline.pipeline._topics import check_tables
from strandline.pipeline._windows import Call
from strandline.pipeline._writer import TopicResult

if TYPE_CHECKING:
    import pyarrow as pa

    from strandline._jobs.topics import Ranges
    from strandline.pipeline._context import PipelineContext
    from strandline.pipeline._inputs import Reader
    from strandline.pipeline._memory import StateStore
    from strandline.pipeline._output_topics import OutputTopics
    from strandline.pipeline._writer import MicroBatchWriter


class QueryFailed(Exception):
    """Wraps an error from the user's query so that it is not retried."""


class QueryCalls:
    """Calls the query for one micro-batch loop, and checks its results."""

    def __init__(
        self,
        context: PipelineContext,
        writer: MicroBatchWriter,
        readers: dict[str, Reader],
        outputs: OutputTopics,
        state_store: StateStore,
        state: dict[str, Any],
    ) -> None:
        """Resume from the checkpoint `state`, without sending a request."""
        self._context = context
        self._spec = context.spec
        self._writer = writer
        self._readers = readers
        self._outputs = outputs
        self._state_store = state_store
        check_deletion = partial(check_tables, context.spec, writer.client)
        self._tables = {name: KeptTable(readers[name], check_deletion) for name in context.spec.tables}

        self.batching_check = BatchingCheck(context.query, state.get("checked"), is_enabled=context.checks_batching)
        self.key_forms: dict[str, str] = state.get("keys", {})
        self.has_called_query = False
        # Also set by a trial run on empty inputs.
        self._has_tried_query = False
        # Each input's saved partitions, if an earlier run has called the query.
        self._saved_partitions = state["windows"]["lanes"] if "windows" in state and not state["origin"] else {}

    def read_tables(self) -> None:
        """Read the `table` inputs up to their ends."""
        for name, table in self._tables.items():
            table.read(self.table_ends(name))

    def run(self, call: Call, failure_note: str) -> list[TopicResult]:
        """Run the query for one call, and return its non-empty results by topic."""
        empty = {name: self._readers[name].empty() for name in self._spec.rows}
        written = []
        for piece in self._state_store.pieces(call, empty):
            for topic, table in self._run_call(piece, failure_note):
                written.append(TopicResult(topic, with_stable_keys(self._spec, self.key_forms, topic, table)))

        for topic, table in written:
            if (mark := self._outputs.open(topic)) is not None:
                mark.note(table, Call({}, call.start, call.end + self._spec.overlap), self._spec.time_names())
        return written

    def _run_call(self, call: Call, failure_note: str) -> list[TopicResult]:
        """Run the query on one call's rows, update the states, and return the non-empty results by topic."""
        empty_inputs = {name: self._readers[name].empty() for name in self._spec.rows}
        tables = {name: table.update(self.table_ends(name)) for name, table in self._tables.items()}

        def run(piece: Call, state: dict[str, pa.Table]) -> dict[str, pa.Table]:
            return self._context.query(piece, empty_inputs, tables | state)

        def run_checked(state: dict[str, pa.Table]) -> dict[str, pa.Table]:
            piece_results = run(call, state)
            # Check here, before the results are applied to the state.
            self.batching_check.check_hidden(call, empty_inputs, self._state_store, run)
            return piece_results

        try:
            if NO_TOPIC in (results := self._state_store.call(call, empty_inputs, run_checked)):
                raise self._spec.needs_output()
        except BaseException as error:
            # The missing column may be a field that the schema sample did not contain. Search all records, and retry.
            if isinstance(error, column_errors()) and search_all(reader.schema for reader in self._readers.values()):
                return self._run_call(call, failure_note)
            error.add_note(failure_note)
            raise QueryFailed(error) from None

        if not self.has_called_query and self._saved_partitions and (count := self.batching_check.rows_to_reread(call)):
            self.batching_check.note_earlier_rows(self._last_rows_of_earlier_run(count))
        self.batching_check.check(call, results, empty_inputs, run)
        self.has_called_query = True
        self._has_tried_query = True
        return [TopicResult(topic, table) for topic, table in results.items() if table.num_rows]

    def _last_rows_of_earlier_run(self, count: int) -> Call:
        """Reread up to `count` offsets before the checkpoint in each partition, within a small byte limit."""
        assert self._spec.sql is not None
        rows: dict[str, list[pa.Table]] = {name: [] for name in self._spec.rows}
        for name, partitions in self._saved_partitions.items():
            reader = self._readers[name]
            ranges = {}
            for partition, (log_start, _) in reader.cursor.known_ranges.items():
                end = partitions.get(str(partition), {}).get("last", -1) + 1
                if log_start < end:
                    ranges[partition] = max(log_start, end - count), end
            if not ranges:
                continue

            # The records may have been deleted since, or may precede the start position and be undecodable.
            with suppress(errors.OffsetOutOfRangeError, PipelineError):
                table = reader.read(ranges, Budget(MIN_BATCH_BYTES, MIN_BATCH_BYTES)).rows
                if parts := [ranked(part) for _, part in by_partition(table.filter(table[PROBLEM].is_null()))]:
                    rows[name] = [merged(parts, self._spec.sql.columns)]
        return Call(rows)

    def try_query(self) -> None:
        """Run the SQL on empty inputs to report errors early, because the first window may not close for a day."""
        query = self._context.query
        if self._has_tried_query or self._spec.sql is None or self._spec.has_side_effects:
            return
        if not all(self._readers[name].schema.has_columns for name in self._spec.rows):
            return

        self._has_tried_query = True
        try:
            empty = {name: reader.empty() for name, reader in self._readers.items()}
            tables = {name: empty[name] for name in self._tables}
            tables |= {name: empty_table(state.schema) for name, state in self._spec.states.items()}
            query(Call({name: [] for name in self._spec.rows}), empty, tables)
        except errors.KafkaError:
            raise
        except Exception as error:  # only warn: a later record may add the missing column
            # The missing column may be a field that the schema sample did not contain. Search all records, and retry.
            if isinstance(error, column_errors()) and search_all(reader.schema for reader in self._readers.values()):
                self._has_tried_query = False
                self.try_query()
                return
            message = f"the query of pipeline {self._spec.name!r} cannot run on its current input columns"
            warnings.warn(f"{message}, so its next call may fail: {error}", stacklevel=1)

    def table_ends(self, name: str) -> Ranges:
        """Return the offset ranges of a `table` input, including any records that this pipeline has written to it."""
        table = self._spec.tables[name]
        if self._spec.may_write(table):
            self._writer.create(table.topic)
        if self._writer.has_written(table.topic):
            self._writer.settle(table.topic)
        return self._readers[name].bounds()
