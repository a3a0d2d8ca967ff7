"""Runs a pipeline: waits for its inputs, loads its checkpoint, and starts the micro-batch loop."""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING, Any

from strandline._base.arguments import convert
from strandline._base.clock import monotonic
from strandline._jobs.arrivals import Arrivals
from strandline._jobs.description import Description
from strandline._jobs.log import Ownership
from strandline._jobs.origins import lineage_of_topic
from strandline._jobs.status import PipelineStatus
from strandline._jobs.topics import exists, unread_records
from strandline._sql.missing_inputs import first_missing
from strandline.pipeline._context import PipelineContext
from strandline.pipeline._micro_batch import MicroBatchLoop
from strandline.pipeline._query_calls import QueryFailed
from strandline.pipeline._starts import latest
from strandline.pipeline._writer import FORMAT, MicroBatchWriter

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._base.clients import Connected
    from strandline._jobs.watchdog import Obstacle
    from strandline.pipeline._query import Query
    from strandline.pipeline._specs import Spec


def _text_of(query: object) -> str:
    if isinstance(query, str):
        return query
    if isinstance(query, dict):
        return "\n\n".join(f"-- {result}\n{statement}" for result, statement in query.items())
    # Avoid `repr`, because the repr of a callable object could expose its arguments.
    return f"Python function {getattr(query, '__qualname__', type(query).__name__)}"


class Runner(PipelineContext):
    """Runs a pipeline."""

    kind = "pipeline"

    def __init__(
        self,
        spec: Spec,
        query: Query,
        client: Connected,
        until: str | None = None,
        now: Callable[[], float] = monotonic,
        *,
        checks_batching: bool = True,
    ) -> None:
        """Create a runner without sending any requests. `now` returns the current time in seconds."""
        if spec.output is None and isinstance(spec.query, str):
            raise spec.needs_output()

        super().__init__(spec.name, client, until, PipelineStatus(), spec.start)
        if callable(spec.query):
            self.watchdog.descriptions["its query"] = "its Python function"
        self.spec = spec
        self.query = query
        self.checks_batching = checks_batching
        self.now = now
        self.output_topics = spec.named_outputs()
        self._awaits_inputs = until is None

        advice = f"call reset(start=strandline.committed({spec.name!r})) to resume after the rows already read"
        self.ownership = Ownership(
            self, FORMAT, f", so the next run would start over: {advice} (open windows are lost)"
        )

    def describe(self) -> Description:
        """Return the inputs, outputs and query. `table` inputs are read to the end before each call, so have no lag."""
        spec = self.spec
        partitions: dict[str, list[int]] = {table.topic: [] for table in spec.tables.values()}
        whole_topics = set()
        for rows in spec.rows.values():
            if (selected := rows.options.get("partitions")) is None:
                whole_topics.add(rows.topic)
            else:
                numbers = convert.numbers("partitions", selected)
                partitions[rows.topic] = sorted({*partitions.get(rows.topic, ()), *numbers})

        return Description(
            inputs=sorted({*whole_topics, *partitions}),
            outputs=self.output_topics,
            query=_text_of(spec.query),
            partitions={topic: numbers for topic, numbers in partitions.items() if topic not in whole_topics},
            rejected=spec.rejected_topic if spec.may_reject or self.status.rejected else None,
        )

    def missing_input(self) -> Obstacle | None:
        """Return the first input that its upstream job does not provide, if any."""
        names = [tuple(topic.split(".")) for topic in self.describe().inputs]
        # A capture's topics are named CAPTURE.SCHEMA.TABLE.
        return first_missing(self.client, [name for name in names if len(name) > 2 and name[0] != "views"])

    def begin(self, writer: MicroBatchWriter) -> MicroBatchLoop:
        """Load the checkpoint using a new writer, and create the micro-batch loop, which commits immediately."""
        loop = MicroBatchLoop(self, writer, self.ownership.load(writer))
        self.note_id_saved()
        return loop

    def _await_inputs(self) -> None:
        """Wait until all input topics exist.

        With `start="latest"`, a topic created later is read from the beginning.
        """
        spec = self.spec
        tables = [table.topic for table in spec.tables.values() if not spec.may_write(table)]
        needed = [*(rows.topic for rows in spec.rows.values()), *tables]
        missing = [topic for topic in needed if not exists(self.client, topic)]

        if missing and isinstance(spec.start, str) and spec.start == "latest":
            self.origin = latest(spec, self.client, missing)
        self.await_topics(missing)

    def saved_status(self) -> PipelineStatus:
        """Return the lag and the last closed window, according to the checkpoint."""
        state = FORMAT.last(self.job, self.client) or {}
        # "lanes" holds each input's saved partitions.
        windows: dict[str, Any] = state.get("windows", {"closed": None, "lanes": {}})

        lag = 0
        waits_for = None
        for name, rows in self.spec.rows.items():
            if not exists(self.client, rows.topic):
                continue

            lineage = lineage_of_topic(self.client, rows.topic)
            saved = state.get("inputs", {}).get(name, {})
            saved_id = saved.get("id")
            # If the query has never been called, the checkpoint still has its origin and restarts without a reset.
            if not lineage.continues(saved_id) and saved["topic"] == rows.topic and state.get("origin") is None:
                waits_for = lineage.remedy(rows.topic)

            saved_partitions = windows["lanes"].get(name, {}) if lineage.continues(saved_id) else {}
            positions = {
                int(index): lineage.rewound(saved_id, int(index), partition["next"])
                for index, partition in saved_partitions.items()
            }
            start = "earliest" if saved_partitions else self.spec.start
            scan = self.client.topic(rows.topic)._job_scan(start, partitions=rows.options.get("partitions"))
            lag += unread_records(scan, positions)

        closed = None if windows["closed"] is None else windows["closed"] + self.spec.overlap
        return PipelineStatus(lag=lag, closed=closed)._with(waits_for=waits_for)

    def prepare(self) -> None:
        """Fetch the metadata of the state topic."""
        exists(self.client, self.spec.state_topic)

    def attempt(self) -> None:
        """Resume from the checkpoint with a new producer."""
        if self._awaits_inputs:
            self._await_inputs()
            self._awaits_inputs = False

        self.ownership.check()
        try:
            with closing(MicroBatchWriter(self.spec, self.client, self.pause)) as writer:
                loop = self.begin(writer)
                self.note_begun()
                arrivals = Arrivals(self.client, self.pause, self.stopping.future, on_idle=self.note_progress)
                with closing(arrivals):
                    loop.run(arrivals)
        except QueryFailed as failed:
            self.has_query_failed = True
            # Unwrap the query's own exception, keeping its original cause.
            raise failed.args[0] from failed.args[0].__cause__
