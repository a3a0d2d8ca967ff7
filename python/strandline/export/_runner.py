"""The run of an export. A step reads its records, commits its offsets and its rejected records, and writes its rows."""

from __future__ import annotations

import time
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs import topics
from strandline._jobs.arrivals import Arrivals
from strandline._jobs.description import Description
from strandline._jobs.display import newest_rows
from strandline._jobs.log import Ownership
from strandline._jobs.origins import lineage_of, topic_id
from strandline._jobs.runner import BaseRunner
from strandline._jobs.status import JobStatus
from strandline.export import _columns as columns, _deletions as deletions
from strandline.export._reader import STEP_BYTES, Reader
from strandline.export._specs import FORMAT, STEPS_PER_FAILOVER, from_saved, to_saved
from strandline.export._target import Overtaken, visible

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.clients import Connected
    from strandline._jobs.log import StateLog
    from strandline._jobs.origins import Lineage
    from strandline._strandline import NativeScan
    from strandline.export._reader import Step
    from strandline.export._specs import ExportSpec, ExportState
    from strandline.export._target import Target
    from strandline.scan import Scan

# How often to look for records at most, and how often to measure them and to check the state's owner, in seconds.
_POLL = 0.1
_CHORES = 1.0


class ExportRunner(BaseRunner[JobStatus]):
    """Runs an export."""

    kind = "export"

    def __init__(self, spec: ExportSpec, client: Connected, until: str | None) -> None:
        """Create it; sends no request yet."""
        super().__init__(spec.name, client, until, JobStatus(), spec.start)
        self.spec = spec
        self.topic = client.topic(spec.topic)
        self.ownership = Ownership(self, FORMAT, ", which says what it has written")
        # The offsets at which a run with `until` ends.
        self.goal: dict[int, int] | None = None
        self._start = spec.start

    def describe(self) -> Description:
        """Return the topic and the target."""
        spec = self.spec
        return Description(
            inputs=[spec.topic],
            outputs=[spec.target],
            partitions={} if spec.partitions is None else {spec.topic: spec.partitions},
            rejected=spec.rejected_topic if spec.errors == "reject" else None,
            details={"format": spec.format},
            secrets=list(spec.storage_options.values()),
        )

    def new_target(self) -> Target:
        """Return the target, whose library is imported only if it is needed."""
        if self.spec.format == "delta":
            from strandline.export._delta import DeltaTarget

            return DeltaTarget(self.spec, self.pause)
        from strandline.export._parquet import ParquetTarget

        return ParquetTarget(self.spec, self.pause)

    @contextmanager
    def _explained(self) -> Iterator[None]:
        """Raise the errors of the target and of the columns as those of a job."""
        try:
            yield
        except errors.StrandlineError:
            raise
        except OSError as error:
            raise errors.JobError(f"{self.title} cannot use {self.spec.target}: {error}") from error
        except (ValueError, TypeError, pa.ArrowException) as error:
            raise errors.JobError(f"{self.title} cannot go on: {error}") from error

    def may_pass(self, error: Exception) -> bool:
        """Return whether another attempt may succeed, as it may after a failed request to a cloud."""
        cause = error.__cause__
        if isinstance(error, errors.JobError) and self.spec.is_in_cloud and isinstance(cause, OSError):
            return not isinstance(cause, PermissionError | FileNotFoundError)
        # The next attempt names the records that retention has deleted meanwhile.
        return isinstance(error, Overtaken | errors.OffsetOutOfRangeError) or super().may_pass(error)

    def prepare(self) -> None:
        """Try the target, and wait for the topic."""
        is_missing = not topics.exists(self.client, self.spec.topic)
        with self._explained():
            self.new_target().check_access()
        if is_missing and self.until is None:
            if isinstance(self._start, str) and self._start == "latest":
                # All records of a topic that is created later are new.
                self._start = "earliest"
            self.await_topics([self.spec.topic])

    def log_of_topic(self, start: Any = "earliest") -> Scan:
        """Return the committed records of the export's partitions."""
        scan: Scan = self.topic.scan(start, partitions=self.spec.partitions, columns=["offset"])
        return scan

    def first_state(self, lineage: Lineage) -> ExportState:
        """Return the state of an export that has written nothing."""
        first = to_saved({partition: start for partition, (start, _) in self.log_of_topic(self._start).ranges.items()})
        return {
            "settings": self.spec.settings(),
            "target": self.spec.target,
            "id": lineage.saved_id,
            "first": first,
            "offsets": dict(first),
            "step": 0,
            "unfinished": None,
            "fields": None,
            "value_format": None,
            "unread_since": time.time(),
        }

    def saved_status(self) -> JobStatus:
        """Return how many offsets the target lacks."""
        if not topics.exists(self.client, self.spec.topic):
            return self.status._with(waits_for=f"topic {self.spec.topic}, which does not exist")
        log = self.log_of_topic()
        lineage = lineage_of(self.client, log)
        state = FORMAT.last(self.job, self.client) or {}
        waits_for = None
        if "offsets" not in state or not lineage.continues(state["id"]):
            if "offsets" in state and state["settings"]["topic"] == self.spec.topic:
                waits_for = lineage.remedy(self.spec.topic)
            state = self.first_state(lineage)
        with self._explained():
            saved = self.new_target().positions(state, lineage, list(log.ranges))
        positions = {partition: lineage.rewound(state["id"], partition, at) for partition, at in saved.items()}
        return JobStatus(lag=topics.unread_records(log, positions))._with(waits_for=waits_for)

    def attempt(self) -> None:
        """Continue from the state with a new producer."""
        with self._explained(), self.ownership.new_log([self.spec.topic]) as log:
            _Steps(self, log).run()

    def reset(self, *, clear: bool) -> None:
        """Forget the state, which stops the run that owns it."""
        with self._explained():
            target = self.new_target()
            # This refuses the state of another kind of job.
            FORMAT.last(self.job, self.client)
            with self.ownership.new_log([self.spec.topic]) as log:
                log.commit({})
                log.settle_all()
            if clear and topics.exists(self.client, self.spec.topic):
                scan = self.topic.scan(columns=["offset"])
                target.clear(lineage_of(self.client, scan), list(scan.ranges))
            elif clear:
                target.clear(None, [])


class _Steps:
    """The steps of one producer."""

    def __init__(self, runner: ExportRunner, log: StateLog[ExportState]) -> None:
        """Check that the saved state can be continued, and save the id of the run."""
        self._runner = runner
        self._spec = runner.spec
        self._log = log
        self._target = runner.new_target()
        self._reader = Reader(self._spec, runner.topic, runner.pause)
        state = runner.ownership.load(log) or {}
        scan = runner.log_of_topic()
        self._lineage = lineage_of(runner.client, scan)
        if "offsets" in state and (state["fields"] or state["settings"]["topic"] == self._spec.topic):
            self._check_state(state)
        else:
            state = runner.first_state(self._lineage)
        self._positions = self._target.resume(state, self._lineage, list(scan.ranges))
        self._state = self._moved(state)
        self._reader.decided_format = state["value_format"]
        self._commit()
        log.settle_all()
        runner.note_id_saved()

    def _needs_reset(self, problem: str) -> errors.JobError:
        return self._runner.needs_reset(problem, "it begins at its start=")

    def _check_state(self, state: ExportState) -> None:
        for name, value in self._spec.settings().items():
            # Until the first row, a mistake in these settings needs no reset.
            if (saved := state["settings"][name]) != value and state["fields"]:
                raise self._needs_reset(f"its {name} was {saved!r} and not {value!r}")
        if not self._lineage.continues(state["id"]):
            self._lineage.check_visible(self._runner.job, self._spec.topic)
            raise self._needs_reset(f"topic {self._spec.topic} was deleted and created again")
        if self._lineage.has_failed_over(state["id"]):
            self._runner.warn_of_failover(self._spec.topic)

    def _moved(self, state: ExportState) -> ExportState:
        """Return a saved state for this run, this topic and this target."""

        def rewound(offsets: dict[str, int]) -> dict[str, int]:
            return {at: self._lineage.rewound(state["id"], int(at), offset) for at, offset in offsets.items()}

        moved = state.copy()
        moved["run"] = self._runner.id
        moved["settings"] = self._spec.settings()
        moved["target"] = self._spec.target
        moved["id"] = self._lineage.saved_id
        moved["first"] = rewound(state["first"])
        moved["offsets"] = rewound(state["offsets"])
        moved["unfinished"] = state["unfinished"] and rewound(state["unfinished"])
        return moved

    def _commit(self) -> None:
        """Commit the state. The group gets the offsets before which the target has all rows."""
        self._runner.ownership.check_topic()
        self._log.commit(self._state, {(self._spec.topic, at): offset for at, offset in self._positions.items()})

    def run(self) -> None:
        """Take steps until the run is stopped, or has reached `until`."""
        runner = self._runner
        self._unread()
        runner.note_begun()
        if self._state["unfinished"] is not None:
            self._repeat()
        if runner.until is not None:
            runner.goal = runner.goal or _ends(self._unread())
            self._export_until(runner.goal, time.time())
            self._log.settle_all()
            return
        with closing(Arrivals(runner.client, runner.pause)) as arrivals:
            while True:
                self._export_until(*self._await_records(arrivals))

    def _unread(self, ends: dict[int, int] | None = None) -> NativeScan:
        """Return the records after the positions, and before these ends. Stop if some of them are gone."""
        scan = self._runner.log_of_topic()
        topic = self._spec.topic
        if topic_id(scan) != self._lineage.own_id:
            raise self._needs_reset(f"topic {topic} was deleted and created again")
        ranges = []
        for partition, (first, end) in scan.ranges.items():
            position = self._positions.get(partition, 0)
            if position < first:
                loss = f"offsets {position} to {first - 1} of {topic}-{partition}"
                raise self._needs_reset(f"retention or DeleteRecords has deleted {loss} before they were exported")
            if position > end and position > topics.ends(self._runner.topic)[partition]:
                where = f"{topic}-{partition} up to offset {position}"
                raise self._needs_reset(f"it has read {where}, and that log ends at {end}")
            ranges.append((partition, position, end if ends is None else min(end, ends.get(partition, 0))))
        self._runner.report(lag=topics.lag_of(scan.ranges, self._positions))
        return scan._native.within([it for it in ranges if it[1] < it[2]])

    def _await_records(self, arrivals: Arrivals) -> tuple[dict[int, int], float]:
        """Wait until a record has waited for `every`, or the records fill a step. Return their ends, and the time."""
        due = None
        chores_at = monotonic()
        while True:
            now = time.time()
            records = self._unread()
            if not records.ranges:
                self._state["unread_since"] = now
                self._runner.note_success()
            elif due is None:
                due = monotonic() + self._spec.every
            if due is not None and (monotonic() >= due or self._runner.is_hurried):
                return _ends(records), now
            if monotonic() >= chores_at:
                if records.ranges and records.estimated_size() >= STEP_BYTES:
                    return _ends(records), now
                self._runner.ownership.check()
                self._log.heartbeat()
                chores_at = monotonic() + _CHORES
            if records.ranges:
                self._runner.pause(min(_POLL, self._spec.every))
            else:
                arrivals.wait(self._runner.positions)

    def _export_until(self, ends: dict[int, int], ends_at: float) -> None:
        """Take steps up to these offsets, which were the ends of the topic at that time."""
        while (records := self._unread(ends)).ranges:
            step = self._reader.read(records)
            self._check_tombstones(step)
            rows = self._prepared(step)
            rejected = self._send_rejected(records, step)
            for partition, end in to_saved(step.ends).items():
                # A step that repeats a part of an earlier one must not set these offsets back.
                self._state["offsets"][partition] = max(end, self._state["offsets"].get(partition, 0))
            self._state["unfinished"] = to_saved(dict.fromkeys(step.ends, 0) | self._positions)
            steps_of_earlier_sites = len(self._lineage.failovers) * STEPS_PER_FAILOVER
            self._state["step"] = max(self._state["step"], steps_of_earlier_sites) + 1
            self._commit()
            self._runner.count(rejected=rejected)
            if all((self._positions | step.ends).get(at, 0) >= end for at, end in ends.items()):
                self._state["unread_since"] = ends_at
            self._write(step, rows)

    def _repeat(self) -> None:
        """Write the rows of the last step again. Its rejected records are in their topic already."""
        ends = from_saved(self._state["offsets"])
        records = self._unread(ends)
        # A broker that has just started may not show all committed records yet.
        while any((self._positions | _ends(records)).get(at, 0) < end for at, end in ends.items()):
            if any(topics.ends(self._runner.topic).get(at, 0) < end for at, end in ends.items()):
                raise self._needs_reset(f"topic {self._spec.topic} ends before the offsets of its last step")
            self._runner.pause(_POLL)
            records = self._unread(ends)
        step = self._reader.read(records, is_whole=True)
        self._write(step, self._prepared(step))

    def _prepared(self, step: Step) -> pa.Table | None:
        """Return the rows that a step writes, and note their columns in the state."""
        if step.misfits.num_rows and self._spec.errors == "raise":
            partition, offset, reason = (column[0].as_py() for column in step.misfits.columns)
            record = f"the record at offset {offset} of {self._spec.topic}-{partition}"
            advice = f'Change the schema, or let errors="reject" put such records into {self._spec.rejected_topic}'
            problem = f"{self._runner.title} cannot write {record}, because {reason}"
            # A rejected tombstone would leave its row in the table for good.
            raise errors.JobError(problem if reason.startswith(deletions.LACKS_KEY) else f"{problem}. {advice}")
        if step.rows is None:
            return None
        rows = self._target.prepared(step.rows, self._state)
        earlier = [it for it in columns.from_text(self._state["fields"]) if it.name not in rows.column_names]
        self._state["fields"] = columns.to_text(pa.schema([*visible(rows).schema, *earlier]))
        self._state["value_format"] = self._reader.decided_format
        return rows

    def _send_rejected(self, records: NativeScan, step: Step) -> int:
        """Send the records that do not fit, unless an earlier attempt has committed them. Return their number."""
        if not step.misfits.num_rows:
            return 0
        saved = from_saved(self._state["offsets"])
        positions = zip(step.misfits["partition"].to_pylist(), step.misfits["offset"].to_pylist(), strict=True)
        misfits = step.misfits.filter([offset >= saved.get(partition, 0) for partition, offset in positions])
        if misfits.num_rows:
            topic = self._spec.rejected_topic
            self._log.create(topic)
            self._log.send(topic, self._reader.rejections(records, misfits))
            self._runner.log_once("rejected", f"has put a record into {topic}, because {misfits['reason'][0]}")
        count: int = misfits.num_rows
        return count

    def _check_tombstones(self, step: Step) -> None:
        """Stop if compaction may have removed a tombstone for a key that the table has."""
        if not self._spec.key or not step.has_gaps or self._state["fields"] is None:
            return
        configs = topics.configs_of(self._runner.client, self._spec.topic)
        if "compact" in configs.get("cleanup.policy", ""):
            kept = (int(configs["min.compaction.lag.ms"]) + int(configs["delete.retention.ms"])) / 1000
            if time.time() > self._state["unread_since"] + kept:
                problem = f"it lags by more than min.compaction.lag.ms and delete.retention.ms of {self._spec.topic}"
                effect = "with clear=True, it writes the table again"
                raise self._runner.needs_reset(f"{problem}, so compaction may have removed tombstones", effect)

    def _write(self, step: Step, rows: pa.Table | None) -> None:
        """Write the rows of the saved step, and save that it is finished."""
        positions = self._positions | step.ends
        self._target.write(rows, self._state, positions)
        self._positions = positions
        if self._state["fields"] is None:
            # The target has no row yet, and so may have no offsets.
            self._state["first"] = to_saved(positions)
        if rows is not None:
            self._runner.newest = newest_rows(visible(rows))
        self._runner.count(read=step.record_count, written=0 if rows is None else rows.num_rows)
        self._state["unfinished"] = None
        self._commit()
        self._runner.note_success()


def _ends(records: NativeScan) -> dict[int, int]:
    return {partition: end for partition, _, end in records.ranges}
