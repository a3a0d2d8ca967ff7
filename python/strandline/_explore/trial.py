"""Supervises one run: starts the program, applies the faults of a schedule, and decides when the run has ended.

The work is finished when `done` says so, or when the program's groups have committed their inputs to the end. The
program is stopped once the broker has no request of it in flight. After a kill or a failure it is started again, as a
supervisor would do it. Pauses are counted in ticks, which a busy machine delays as it delays the program.
"""

from __future__ import annotations

import linecache
import math
import signal
import time
from collections import defaultdict
from itertools import dropwhile
from typing import TYPE_CHECKING, Any

from strandline._explore import offsets
from strandline._explore.launcher import Instance
from strandline._explore.rules import Course, Rules
from strandline._explore.run import Run
from strandline._explore.schedule import Commit, Line, for_one_instance
from strandline._explore.story import REFUSAL, Step, of_requests, story
from strandline._explore.traffic import EXPLORER, Input, Traffic
from strandline._strandline import connect
from strandline.errors import InvalidRequestError

if TYPE_CHECKING:
    import threading
    from collections.abc import Callable
    from pathlib import Path

    from strandline._explore.launcher import Launcher
    from strandline._explore.schedule import Fault, Point, Schedule
    from strandline._strandline import Cluster, RequestFault

# How often a run is looked at, in seconds.
_TICK = 0.02
_RESTARTS = 5
# The names of the faults in the broker's list of requests. A request is held until the broker is set to refuse it.
_LABELS = {"hold": "held", "refuse": "held", "kill-after": "response held", "lose": "response lost"}
_AT_LINES = {"stall": "is slow at", "kill": "is killed before", "zombie": "freezes before", "raise": "gets an error at"}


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
        self._replaced: Instance | None = None
        self._raised: Instance | None = None
        self._pending: list[Fault] = []
        self._armed: dict[Fault, RequestFault] = {}
        self._interrupted: set[int] = set()
        self._steps: list[Step] = []
        self._stalls: list[tuple[float, float]] = []
        self._has_faults = self._is_cut = False
        # The instance and the request after which a further fault could come.
        self._after = 0, -1
        self._failures = 0
        self._ended_at: list[offsets.Position] | None = None
        # These are sums of ticks. A silence has no progress, and a rest has no record in work either.
        self._silence = self._rest = self._startup = self._longest_pause = 0.0
        self._pace = rules.pace
        self._finished_for: float | None = None
        self._ticks = 0
        self._began = self._progressed = time.monotonic()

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
            self._wait(self._step)
            if self._traffic.has_transactions:
                offsets.abort_transactions(self._admin)
                self._wait(lambda: not offsets.has_open_transactions(self._admin))
        except _Stuck as reason:
            stuck = self._explain(str(reason))
            has_yielded = self._yields()
        lines: dict[str, set[tuple[str, int]]] = defaultdict(set)
        for event in (event for instance in self._instances for event in instance.events if "file" in event):
            lines[event["event"]].update((event["file"], line) for line in event.get("lines", [event.get("line")]))
        return Course(
            stuck=stuck,
            is_reached=not self._pending,
            story=self.story(),
            points=self._points(),
            inputs=self._inputs(),
            written=self._traffic.written(),
            read=frozenset(self._traffic.topics()).difference(self._traffic.written()),
            reaches_end=not schedule and self._is_at_end(),
            longest_pause=self._longest_pause,
            lines=lines,
            pace=self._pace,
            unread=frozenset() if self._rules.done else self._rules.seeded - self._traffic.topics(),
            is_cut=self._is_cut,
            has_yielded=has_yielded,
        )

    def story(self) -> list[str]:
        """Return what has happened so far."""
        return story([*self._steps, *of_requests(self._traffic.writes(), self._stalls, len(self._inputs()) == 1)])

    def _yields(self) -> bool:
        """Return whether a stuck program ends at `run.stopping`. It may have skipped a duplicate without a commit."""
        current = self._instances[-1]
        is_polling = self._living() == [current] and not (current.gets_sigterm or current.is_stopped)
        if not (self._has_faults and is_polling) or self._traffic.has_transactions or current.has_record:
            return False
        current.stop()
        until = time.monotonic() + self._rules.timeout
        while current.exit_code is None and time.monotonic() < until and not self._cancelled.wait(_TICK):
            current.poll()
        return current.exit_code == 0

    def _step(self) -> bool:
        """Act on what the last tick has shown. Return whether the run has ended."""
        current = self._instances[-1]
        if self._apply_faults(current):
            return False
        # The stop may reach a program that is already ending because of the fault "raise".
        has_failed = bool(current.exit_code) and current is self._raised
        has_ended = has_failed or (current.exit_code is not None and not current.is_stopped)
        if has_ended and (current.exit_code or (self._rules.reaches_end and not self._is_at_end())):
            if not self._living():
                return not self._restarts(current)
            # The second instance may have ended at a lock that the zombie holds, which does the work then.
            if self._replaced is not current:
                self._replaced, last = current, current.output(1)[:200]
                offsets.end_sessions(self._cluster, self._admin, self._traffic.groups)
                self._note("fault", "the second instance " + (f"fails ({last})" if current.exit_code else "ends"))
            if self._zombie is not None:
                self._wake(self._zombie)
            has_ended = False
        if not self._living():
            return True
        if self._zombie is not None:
            # The zombie may block the second instance, with an open transaction or a lock.
            if self._is_settled(has_ended) or self._silence > 3 * (self._rules.quiet + self._startup):
                self._wake(self._zombie)
        elif any(not instance.is_stopped for instance in self._living()) and self._is_settled(has_ended):
            for instance in self._living():
                instance.stop()
            self._progress()
        # An exit that a tick has shown meanwhile is for the next step.
        return False

    def _wake(self, zombie: Instance) -> None:
        self._note("fault", "the first instance goes on")
        zombie.signal(signal.SIGCONT)
        self._zombie = None

    def _tick(self) -> None:
        if self._cancelled.wait(_TICK):
            raise Cancelled
        self._launcher.check()
        rules, current = self._rules, self._instances[-1]
        # Events are read first, so that their marks and the requests before an exit are known with them.
        events = [event for instance in self._instances for event in instance.poll()]
        has_begun, produced = self._traffic.first_fetch() is not None, self._traffic.last_produce
        has_requests = self._traffic.add(self._broker.requests(self._traffic.start))
        works = self._traffic.last_produce > produced
        for event in events:
            if event["event"] == "poll":
                self._steps.append(Step(self._traffic.marks[event["mark"]], "poll", f"poll returns {event['record']}"))
            is_line = event["event"] == "line" and (
                event["number"] == 1 or (event["file"], event["line"]) in rules.steady
            )
            works |= is_line or event["event"] in ("poll", "fault", "exit")
        self._ticks += 1
        self._startup += _TICK * (not has_begun)
        if works or has_requests:
            if has_begun and not (self._has_faults or current.is_stopped):
                self._longest_pause = max(self._longest_pause, self._silence)
                self._pace = max(self._pace, self._rest * works)
            self._progress()
        elif not self._traffic.has_in_flight(current.since):
            self._silence += _TICK
            self._rest = 0.0 if any(instance.has_record for instance in self._living()) else self._rest + _TICK
        if self._finished_for is not None:
            self._finished_for += _TICK
        # While the explorer delays the stop of a finished program, that program is not stuck.
        is_waiting = self._finished_for is not None and not current.is_stopped
        if time.monotonic() - self._progressed > rules.timeout + 2 * rules.quiet and not is_waiting:
            raise _Stuck(f"it has made no progress for {rules.timeout:g} s")
        if time.monotonic() - self._began > rules.longest:
            raise _Stuck(f"it has not finished after {rules.longest:g} s")

    def _progress(self) -> None:
        self._silence = self._rest = 0.0
        self._progressed = time.monotonic()

    def _wait(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._tick()

    def _living(self) -> list[Instance]:
        return [instance for instance in self._instances if instance.exit_code is None]

    def _inputs(self) -> frozenset[Input]:
        if not self._has_faults:
            return frozenset(self._traffic.inputs())
        since = self._instances[-1].since if self._instances else -1
        return self._traffic.current_inputs(self._rules.inputs, since, self._rules.has_new_groups)

    def _now(self) -> int:
        """Return the number of the broker's last request."""
        self._traffic.add(self._broker.requests(self._traffic.start))
        return self._traffic.last

    def _note(self, kind: Any, text: str) -> None:
        self._steps.append(Step(self._now() + 0.5, kind, text))
        self._progress()
        self._finished_for = None

    def _start(self) -> None:
        """Start an instance, and set the faults that it gets."""
        faults = for_one_instance(tuple(self._pending))
        for fault in faults:
            if not isinstance(fault.point, Line) and fault not in self._armed:
                self._arm(fault)
        at_line = next((fault for fault in faults if isinstance(fault.point, Line)), None)
        prefix = self._folder / str(len(self._instances))
        self._instances.append(Instance(self._launcher, self.run, prefix, at_line, self._rules, self._now()))
        self._progress()

    def _arm(self, fault: Fault) -> None:
        broker, point = self._broker, fault.point
        assert not isinstance(point, Line)
        interrupt = {"kill-after": broker.hold_responses, "lose": broker.lose_responses}.get(
            fault.kind, broker.hold_requests
        )
        # A commit that is sent again is the same point, so a pair may have it twice.
        times = for_one_instance(tuple(self._pending)).count(fault)
        if isinstance(point, Commit):
            armed = interrupt(point.api, times, point.topic, partition=point.partition, min_offset=point.offset)
        else:
            armed = interrupt(point.api, times, skip=point.number - 1)
        self._armed[fault] = armed

    def _apply_faults(self, current: Instance) -> bool:
        """Complete the faults whose points were reached. Return whether there was one."""
        for fault, armed in self._armed.items():
            assert not isinstance(fault.point, Line)
            rows = self._traffic.interrupted(_LABELS[fault.kind])
            row = next(
                (row for row in rows if row.api == fault.point.api and row.number not in self._interrupted), None
            )
            if row is None:
                continue
            self._interrupted.add(row.number)
            self._pending.remove(fault)
            if fault.kind != "lose" or fault not in self._pending:
                del self._armed[fault]
            self._after = len(self._instances) - (fault.kind == "lose"), row.number
            if fault.kind == "refuse":
                self._broker.fail_requests("Produce", REFUSAL, 1)
                armed.end()
            elif fault.kind != "lose":
                if fault.kind == "hold":
                    current.held.touch()
                    self._wait_quiet()
                self._kill(current, "the program is killed")
            return True
        event = next((event for event in current.events if event["event"] == "fault"), None)
        if event is None or current.fault is None:
            return False
        fault, current.fault = current.fault, None
        self._pending.remove(fault)
        self._at_line(current, fault, event)
        return True

    def _at_line(self, current: Instance, fault: Fault, event: dict[str, Any]) -> None:
        assert isinstance(fault.point, Line)
        source = linecache.getline(event["file"], fault.point.line).strip()
        where = f"{fault.point.file}:{fault.point.line}    {source}".rstrip()
        action = "is slow in the await at" if event["awaits"] else _AT_LINES[fault.kind]
        place = self._traffic.marks[event["mark"]]
        self._steps.append(Step(place, "fault", f"the program {action} {where}"))
        self._after = len(self._instances), place
        if fault.kind == "zombie":
            if self._zombie is not None:
                self._zombie.signal(signal.SIGCONT)
            self._zombie = current
            offsets.end_sessions(self._cluster, self._admin, self._traffic.groups)
            self._note("end", f"its session ends, and a second instance starts{self._position()}")
            self._start()
        elif fault.kind == "stall":
            self._wait_quiet()
            # If another thread goes on polling, the requests are the program's own.
            if not any(step.kind == "poll" and step.place > place for step in self._steps):
                self._stalls.append((place, self._now()))
            self._kill(current, "the program is killed")
        elif fault.kind == "kill":
            self._kill(current, None)
        else:
            self._raised = current

    def _wait_quiet(self) -> None:
        """Let the program run on until it has done all that it can, because a kill at once would be a race."""
        self._progress()
        # A program that writes while it has no input is never quiet.
        last = self._ticks + min(10 * self._rules.quiet, self._rules.timeout) / _TICK
        self._wait(lambda: self._silence >= self._rules.quiet or self._ticks > last)

    def _kill(self, current: Instance, text: str | None) -> None:
        current.signal(signal.SIGKILL)
        self._progress()
        self._wait(lambda: current.exit_code is not None)
        self._restart(text)

    def _restart(self, text: str | None) -> None:
        offsets.end_sessions(self._cluster, self._admin, self._traffic.groups)
        if self._traffic.has_transactions:
            offsets.abort_transactions(self._admin)
        self._note("end", f"{f'{text}, and' if text else 'it'} starts again{self._position()}")
        self._start()

    def _restarts(self, current: Instance) -> bool:
        """Start a program again that has ended too early, and return whether it was."""
        if current.exit_code == 0 and self._traffic.first_fetch(current.since) is not None:
            # If it ends at the same offsets twice, it has nothing left to do, and the outcome decides.
            before, self._ended_at = self._ended_at, offsets.positions(self._admin, self._inputs())
            if before == self._ended_at:
                return False
        if not self._has_faults:
            raise _Stuck(f"it has ended with exit code {current.exit_code}")
        self._failures += 1
        if self._failures > _RESTARTS:
            raise _Stuck(f"it has ended {self._failures} times before its work was done")
        self._restart(
            "the program ends" if current.exit_code == 0 else f"the program fails ({current.output(1)[:200]})"
        )
        return True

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
        is_over = self._has_faults and self._rest > 2 * (self._rules.quiet + self._pace) and self._is_at_end()
        return bool(self._rules.done(self.run)) or is_over

    def _is_settled(self, has_ended: bool) -> bool:
        """Return whether the work is finished, and the program has rested for longer than it ever does at its work."""
        rules, current = self._rules, self._instances[-1]
        # A new instance may have work although its offsets are at the end, if it keeps positions of its own.
        is_starting = self._traffic.first_fetch(current.since) is None and self._traffic.first_fetch() is not None
        if is_starting and current.exit_code is None and self._silence < rules.timeout / 2:
            return False
        # Reading the offsets takes several requests, and they seldom change without progress.
        if self._ticks % 16 == 0 or self._silence == 2 * _TICK:
            is_finished = has_ended or self._is_finished()
            self._finished_for = (self._finished_for or 0.0) if is_finished else None
            # The commit that has finished the work may be newer than the known requests, and the rest begins with it.
            self._tick()
        if self._finished_for is None:
            return False
        # Unlike `run.stopping`, SIGTERM may end a program in the middle of what no offset shows.
        is_signalled = any(instance.gets_sigterm for instance in self._living()) and self._zombie is None
        pause = 1.5 * self._pace + (2 * rules.quiet if is_signalled or rules.is_first else _TICK)
        if self._rest >= pause:
            return has_ended or self._is_finished()
        is_patient = is_signalled and not rules.is_never_idle
        is_overdue = self._finished_for > pause + (rules.timeout if is_patient else rules.quiet)
        self._is_cut |= is_patient and is_overdue
        return is_overdue

    def _points(self) -> list[Point]:
        """Return the points of the instance that would get a further fault, from its first record on."""
        at, after = self._after
        if at == len(self._instances):
            return []
        instance, events = self._instances[at], self._instances[at].events
        polls = [event for event in events if event["event"] == "poll"]
        if polls or any(step.kind == "poll" for step in self._steps):
            earlier = [event for event in polls if self._traffic.marks[event["mark"]] < after]
            events = list(dropwhile(lambda event: [event] != (earlier[-1:] or polls[:1]), events))
        until = self._instances[at + 1].since if at + 1 < len(self._instances) else math.inf
        lines = [Line(*map(event.__getitem__, Line._fields)) for event in events if event["event"] == "line"]
        return [*lines, *self._traffic.points(instance.since, until, after)]

    def _explain(self, reason: str) -> str:
        """Return why the run is stuck, with the offsets, the stack and the output of the program."""
        current = (self._living() or self._instances)[-1]
        lines = [reason + (", although it was requested to stop" if current.is_stopped else "")]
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
