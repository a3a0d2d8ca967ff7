"""The loop of a pipeline: each step reads, closes windows, calls the query and commits."""

from __future__ import annotations

import logging
import threading
import time
import uuid
import warnings
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from strandline import errors
from strandline._pipelines.inputs import KeptTable, Reader, by_partition
from strandline._pipelines.specs import PipelineError, PipelineStatus
from strandline._pipelines.starts import first_ranges
from strandline._pipelines.store import Store, last_state, rejections, state_topic_id
from strandline._pipelines.windows import NEVER, Windows
from strandline.scan import Committed

if TYPE_CHECKING:
    from strandline._pipelines.inputs import Ranges
    from strandline._pipelines.query import Query
    from strandline._pipelines.specs import Spec

LOG = logging.getLogger("strandline")
# How often to look for records, the least time between two commits, and the pause after a failure, in seconds.
POLL, STEP, RETRY = 0.02, 0.1, 0.5
# How often tables are read without a call, in seconds: compaction removes tombstones after a while.
TABLES = 1.0
Key = tuple[str, int]
# The second one follows a week without a transaction, after which the brokers forget the transactional id.
_NEED_NEW_PRODUCER = (errors.TransactionAbortableError, errors.InvalidProducerIdMappingError)


class _Stopped(Exception):
    """Ends a wait of a pipeline that was stopped."""


class _QueryFailed(Exception):
    """Carries an error of the user's query past the retries."""


class Runner:
    """Runs a pipeline. Other threads may read `status` and `newest`, and set `stopping`."""

    def __init__(self, spec: Spec, query: Query, client: Any) -> None:
        """Create it; sends no request yet."""
        self.spec, self.query, self.client = spec, query, client
        self.status = PipelineStatus()
        # Saved in the state, so that a run can see that another one has taken over.
        self.id = uuid.uuid4().hex[:12]
        self.newest: pa.Table | None = None
        self.stopping = threading.Event()
        # Set once the start is saved: each record that is sent afterwards is read.
        self.begun = threading.Event()
        self.has_query_failed = False
        self.state_id: str | None = None
        # This run, and the one whose state it has continued.
        self.known_runs: set[str | None] = {self.id}
        # The offsets at which `until="latest"` ends.
        self.targets: dict[Key, int] | None = None

    def pause(self, seconds: float) -> None:
        """Wait, unless the pipeline is stopped."""
        if self.stopping.wait(seconds):
            raise _Stopped

    def check_state_topic(self) -> None:
        """Stop if the topic with the state was deleted, because the next run would write everything again."""
        # A broker that has just started may not know the topic yet.
        for delay in (0, RETRY):
            time.sleep(delay)
            with suppress(errors.UnknownTopicOrPartitionError):
                if state_topic_id(self.spec, self.client) == self.state_id:
                    return
                break
        name, topic = self.spec.name, self.spec.state_topic
        raise PipelineError(
            f"pipeline {name!r} has stopped, because its topic {topic} was deleted, so the next run would begin again: "
            f"reset(start=strandline.committed({name!r})) continues after the rows that were read, without open windows"
        )

    def run(self, until_latest: bool) -> PipelineStatus:
        """Run until it is stopped, or has caught up. After a failure that may pass it continues from its state."""
        has_started = is_retry = False
        elsewhere = PipelineError(
            f"pipeline {self.spec.name!r} was started or reset elsewhere, so this one has stopped"
        )
        with suppress(_Stopped):
            while True:
                try:
                    if is_retry:
                        self.check_state_topic()
                    # A new producer would fence the process that has replaced this one.
                    if is_retry and (last_state(self.spec, self.client) or {}).get("run") not in self.known_runs:
                        raise elsewhere
                    with closing(Store(self.spec, self.client, self.pause)) as store:
                        steps = Steps(self, store, until_latest)
                        has_started = is_retry = True
                        self.begun.set()
                        steps.run()
                    break
                except _QueryFailed as failed:
                    self.has_query_failed = True
                    raise failed.args[0] from failed.args[0].__cause__
                except (errors.ProducerFencedError, errors.InvalidProducerEpochError) as error:
                    raise elsewhere from error
                except errors.KafkaError as error:
                    may_pass = error.retriable or isinstance(error, _NEED_NEW_PRODUCER)
                    if not has_started or not may_pass:
                        raise
                    if isinstance(error, errors.UnknownTopicOrPartitionError):
                        has_started = False
                    LOG.warning("pipeline %r continues from its last step: %s", self.spec.name, error)
                    self.pause(RETRY)
        return self.status


class Steps:
    """The steps of one producer. After any failure it is dropped, because its memory may be ahead of the state."""

    def __init__(self, runner: Runner, store: Store, until_latest: bool) -> None:
        """Load the state, and check that it can be continued."""
        self.runner, self.store, self.until_latest = runner, store, until_latest
        spec = self.spec = runner.spec
        runner.state_id = state_topic_id(spec, runner.client)
        if (state := store.load()) is None:
            state = {}
            self._warn_of_lost_state()
        if "run" in state:
            runner.known_runs.add(state["run"])
        if "windows" in state and state["settings"] != spec.settings():
            raise spec.needs_reset(f"its inputs or windows were {state['settings']}, and are {spec.settings()}")
        if state.get("times", self._times()) != self._times():
            raise spec.needs_reset(f"its time columns were {state['times']}, and are {self._times()}")
        if spec.output is not None:
            store.create(spec.output)
        saved = state.get("inputs", {})
        self.readers = {name: Reader(spec, name, runner.client, saved.get(name)) for name in [*spec.rows, *spec.tables]}
        self.tables = {name: KeptTable(self.readers[name]) for name in spec.tables}
        self.windows = Windows(spec, runner.query.wants_windows, state.get("windows"))
        # For each lane that is read to its high watermark: that offset, and since when it is known.
        self.quiet: dict[Key, tuple[int, float]] = {}
        self.idle: list[Key] = []
        # The greatest clock when all lanes fell silent, and when that was.
        self.silence: tuple[int, float] | None = None
        self.committed_at = 0.0
        self.tables_at = time.monotonic()
        # A table that is missing fails the start; later it would count as an error that may pass.
        for name in spec.tables:
            self._table_ends(name)
        self._check_retention()
        if "windows" not in state:
            self.windows.start, found = first_ranges(spec, runner.client, self.readers, state)
            for name, ranges in found.items():
                for partition, (offset, _) in ranges.items():
                    self.windows.open(name, partition, offset)
        # Saves the id of this run, and its offsets: "latest" or "1h" would mean others at the next start.
        self._commit([], [])

    def _times(self) -> dict[str, str]:
        return {name: rows.time_source for name, rows in self.spec.rows.items()}

    def _warn_of_lost_state(self) -> None:
        """Warn if the group's offsets show that a pipeline without a state has run before."""
        if not isinstance(self.spec.start, Committed) and self.store.has_offsets():
            sentence = f"pipeline {self.spec.name!r} has no state in {self.spec.state_topic}, but its group has offsets"
            warnings.warn(f"{sentence}: it begins again at its start, and may write results twice", stacklevel=1)

    def _check_retention(self) -> None:
        for name, rows in self.spec.rows.items():
            needed = (self.spec.window or 0) + self.spec.lateness + rows.before + rows.after
            with suppress(errors.TopicAuthorizationFailedError):
                configs = self.readers[name].topic.configs()
                retention = int(configs["retention.ms"].value)
                if "delete" in configs["cleanup.policy"].value and 0 <= retention < needed:
                    sentence = f"retention.ms of topic {rows.topic} is {retention}, and a restart of pipeline"
                    raise PipelineError(f"{sentence} {self.spec.name!r} reads the last {needed} ms again: raise it")

    def run(self) -> None:
        """Take steps until the pipeline is stopped, or has caught up."""
        while True:
            self.runner.pause(0)
            ends = self._ends()
            if self.until_latest and self.runner.targets is None:
                self.runner.targets = dict(ends)
            targets = ends if self.runner.targets is None else {key: self.runner.targets.get(key, 0) for key in ends}
            ranges = self._unread({key: min(end, targets[key]) for key, end in ends.items()}, ends)
            has_moved = self._step(ranges, ends)
            if time.monotonic() > self.tables_at + TABLES:
                for name, table in self.tables.items():
                    table.read(self._table_ends(name))
                self.runner.check_state_topic()
                self.tables_at = time.monotonic()
            lanes = self.windows.lanes
            lag = sum(max(0, end - max(lanes[key].next, lanes[key].judged)) for key, end in ends.items())
            self.runner.status = self.runner.status._replace(lag=lag, closed=self.windows.closed)
            if any(lanes[key].next < target for key, target in targets.items()) or self.windows.is_recovering:
                self.runner.pause(0 if ranges or has_moved else POLL)
            elif self.until_latest and not self._awaits_empty_lane(ends):
                self.store.settle_all()
                return
            else:
                self.runner.pause(max(POLL, self.committed_at + STEP - time.monotonic()))

    def _ends(self) -> dict[Key, int]:
        """Return the committed end of each lane. Open new partitions, and check that no needed record is gone."""
        ends = {}
        for name, rows in self.spec.rows.items():
            for partition, (first, end) in self.readers[name].bounds().items():
                if (name, partition) not in self.windows.lanes:
                    self.windows.open(name, partition, first)
                if (needed := self.windows.lanes[name, partition].next) < first:
                    problem = f"it needs offset {needed} of {rows.topic}-{partition}, whose log starts at {first}"
                    raise self.spec.needs_reset(problem)
                ends[name, partition] = end
        return ends

    def _unread(self, targets: dict[Key, int], ends: dict[Key, int]) -> dict[Key, tuple[int, int]]:
        """Return the offsets to read now. Lanes that are far ahead wait, so that few windows are in memory."""
        lanes, slowest = self.windows.lanes, self.windows.slowest(without=self.idle)
        share = max(1, self.spec.batch_rows // len(lanes))
        if self.windows.is_recovering:
            unread = {key: (lane.next, min(lane.judged, ends[key])) for key, lane in lanes.items()}
        else:
            can_advance = any(lanes[key].next < targets[key] for key in slowest)
            may_idle = self.spec.idle is not None and all(lanes[key].next >= ends[key] for key in slowest)
            # Waiting until a lane is idle takes long, so it is worth it only to save much memory.
            may_idle = may_idle and bool(slowest) and self.windows.held_bytes > self.spec.memory // 8
            waiting = {key for key, lane in lanes.items() if lane.lead >= share and (can_advance or may_idle)}
            unread = {key: (lane.next, targets[key]) for key, lane in lanes.items() if key not in waiting}
        return {key: (start, min(end, start + share)) for key, (start, end) in unread.items() if start < end}

    def _awaits_empty_lane(self, ends: dict[Key, int]) -> bool:
        """Return whether windows wait only until a partition without new rows counts as idle."""
        empty = self.windows.waits_for()
        is_waiting = bool(empty) and all(self.windows.lanes[key].next >= ends[key] for key in empty)
        return self.spec.window is not None and self.spec.idle is not None and is_waiting and self.windows.has_open_rows

    def _step(self, ranges: dict[Key, tuple[int, int]], ends: dict[Key, int]) -> bool:
        """Read these offsets, and commit what follows. Return whether an idle lane has moved."""
        spec, was_recovering = self.spec, self.windows.is_recovering
        rejected, count = [], 0
        for name, rows in spec.rows.items():
            if own := {partition: offsets for (of, partition), offsets in ranges.items() if of == name}:
                parts = dict(by_partition(self.readers[name].read(own)))
                for partition, (_, end) in own.items():
                    count += parts[partition].num_rows if partition in parts and not was_recovering else 0
                    found = self.windows.add((name, partition), parts.get(partition), end)
                    if found is not None:
                        rejected.append(rejections(name, rows.topic, found))
        has_moved = self._move_idle(ends)
        closed, is_unsaved = self.windows.closed, (bool(ranges) and not was_recovering) or has_moved
        for call in self.windows.calls():
            empty = {name: self.readers[name].empty() for name in spec.rows}
            tables = {name: table.update(self._table_ends(name)) for name, table in self.tables.items()}
            try:
                results = [(topic, it) for topic, it in self.runner.query(call, empty, tables).items() if it.num_rows]
            except BaseException as error:
                error.__notes__ = [*getattr(error, "__notes__", []), self._whereabouts(ranges)]  # type: ignore[attr-defined]
                raise _QueryFailed(error) from None
            # Each call is committed by itself, because the next one may read these results as a table.
            self._commit(results, rejected, count)
            closed, is_unsaved, rejected, count = self.windows.closed, False, [], 0
        if is_unsaved or closed != self.windows.closed:
            self._commit([], rejected, count)
        if ranges and (held := self.windows.held_bytes) > spec.memory:
            advice = "use shorter windows and a second pipeline on their results, set idle, or raise memory"
            sentence = f"the open windows of pipeline {spec.name!r} take {held:,} bytes, and memory is {spec.memory:,}"
            raise PipelineError(f"{sentence}: {advice}")
        return has_moved

    def _table_ends(self, name: str) -> Ranges:
        table, reader = self.spec.tables[name], self.readers[name]
        if self.spec.output is None and "schema" in table.options:
            # It may be one of the topics of the results.
            self.store.create(table.topic)
        if self.store.has_written(table.topic):
            self.store.settled(table.topic)
        return reader.bounds()

    def _whereabouts(self, ranges: dict[Key, tuple[int, int]]) -> str:
        read = [
            f"{self.spec.rows[name].topic}-{index} from {start} to {end}"
            for (name, index), (start, end) in ranges.items()
        ]
        offsets = f"; it had read offsets of {', '.join(read[:8])}" if read else ""
        return f"Pipeline {self.spec.name!r} has written nothing of this step{offsets}."

    def _move_idle(self, ends: dict[Key, int]) -> bool:
        """Advance the clocks of lanes that have got nothing for a while."""
        lanes, now = self.windows.lanes, time.monotonic()
        drained = [key for key, lane in lanes.items() if lane.next >= ends[key] or lane.next < lane.judged]
        watermarks: dict[Key, int] = {}
        for name in {name for name, _ in drained}:
            found = self.readers[name].bounds(isolation="read_uncommitted")
            watermarks |= {(name, partition): end for partition, (_, end) in found.items()}
        for key in drained:
            if (end := watermarks[key]) < (needed := max(lanes[key].next, lanes[key].judged)):
                where = f"{self.spec.rows[key[0]].topic}-{key[1]}"
                raise self.spec.needs_reset(f"it has read {where} up to offset {needed}, and that log ends at {end}")
        if self.spec.window is None or self.spec.idle is None or self.windows.is_recovering:
            return False
        # Both observations have the same high watermark, so nothing has arrived between them, however long that was.
        self.quiet = {
            key: known if (known := self.quiet.get(key)) and known[0] == lanes[key].next else (lanes[key].next, now)
            for key in drained
            if watermarks[key] == lanes[key].next
        }
        idle = self.idle = [key for key, (_, since) in self.quiet.items() if now - since >= self.spec.idle / 1000]
        if len(idle) < len(lanes):
            self.silence = None
            return self.windows.move(idle, min(lane.latest for key, lane in lanes.items() if key not in idle))
        if not self.windows.wants_empty and not self.windows.has_open_rows:
            return False
        clocks = [lane.latest for lane in lanes.values() if lane.latest > NEVER]
        if not clocks:
            return False
        if self.until_latest:
            # Open windows stay open, so the wall clock plays no part: only the slowest lanes follow the others.
            least = min(lane.latest for lane in lanes.values())
            return self.windows.move(idle, min((clock for clock in clocks if clock > least), default=NEVER))
        began = max(since for _, since in self.quiet.values())
        if self.silence is None or self.silence[1] != began:
            self.silence = (max(clocks), began)
        return self.windows.move(idle, self.silence[0] + round((now - self.silence[1]) * 1000))

    def _commit(self, results: list[tuple[str, pa.Table]], rejected: list[pa.Table], read: int = 0) -> None:
        inputs = {name: reader.state() for name, reader in self.readers.items()}
        state = {
            "run": self.runner.id,
            "settings": self.spec.settings(),
            "times": self._times(),
            "inputs": inputs,
            "windows": self.windows.state(),
        }
        offsets: dict[tuple[str, int], int] = {}
        for (name, partition), lane in self.windows.lanes.items():
            key = (self.spec.rows[name].topic, partition)
            read_to = max(lane.next, lane.judged)
            offsets[key] = min(read_to, offsets.get(key, read_to))
        self.committed_at = time.monotonic()
        self.runner.check_state_topic()
        self.store.commit(results, rejected, state, offsets)
        status = self.runner.status
        self.runner.status = status._replace(
            read=status.read + read,
            written=status.written + sum(table.num_rows for _, table in results),
            rejected=status.rejected + sum(table.num_rows for table in rejected),
        )
        if results:
            newest = results[-1][1]
            self.runner.newest = newest.take(list(range(max(0, newest.num_rows - 10), newest.num_rows)))
