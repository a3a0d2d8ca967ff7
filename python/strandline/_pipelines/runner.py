"""The run of a pipeline: it waits for its inputs, loads its state, and takes steps."""

from __future__ import annotations

import time
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any

from strandline import errors
from strandline._clock import monotonic
from strandline._pipelines.job import RETRY, BaseRunner
from strandline._pipelines.specs import PipelineError
from strandline._pipelines.starts import latest
from strandline._pipelines.steps import QueryFailed, Steps
from strandline._pipelines.store import Store, last_state, state_topic_id
from strandline._pipelines.topics import exists

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._pipelines.lanes import Key
    from strandline._pipelines.query import Query
    from strandline._pipelines.specs import Spec


class Runner(BaseRunner):
    """Runs a pipeline."""

    kind = "pipeline"

    def __init__(
        self, spec: Spec, query: Query, client: Any, until: str | None = None, now: Callable[[], float] = monotonic
    ) -> None:
        """Create it; sends no request yet. `now` returns the seconds of the wall clock."""
        if spec.output is None and isinstance(spec.query, str):
            raise spec.needs_output()
        super().__init__(spec.name, client, until)
        self.spec, self.query, self.now = spec, query, now
        # The start, if it was fixed before all inputs existed.
        self.origin: dict[str, Any] | None = None
        # The offsets at which a run with `until` ends.
        self.targets: dict[Key, int] | None = None
        self._state_id: str | None = None
        self._awaits_inputs = until is None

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
        self.check_owner((state or {}).get("run"))
        steps = Steps(self, store, state)
        self.has_saved_id()
        return steps

    def _await_inputs(self) -> None:
        """Wait until the topics of the inputs exist. All records of a topic that is created later are new."""
        spec = self.spec
        tables = [table.topic for table in spec.tables.values() if not spec.may_write(table)]
        missing = [it for it in [*(rows.topic for rows in spec.rows.values()), *tables] if not exists(self.client, it)]
        if missing and isinstance(spec.start, str) and spec.start == "latest":
            self.origin = latest(spec, self.client, missing)
        while missing:
            self.log_once(f"topic {missing[0]}", f"waits for topic {missing[0]}, which does not exist")
            self.report(waits_for=f"topic {missing[0]}, which does not exist")
            self.begun.set()
            self.pause(RETRY)
            try:
                missing = [topic for topic in missing if not exists(self.client, topic)]
            except errors.KafkaError as error:
                if not error.retriable:
                    raise
        self.report(waits_for=None)

    def prepare(self) -> None:
        """Ask the brokers for the topic with the state."""
        exists(self.client, self.spec.state_topic)

    def attempt(self) -> None:
        """Continue from the state with a new producer."""
        if self._awaits_inputs:
            self._await_inputs()
            self._awaits_inputs = False
        if self.has_loaded_state:
            self.check_state_topic()
            # A new producer would fence the process that has replaced this one.
            self.check_owner((last_state(self.spec, self.client) or {}).get("run"))
        try:
            with closing(Store(self.spec, self.client, self.pause)) as store:
                steps = self.begin(store)
                self.has_begun()
                while (seconds := steps.take()) is not None:
                    self.pause(seconds)
                    store.heartbeat()
        except QueryFailed as failed:
            self.has_query_failed = True
            raise failed.args[0] from failed.args[0].__cause__
