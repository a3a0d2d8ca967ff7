"""One run of a view: it claims the view's name, resolves the query, and retries after transient errors."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing, contextmanager, suppress
from functools import cached_property
from typing import TYPE_CHECKING

import duckdb

from strandline import errors
from strandline._jobs import topics
from strandline._jobs.arrivals import Arrivals
from strandline._jobs.description import Description
from strandline._jobs.log import Ownership, StateLog, longest_transaction
from strandline._sql import names, view_tables as stored
from strandline._sql.missing_inputs import first_missing
from strandline._sql.tables import NotReady
from strandline.scan import Scan
from strandline.view._context import ViewContext
from strandline.view._display import ResultDisplay
from strandline.view._live_query import LiveQuery
from strandline.view._micro_batch import MicroBatchLoop
from strandline.view._output import ResultTopic
from strandline.view._ownership import may_overwrite
from strandline.view._status import ViewStatus

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.clients import Connected
    from strandline._base.partitions import Partition
    from strandline._jobs.watchdog import Obstacle
    from strandline._sql.syntax import Name
    from strandline._sql.view_tables import ViewState
    from strandline.view._specs import ViewSpec


class ViewRunner(ViewContext):
    """Runs a view."""

    kind = "view"

    def __init__(self, spec: ViewSpec, client: Connected, until: str | None) -> None:
        """Create the run without sending a request."""
        super().__init__(spec.name, client, until, ViewStatus(), spec.query.start)
        self.spec = spec
        self.ownership = Ownership(self, stored.FORMAT, ": the next run recreates it")
        self.display = ResultDisplay(client, spec.name)
        self._query: LiveQuery | None = None
        # The input topics (`None` until first needed), and the partitions of any topic that a scan restricts.
        self._inputs: list[str] | None = None
        self._partitions: dict[str, list[int]] = {}

    def describe(self) -> Description:
        """Return the inputs, the output, the query and the refresh mode."""
        query = self.spec.query
        if self._inputs is None:
            self._inputs = sorted(names.possible_topics(query.text, query.tables))

        status = self.status
        details = {} if status.mode is None else {"refresh": status.mode, "refresh_reason": str(status.mode_reason)}
        params = query.params.values() if isinstance(query.params, Mapping) else query.params or ()
        secrets = [value for value in params if isinstance(value, str)]
        return Description(self._inputs, [self.name], query.text, self._partitions, details=details, secrets=secrets)

    def missing_input(self) -> Obstacle | None:
        """Return an input that its upstream job does not provide, if there is one."""
        inputs = [tuple(topic.split(".")) for topic in self.describe().inputs]
        if (obstacle := first_missing(self.client, inputs)) is not None or self.status.waits_for is None:
            return obstacle
        # Once the query has been resolved, its qualified names are known to be tables.
        tables = [name for name in self._table_names if name[0].lower() != "latest"]
        return first_missing(self.client, tables, are_tables=self._query is not None)

    @cached_property
    def _table_names(self) -> list[Name]:
        return names.table_names(self.spec.query.text)

    def _note_inputs(self, query: LiveQuery) -> None:
        """Record the resolved inputs. Topics in other clusters do not count toward the published lag."""
        sources = [query_input.source for query_input in query.inputs.values()]
        sources = [source for source in sources if source.topic.name in query.known_topics]

        unrestricted = {source.topic.name for source in sources if not source.partitions}
        partitions: dict[str, set[int]] = {}
        for source in sources:
            if source.topic.name not in unrestricted:
                partitions.setdefault(source.topic.name, set()).update(source.partitions or ())

        self._partitions = {topic: sorted(numbers) for topic, numbers in partitions.items()}
        self._inputs = sorted({source.topic.name for source in sources})

    def prepare(self) -> None:
        """Reject the name of another job, or of a topic whose records the view would delete."""
        state = stored.FORMAT.last(self.job, self.client) or {}
        if not may_overwrite(self.client, self.name, state.get("id")):
            problem = f"topic {self.name} has records that no view has written, and {self.title} would delete them"
            raise errors.JobError(f"{problem}: give the view another name, or delete the topic if you do not need it")

    def saved_status(self) -> ViewStatus:
        """Return the lag and the refresh mode of the last checkpoint."""
        state = stored.FORMAT.last(self.job, self.client) or {}
        status = ViewStatus()._with(mode=state.get("mode"), mode_reason=state.get("mode_reason"))
        try:
            with self._raising_job_errors(), closing(LiveQuery(self.client, self.spec.query, [], self.pause)) as query:
                return status._with(lag=_lag(query, state))
        except (errors.UnknownTopicOrPartitionError, NotReady) as error:
            return status._with(waits_for=f"an input: {error}")

    def reset(self, *, clear: bool) -> None:
        """Fence any other run, and commit a checkpoint without an owner or input positions."""
        self.prepare()
        if not topics.exists(self.client, self.name):
            return
        if not clear and stored.FORMAT.last(self.job, self.client) is None:
            # There is nothing to reset, and writing a checkpoint would claim the topic.
            return

        timeout = longest_transaction(self.client)
        with closing(StateLog(self.job, self.client, stored.FORMAT, transaction_timeout_ms=timeout)) as log:
            state = log.load() or {}
            state.pop("run", None)
            state.pop("offsets", None)
            state.pop("input_types", None)
            if clear:
                output = ResultTopic(self.spec, log)
                output.delete(output.kept_result.rows()["key"])
                state.update(output.location())
            log.commit(state, {})
            log.settle_all()

    def interrupt(self) -> None:
        """Cancel the running query."""
        if (query := self._query) is not None:
            with suppress(duckdb.Error):
                query.interrupt()

    @contextmanager
    def _raising_job_errors(self) -> Iterator[None]:
        """Convert the errors that `sql` would raise to a `JobError` with the same message."""
        try:
            yield
        except (duckdb.Error, errors.InvalidRecordError, TypeError, ValueError) as error:
            # The statement may have been interrupted by `stop`.
            self.pause(0)
            raise errors.JobError(f"{self.title} failed: {error}") from error

    def is_retriable(self, error: Exception) -> bool:
        """Return whether the error may be transient, such as records being deleted while they were read."""
        return isinstance(error, errors.OffsetOutOfRangeError) or super().is_retriable(error)

    def attempt(self) -> None:
        """Load the inputs and the result with a new producer, and start refreshing."""
        self.ownership.check()
        with self._raising_job_errors(), closing(self._resolved_query()) as query:
            # Another application may have written to the result topic while the view waited for its inputs.
            self.prepare()
            self._query = query
            self._note_inputs(query)

            inputs = [table.source.topic.name for table in query.inputs.values()]
            if self.name in inputs:
                raise ValueError(f"its query reads topic {self.name}, which stores its own result: rename the view")

            timeout_ms = longest_transaction(self.client)
            with self.ownership.new_log(inputs, transaction_timeout_ms=timeout_ms) as log:
                arrivals = Arrivals(self.client, self.pause, self.stopping.future, on_idle=self.note_progress)
                with closing(arrivals):
                    MicroBatchLoop(self, log, query).run(arrivals)

    def _resolved_query(self) -> LiveQuery:
        """Return the query, once all its tables exist."""
        while True:
            try:
                return LiveQuery(self.client, self.spec.query, self.spec.by, self.pause)
            except (errors.UnknownTopicOrPartitionError, NotReady) as error:
                if self.until is not None:
                    raise errors.JobError(f"{self.title} cannot run: {error}") from error
                self.wait_for(f"an input: {error}")


def _lag(query: LiveQuery, state: ViewState) -> int:
    """Return the number of input records after a checkpoint. A record that several inputs read counts once."""
    lags: dict[Partition, int] = {}
    for table in query.inputs.values():
        topic = table.source.topic.name
        saved = state.get("offsets", {}).get(topic, {})
        log, _ = table.source.since_start(table.source.log())
        for partition, first, end in log.ranges:
            records = Scan(log.within([(partition, first, end)]))
            unread = topics.unread_records(records, {partition: saved.get(str(partition), first)})
            lags[topic, partition] = max(unread, lags.get((topic, partition), 0))
    return sum(lags.values())
