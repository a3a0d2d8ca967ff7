"""The state and the steps of a sink.

Crash: a step is one transaction of the database, with the next offsets, the rows and the rejected rows. It first
updates the row of the state where the run's id matches, so a run that was replaced writes nothing.
"""

from __future__ import annotations

import json
import time
from contextlib import closing, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import psycopg
import pyarrow as pa
import pyarrow.compute as pc

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs import topics
from strandline._jobs.arrivals import Arrivals
from strandline._jobs.display import newest_rows
from strandline._jobs.origins import Lineage, failovers_in, lineage_of, lineage_of_topic, topic_id
from strandline._jobs.pace import StepPace
from strandline._jobs.topics import OF_RECORDS, configs_of, exists, unread_records
from strandline.errors import JobError, PipelineError
from strandline.postgres import _target as targets
from strandline.postgres._cautions import cautions, check_permissions
from strandline.postgres._database import DatabaseRunner, end_other_backends, one, quoted, reason, table_name
from strandline.postgres._rows import Reader, chosen_fields, with_formats
from strandline.postgres._upstream import upstream_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.clients import Connected
    from strandline._jobs.description import Description
    from strandline._jobs.status import PipelineStatus
    from strandline._jobs.topics import Ranges
    from strandline.postgres._database import Connection
    from strandline.postgres._specs import SinkSpec
    from strandline.postgres._target import Target
    from strandline.postgres._upstream import Upstream
    from strandline.scan import Scan
    from strandline.typing import ValueReading

# The time after which an idle sink looks at its state, in seconds.
CHORES = 5.0
# `unread_since` is a time, in seconds since 1970, at which the topic had no record after the offsets.
# `run` is the owner's id, `@`, and the place where it has found the state, by which a later run sees a restore.
_TABLES = {
    "strandline_state": "name text PRIMARY KEY, run text NOT NULL, topic text NOT NULL, topic_id text, "
    "table_oid bigint NOT NULL, offsets jsonb NOT NULL, unread_since double precision NOT NULL",
    "strandline_rejected": 'name text, topic text, partition integer, "offset" bigint, reason text, value bytea',
}
_PLACE = "SELECT oid || '.' || $1::regclass::oid FROM pg_database WHERE datname = current_database()"
# Whether a table was created before a row of the state was written, as in a restore. No ALTER changes a system column.
_IS_OLDER = """
SELECT age(a.xmin) >= age(s.xmin) FROM pg_attribute a, {state} s
WHERE attrelid = $1::oid AND attname = 'ctid' AND s.name = $2"""
_OUT_OF_ORDER = " (sinks do not write rows in the order that a foreign key needs)"
# A partition, an offset, and why the record there does not fit.
Rejection = tuple[int, int, str]


def _why(error: psycopg.Error, target: Target, row: pa.Table) -> str:
    why = reason(error)
    for at, column in enumerate(target.written):
        if column.is_array and (row[f"c{at}"][0].as_py() or "").startswith("["):
            why += f" (a JSON list does not fit an array: make column {column.name} jsonb)"
    return why + _OUT_OF_ORDER if isinstance(error, psycopg.errors.ForeignKeyViolation) else why


class SinkRunner(DatabaseRunner):
    """Runs a sink."""

    kind = "sink"

    def __init__(self, spec: SinkSpec, client: Connected, until: str | None) -> None:
        """Create it; sends no request yet."""
        super().__init__(spec.name, spec.url, client, until, spec.start)
        self.spec, self.topic, self._start = spec, client.topic(spec.topic), spec.start
        # The state, as the database has it.
        self._offsets: dict[int, int] = {}
        self._lineage = Lineage(("",))
        self._unread_since = 0.0
        self._run = self.id
        # The offsets at which a run with `until` ends.
        self._goal: dict[int, int] | None = None
        # The offsets and counts of a step whose commit has got no answer yet.
        self._pending: tuple[dict[int, int], dict[str, int]] | None = None
        # The backend of the last attempt, which keeps its locks if only this side has lost the connection.
        self._backend: int | None = None

    def describe(self) -> Description:
        """Return the topic and the table."""
        return self.description([self.spec.topic], [self.table_label(self.spec.table)], table=self.spec.table)

    def prepare(self) -> None:
        """Check the table, and wait for the topic."""
        is_missing = not exists(self.client, self.spec.topic)
        with self.connect() as db:
            check_permissions(db, self.spec, self._describe(db))
        if is_missing and self.until is None:
            # All records of a topic that is created later are new.
            self._start = "earliest" if isinstance(self._start, str) and self._start == "latest" else self._start
            self.await_topics([self.spec.topic])

    def _describe(self, db: Connection) -> Target:
        spec = self.spec
        if (target := targets.describe(db, spec)) is not None:
            return target
        names = [*(spec.columns or ())]
        if not names and (upstream := self._upstream()) is not None:
            names = upstream.columns
        if not names:
            with suppress(errors.KafkaError, ValueError):
                scanned = self.topic.scan(value_format=cast("ValueReading", spec.value_format)).columns
                own = [*OF_RECORDS, *(["op", "source_time"] if spec.value_format == "debezium" else [])]
                names = [name.removeprefix("value.") for name in scanned if name not in own]
        parts = [f"{quoted(name)} <type>" for name in names] or ["<column> <type>"]
        parts += [f"PRIMARY KEY ({', '.join(map(quoted, spec.key))})"] * bool(spec.key)
        statement = f"CREATE TABLE {table_name(spec.table)} ({', '.join(parts)})"
        raise PipelineError(f"table {spec.table} of {self.title} does not exist: complete and run {statement}")

    def _upstream(self) -> Upstream | None:
        return upstream_of(self.client, self.spec.topic, self.pause) if self.spec.value_format == "debezium" else None

    def _needs_reset(self, problem: str) -> JobError:
        return self.needs_reset(problem, "it begins at its start=, and the rows of the table stay")

    def _scan(self, ranges: Ranges | None = None, **options: Any) -> Scan:
        """Return a scan of these offsets, or of the whole topic. Refuse another topic than that of the state."""
        bounds = [{partition: it[side] for partition, it in ranges.items()} for side in (0, 1)] if ranges else []
        scan: Scan = self.topic.scan(*bounds, partitions=sorted(ranges) if ranges else None, **options)
        if topic_id(scan) != self._lineage.own_id:
            raise self._needs_reset(f"topic {self.spec.topic} was deleted and created again")
        for partition, offsets in (ranges or {}).items():
            if scan.ranges.get(partition) != offsets:
                raise self._needs_reset(f"offset {offsets[0]} of {self.spec.topic}-{partition} is not in the log")
        return scan

    def _claim(self, db: Connection, target: Target) -> None:
        """Load the state, and write this run's id into it."""
        state = quoted(target.schema, "strandline_state")
        for name, columns in _TABLES.items():
            if one(db, "SELECT to_regclass($1) IS NULL", quoted(target.schema, name)):
                with db.transaction():
                    # Two sinks that create the same table at once would fail in spite of IF NOT EXISTS.
                    db.execute("SELECT pg_advisory_xact_lock(hashtext('strandline_state'))")
                    db.execute(f"CREATE TABLE IF NOT EXISTS {quoted(target.schema, name)} ({columns})")
        end_other_backends(db, self._backend if self.has_loaded_state else None)
        self._backend = db.info.backend_pid
        with db.transaction():
            # If another process has taken the lock meanwhile, the next attempt ends that one too.
            db.execute("SET LOCAL lock_timeout = '5s'")
            columns = "run, topic, topic_id, table_oid, offsets, unread_since"
            row = db.execute(f"SELECT {columns} FROM {state} WHERE name = $1 FOR UPDATE", [self.name]).fetchone()
            self.check_owner(row[0].partition("@")[0] if row else None)
            self._run = f"{self.id}@{one(db, _PLACE, state)}"
            if row is None:
                scan = self.topic.scan(self._start, columns=["offset"])
                firsts = {partition: first for partition, (first, _) in scan.ranges.items()}
                saved_id = lineage_of(self.client, scan).saved_id
                values = [self.name, self._run, self.spec.topic, saved_id, target.oid, json.dumps(firsts)]
                insert = f"INSERT INTO {state} (name, {columns}) VALUES ($1, $2, $3, $4, $5, $6, $7)"
                query = f"{insert} ON CONFLICT DO NOTHING RETURNING {columns}"
                if (row := db.execute(query, [*values, time.time()]).fetchone()) is None:
                    raise self.replaced()
            run, topic, saved_id, oid, offsets, self._unread_since = row
            if topic != self.spec.topic:
                raise self._needs_reset(f"its topic was {topic} and not {self.spec.topic}")
            if oid != target.oid:
                self._check_restored(db, target, run)
            lineage = self._lineage = lineage_of_topic(self.client, topic)
            if not lineage.continues(saved_id):
                lineage.check_visible(self.job, topic)
                raise self._needs_reset(f"topic {topic} was deleted and created again")
            lineage.check_failovers(self.job, f"table {self.spec.table}", failovers_in(saved_id))
            if lineage.has_failed_over(saved_id):
                self.warn_of_failover(topic)
            self._offsets = {int(at): lineage.rewound(saved_id, int(at), offset) for at, offset in offsets.items()}
            if (run, saved_id, oid) != (self._run, lineage.saved_id, target.oid):
                query = f"UPDATE {state} SET run = $2, topic_id = $3, offsets = $4, table_oid = $5 WHERE name = $1"
                db.execute(query, [self.name, self._run, lineage.saved_id, json.dumps(self._offsets), target.oid])
        self.note_id_saved()
        self._count_committed()

    def _check_restored(self, db: Connection, target: Target, saved_run: str) -> None:
        """Refuse a table with another id, unless it was restored together with the state."""
        state = quoted(target.schema, "strandline_state")
        has_moved = saved_run.partition("@")[2] not in ("", self._run.partition("@")[2])
        if not has_moved or not one(db, _IS_OLDER.format(state=state), target.oid, self.name):
            statement = f"UPDATE {state} SET table_oid = {target.oid} WHERE name = '{self.name}'"
            problem = f"table {self.spec.table} is not the one that it has written before"
            effect = f"it begins at its start=. If the table has the rows of the earlier one, run {statement} instead"
            raise self.needs_reset(problem, effect)

    def saved_status(self) -> PipelineStatus:
        """Return the lag of the offsets that the database has."""
        with self.explained(), self.connect() as db:
            state = quoted(self._describe(db).schema, "strandline_state")
            row = None
            if one(db, "SELECT to_regclass($1) IS NOT NULL", state):
                query = f"SELECT topic, topic_id, offsets FROM {state} WHERE name = $1"
                row = db.execute(query, [self.name]).fetchone()
        if exists(self.client, self.spec.topic):
            topic, saved_id, offsets = row or (None, None, {})
            scan = self.topic.scan("earliest" if row else self._start, columns=["offset"])
            lineage = lineage_of(self.client, scan)
            positions = {int(at): lineage.rewound(saved_id, int(at), offset) for at, offset in offsets.items()}
            self.report(lag=unread_records(scan, positions if lineage.continues(saved_id) else {}))
            if topic == self.spec.topic and not lineage.continues(saved_id):
                self.report(waits_for=lineage.remedy(topic))
        return self.status

    def _report_lag(self, ends: dict[int, int]) -> None:
        self.report(lag=sum(max(0, end - self._offsets.get(partition, 0)) for partition, end in ends.items()))

    def _count_committed(self) -> None:
        """Add the counts of the last step to the status, if its commit has taken place."""
        if self._pending is not None and self._pending[0] == self._offsets:
            self.report(**{name: getattr(self.status, name) + count for name, count in self._pending[1].items()})
        self._pending = None

    def attempt(self) -> None:
        """Continue from the state on a new connection."""
        with self.connect() as db, closing(Arrivals(self.client, self.pause)) as arrivals:
            target = self._describe(db)
            self._claim(db, target)
            targets.create_stage(db, target)
            self._ends()
            for sentence in cautions(db, self.spec, target):
                self.log_once(sentence, sentence)
            self._show_offsets()
            self.note_begun()
            # The ends of the topic at an earlier time. Once they are read, all other records are newer than that time.
            milestone: tuple[float, dict[int, int]] | None = None
            checked_at = monotonic()
            pace = StepPace()
            while True:
                began = monotonic()
                now, ends = time.time(), self._ends()
                milestone = milestone or (now, ends)
                if all(self._offsets.get(partition, 0) >= end for partition, end in milestone[1].items()):
                    self._unread_since, milestone = milestone[0], (now, ends)
                if self.until is not None:
                    ends = self._goal = self._goal or ends
                unread = {at: (first, end) for at, end in ends.items() if (first := self._offsets.get(at, 0)) < end}
                self._report_lag(ends)
                if unread:
                    if (found := self._describe(db)) != target:
                        target = self._same_table(target, found)
                        targets.create_stage(db, target)
                    self._step(db, target, unread, milestone)
                    checked_at = monotonic()
                    pace.note_step(began, checked_at)
                elif self.until is not None:
                    return
                elif monotonic() > checked_at + CHORES:
                    state = quoted(target.schema, "strandline_state")
                    if one(db, f"SELECT run FROM {state} WHERE name = $1", self.name) != self._run:
                        raise self.replaced()
                    checked_at = monotonic()
                self.note_success()
                has_caught_up = all(self._offsets.get(partition, 0) >= end for partition, end in ends.items())
                if not has_caught_up or self.until is not None:
                    self.pause(0)
                elif seconds := pace.rest(monotonic()):
                    self.pause(seconds)
                else:
                    arrivals.wait({(self.spec.topic, partition): end for partition, end in ends.items()})

    def _same_table(self, known: Target, found: Target) -> Target:
        if found.oid != known.oid:
            raise self._needs_reset(f"table {self.spec.table} was created again")
        return found

    def _ends(self) -> dict[int, int]:
        """Return the ends of the committed records. Stop if a saved offset is outside the log."""
        ranges = self._scan(columns=["offset"]).ranges
        for partition, (first, end) in ranges.items():
            offset = self._offsets.get(partition, 0)
            if offset < first or (offset > end and offset > topics.ends(self.topic)[partition]):
                raise self._needs_reset(f"offset {offset} of {self.spec.topic}-{partition} is not in the log")
        return {partition: end for partition, (_, end) in ranges.items()}

    def _check_tombstones(self, unread: Ranges) -> None:
        """Stop if compaction may have removed a tombstone that the sink has not read."""
        configs = configs_of(self.client, self.spec.topic) if self.spec.key else {}
        if "compact" not in configs.get("cleanup.policy", ""):
            return
        kept = (int(configs["min.compaction.lag.ms"]) + int(configs["delete.retention.ms"])) / 1000
        for partition, (first, _) in unread.items() if time.time() > self._unread_since + kept else ():
            # The topic may have been quiet for most of that time, which a young record at the saved offset shows.
            scan = self._scan(
                {partition: (first, first + 1)}, columns=["timestamp"], isolation_level="read_uncommitted"
            )
            times = scan.to_pyarrow()["timestamp"].cast(pa.int64()).to_pylist()
            if not times or (times[0] or 0) / 1000 + kept < time.time():
                problem = f"it lags by more than min.compaction.lag.ms and delete.retention.ms of {self.spec.topic}"
                effect = "it begins again. Empty the table first, because it may have rows that were deleted"
                raise self.needs_reset(f"{problem}, so compaction may have removed tombstones", effect)

    def _step(self, db: Connection, target: Target, unread: Ranges, milestone: tuple[float, dict[int, int]]) -> None:
        self._check_tombstones(unread)
        share = max(1, self.spec.batch_rows // len(unread))
        ranges = {
            at: (first, min(end, first + share)) for at, (first, end) in [*unread.items()][: self.spec.batch_rows]
        }
        self.spec = with_formats(self.spec, partial(self._scan, ranges))
        reader = Reader(self.spec, target, self._scan)
        rows, count, ends = reader.read(ranges)
        self._check_fields(reader)
        offsets = self._offsets | ends
        is_reached = all(offsets.get(partition, 0) >= end for partition, end in milestone[1].items())
        with db.transaction():
            state, since = quoted(target.schema, "strandline_state"), milestone[0] if is_reached else self._unread_since
            query = f"UPDATE {state} SET offsets = $3, unread_since = $4 WHERE name = $1 AND run = $2"
            if not db.execute(query, [self.name, self._run, json.dumps(offsets), since]).rowcount:
                raise self.replaced()
            # A deferred constraint would fail at the commit, where no row can be named.
            db.execute("SET CONSTRAINTS ALL IMMEDIATE")
            rejected = self._write(db, target, rows) if rows.num_rows else []
            if targets.oid_of(db, self.spec.table) != target.oid:
                raise self._needs_reset(f"table {self.spec.table} was created again")
            written = rows.num_rows - len(rejected)
            self._pending = offsets, {"read": count, "written": written, "rejected": len(rejected)}
        self._offsets = offsets
        self._count_committed()
        if rows.num_rows:
            newest = newest_rows(rows)
            self.newest = pa.table(newest.columns[: len(target.written)], [it.name for it in target.written])
        self._show_offsets()

    def _check_chosen(self) -> bool:
        """Stop if `columns` has a field that the captured table lacks. Return whether the topic is a capture's."""
        if self.spec.columns is None or (upstream := self._upstream()) is None:
            return False
        if missing := [it for it in chosen_fields(self.spec) if it not in upstream.columns]:
            problem = f"the captured table {upstream.title} has no column {missing[0]!r}"
            advice = f"if it was dropped or renamed, change columns=. Its columns are {', '.join(upstream.columns)}"
            raise PipelineError(f"{self.title} has stopped, because {problem}: {advice}")
        return True

    def _check_fields(self, reader: Reader) -> None:
        """Stop before a step that would lose a field, or write nulls for a column that is gone."""
        if self.spec.columns is None:
            if lacking := self._without_dropped(reader.left_out):
                raise reader.lacks_columns(lacking)
        elif not self._check_chosen() and reader.left_out:
            # Any other topic may have a field that is only rare.
            for field in sorted(reader.empty_fields):
                others = ", ".join(reader.left_out[:10])
                sentence = f"has found no value for the field {field!r} of columns=, but the records have {others}"
                self.log_once(f"field {field}", f"{sentence}. It writes null, so check the name")

    def _without_dropped(self, fields: list[str]) -> list[str]:
        """Return the fields that a copy needs. A later event replaces each row with a column that was dropped."""
        while fields and self.spec.key and (upstream := self._upstream()) is not None:
            if (needed := [it for it in fields if it in upstream.columns]) or not upstream.reading:
                self.report(waits_for=None)
                return needed
            if self.until is not None:
                break
            self.wait_for(f"the capture to read table {upstream.title}")
        return fields

    def _write(self, db: Connection, target: Target, rows: pa.Table) -> list[Rejection]:
        """Write the rows that fit, and return the others. Without ``errors="reject"`` the first of those stops it."""
        is_bad, stops = rows["reason"].is_valid(), self.spec.errors == "raise"
        bad = rows.select(["partition", "offset", "reason"]).filter(is_bad)
        if bad.num_rows:
            rows = rows[: pc.index(is_bad, True).as_py()] if stops else rows.filter(pc.invert(is_bad))
        rejected = []
        for found in (self._misfits(db, target, rows), zip(*bad.to_pydict().values(), strict=True)):
            for partition, offset, why in found:
                if stops:
                    record = f"the record at offset {offset} of {self.spec.topic}-{partition}"
                    advice = 'Change the table, or let errors="reject" put such records into strandline_rejected'
                    if why.endswith(_OUT_OF_ORDER):
                        advice = "Drop the foreign key, or write the row that it needs"
                    raise PipelineError(
                        f"{self.title} cannot write {record} to table {self.spec.table}: {why}. {advice}"
                    )
                rejected.append((partition, offset, why))
        if rejected:
            self._reject(db, target, rejected)
        return rejected

    def _misfits(self, db: Connection, target: Target, rows: pa.Table) -> Iterator[Rejection]:
        """Write rows in their order. Halve a part that fails until a row that does not fit is alone, and yield that."""
        first = 0
        size = rows.num_rows
        # The end of the last part that has failed, and the place after the last row that did not fit.
        suspect_end = after_misfit = 0
        # The rows in the temporary table, where also those of a failed part slow down each later one.
        staged = 0
        while first < rows.num_rows:
            self.pause(0)
            part = rows.slice(first, max(1, (suspect_end - first) // 2) if first < suspect_end else size)
            if staged > targets.STALE_ROWS:
                targets.truncate_stage(db, target)
                staged = 0
            staged += part.num_rows
            error = targets.try_to_write(db, target, part, is_last=first + part.num_rows == rows.num_rows)
            if error is None:
                first += part.num_rows
                size *= 2
            elif part.num_rows > 1:
                suspect_end = first + part.num_rows
            else:
                yield part["partition"][0].as_py(), part["offset"][0].as_py(), _why(error, target, part)
                first += 1
                # The next misfit may well be as far away as this one was.
                size = first - after_misfit
                suspect_end = after_misfit = first

    def _reject(self, db: Connection, target: Target, rejected: list[Rejection]) -> None:
        table = quoted(target.schema, "strandline_rejected")
        with db.cursor().copy(f'COPY {table} (name, topic, partition, "offset", reason, value) FROM STDIN') as copy:
            for partition in sorted({it[0] for it in rejected}):
                reasons = {offset: why.replace("\0", "\\u0000") for at, offset, why in rejected if at == partition}
                scan = self._scan({partition: (min(reasons), max(reasons) + 1)}, columns=["offset", "value"])
                values: dict[int, bytes | None] = {}
                for batch in scan.to_batches():
                    found = batch.filter(pc.is_in(batch["offset"], pa.array(reasons)))
                    values.update(zip(*found.to_pydict().values(), strict=True))
                for offset, why in sorted(reasons.items()):
                    copy.write_row([self.name, self.spec.topic, partition, offset, why, values.get(offset)])
        self.log_once("rejected", f"has put a record into {table}: {rejected[0][2]}")

    def _show_offsets(self) -> None:
        self.note_external_commit({(self.spec.topic, partition): at for partition, at in self._offsets.items()})

    def reset(self) -> None:
        """Delete the state, which stops the run that owns it."""
        with self.explained(), self.connect() as db:
            query = "SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = to_regclass($1)"
            given = [quoted(it) for it in self.spec.table.split(".", 1)[:-1]]
            schema = one(db, query, table_name(self.spec.table))
            state = ".".join([*([schema] if schema else given), "strandline_state"])
            if one(db, "SELECT to_regclass($1) IS NOT NULL", state):
                end_other_backends(db)
                db.execute(f"DELETE FROM {state} WHERE name = $1", [self.name])
        self.note_reset()
