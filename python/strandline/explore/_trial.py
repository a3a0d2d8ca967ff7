"""Supervises one run: starts the program, injects a schedule's faults, and decides when the run is over.

The work is finished when `done` returns true, or when the program's groups have committed all their input. The program
is stopped once it has no requests in flight. After a kill or a failure it is restarted, as it would be under a process
supervisor.

A run is a generator that yields to wait for a tick, so the test's thread can supervise all runs. Ticks are the only
clock, so a busy machine delays the timeouts along with the program.
"""

from __future__ import annotations

import asyncio
import linecache
import math
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import dropwhile, repeat, takewhile
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._strandline import connect
from strandline.errors import InvalidRequestError
from strandline.explore import _offsets as offsets
from strandline.explore._launcher import Instance
from strandline.explore._report import ExplorationError
from strandline.explore._rules import BaselineProfile, Rules
from strandline.explore._run import Run
from strandline.explore._schedule import Commit, Line, for_one_instance, name_of
from strandline.explore._server import STACK
from strandline.explore._story import REFUSAL, Step, request_steps, story
from strandline.explore._tracer import LaunchRequest
from strandline.explore._traffic import EXPLORER, Input, Traffic

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator
    from pathlib import Path

    from strandline._strandline import Cluster, RequestFault
    from strandline.explore._launcher import Launcher
    from strandline.explore._schedule import Fault, Point, Schedule

# The polling interval for a run, in seconds.
TICK = 0.02
_RESTARTS = 5
_NEEDS_DONE = "\nif it does not commit all of its input, pass done=, a function that returns whether it has finished"
_NEEDS_ADDRESS = "\nit sent no request to this run's cluster: it must read the address from run.config"
# Each fault's label in the broker's request log. For "refuse", the request is held until the error is set up.
_LABELS = {"hold": "held", "refuse": "held", "kill-after": "response held", "lose": "response lost"}
_AT_LINES = {"stall": "stalls at", "kill": "is killed before", "zombie": "freezes before", "raise": "gets an error at"}


class _Stuck(Exception):
    """The run cannot finish. The arguments are the reason and, optionally, advice."""


class _FaultBoundary(NamedTuple):
    """The point after which another fault could be injected."""

    instance_index: int
    request_number: int


class _Stall(NamedTuple):
    """The positions in the story between which the program was stalled."""

    start: float
    end: float


class Trial:
    """A single run on a dedicated cluster."""

    def __init__(
        self, cluster: Cluster, launcher: Launcher, directory: Path, rules: Rules, profile: BaselineProfile
    ) -> None:
        """Prepare a run that stores its files in `directory`. The caller must call `close`."""
        self._cluster = cluster
        self._launcher = launcher
        self._directory = directory
        self._rules = rules
        self._profile = profile

        (directory / "run").mkdir()
        self.run = Run(cluster.bootstrap_servers, directory / "run")
        # The cluster may have no schema registry.
        with suppress(InvalidRequestError):
            self.run.schema_registry_url = cluster.schema_registry_url

        self._broker = cluster.brokers[0]
        self._client = connect(cluster.bootstrap_servers, client_id=EXPLORER)
        self._admin = self._client.admin()

        self.traffic = Traffic()
        self.instances: list[Instance] = []
        self._zombie: Instance | None = None
        self._exited_replacement: Instance | None = None
        self._raising_instance: Instance | None = None

        self.pending_faults: list[Fault] = []
        self._armed_faults: dict[Fault, RequestFault] = {}
        self._steps: list[Step] = []
        self._stalls: list[_Stall] = []
        self.schedule: Schedule = ()

        # Why the run is stuck, and whether the program nevertheless shut down cleanly when asked.
        self.stuck_reason = ""
        self.has_stopped_on_request = False
        # Whether the program committed all its input, and whether it received SIGTERM while apparently busy.
        self.reaches_end = self.was_stopped_while_busy = False
        self._next_fault_after = _FaultBoundary(instance_index=0, request_number=-1)
        self._early_exit_count = 0
        self._positions_at_last_exit: list[offsets.Position] | None = None

        # Durations accumulated from ticks. Silent time has no progress; idle time also has no record being processed.
        self._silent_seconds = self._idle_seconds = self._startup_seconds = self.longest_pause = 0.0
        self.longest_working_pause = profile.longest_working_pause
        self._elapsed_seconds = self._progressed_at = self._checked_at = 0.0
        self._finished_at = math.inf

    def close(self) -> None:
        """Kill any instances that are still running."""
        for instance in self._running_instances():
            instance.signal(signal.SIGKILL)
        self._client.close()

    def play(self, schedule: Schedule) -> Iterator[None]:
        """Run the program to completion with these faults. The caller waits for `TICK` after each yield."""
        self.schedule = schedule
        self.pending_faults = list(schedule)
        self._broker.record_requests()
        try:
            for _ in self._supervise():
                yield
                self._tick()
        except _Stuck as reason:
            yield from self._note_stuck(*reason.args)
        self.reaches_end = not schedule and self._is_at_end()

    def run_callback(self, function: Callable[[Run], Any]) -> Any:
        """Call one of the test's callbacks and return its result.

        It runs on the test's thread if possible, because it may use connections that belong to that thread.
        """
        try:
            if asyncio._get_running_loop() is None:
                return function(self.run)
            # The callback could not call `asyncio.run` on a thread with a running event loop.
            with ThreadPoolExecutor(1) as pool:
                return pool.submit(function, self.run).result()
        except Exception as error:
            # Without faults, the error is a plain bug in the callback and needs no explanation.
            if not self.schedule:
                raise

            name = name_of(self.schedule)
            lines = [f'the run with the schedule "{name}" cannot be evaluated: {type(error).__name__}: {error}']
            lines += [f"  {number}. {step}" for number, step in enumerate(self.story(), 1)]
            lines.append(
                "outcome= and done= must return even if work is lost or incomplete, such as when a file is missing"
            )
            raise ExplorationError("\n".join(lines)) from error

    def story(self) -> list[str]:
        """Return the sequence of events so far."""
        return story([*self._steps, *request_steps(self.traffic.writes(), self._stalls, len(self._inputs()) == 1)])

    def _supervise(self) -> Iterator[None]:
        self._start_instance()
        while (yield from self._apply_faults(self.instances[-1])) or not self._step(self.instances[-1]):
            yield
        while self.traffic.has_transactions and offsets.abort_transactions(self._admin):
            yield

    def _step(self, current: Instance) -> bool:
        """Act on the state observed in the last tick, and return whether the run is over.

        A zombie is an instance that a fault has frozen while a second instance replaces it.
        """
        # The stop request may reach a program that is already exiting because of a "raise" fault.
        has_failed = bool(current.exit_code) and current is self._raising_instance
        has_ended = has_failed or (current.exit_code is not None and not current.is_stopped)
        ended_early = has_ended and (bool(current.exit_code) or (self._profile.reaches_end and not self._is_at_end()))
        if ended_early:
            if not self._running_instances():
                return not self._restart_if_unfinished(current)
            # The second instance may have exited because the zombie holds a lock. The zombie then does the work.
            if self._exited_replacement is not current:
                self._exited_replacement = current
                offsets.end_sessions(self._cluster, self._admin, self.traffic.request_span_by_group)
                self._add_story_step("fault", f"the second instance {current.ending()}")
            self._wake_zombie()
            has_ended = False

        if not self._running_instances():
            return True

        if self._zombie is not None:
            # The zombie may block the second instance, with an open transaction or a lock.
            blocked_after_seconds = 3 * (self._profile.quiet_seconds + self._startup_seconds)
            if self._is_settled(has_ended) or self._silent_seconds > blocked_after_seconds:
                self._wake_zombie()
        elif any(not instance.is_stopped for instance in self._running_instances()) and self._is_settled(has_ended):
            for instance in self._running_instances():
                instance.stop()
            self._note_progress()
        return False

    def _wake_zombie(self) -> None:
        if self._zombie is not None:
            self._add_story_step("fault", "the first instance resumes")
            self._zombie.signal(signal.SIGCONT)
            self._zombie = None

    def _tick(self) -> None:
        """Read new events and requests, advance the run's clocks by one tick, and raise `_Stuck` on a timeout."""
        self._launcher.check()
        rules = self._rules
        current = self.instances[-1]

        # Read events first, so that the request log read next includes their markers and all requests before an exit.
        events = [event for instance in self.instances for event in instance.poll()]
        has_fetched = self.traffic.first_fetch() is not None
        last_produce = self.traffic.last_produce
        has_request_progress = self.traffic.add(self._broker.requests(self.traffic.start))
        did_work = self.traffic.last_produce > last_produce

        for event in events:
            if event["event"] == "poll":
                self._steps.append(Step(self.traffic.marks[event["mark"]], "poll", f"poll returns {event['record']}"))
            elif event["event"] == "line":
                # Idle loops also execute lines, so count only a first execution or a line known to do real work.
                did_work |= event["number"] == 1 or (event["file"], event["line"]) in self._profile.steady_lines
            did_work |= event["event"] in ("poll", "fault", "exit")

        self._elapsed_seconds += TICK
        if not has_fetched:
            self._startup_seconds += TICK
        if did_work or has_request_progress:
            # Only fault-free runs measure the program's normal pauses, between its first fetch and the stop request.
            if has_fetched and not (self.schedule or current.is_stopped):
                self.longest_pause = max(self.longest_pause, self._silent_seconds)
                if did_work:
                    self.longest_working_pause = max(self.longest_working_pause, self._idle_seconds)
            self._note_progress()
        elif not self.traffic.has_in_flight(current.started_after_request):
            self._silent_seconds += TICK
            is_working = any(instance.has_record for instance in self._running_instances())
            self._idle_seconds = 0.0 if is_working else self._idle_seconds + TICK

        # A finished program is not stuck while the explorer is delaying its shutdown.
        is_waiting = self._finished_at < self._elapsed_seconds and not current.is_stopped
        seconds_without_progress = self._elapsed_seconds - self._progressed_at
        if seconds_without_progress > rules.stall_timeout + 2 * self._profile.quiet_seconds and not is_waiting:
            advice = "" if self.schedule or current.is_stopped else _NEEDS_DONE
            advice = advice if self.traffic.has_requests() else _NEEDS_ADDRESS
            raise _Stuck(f"it has made no progress for {rules.stall_timeout:g} s", advice)
        if self._elapsed_seconds > rules.total_timeout:
            raise _Stuck(f"it has not finished after {rules.total_timeout:g} s")

    def _note_progress(self) -> None:
        self._silent_seconds = self._idle_seconds = 0.0
        self._progressed_at = self._elapsed_seconds

    def _running_instances(self) -> list[Instance]:
        return [instance for instance in self.instances if instance.exit_code is None]

    def _inputs(self) -> frozenset[Input]:
        if not self.schedule:
            return frozenset(self.traffic.inputs())
        since = self.instances[-1].started_after_request
        return self.traffic.current_inputs(self._profile.inputs, since, self._profile.has_new_groups)

    def _last_request_number(self) -> int:
        """Return the number of the broker's last request."""
        self.traffic.add(self._broker.requests(self.traffic.start))
        return self.traffic.last_request

    def _add_story_step(self, kind: Any, text: str) -> None:
        self._steps.append(Step(self._last_request_number() + 0.5, kind, text))
        self._note_progress()
        self._finished_at = math.inf

    def _start_instance(self) -> None:
        """Start an instance and arm its faults.

        The broker injects request faults, and the instance's tracer injects a line fault.
        """
        faults = for_one_instance(tuple(self.pending_faults))
        response_interrupts = {"kill-after": self._broker.hold_responses, "lose": self._broker.lose_responses}
        for fault in faults:
            if isinstance(point := fault.point, Line) or fault in self._armed_faults:
                continue
            interrupt = response_interrupts.get(fault.kind, self._broker.hold_requests)
            # A resent commit is the same crash point, so a pair of faults may contain it twice.
            times = faults.count(fault)
            if isinstance(point, Commit):
                armed = interrupt(point.api, times, point.topic, partition=point.partition, min_offset=point.offset)
            else:
                armed = interrupt(point.api, times, skip=point.number - 1)
            self._armed_faults[fault] = armed

        line_fault = next((fault for fault in faults if isinstance(fault.point, Line)), None)
        prefix = self._directory / str(len(self.instances))
        launch = LaunchRequest(prefix, self.run, line_fault, self._rules.is_traced, self._profile.is_first_run)
        self.instances.append(Instance(self._launcher, launch, self._last_request_number()))

    def _apply_faults(self, current: Instance) -> Generator[None, None, bool]:
        """Finish injecting a fault whose crash point was reached, and return whether there was one."""
        for fault, armed in self._armed_faults.items():
            assert not isinstance(fault.point, Line)
            request_number = self.traffic.take_interrupted(fault.point.api, _LABELS[fault.kind])
            if request_number is None:
                continue

            self.pending_faults.remove(fault)
            # The same response may be due to be lost twice, in which case the fault stays armed.
            if fault.kind != "lose" or fault not in self.pending_faults:
                del self._armed_faults[fault]
            # After a lost response, the current instance receives the next fault. Otherwise, its successor does.
            next_instance_index = len(self.instances) - 1 if fault.kind == "lose" else len(self.instances)
            self._next_fault_after = _FaultBoundary(next_instance_index, request_number)
            if fault.kind == "refuse":
                # The broker has been holding the request. Set up the error before releasing it.
                self._broker.fail_requests("Produce", REFUSAL, 1)
                armed.end()
            elif fault.kind != "lose":
                if fault.kind == "hold":
                    # Let the program do all it can without the response, such as committing, before killing it.
                    current.launch.file("held").touch()
                    yield from self._wait_quiet()
                yield from self._kill(current)
            return True

        # The instance's tracer reports a line fault with an event.
        if (event := current.latest_events.pop("fault", None)) and current.launch.fault:
            self.pending_faults.remove(current.launch.fault)
            yield from self._apply_line_fault(current, current.launch.fault, event)
        return event is not None

    def _apply_line_fault(self, current: Instance, fault: Fault, event: dict[str, Any]) -> Iterator[None]:
        """Record a fault that the tracer injected at a line, and then replace or restart the instance as needed."""
        assert isinstance(fault.point, Line)
        source = linecache.getline(event["file"], fault.point.line).strip()
        location = f"{fault.point.file}:{fault.point.line}    {source}".rstrip()
        action = "stalls in the await at" if event["awaits"] else _AT_LINES[fault.kind]
        request_number = self.traffic.marks[event["mark"]]
        self._steps.append(Step(request_number, "fault", f"the program {action} {location}"))
        self._next_fault_after = _FaultBoundary(len(self.instances), request_number)

        if fault.kind == "zombie":
            # Only one instance is frozen at a time, so resume any earlier one.
            self._wake_zombie()
            self._zombie = current
            offsets.end_sessions(self._cluster, self._admin, self.traffic.request_span_by_group)
            self._add_story_step("end", f"its session ends, and a second instance starts{self._describe_positions()}")
            self._start_instance()
        elif fault.kind == "stall":
            yield from self._wait_quiet()
            # If another thread keeps polling, the requests come from the program rather than a background timer.
            if not any(step.kind == "poll" and step.sort_key > request_number for step in self._steps):
                self._stalls.append(_Stall(request_number, self._last_request_number()))
            yield from self._kill(current)
        elif fault.kind == "kill":
            yield from self._kill(current, subject="it")
        else:
            # The program may handle a "raise" fault, so it is restarted only if it exits.
            self._raising_instance = current

    def _wait_quiet(self) -> Iterator[None]:
        """Let the program run until it has done all it can. Killing it immediately would be a race."""
        self._note_progress()
        # Limit the wait, because a program that writes without input is never quiet.
        deadline = self._elapsed_seconds + min(10 * self._profile.quiet_seconds, self._rules.stall_timeout)
        while self._silent_seconds < self._profile.quiet_seconds and self._elapsed_seconds <= deadline:
            yield

    def _kill(self, current: Instance, subject: str = "the program is killed, and") -> Iterator[None]:
        current.signal(signal.SIGKILL)
        self._note_progress()
        while current.exit_code is None:
            yield
        self._restart(subject)

    def _restart(self, subject: str) -> None:
        offsets.end_sessions(self._cluster, self._admin, self.traffic.request_span_by_group)
        if self.traffic.has_transactions:
            offsets.abort_transactions(self._admin)
        self._add_story_step("end", f"{subject} starts again{self._describe_positions()}")
        self._start_instance()

    def _restart_if_unfinished(self, current: Instance) -> bool:
        """Restart a program that exited too early, and return whether it was restarted."""
        if current.exit_code == 0 and self.traffic.first_fetch(current.started_after_request) is not None:
            # If it exits twice at the same offsets, it has nothing left to do, and the outcome decides the verdict.
            previous_end = self._positions_at_last_exit
            self._positions_at_last_exit = offsets.positions(self._admin, self._inputs())
            if previous_end == self._positions_at_last_exit:
                return False

        # Without faults, an early exit is the program's own failure.
        if not self.schedule:
            raise _Stuck(f"it ended with exit code {current.exit_code}")
        self._early_exit_count += 1
        if self._early_exit_count > _RESTARTS:
            raise _Stuck(f"it exited {self._early_exit_count} times before finishing its work")
        self._restart(f"the program {current.ending()}, and")
        return True

    def _describe_positions(self) -> str:
        if self._profile.has_new_groups:
            return ""
        positions = offsets.positions(self._admin, self._inputs())
        if len(positions) == 1:
            return f" at offset {positions[0].offset}"
        texts = [f"{name.topic}[{name.partition}] offset {offset}" for name, offset, _ in positions]
        return f" at {', '.join(texts[:4])}{', ...' if len(texts) > 4 else ''}" if texts else ""

    def _is_at_end(self) -> bool:
        inputs = self._inputs()
        if not inputs or not self._profile.topics <= {source.topic for source in inputs}:
            return False
        return not any(position.unread_count for position in offsets.positions(self._admin, inputs))

    def _is_finished(self) -> bool:
        if self._rules.done is None:
            return self._is_at_end()
        # If work was lost, `done` may never return true.
        is_over = (
            bool(self.schedule)
            and self._idle_seconds > 2 * (self._profile.quiet_seconds + self.longest_working_pause)
            and self._is_at_end()
        )
        return bool(self.run_callback(self._rules.done)) or is_over

    def _is_settled(self, has_ended: bool) -> bool:
        """Return whether the work is finished and the program has been idle for longer than it pauses while working."""
        rules = self._rules
        current = self.instances[-1]

        # A new instance that tracks its own positions may have work left even if the committed offsets are at the end.
        is_starting = (
            self.traffic.first_fetch(current.started_after_request) is None and self.traffic.first_fetch() is not None
        )
        if is_starting and current.exit_code is None and self._silent_seconds < rules.stall_timeout / 2:
            return False

        # Reading the offsets takes several requests, and they rarely change without progress.
        if self._elapsed_seconds - self._checked_at > 16 * TICK or self._silent_seconds == TICK:
            self._checked_at = self._elapsed_seconds
            self._finished_at = (
                min(self._finished_at, self._elapsed_seconds) if has_ended or self._is_finished() else math.inf
            )
        # The commit that finished the work may be newer than the requests seen so far, so wait one more tick.
        if self._finished_at >= self._elapsed_seconds:
            return False

        # Unlike `run.stopping`, SIGTERM can interrupt work that the offsets do not reflect.
        stops_by_sigterm = any(instance.gets_sigterm for instance in self._running_instances()) and self._zombie is None
        required_idle_seconds = 1.5 * self.longest_working_pause + (
            2 * self._profile.quiet_seconds if stops_by_sigterm or self._profile.is_first_run else TICK
        )
        if self._idle_seconds >= required_idle_seconds:
            return has_ended or self._is_finished()

        # A program that never becomes idle is stopped anyway, after a grace period.
        waits_for_idle = stops_by_sigterm and not self._profile.is_never_idle
        is_overdue = self._elapsed_seconds - self._finished_at > required_idle_seconds + (
            rules.stall_timeout if waits_for_idle else self._profile.quiet_seconds
        )
        self.was_stopped_while_busy |= waits_for_idle and is_overdue
        return is_overdue

    def points(self) -> list[Point]:
        """Return the crash points of the instance that would receive another fault, starting at its first record."""
        instance_index, after_request = self._next_fault_after
        if instance_index == len(self.instances):
            return []

        instance = self.instances[instance_index]
        events = instance.events
        polls = [event for event in events if event["event"] == "poll"]
        if polls or any(step.kind == "poll" for step in self._steps):
            # Skip the events before the last poll that preceded the previous fault, or else before the first poll.
            earlier_polls = [event for event in polls if self.traffic.marks[event["mark"]] < after_request]
            first_poll = earlier_polls[-1:] or polls[:1]
            events = list(dropwhile(lambda event: [event] != first_poll, events))

        until_request = (
            self.instances[instance_index + 1].started_after_request
            if instance_index + 1 < len(self.instances)
            else math.inf
        )
        lines = [
            Line(event["file"], event["line"], event["number"], event["has_record"])
            for event in events
            if event["event"] == "line"
        ]
        return [*lines, *self.traffic.points(instance.started_after_request, until_request, after_request)]

    def _note_stuck(self, reason: str, advice: str = "") -> Iterator[None]:
        """Record why the run is stuck, along with the program's offsets, stack and output."""
        current = (self._running_instances() or self.instances)[-1]
        lines = [reason + (", although it was asked to stop" if current.is_stopped else "")]
        lines += [
            f"{name.topic}[{name.partition}] is committed up to offset {offset}, and has {left} more to read"
            for name, offset, left in offsets.positions(self._admin, self._inputs())
            if left
        ]

        ticks = math.ceil(min(self._rules.stall_timeout, self._elapsed_seconds) / TICK)
        if not self._launcher.is_command and current.exit_code is None:
            # The signal makes `faulthandler` dump the stack. Wait for the dump to begin, and one more tick for it to
            # finish.
            current.signal(STACK, group=False)
            yield from takewhile(lambda _: not current.stack(), repeat(None, ticks))
            yield
            lines += ["its stack:", current.stack()]
        if output := current.output():
            lines += ["its output ends with:", output]
        self.stuck_reason = "\n".join(lines) + advice

        # A program that is still polling may simply have skipped a duplicate without committing.
        is_only_instance = self._running_instances() == self.instances[-1:]
        is_polling = is_only_instance and not (current.gets_sigterm or current.is_stopped)
        if self.schedule and is_polling and not (self.traffic.has_transactions or current.has_record):
            current.stop()
            # Wait up to `ticks` ticks for the instance to exit.
            yield from takewhile(lambda _: current.poll() or current.exit_code is None, repeat(None, ticks))
            self.has_stopped_on_request = current.exit_code == 0
