"""The refresh loop of a view: it polls the inputs, refreshes the result, and commits the differences."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

import duckdb
import pyarrow as pa

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs import topics
from strandline._jobs.arrivals import POLL_INTERVAL
from strandline._jobs.registry import by_topic
from strandline._sql.tables import NotReady
from strandline.view import _results as results
from strandline.view._live_query import LacksRecords
from strandline.view._manual_clock import follow_manual_clock
from strandline.view._output import ResultTopic
from strandline.view._pace import Pace
from strandline.view._refresh import Refresher
from strandline.view._type_changes import TypeChanges

if TYPE_CHECKING:
    from strandline._jobs.arrivals import Arrivals
    from strandline._jobs.log import StateLog
    from strandline._sql.view_tables import ViewState
    from strandline.view._context import ViewContext
    from strandline.view._live_query import LiveQuery
    from strandline.view._results import Changes, Result

LOG = logging.getLogger("strandline")
# How often a view verifies that it still owns its topics, in seconds.
_OWNERSHIP_CHECK_INTERVAL = 1.0
# The default of `every` for a query that depends on the current time, in seconds.
_CLOCK_REFRESH_INTERVAL = 10.0


class MicroBatchLoop:
    """The refresh loop for one producer. Discard it after any failure, because its state may be ahead of the topic."""

    def __init__(self, context: ViewContext, log: StateLog[ViewState], query: LiveQuery) -> None:
        """Save the run's ID, which stops any other run, and load the stored result."""
        self._context = context
        self._spec = context.spec
        self._log = log
        self._query = query
        self._refresher = Refresher(query, context.fallback_reason)
        self._every = self._spec.every
        if self._every is None and self._depends_on_clock():
            self._every = _CLOCK_REFRESH_INTERVAL
        self._pace = Pace(self._every, checks_rarely=not self._spec.by)
        self._manual_clock = follow_manual_clock(context.client, query.database)
        self._housekeeping_at = monotonic()
        self._needs_full_refresh = True
        # Whether the next refresh must wait for new records.
        self._lacks_records = False

        self._state: ViewState = context.ownership.load(log) or {}
        if not self._state and topics.exists(log.client, self._spec.name):
            # The first checkpoint claims the topic, which allows `delete(outputs=True)` to remove it.
            log.check_compacted(self._spec.name)
        self._state["run"] = context.id
        self._type_changes = TypeChanges(self._state.get("input_types", {}))
        self._is_legacy = "offsets" in self._state and not self._state.get("fields_first")
        for table in query.inputs.values():
            table.source.is_legacy = self._is_legacy

        log.commit(self._state)
        log.settle_all()
        self._context.note_id_saved()
        self._load_topic()

    def _depends_on_clock(self) -> bool:
        follows_start = any(not table.source.is_keyed for table in self._query.inputs.values())
        has_sliding_window = follows_start and self._spec.query.has_sliding_start
        return has_sliding_window or self._refresher.unstable_calls.clock is not None

    def _load_topic(self) -> None:
        self._output = ResultTopic(self._spec, self._log)
        if self._output.lineage.has_failed_over(self._state.get("id")):
            self._context.warn_of_failover(self._spec.name)
        self._needs_full_refresh = True

    def run(self, arrivals: Arrivals) -> None:
        """Refresh until the run is stopped or reaches `until`."""
        context = self._context
        while True:
            try:
                # Run a refresh, if one is due.
                self.take()
                self._output.check_readable()
                self._context.note_success()
            except LacksRecords as missing:
                self._lacks_records = True
                self._show_wait(str(missing))
            except NotReady as error:
                if context.until is not None:
                    raise errors.JobError(f"{self._context.title} cannot run: {error}") from error
                self._show_wait(f"an input: {error}")

            if not context.begun.is_set() or context.until is not None:
                # Make the result visible to readers before the caller, who waits for the start or the end, continues.
                self.settle()
            self._context.note_begun()
            if context.until is not None:
                return

            # Pause between refreshes to limit CPU usage. Otherwise, wait for new records.
            if seconds := self._pace.rest(monotonic()):
                context.pause_while_idle(seconds)
            else:
                # Advancing a manual clock sends no record that could end the wait.
                poll_interval = arrivals.poll_interval if self._manual_clock is None else POLL_INTERVAL
                arrivals.wait(self._query.seen_ends(), self._pace.longest_wait(monotonic(), poll_interval))
            self._do_housekeeping()

    def settle(self) -> None:
        """Wait until readers can see the last commit."""
        self._log.settle_all()

    def _show_wait(self, reason: str) -> None:
        self._context.show_wait(reason)
        self._needs_full_refresh = True

    def _do_housekeeping(self) -> None:
        self._log.heartbeat()
        if monotonic() >= self._housekeeping_at + _OWNERSHIP_CHECK_INTERVAL:
            self._context.ownership.check()
            self._check_topic()
            self._housekeeping_at = monotonic()

    def _check_topic(self) -> None:
        if self._output.was_deleted():
            # Another application may have recreated the topic for its own records.
            self._context.prepare()
            self._load_topic()

    def take(self) -> None:
        """Run a refresh and a consistency check, if either is due."""
        started_at = monotonic()
        has_changes = self._query.poll()
        if has_changes:
            self._check_topic()

        if self._manual_clock is not None and self._manual_clock.sync():
            self._pace.note_clock_advance()

        is_full = self._needs_full_refresh or self._pace.is_whole_due(started_at)
        if has_changes or (is_full and not self._lacks_records):
            self._lacks_records = False
            self._refresh(started_at, is_full=is_full)

        if self._pace.is_check_due(monotonic()) and not self._needs_full_refresh:
            self.check()

    def _refresh(self, started_at: float, *, is_full: bool) -> None:
        """Read new input, and refresh the result: only the changed groups if possible, and otherwise in full."""
        self._query.update()
        self._type_changes.check(self._query)

        if not is_full and self._refresh_groups():
            self._pace.note_micro_batch(started_at, monotonic(), whole_query=None)
            return

        query_started_at = monotonic()
        result = self._verified_full_result() if self._needs_full_refresh and self._spec.by else self._query.whole()
        duration = monotonic() - query_started_at

        self._write_full_result(result)
        self._pace.note_micro_batch(started_at, monotonic(), duration)
        if not self._spec.by:
            # A full refresh leaves nothing to verify, and shows how long a check would take.
            self._pace.note_check(query_started_at, monotonic())

    def _refresh_groups(self) -> bool:
        """Refresh the changed groups. Return `False` if a full refresh is needed instead."""
        try:
            refreshed = self._refresher.changed_groups()
            if refreshed is None:
                return False
            groups, result = refreshed
            changes = self._output.kept_result.changes(results.encoded(result, self._spec.key), groups)
        except (duckdb.Error, ValueError, pa.ArrowException) as error:
            # Stopping the run interrupts the query. In that case, this raises the stop instead of the error.
            self._context.pause(0)
            # Only groups that the view derived itself have a fallback. The user declared those in `by`.
            if self._spec.by:
                raise
            # If the full query fails too, its error is the one to report.
            self._encode_result(self._query.whole())
            self._fall_back_to_full_refresh("an incremental refresh failed", error)
            return False

        self._output.write(result, changes)
        self._output.kept_result.assign_groups(changes.upserts)
        self._commit(result, changes, "incremental_refreshes")
        return True

    def _fall_back_to_full_refresh(self, reason: str, detail: object) -> None:
        """Use full refreshes for the rest of the run, because an optimization must never stop a view."""
        LOG.warning("%s switches to full refreshes, because %s: %s", self._context.title, reason, detail)
        self._context.fallback_reason = reason
        self._refresher.disable(reason)

    def _write_full_result(self, result: Result) -> None:
        """Write the difference between a full result and the stored one, and commit it."""
        try:
            self._refresher.plan(result)
            # Only a continuous run has later incremental refreshes, which need each row's group.
            if self._context.until is None:
                self._refresher.take_touched_groups()
                result = self._refresher.with_groups(result)
        except duckdb.Error as error:
            # Stopping the run interrupts the query. In that case, this raises the stop instead of the error.
            self._context.pause(0)
            if self._spec.by:
                raise
            self._fall_back_to_full_refresh("its groups could not be computed", error)

        if (expression := self._refresher.ordering.lost_expression) is not None:
            raise ValueError(
                f"it cannot preserve ORDER BY {expression}, which is not a plain column of the result: select that "
                "value as a column, or write FROM (QUERY) to store the rows without an order"
            )

        encoded = self._encode_result(result)
        self._output.decode(self._state, result)
        changes = self._output.kept_result.changes(encoded)
        self._output.write(result, changes)
        self._output.kept_result.regroup(encoded)
        self._commit(result, changes, "full_refreshes")
        self._needs_full_refresh = False

    def _encode_result(self, result: Result) -> pa.Table:
        try:
            return results.encoded(result, self._spec.key)
        except results.InvalidKey as error:
            columns = self._refresher.suggested_key()
            if not columns or set(map(str.lower, columns)) <= set(map(str.lower, self._spec.key)):
                raise
            key = columns[0] if len(columns) == 1 else columns
            raise ValueError(f"{error}, such as the GROUP BY columns: key={key!r}") from None

    def _verified_full_result(self) -> Result:
        """Return the full result, after verifying `by` against the results for two halves of the groups."""
        started_at = monotonic()
        full_result, halves = self._refresher.whole_and_halves()
        encoded = self._encode_result(full_result)

        if halves:
            in_parts = pa.concat_tables(map(self._encode_result, halves))
            if (difference := results.first_difference(in_parts, encoded)) is not None:
                raise self._wrong_declaration_error(difference)

        self._pace.note_check(started_at, monotonic())
        return full_result

    def check(self) -> None:
        """Compare the incrementally maintained result with the full query, and correct it if they differ."""
        if self._spec.by and self._every is not None:
            # The query may depend on the time, which has advanced since the last refresh.
            self._verified_full_result()
            return

        started_at = monotonic()
        full_result = self._query.whole()
        difference = results.first_difference(self._output.kept_result.rows(), self._encode_result(full_result))
        if difference is not None:
            # If the view derived the groups, it stops using them. If the user declared them with `by`, the declaration
            # is wrong, so the view fails after correcting its result.
            if not self._spec.by:
                self._fall_back_to_full_refresh("an incremental refresh disagreed with the full query", difference)
            self._write_full_result(full_result)
            if self._spec.by:
                self.settle()
                raise self._wrong_declaration_error(difference)

        self._pace.note_check(started_at, monotonic())

    def _wrong_declaration_error(self, difference: str) -> ValueError:
        return ValueError(
            f"by={', '.join(self._spec.by)!r} declares that each group depends only on its own input rows, "
            f"but {difference}. It applies to {self._refresher.grouped_inputs()}. If one of those columns means "
            "something else, give the result's column an alias that only the intended inputs have, such as "
            "c.id AS customer_id with key='customer_id' and by='customer_id'. Omit by= if groups depend on each "
            "other"
        )

    def _commit(self, result: Result, changes: Changes, counter: str) -> None:
        """Commit the open transaction with a new checkpoint, and increment the status counter named `counter`."""
        context = self._context
        refresher = self._refresher

        if (context.status.mode, context.status.mode_reason) != (refresher.mode, refresher.reason):
            context.report(mode=refresher.mode, mode_reason=refresher.reason)
            self._context.publisher.note_change()

        offsets = self._query.read_ends()
        self._state = {
            **self._output.location(),
            "run": self._context.id,
            "columns": result.columns,
            "key": [results.column_of(result.rows.column_names, name, "key") for name in self._spec.key],
            "order": list(refresher.ordering.keys),
            "value_format": self._spec.value_format,
            "offsets": by_topic(offsets),
            "input_types": self._type_changes.expected_types,
            "fields_first": not self._is_legacy,
            "mode": refresher.mode,
            "mode_reason": refresher.reason,
        }
        local_offsets = {key: offset for key, offset in offsets.items() if key[0] in self._query.known_topics}
        self._log.commit(self._state, local_offsets)
        self._context.checkpoint = self._state

        context.report(lag=0, waits_for=None)
        written = changes.upserts.num_rows + len(changes.deleted_keys)
        context.count(read=self._query.take_read_count(), written=written, **{counter: 1})
