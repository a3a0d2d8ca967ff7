"""Supervises one run: starts the program, applies the faults of a schedule, and decides when the run has ended.

Silence is not the end. A run ends when the program's groups have committed their inputs to the end, and the program has
then stopped. Offsets do not show work after a commit, or an input that is opened late, so the stop waits for those too.
After a kill or a failure the program is started again, as a supervisor would do it.
"""

from __future__ import annotations

import linecache
import math
import re
import signal
import time
from itertools import pairwise
from typing import TYPE_CHECKING, Any

from strandline._explore import offsets
from strandline._explore.launcher import Instance
from strandline._explore.rules import Course, Rules
from strandline._explore.run import Run
from strandline._explore.schedule import Commit, Line, for_one_instance
from strandline._explore.story import Step, of_requests, story
from strandline._explore.traffic import EXPLORER, Input, Traffic, moment
from strandline._strandline import connect
from strandline.errors import InvalidRequestError

if TYPE_CHECKING:
    import threading
    from collections.abc import Callable
    from pathlib import Path

    from strandline._explore.launcher import Launcher
    from strandline._explore.schedule import Fault, Point, Schedule
    from strandline._strandline import Cluster

# In seconds: how often a run is looked at, and how long a program is idle before it is stopped. SIGTERM may end it in
# the middle of its work, so that needs longer.
_TICK = 0.02
_BEFORE_STOP = 0.1
_BEFORE_SIGTERM = 0.5
# How long an idle program gets for what no offset shows: for `done`, or to take over from a zombie.
_GRACE = 2.0
# How long a finished program gets to begin with a seeded topic that it has not read.
_LATE_INPUT = 3.0
# How long a Produce is held for a line that waits with a timeout.
_LONGEST_HOLD = 11.0
_WITH_TIMEOUT = re.compile(r"\b(flush|result)\(\s*[^)\s]|\bget\(timeout|\bwait_for\(")
_RESTARTS = 5
# The names of the faults in the broker's list of requests.
_LABELS = {"hold": "held", "kill-after": "response held", "lose": "response lost"}


class Cancelled(Exception):
    """The exploration has ended."""


class _Stuck(Exception):
    """The run cannot end; the argument says why."""


class Trial:
    """One run on a cluster of its own."""

    def __init__(
        self, cluster: Cluster, launcher: Launcher, folder: Path, rules: Rules, cancelled: threading.Event
    ) -> None:
        """Prepare a run that keeps its files in `folder`; `close` must follow."""
        self._cluster, self._launcher, self._folder = cluster, launcher, folder
        self._rules, self._cancelled = rules, cancelled
        (folder / "run").mkdir()
        self.run = Run(cluster.bootstrap_servers, folder / "run", _registry_of(cluster))
        self._broker = cluster.brokers[0]
        self._client = connect(cluster.bootstrap_servers, client_id=EXPLORER)
        self._admin = self._client.admin()
        self._traffic = Traffic()
        self._instances: list[Instance] = []
        self._zombie: Instance | None = None
        self._is_restart_deferred = False
        self._pending: list[Fault] = []
        self._armed: list[Fault] = []
        self._interrupted: set[int] = set()
        self._steps: list[Step] = []
        self._stalls: list[tuple[float, float]] = []
        self._progress: list[float] = []
        self._halts: list[float] = []
        self._pace = rules.pace
        self._is_cut = False
        self._last_fault = 0.0
        self._has_faults = False
        self._failures = 0
        self._ended_at: list[offsets.Position] | None = None
        self._finished_since: float | None = None
        self._next_check = 0.0
        self._checked = 0
        self._began = time.time()

    def close(self) -> None:
        """Kill what is left of the program."""
        for instance in self._living():
            instance.signal(signal.SIGKILL)
        self._client.close()

    def play(self, schedule: Schedule) -> Course:
        """Run the program with these faults to its end."""
        self._pending, self._has_faults = list(schedule), bool(schedule)
        self._broker.record_requests()
        stuck, has_yielded = "", False
        try:
            self._start()
            while not self._step():
                pass
            if self._traffic.has_transactions:
                offsets.abort_transactions(self._admin)
                self._wait(lambda: not offsets.has_open_transactions(self._admin))
        except _Stuck as reason:
            stuck = self._explain(str(reason))
            has_yielded = self._yields()
        started = self._instances[0].started
        first_fetch = self._traffic.first_fetch(0.0) or math.inf
        moments = [at for at in self._progress if first_fetch <= at < (self._instances[0].stopped or math.inf)]
        return Course(
            stuck=stuck,
            is_reached=not self._pending,
            story=self.story(),
            points=self._points(),
            inputs=self._inputs(),
            written=self._traffic.written(),
            reaches_end=not schedule and self._is_at_end(),
            longest_pause=max((later - earlier for earlier, later in pairwise(moments)), default=0.0),
            until_commit=(self._traffic.first_commit() or started) - started,
            hides_timer=not schedule and self._hides_timer(),
            pace=self._pace,
            unread=self._unread(),
            is_cut=self._is_cut,
            has_yielded=has_yielded,
        )

    def story(self) -> list[str]:
        """Return what has happened so far."""
        requests = of_requests(self._traffic.writes(), self._stalls, len(self._inputs()) == 1, self._halts)
        return story([*self._steps, *requests])

    def _yields(self) -> bool:
        """Return whether a stuck program ends at `run.stopping`. It may have skipped a duplicate without a commit."""
        current = self._instances[-1]
        is_polling = self._living() == [current] and not (current.gets_sigterm or current.stopped)
        if not (self._has_faults and is_polling) or self._traffic.has_transactions:
            return False
        current.stop()
        until = time.time() + _GRACE
        while current.exit_code is None and time.time() < until and not self._cancelled.wait(_TICK):
            current.poll()
        return current.exit_code == 0

    def _hides_timer(self) -> bool:
        """Return whether the client may have a timer for commits that was never due, because the program was short."""
        instance, first = self._instances[0], self._traffic.first_commit()
        if self._traffic.has_transactions or all(known.is_queue for known in self._inputs()):
            return False
        if first is None:
            return True
        if first < (instance.stopped or 0.0) or self._traffic.first_fetch(first + 0.3) is not None:
            return False
        # The time of a request is only exact to a millisecond.
        lines = [event for event in instance.events if event["event"] == "line"]
        running = [event for event in lines if event["time"] < first - 0.001][-1:]
        running += [event for event in lines if first - 0.001 <= event["time"] <= first]
        return not any("commit(" in linecache.getline(event["file"], event["line"]) for event in running)

    def _step(self) -> bool:
        """Look at the run once, and act. Return whether it has ended."""
        self._tick()
        current = self._instances[-1]
        if self._apply_faults(current):
            return False
        if current.exit_code is not None and current.stopped is None and self._needs_restart(current):
            return False
        if self._zombie is not None:
            # The zombie may block the second instance, with an open transaction or a lock.
            if self._is_settled() or self._idle() > _GRACE + self._rules.quiet + self._startup():
                self._wake(self._zombie)
        elif any(instance.stopped is None for instance in self._living()) and self._is_settled():
            for instance in self._living():
                instance.stop()
            self._progress.append(time.time())
        return not self._living()

    def _wake(self, zombie: Instance) -> None:
        zombie.signal(signal.SIGCONT)
        self._zombie = None
        self._note("fault", "the first instance goes on")

    def _tick(self) -> None:
        if self._cancelled.wait(_TICK):
            raise Cancelled
        self._launcher.check()
        # Events are read first, so that the requests before an exit are known with it.
        events = [event for instance in self._instances for event in instance.poll()]
        produced = self._traffic.last_produce
        has_progress = self._traffic.add(self._broker.requests(self._traffic.start))
        if self._traffic.last_produce > produced and not self._has_faults and self._traffic.first_fetch(0.0):
            self._pace = max(self._pace, self._idle())
        for event in events:
            if event["event"] == "poll":
                self._steps.append(Step(event["time"], "poll", f"poll returns {event['record']}"))
            is_work = event["event"] == "line" and (event["file"], event["line"]) in self._rules.steady
            has_progress |= is_work or event["event"] in ("poll", "fault", "exit")
        if has_progress:
            self._progress.append(time.time())
        # While the explorer delays the stop of a finished program, that program is not stuck.
        is_waiting = self._finished_since is not None and self._instances[-1].stopped is None
        slack = max(self._rules.quiet, self._rules.commit_interval)
        if self._idle() > self._rules.timeout + slack and not is_waiting:
            raise _Stuck(f"it has made no progress for {self._rules.timeout:g} s")
        if time.time() - self._began > self._rules.longest:
            raise _Stuck(f"it has not finished after {self._rules.longest:g} s")

    def _wait(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._tick()

    def _idle(self) -> float:
        return time.time() - self._progress[-1]

    def _startup(self) -> float:
        """Return how long the first instance took to its first fetch."""
        started = self._instances[0].started
        return (self._traffic.first_fetch(started) or started) - started

    def _living(self) -> list[Instance]:
        return [instance for instance in self._instances if instance.exit_code is None]

    def _inputs(self) -> frozenset[Input]:
        if not self._has_faults:
            return frozenset(self._traffic.inputs())
        since = self._instances[-1].started if self._instances else 0.0
        return self._traffic.current_inputs(self._rules.inputs, since, self._rules.has_new_groups)

    def _unread(self) -> frozenset[str]:
        return frozenset() if self._rules.done else self._rules.seeded - self._traffic.topics()

    def _note(self, kind: Any, text: str) -> None:
        self._steps.append(Step(time.time(), kind, text))
        self._progress.append(time.time())
        self._finished_since = None

    def _start(self) -> None:
        """Start an instance, and set the faults that it gets."""
        self._is_restart_deferred = False
        faults = for_one_instance(tuple(self._pending))
        for fault in faults:
            if not isinstance(fault.point, Line) and self._armed.count(fault) < faults.count(fault):
                self._arm(fault)
        at_line = next((fault for fault in faults if isinstance(fault.point, Line)), None)
        prefix = self._folder / str(len(self._instances))
        self._instances.append(Instance(self._launcher, self.run, prefix, at_line, self._rules.traces))
        self._progress.append(time.time())

    def _arm(self, fault: Fault) -> None:
        broker, point = self._broker, fault.point
        assert not isinstance(point, Line)
        interrupt = {"hold": broker.hold_requests, "kill-after": broker.hold_responses, "lose": broker.lose_responses}
        if isinstance(point, Commit):
            interrupt[fault.kind](point.api, 1, point.topic, partition=point.partition, min_offset=point.offset)
        else:
            interrupt[fault.kind](point.api, 1, skip=point.number - 1)
        self._armed.append(fault)

    def _apply_faults(self, current: Instance) -> bool:
        """Complete the faults whose points were reached. Return whether that has replaced the instance."""
        for fault in list(self._armed):
            assert not isinstance(fault.point, Line)
            rows = self._traffic.interrupted(_LABELS[fault.kind])
            row = next(
                (row for row in rows if row.api == fault.point.api and row.number not in self._interrupted), None
            )
            if row is None:
                continue
            self._interrupted.add(row.number)
            self._armed.remove(fault)
            self._pending.remove(fault)
            self._last_fault = moment(row)
            if fault.kind == "hold":
                self._wait_quiet(may_commit=fault.point.api != "OffsetCommit")
                if fault.point.api == "Produce":
                    self._outlast_timeout(current)
            if fault.kind != "lose":
                self._kill(current, "the program is killed")
                return True
        event = next((event for event in current.events if event["event"] == "fault"), None)
        if event is None or current.fault is None:
            return False
        self._pending.remove(current.fault)
        self._at_line(current, current.fault, event)
        return True

    def _at_line(self, current: Instance, fault: Fault, event: dict[str, Any]) -> None:
        assert isinstance(fault.point, Line)
        source = linecache.getline(event["file"], fault.point.line).strip()
        where = f"{fault.point.file}:{fault.point.line}    {source}".rstrip()
        action = {"stall": "is slow at", "kill": "is killed before", "zombie": "freezes before"}[fault.kind]
        action = "is slow in the await at" if event["awaits"] else action
        self._steps.append(Step(event["time"], "fault", f"the program {action} {where}"))
        self._halts.append(event["time"])
        if fault.kind == "zombie":
            if self._zombie is not None:
                self._zombie.signal(signal.SIGCONT)
            self._zombie = current
            offsets.end_sessions(self._cluster, self._admin, self._traffic.groups)
            self._note("end", f"its session ends, and a second instance starts{self._position()}")
            self._start()
            self._last_fault = self._instances[-1].started
        elif fault.kind == "stall":
            self._wait_quiet(may_commit=True)
            # If another thread goes on polling, the requests are the program's own.
            if not any(other["event"] == "poll" and other["time"] > event["time"] for other in current.events):
                self._stalls.append((event["time"], time.time()))
            self._kill(current, "the program is killed")
        else:
            self._kill(current, None)

    def _wait_quiet(self, *, may_commit: bool) -> None:
        """Let the program run on until it has done all that it can, because a kill at once would be a race."""
        quiet = self._rules.quiet
        began = time.time()
        # A start that is slower than those without faults shows a busy machine, which delays the timers too.
        earliest = began + (max(self._rules.commit_interval, self._startup()) if may_commit else 0.0)
        until = earliest + min(10 * quiet, self._rules.timeout)
        # If the machine pauses, the client's timers pause too. Counting ticks leaves that time out.
        ticks = 0
        while (time.time() < earliest or self._idle() < quiet or 2 * ticks * _TICK < quiet) and time.time() < until:
            known = len(self._progress)
            self._tick()
            ticks = ticks + 1 if len(self._progress) == known else 0
            if self._rules.hides_timer and self._traffic.commits_since(began):
                earliest = began

    def _outlast_timeout(self, current: Instance) -> None:
        """Hold on if the program waits with a timeout, as in `flush(5)`, because it may commit after that."""

        def last_line() -> dict[str, Any] | None:
            return next((event for event in reversed(current.events) if event["event"] == "line"), None)

        waiting = last_line()
        if waiting is None or not _WITH_TIMEOUT.search(linecache.getline(waiting["file"], waiting["line"])):
            return
        until = waiting["time"] + min(_LONGEST_HOLD, self._rules.timeout)
        self._wait(lambda: last_line() is not waiting or current.exit_code is not None or time.time() > until)
        self._progress.append(time.time())
        self._wait_quiet(may_commit=True)

    def _kill(self, current: Instance, text: str | None) -> None:
        current.signal(signal.SIGKILL)
        self._progress.append(time.time())
        self._wait(lambda: current.exit_code is not None)
        self._restart(text)
        self._last_fault = self._instances[-1].started

    def _restart(self, text: str | None) -> None:
        offsets.end_sessions(self._cluster, self._admin, self._traffic.groups)
        if self._traffic.has_transactions:
            offsets.abort_transactions(self._admin)
        self._note("end", f"{f'{text}, and' if text else 'it'} starts again{self._position()}")
        self._start()

    def _needs_restart(self, current: Instance) -> bool:
        """Start the program again if it has ended by itself too early, and return whether it was."""
        if current.exit_code == 0 and (not self._rules.reaches_end or self._is_at_end()):
            return False
        if self._defers_restart(current):
            return False
        if current.exit_code == 0 and self._traffic.first_fetch(current.started) is not None:
            # If it ends at the same offsets twice, it has nothing left to do, and the outcome decides.
            before, self._ended_at = self._ended_at, offsets.positions(self._admin, self._inputs())
            if before == self._ended_at:
                return False
        if not self._has_faults:
            raise _Stuck(f"it has ended with exit code {current.exit_code}")
        self._failures += 1
        if self._failures > _RESTARTS:
            raise _Stuck(f"it has ended {self._failures} times before its work was done")
        last = current.output(1)
        self._restart("the program ends" if current.exit_code == 0 else f"the program fails ({last[:200]})")
        return True

    def _defers_restart(self, current: Instance) -> bool:
        """Let a zombie go on before a restart, because the second instance may have ended at a lock that it holds."""
        if self._zombie is not None:
            last = current.output(1)[:200]
            self._note("fault", "the second instance " + (f"fails ({last})" if current.exit_code else "ends"))
            self._wake(self._zombie)
        self._is_restart_deferred = bool(self._living()) and self._idle() < _GRACE + self._rules.quiet
        return self._is_restart_deferred

    def _position(self) -> str:
        if self._rules.has_new_groups:
            return ""
        positions = offsets.positions(self._admin, self._inputs())
        if len(positions) == 1:
            return f" at offset {positions[0].offset}"
        texts = [f"{name.topic}[{name.partition}] offset {offset}" for name, offset, _ in positions]
        return f" at {', '.join(texts[:4])}{', ...' if len(texts) > 4 else ''}" if texts else ""

    def _is_at_end(self) -> bool:
        inputs = self._inputs()
        if not inputs or not self._rules.topics <= {known.topic for known in inputs}:
            return False
        return not any(position.left for position in offsets.positions(self._admin, inputs))

    def _is_finished(self) -> bool:
        if self._rules.done is None:
            return self._is_at_end()
        # If work is lost, `done` may never be true.
        is_over = self._has_faults and self._idle() > _GRACE + self._rules.quiet and self._is_at_end()
        return bool(self._rules.done(self.run)) or is_over

    def _is_settled(self) -> bool:
        """Return whether the work is finished, and the program has had the time for its last steps."""
        current, now = self._instances[-1], time.time()
        # A new instance may have work although its offsets are at the end, if it keeps positions of its own.
        has_begun = self._traffic.first_fetch(current.started) is not None or current.exit_code is not None
        if now < self._next_check or not (has_begun or now - current.started > _GRACE + 3 * self._startup()):
            return False
        signalled = [instance for instance in self._living() if instance.gets_sigterm]
        pause = max(_BEFORE_SIGTERM, 1.5 * self._pace) if signalled else _BEFORE_STOP
        pause += self._rules.linger
        is_patient = bool(signalled) and self._zombie is None and not self._rules.is_never_idle
        patience = pause + self._rules.timeout if is_patient else _GRACE
        # A program that writes while it has no input is never idle.
        is_overdue = self._finished_since is not None and now - self._finished_since > patience
        if self._idle() < pause and not is_overdue and now < self._next_check + _GRACE / 2:
            return False
        # Offsets seldom change without progress, and reading them takes several requests.
        if self._checked == len(self._progress) and self._finished_since is None and now < self._next_check + 0.3:
            return False
        self._next_check, self._checked = now + _BEFORE_STOP, len(self._progress)
        has_ended = current.exit_code is not None and not self._is_restart_deferred
        if not (has_ended or self._is_finished()):
            self._finished_since = None
            return False
        if self._finished_since is None:
            self._finished_since = now
            # The commit that has finished the work may be newer than the known requests, and the pause begins with it.
            self._tick()
        if self._unread() and now - self._finished_since < _LATE_INPUT:
            return False
        is_idle = self._idle() >= pause and not (is_patient and any(instance.has_record for instance in signalled))
        self._is_cut |= is_patient and is_overdue and not is_idle
        return is_idle or is_overdue

    def _points(self) -> list[Point]:
        """Return the points of the instance that ran after the last fault, from its first fetch on."""
        at = max(at for at, instance in enumerate(self._instances) if at == 0 or instance.started <= self._last_fault)
        instance = self._instances[at]
        until = self._instances[at + 1].started if at + 1 < len(self._instances) else math.inf
        points = self._traffic.points(instance.started, until)
        points += [
            (event["time"], Line(event["file"], event["line"], event["number"], event["has_record"]))
            for event in self._traffic.events_after_fetch(instance.started, instance.events)
            if event["event"] == "line"
        ]
        return [point for when, point in sorted(points, key=lambda timed: timed[0]) if when > self._last_fault]

    def _explain(self, reason: str) -> str:
        """Return why the run is stuck, with the offsets, the stack and the output of the program."""
        current = (self._living() or self._instances)[-1]
        lines = [reason + (", although it was requested to stop" if current.stopped else "")]
        lines += [
            f"{name.topic}[{name.partition}] is committed up to offset {offset}, and has {left} more to read"
            for name, offset, left in offsets.positions(self._admin, self._inputs())
            if left
        ]
        output = current.output()
        if stack := current.stack():
            lines += ["its stack:", stack]
        return "\n".join([*lines, "its output ends with:", output] if output else lines)


def _registry_of(cluster: Cluster) -> str | None:
    try:
        return cluster.schema_registry_url
    except InvalidRequestError:
        return None
