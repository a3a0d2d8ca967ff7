"""The loop of a pipeline: it takes steps, and continues from its state after a failure that may pass."""

from __future__ import annotations

import logging
import threading
import time
import uuid
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any

from strandline import errors
from strandline._pipelines.specs import PipelineError, PipelineStatus
from strandline._pipelines.starts import latest
from strandline._pipelines.steps import QueryFailed, Steps
from strandline._pipelines.store import OF_PRODUCER, Store, last_state, state_topic_id
from strandline._pipelines.topics import exists

if TYPE_CHECKING:
    from collections.abc import Callable

    import pyarrow as pa

    from strandline._pipelines.lanes import Key
    from strandline._pipelines.query import Query
    from strandline._pipelines.specs import Spec

LOG = logging.getLogger("strandline")
# The pause after a failure, in seconds.
RETRY = 0.5


class _Stopped(Exception):
    """Ends a wait of a pipeline that was stopped."""


class Runner:
    """Runs a pipeline. Other threads may read `status` and `newest`, and set `stopping`."""

    def __init__(
        self, spec: Spec, query: Query, client: Any, until: str | None = None, now: Callable[[], float] = time.monotonic
    ) -> None:
        """Create it; sends no request yet. `now` returns the seconds of the wall clock."""
        if spec.output is None and spec.sql is not None:
            raise spec.needs_output()
        self.spec, self.query, self.client, self.until, self.now = spec, query, client, until, now
        self.status = PipelineStatus()
        # Saved in the state, so that a run can see that another one has taken over.
        self.id = uuid.uuid4().hex[:12]
        self.newest: pa.Table | None = None
        self.stopping = threading.Event()
        # Set once the start is fixed: each record that is sent afterwards is read.
        self.begun = threading.Event()
        self.has_query_failed = False
        # The start, if it was fixed before all inputs existed.
        self.origin: dict[str, Any] | None = None
        # The offsets at which a run with `until` ends.
        self.targets: dict[Key, int] | None = None
        self._state_id: str | None = None
        # This run, and the one whose state it has continued; `None` until it has loaded that state.
        self._known_runs: set[str | None] | None = None
        self._logged: set[str] = set()

    def pause(self, seconds: float) -> None:
        """Wait, unless the pipeline is stopped."""
        if self.stopping.wait(seconds):
            raise _Stopped

    def report(self, **counts: Any) -> None:
        """Replace some counts of the status."""
        status = PipelineStatus(*(counts.pop(name, value) for name, value in self.status._asdict().items()))
        vars(status).update(vars(self.status), **counts)
        self.status = status

    def log_once(self, kind: str, sentence: str) -> None:
        """Log what the pipeline does, unless this run has logged something of this kind."""
        if kind not in self._logged:
            self._logged.add(kind)
            LOG.warning("pipeline %r %s", self.spec.name, sentence)

    def check_state_topic(self) -> None:
        """Stop if the topic with the state was deleted, because the next run would write everything again."""
        # A broker that has just started may not know the topic yet.
        for delay in (0, RETRY):
            time.sleep(delay)
            with suppress(errors.UnknownTopicOrPartitionError):
                if state_topic_id(self.spec, self.client) == self._state_id:
                    return
                break
        name, topic = self.spec.name, self.spec.state_topic
        raise PipelineError(
            f"pipeline {name!r} has stopped, because its topic {topic} was deleted, so the next run would begin again: "
            f"reset(start=strandline.committed({name!r})) continues after the rows that were read, without open windows"
        )

    def begin(self, store: Store) -> Steps:
        """Load the state with a new producer, and commit the start of its steps."""
        self._state_id, state = state_topic_id(self.spec, self.client), store.load()
        if self._known_runs is None:
            self._known_runs = {self.id, (state or {}).get("run")}
        self._check_owner(state)
        steps = Steps(self, store, state)
        # From here on a state without a run is that of a reset.
        self._known_runs.discard(None)
        return steps

    def _check_owner(self, state: dict[str, Any] | None) -> None:
        """Stop if another run or a reset has written the state. An error of the producer cannot show that."""
        if self._known_runs is not None and (state or {}).get("run") not in self._known_runs:
            raise PipelineError(f"pipeline {self.spec.name!r} was started or reset elsewhere, so this one has stopped")

    def _await_inputs(self) -> None:
        """Wait until the topics of the inputs exist. All records of a topic that is created later are new."""
        spec = self.spec
        tables = [table.topic for table in spec.tables.values() if not spec.may_write(table)]
        missing = [it for it in [*(rows.topic for rows in spec.rows.values()), *tables] if not exists(self.client, it)]
        if missing and isinstance(spec.start, str) and spec.start == "latest":
            self.origin = latest(spec, self.client, missing)
        while missing:
            self.log_once(f"topic {missing[0]}", f"waits for topic {missing[0]}, which does not exist")
            self.begun.set()
            self.pause(RETRY)
            try:
                missing = [topic for topic in missing if not exists(self.client, topic)]
            except errors.KafkaError as error:
                if not error.retriable:
                    raise

    def run(self) -> PipelineStatus:
        """Run until it is stopped, or has caught up. After a failure that may pass it continues from its state."""
        # Only this first request may fail for good by a timeout, because the address may be wrong.
        exists(self.client, self.spec.state_topic)
        has_started, awaits_inputs = False, self.until is None
        with suppress(_Stopped):
            while True:
                try:
                    if awaits_inputs:
                        self._await_inputs()
                        awaits_inputs = False
                    if self._known_runs is not None:
                        self.check_state_topic()
                        # A new producer would fence the process that has replaced this one.
                        self._check_owner(last_state(self.spec, self.client))
                    with closing(Store(self.spec, self.client, self.pause)) as store:
                        steps = self.begin(store)
                        has_started = True
                        self.begun.set()
                        while (seconds := steps.take()) is not None:
                            self.pause(seconds)
                            store.heartbeat()
                    break
                except QueryFailed as failed:
                    self.has_query_failed = True
                    raise failed.args[0] from failed.args[0].__cause__
                except errors.KafkaError as error:
                    # The run that this one replaces may have fenced it, before it could see the new state.
                    if not isinstance(error, OF_PRODUCER) and not error.retriable:
                        raise
                    if isinstance(error, errors.UnknownTopicOrPartitionError):
                        if not has_started:
                            raise
                        has_started = False
                    LOG.warning("pipeline %r tries to continue from its last step: %s", self.spec.name, error)
                    self.pause(RETRY)
        return self.status
