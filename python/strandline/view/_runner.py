"""The run of a view: it reads its inputs and its own topic, and then writes the differences after each change."""

from __future__ import annotations

from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs import topics
from strandline._jobs.arrivals import Arrivals
from strandline._jobs.description import Description
from strandline._jobs.display import SHOWN_ROWS
from strandline._jobs.log import Ownership, longest_transaction
from strandline._jobs.origins import lineage_of_topic, topic_id
from strandline._jobs.runner import BaseRunner
from strandline._jobs.status import JobStatus
from strandline._sql import names, view_tables as stored
from strandline._sql.tables import NotReady
from strandline.scan import Scan, _latest as latest
from strandline.view import _results as results
from strandline.view._live_query import LacksRecords, LiveQuery
from strandline.view._ownership import may_overwrite
from strandline.view._pace import Pace

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.clients import Connected
    from strandline._jobs.log import StateLog
    from strandline._sql.view_tables import ViewState
    from strandline._strandline import NativeScan
    from strandline.view._results import Changes, Result
    from strandline.view._specs import ViewSpec

# Compaction leaves the last hour alone, so that a reader gets the result at the offsets of the state that it has read.
# Segments are small, because only closed ones are compacted, and each reader of the result reads all keys.
_CONFIGS = {"cleanup.policy": "compact", "min.compaction.lag.ms": 3_600_000, "segment.bytes": 64 << 20}
# How often a view without steps looks whether it still owns its topics, in seconds.
_CHORES = 1.0
_KEY = "\x1fkey"


class ViewRunner(BaseRunner[JobStatus]):
    """Runs a view."""

    kind = "view"

    def __init__(self, spec: ViewSpec, client: Connected, until: str | None) -> None:
        """Create it; sends no request yet."""
        super().__init__(spec.name, client, until, JobStatus(), spec.query.start)
        self.spec = spec
        self.ownership = Ownership(self, stored.FORMAT, ": the next run writes it again")
        self._query: LiveQuery | None = None
        # The input topics, and the partitions of those that a scan restricts; `None` until they are needed or resolved.
        self._inputs: list[str] | None = None
        self._partitions: dict[str, list[int]] = {}

    def describe(self) -> Description:
        """Return the inputs, the output and the query."""
        query = self.spec.query
        if self._inputs is None:
            self._inputs = sorted(names.possible_topics(query.text, query.tables))
        return Description(self._inputs, [self.name], query.text, self._partitions)

    def _note_inputs(self, query: LiveQuery) -> None:
        """Record the resolved inputs. Topics in other clusters do not count toward the published lag."""
        sources = [source.source for source in query.inputs.values()]
        sources = [source for source in sources if source.topic.name in query.known_topics]
        self._partitions = {source.topic.name: source.partitions for source in sources if source.partitions}
        self._inputs = sorted({source.topic.name for source in sources})

    def prepare(self) -> None:
        """Refuse the name of another job, or of a topic whose records the view would delete."""
        if stored.FORMAT.last(self.job, self.client) is None and not may_overwrite(self.client, self.name, _CONFIGS):
            problem = f"topic {self.name} has records that no view has written, and {self.title} would delete them"
            raise errors.JobError(f"{problem}: give the view another name, or delete the topic")

    def saved_status(self) -> JobStatus:
        """Return how many offsets of the inputs the saved result lacks."""
        state = stored.FORMAT.last(self.job, self.client) or {}
        try:
            with self._explained(), closing(LiveQuery(self.client, self.spec.query, [], self.pause)) as query:
                return JobStatus(lag=_lag(query, state))
        except (errors.UnknownTopicOrPartitionError, NotReady) as error:
            return self.status._with(waits_for=f"an input: {error}")

    def interrupt(self) -> None:
        """End the query that runs."""
        if (query := self._query) is not None:
            with suppress(duckdb.Error):
                query.interrupt()

    @contextmanager
    def _explained(self) -> Iterator[None]:
        """Raise what `sql` refuses as an error of the job, with the same message."""
        try:
            yield
        except (duckdb.Error, errors.InvalidRecordError, TypeError, ValueError) as error:
            # The statement may have been interrupted by `stop`.
            self.pause(0)
            raise errors.JobError(f"{self.title} cannot go on: {error}") from error

    def may_pass(self, error: Exception) -> bool:
        """Return whether another attempt may succeed, as it does if records were deleted while they were read."""
        return isinstance(error, errors.OffsetOutOfRangeError) or super().may_pass(error)

    def attempt(self) -> None:
        """Load the inputs and the result with a new producer, and take steps."""
        self.ownership.check()
        with self._explained(), closing(self._resolved_query()) as query:
            self._query = query
            self._note_inputs(query)
            inputs = [it.source.topic.name for it in query.inputs.values()]
            if self.name in inputs:
                raise ValueError(f"its query reads topic {self.name}, which has its result: give the view another name")
            with (
                self.ownership.new_log(inputs, transaction_timeout_ms=longest_transaction(self.client)) as log,
                closing(Arrivals(self.client, self.pause)) as arrivals,
            ):
                Steps(self, log, query).run(arrivals)

    def _resolved_query(self) -> LiveQuery:
        """Return the query, once all its tables exist."""
        while True:
            try:
                return LiveQuery(self.client, self.spec.query, self.spec.by, self.pause)
            except (errors.UnknownTopicOrPartitionError, NotReady) as error:
                if self.until is not None:
                    raise errors.JobError(f"{self.title} cannot run: {error}") from error
                self.wait_for(f"an input: {error}")


def _lag(query: LiveQuery, state: ViewState) -> int:
    """Return how many offsets of the inputs are after those of a state."""
    logs = {it.source.topic.name: it.source.since_start(it.source.log())[0] for it in query.inputs.values()}
    lag = 0
    for topic, log in logs.items():
        saved = state.get("offsets", {}).get(topic, {})
        lag += topics.unread_records(Scan(log), {int(partition): offset for partition, offset in saved.items()})
    return lag


class Steps:
    """The steps of one producer. After any failure it is dropped, because its memory may be ahead of the topic."""

    def __init__(self, runner: ViewRunner, log: StateLog[ViewState], query: LiveQuery) -> None:
        """Save the id of the run, which stops any other one, and read the result that the topic has."""
        self._runner = runner
        self._spec = runner.spec
        self._log = log
        self._query = query
        self._pace = Pace(self._spec.every)
        self._chores_at = monotonic()
        # Whether the next step must run and check the whole query, and whether it must wait for new records.
        self._is_first = True
        self._lacks_records = False
        # The keys of the rows that the runner shows.
        self._shown_keys = pa.chunked_array([], pa.large_binary())
        self._state: ViewState = runner.ownership.load(log) or {}
        self._state["run"] = runner.id
        log.commit(self._state)
        log.settle_all()
        runner.note_id_saved()
        self._load_topic()

    def _load_topic(self) -> None:
        """Create the topic of the result unless it exists, and read its rows."""
        name = self._spec.name
        client = self._runner.client
        self._log.forget(name)
        self._log.create(name, partitions=1, config=_CONFIGS)
        self._log.check_compacted(name)
        self._log.settle(name)
        self._lineage = lineage_of_topic(client, name)
        if self._lineage.has_failed_over(self._state.get("id")):
            self._runner.warn_of_failover(name)
        topic = client.topic(name)
        records = latest.select(topic, topic.scan(columns=["offset"])._native, None, is_whole=False)
        self._stored_records: NativeScan | None = records
        stored_rows = latest.shaped(topic, records, columns=["key", "value"]).to_pyarrow()
        self._kept = results.KeptResult(results.from_topic(stored_rows["key"], stored_rows["value"]))
        self._is_first = True

    def _decode_stored_rows(self, records: NativeScan, result: Result) -> None:
        """Give the rows of a topic with a registry their JSON, unless their schema or format is another one."""
        keys = self._kept.rows()["key"]
        values = pa.nulls(len(keys), pa.large_binary())
        if (self._state.get("columns"), self._state.get("value_format")) == (result.columns, self._spec.value_format):
            table = stored.table_of(self._spec.name, self._state, ())
            assert table is not None
            batches = table.rows(self._runner.client.topic(table.topic), records, table.schema.names)
            values = results.json_of(pa.Table.from_batches(batches, table.schema))
        self._kept = results.KeptResult(results.from_topic(keys, values))

    def run(self, arrivals: Arrivals) -> None:
        """Take steps until the run is stopped, or has reached `until`."""
        runner = self._runner
        while True:
            try:
                self.take()
                runner.note_success()
            except LacksRecords as missing:
                self._lacks_records = True
                self._show_wait(str(missing))
            except NotReady as error:
                if runner.until is not None:
                    raise errors.JobError(f"{runner.title} cannot run: {error}") from error
                self._show_wait(f"an input: {error}")
            if not runner.begun.is_set() or runner.until is not None:
                self.settle()
            runner.note_begun()
            if runner.until is not None:
                return
            if seconds := self._pace.rest(monotonic()):
                runner.pause(seconds)
            else:
                arrivals.wait(self._query.seen_ends(), self._pace.longest_wait(monotonic(), arrivals.look))
            self._do_chores()

    def settle(self) -> None:
        """Wait until readers see the last step."""
        self._log.settle_all()

    def _show_wait(self, reason: str) -> None:
        self._runner.show_wait(reason)
        self._is_first = True

    def _do_chores(self) -> None:
        self._log.heartbeat()
        if monotonic() >= self._chores_at + _CHORES:
            self._runner.ownership.check()
            self._check_topic()
            self._chores_at = monotonic()

    def _check_topic(self) -> None:
        """Begin again if the topic of the result was deleted."""
        with suppress(errors.UnknownTopicOrPartitionError):
            if topic_id(self._runner.client.topic(self._spec.name).scan(columns=["offset"])) == self._lineage.own_id:
                return
        self._load_topic()

    def take(self) -> None:
        """Take a step or check `by`, if one of them is due."""
        began = monotonic()
        has_news = self._query.poll()
        if has_news:
            self._check_topic()
        is_whole = self._is_first or self._pace.is_whole_due(began)
        if has_news or (is_whole and not self._lacks_records):
            self._lacks_records = False
            self._step(began, is_whole=is_whole)
        if self._pace.is_check_due(monotonic()) and not self._is_first:
            self._check()

    def _step(self, began: float, *, is_whole: bool) -> None:
        query = self._query
        query.update()
        self._warn_of_retention()
        groups = None if is_whole else query.touched_groups()
        query_began = monotonic()
        result = None if groups is None else query.groups(groups)
        if groups is not None and result is not None:
            encoded = results.encoded(result, self._spec.key)
            self._write(result, encoded, self._kept.replace_groups(groups, encoded), is_whole=False)
            self._pace.note_step(began, monotonic(), None)
            return
        result = self._checked_whole() if self._is_first and self._spec.by else query.whole()
        duration = monotonic() - query_began
        self._write_whole(result)
        self._pace.note_step(began, monotonic(), duration)

    def _write_whole(self, result: Result) -> None:
        if self._stored_records is not None and self._spec.value_format != "json":
            self._decode_stored_rows(self._stored_records, result)
        self._stored_records = None
        encoded = results.encoded(result, self._spec.key)
        self._write(result, encoded, self._kept.replace_all(encoded), is_whole=True)
        self._is_first = False

    def _checked_whole(self) -> Result:
        """Return the whole result, unless the results of two halves of the groups add up to another one."""
        began = monotonic()
        whole, halves = self._query.whole_and_halves()
        key = self._spec.key
        encoded = results.encoded(whole, key)
        # A half with other columns would not be used: its step would run the whole query.
        if all(half.columns == whole.columns for half in halves):
            self._refuse_if_different(pa.concat_tables(results.encoded(half, key) for half in halves), encoded)
        self._pace.note_check(began, monotonic())
        return whole

    def _check(self) -> None:
        """Compare the result of the steps on groups with the whole query."""
        if self._spec.every is not None:
            # The query may depend on the time, which has passed since those steps.
            self._checked_whole()
            return
        began = monotonic()
        whole = self._query.whole()
        try:
            self._refuse_if_different(self._kept.rows(), results.encoded(whole, self._spec.key))
        except ValueError:
            # The topic must not keep wrong rows.
            self._write_whole(whole)
            self.settle()
            raise
        self._pace.note_check(began, monotonic())

    def _refuse_if_different(self, in_parts: pa.Table, whole: pa.Table) -> None:
        if (difference := results.first_difference(in_parts, whole)) is not None:
            by = ", ".join(self._spec.by)
            declaration = f"by={by!r} declares that the rows of one value depend only on the input rows of that value"
            narrowed = f"It has narrowed each input with such columns: {', '.join(self._query.narrowed_inputs())}"
            alias = (
                "If one of those columns means something else, give the result's column an alias that only the right "
                "inputs have, as in c.id AS customer_id with key='customer_id' and by='customer_id'"
            )
            advice = "Leave by= out if groups depend on each other; if the query depends on the time, give it every="
            raise ValueError(f"{declaration}, but {difference}. {narrowed}. {alias}. {advice}")

    def _warn_of_retention(self) -> None:
        for topic, partition, first in self._query.lost_offsets():
            loss = f"lacks the records of {topic}-{partition} before offset {first}, which were deleted"
            advice = "a view has only what its topics have. For totals without an end, use a pipeline with sl.state"
            self._runner.log_once("retention", f"{loss}: {advice}")

    def _write(self, result: Result, encoded: pa.Table, changes: Changes, *, is_whole: bool) -> None:
        """Commit the differences and the state."""
        name = self._spec.name
        log = self._log
        changed = encoded.filter(changes.is_changed)
        # Deletions come first, so that a reader never has two rows for what a new spelling of the key has made one.
        if deleted := len(changes.deleted_keys):
            tombstones = pa.table({"key": changes.deleted_keys, "value": pa.nulls(deleted, pa.binary())})
            log.send(name, tombstones, key="key", value="value")
        if changed.num_rows and self._spec.value_format == "json":
            log.send(name, changed.select(["key", "value"]), key="key", value="value")
        elif changed.num_rows:
            rows = result.rows.filter(changes.is_changed).append_column(_KEY, changed["key"])
            options = {"value_format": self._spec.value_format, "schema": result.rows.schema}
            log.send(name, rows, key=_KEY, value=result.rows.column_names, **options)
        offsets = self._offsets()
        self._state = {
            "run": self._runner.id,
            "id": self._lineage.saved_id,
            "ends": {str(partition): end for partition, end in log.written_ends(name).items()},
            "columns": result.columns,
            "key": [results.column_of(result.rows.column_names, name, "key") for name in self._spec.key],
            "value_format": self._spec.value_format,
            "offsets": _by_topic(offsets),
        }
        own = {it.source.topic.name for it in self._query.inputs.values()} & {*self._query.known_topics}
        log.commit(self._state, {key: offset for key, offset in offsets.items() if key[0] in own})
        self._show(result.rows, encoded, changes, is_whole=is_whole)
        self._runner.count(read=self._query.take_read_count(), written=changed.num_rows + deleted)
        self._runner.report(lag=0, waits_for=None)

    def _offsets(self) -> dict[tuple[str, int], int]:
        """Return the ends of what the inputs have read."""
        offsets = {}
        for it in self._query.inputs.values():
            for partition, (_, end) in it.ranges.items():
                offsets[it.source.topic.name, partition] = end
        return offsets

    def _show(self, rows: pa.Table, encoded: pa.Table, changes: Changes, *, is_whole: bool) -> None:
        """Give the display the first rows of a whole result; after a step on groups, its rows come before those."""
        shown = rows.slice(0, SHOWN_ROWS)
        keys = encoded["key"].slice(0, SHOWN_ROWS)
        if not is_whole and (earlier := self._runner.newest) is not None:
            replaced = pa.chunked_array([*encoded["key"].chunks, *changes.deleted_keys.chunks], pa.large_binary())
            stays = pc.invert(pc.is_in(self._shown_keys, replaced.combine_chunks()))
            shown = pa.concat_tables([shown, earlier.filter(stays)]).slice(0, SHOWN_ROWS)
            keys = pa.chunked_array([*keys.chunks, *self._shown_keys.filter(stays).chunks], pa.large_binary())
        self._shown_keys = keys.slice(0, SHOWN_ROWS)
        self._runner.newest = shown


def _by_topic(offsets: dict[tuple[str, int], int]) -> dict[str, dict[str, int]]:
    nested: dict[str, dict[str, int]] = {}
    for (topic, partition), offset in offsets.items():
        nested.setdefault(topic, {})[str(partition)] = offset
    return nested
