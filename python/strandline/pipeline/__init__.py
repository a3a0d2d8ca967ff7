"""Exactly-once stream processing with SQL or DataFrame code; see `Client.pipeline`.

>>> import pyarrow as pa, strandline as sl
>>> with sl.Cluster() as cluster, cluster.producer() as producer:
...     _ = producer.send_table("orders", pa.table({"ts": [1_000, 2_000, 61_000], "amount": [5, 7, 1]}))
...     totals = cluster.pipeline(
...         "totals",
...         "SELECT window_start, sum(amount) AS total FROM orders GROUP BY ALL",
...         inputs={"orders": sl.rows("orders", time="ts")},
...         window="1m",
...         output="totals",
...     )
...     totals.run(until="latest").written
...     cluster.topic("totals").scan(value_format="json").to_pyarrow()["total"].to_pylist()
1
[12]
"""

from __future__ import annotations

import copy
from collections.abc import Mapping
from contextlib import closing
from typing import TYPE_CHECKING, Any, Literal

from strandline._base.arguments import convert
from strandline._base.job_arguments import Rows, Sessions, State, Table
from strandline._base.optional import needs
from strandline._jobs.job import BaseJob
from strandline._jobs.run import Run
from strandline._jobs.status import PipelineStatus
from strandline.pipeline._input_factories import inputs_by_name, is_frame, rows, sessions, state, table
from strandline.pipeline._specs import PipelineError, Spec, millis, windows_of_arguments

if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from zoneinfo import ZoneInfo

    from strandline._strandline import Client, Cluster
    from strandline.pipeline._runner import Runner
    from strandline.typing import (
        Duration,
        FrameKind,
        Input,
        Position,
        Schema,
        Size,
        TopicName,
        ValueFormat,
    )


__all__ = ["Pipeline", "PipelineError", "PipelineStatus", "rows", "sessions", "state", "table"]


class Pipeline(BaseJob[PipelineStatus]):
    """A query that runs on micro-batches of its inputs and writes its results exactly once.

    Create one with `Cluster.pipeline` or `Client.pipeline`. Rejected rows go to the topic `NAME-rejected`.

    Parameters
    ----------
    client : Cluster, Client or None
        The cluster that hosts the topics, or `None` if you only call `apply`.
    name : str
        The job name, also used as its transactional id and consumer group. A run resumes from the
        checkpoint in the topic `NAME-state`.
    query : str, dict of str to str, or callable
        DuckDB SQL, a dict with one statement per output topic or state, or a function. The function takes one parameter
        per input, and returns a DataFrame or a dict of DataFrames keyed by topic. A single input is passed by position,
        and several by name. Use type annotations to choose polars, pandas or pyarrow inputs. A parameter or table
        named `windows` receives `window_start` and `window_end` for every window in the call, including empty ones.
    inputs : str, list, or dict of str to rows, table, state or DataFrame
        The query's inputs. A topic name or `Topic` is shorthand for `rows`. Unless you pass a dict, each input is named
        after its topic. A DataFrame is passed in full to every call.
    output : str or Topic, optional
        The output topic, which is created if necessary.
    key : str, list of str, or dict, optional
        The columns that form the record key. Use a dict to set them per topic.
    keep_key : bool, default True
        Whether the key columns also appear in the value.
    tombstones : str or dict of str to str, optional
        A boolean column that marks deletions: a row with `True` deletes its key. Use a dict to set the column per
        result.
    timestamp : str or dict of str to str, optional
        The result column to use as the record timestamp, such as "window_start". The column stays in the value. Use a
        dict to set it per topic. By default, records are timestamped when they are written.
    value_format : {"json", "json-schema", "avro", "protobuf", "plain-avro", "plain-protobuf"}, optional
        The output encoding. Without `output_schema`, the default is "json".
    output_schema : Schema or dict of str to Schema, optional
        The schema of the output values, or a dict of schemas by topic. By default, types are inferred.
    window : float, str, timedelta or sessions, optional
        The length of tumbling windows, such as "5m", "1mo" or "1y". Without a window, the query runs on each batch of
        new rows.
    every : float, str or timedelta, optional
        How often a new hopping window starts. The query receives a row once per window that contains it.
    zone : str or ZoneInfo, optional
        The time zone for windows of days, weeks (starting on Monday) or months, such as "Europe/Berlin".
    lateness : float, str or timedelta, optional
        How far out of order the rows within a partition may be. Later rows go to the topic `NAME-rejected`. A
        continuous run with a window requires it. Without it, a run with `until` accepts rows in any order, and raises
        if a row belongs to a window that an earlier run has closed.
    idle : float, str, timedelta or None, default "30s"
        How long to wait for a partition that has no new records before closing windows without it.
    start : position, optional
        Where to start if there is no checkpoint. Records before this position are skipped, even if they arrive after
        the run starts. When windows use record timestamps, a start time is rounded down to a window boundary. By
        default, a new pipeline starts at the earliest records, and raises if an output topic already contains records.
    batch_rows : int, default 250000
        The maximum number of rows per micro-batch.
    memory : int or str, default "2GiB"
        The memory limit for rows in open windows. Without `lateness`, that includes every row that a run reads. A
        micro-batch is limited to an eighth of it, between 1 and 64 MiB.
    """

    _kind = "pipeline"
    # Whether runs apply the batching check.
    _checks_batching = True

    def __init__(
        self,
        client: Cluster | Client | None,
        name: str,
        query: str | Mapping[str, str] | Callable[..., Any],
        *,
        inputs: Mapping[str, Input] | Input | list[Input] | tuple[Input, ...],
        output: TopicName | None = None,
        key: str | list[str] | Mapping[str, str | list[str]] | None = None,
        keep_key: bool = True,
        tombstones: str | Mapping[str, str] | None = None,
        timestamp: str | Mapping[str, str] | None = None,
        value_format: ValueFormat | None = None,
        output_schema: Schema | Mapping[str, Schema] | None = None,
        window: Duration | Sessions | None = None,
        every: Duration | None = None,
        zone: str | ZoneInfo | None = None,
        lateness: Duration | None = None,
        idle: Duration | None = "30s",
        start: Position | None = None,
        batch_rows: int = 250_000,
        memory: Size = 2 << 30,
    ) -> None:
        """Validate the arguments without sending a request."""
        needs("pyarrow", "a pipeline", refuses_older=True)
        from strandline.pipeline._frames import to_table
        from strandline.pipeline._query import Query

        sources = inputs_by_name(inputs)
        has_previous = any(isinstance(source, Rows) and source.previous for source in sources.values())
        self._spec = Spec(
            name=name,
            query=dict(query) if isinstance(query, Mapping) else query,
            rows={name: source for name, source in sources.items() if isinstance(source, Rows)},
            tables={name: source for name, source in sources.items() if isinstance(source, Table)},
            states={name: source for name, source in sources.items() if isinstance(source, State)},
            frames={name: to_table(source, f"input {name!r}") for name, source in sources.items() if is_frame(source)},
            tombstones=tombstones,
            timestamp=dict(timestamp) if isinstance(timestamp, Mapping) else timestamp,
            output=None if output is None else convert.topic("output", output),
            key=key,
            keep_key=keep_key,
            value_format=value_format,
            output_schema=output_schema,
            **windows_of_arguments(window, every, zone, has_previous=has_previous),
            lateness=0 if lateness is None else millis("lateness", lateness),
            accepts_any_order=(window is not None or has_previous) and lateness is None,
            idle=None if idle is None else millis("idle", idle),
            start="earliest" if start is None else start,
            has_explicit_start=start is not None,
            batch_rows=int(batch_rows),
            memory=convert.size("memory", memory),
        )

        super().__init__(client, name)
        # Each run creates its own `Query`, because a DuckDB connection is not thread-safe.
        self._query: Callable[[], Query] = lambda: Query(self._spec)
        # This checks the query against the inputs.
        self._query()

    def _new_runner(self, until: str | None) -> Runner:
        from strandline.pipeline._runner import Runner

        return Runner(self._spec, self._query(), self._client, until, checks_batching=self._checks_batching)

    def _check_continuous_run(self) -> None:
        if self._spec.accepts_any_order:
            raise self._spec.needs_lateness()

    def _with_check(self, check: bool) -> Pipeline:
        pipeline = copy.copy(self)
        pipeline._checks_batching = check
        return pipeline

    def _reads(self) -> set[str]:
        return {source.topic for source in self._spec.sources.values()}

    def _writes(self, topic: str) -> bool:
        return topic in self._spec.named_outputs()

    def _create_outputs(self, topics: Collection[str]) -> None:
        from strandline.pipeline._writer import MicroBatchWriter

        for output in (name for name in self._spec.named_outputs() if name in topics):
            with closing(MicroBatchWriter(self._spec, self._client)) as writer:
                writer.create(output)

    def preview(
        self,
        start: Position = "earliest",
        end: Position = "latest",
        *,
        frame: FrameKind | None = None,
        check: bool = True,
    ) -> Any:
        """Compute the results for a range of records, including open windows, without writing anything.

        Warns if rows would be rejected.

        Parameters
        ----------
        start : position, default "earliest"
            The first offset or time to read.
        end : position, default "latest"
            The offset or time at which to stop, exclusive.
        frame : {"polars", "pandas", "pyarrow"}, optional
            The result type. The default is the function's input type. SQL queries use the first listed library that is
            installed.
        check : bool, default True
            Also run the query on smaller batches, and compare the results.

        Returns
        -------
        DataFrame, or dict of str to DataFrame
            The result, or a dict if there are several. Each `state` input starts empty, and its final rows are included
            in the results.

        Raises
        ------
        PipelineError
            If the result depends on the batching, as with a `GROUP BY` that omits `window_start`.
        """
        from strandline.pipeline import _preview as preview

        inputs = preview.inputs_from_topics(self._spec, self._client, start, end)
        return preview.as_frames(self._query(), inputs, frame, check)

    def apply(self, frames: Mapping[str, Any], *, frame: FrameKind | None = None, check: bool = True) -> Any:
        """Compute the results for DataFrames instead of topics. This needs no cluster, so it suits unit tests.

        Parameters
        ----------
        frames : dict of str to DataFrame
            One DataFrame per topic input, treated as a single partition. The input's `columns` and `schema` options
            still apply. Record columns such as `timestamp` exist only if the DataFrame contains them.
        frame : {"polars", "pandas", "pyarrow"}, optional
            The result type. The default is the function's input type. SQL queries use the first listed library that is
            installed.
        check : bool, default True
            Also run the query on smaller batches, and compare the results.

        Returns
        -------
        DataFrame, or dict of str to DataFrame
            The result, or a dict if there are several. Each `state` input starts empty, and its final rows are included
            in the results.

        Raises
        ------
        PipelineError
            If the result depends on the batching, as with a `GROUP BY` that omits `window_start`.

        Examples
        --------
        >>> import pyarrow as pa, strandline as sl
        >>> large = sl.Pipeline(None, "large", "FROM orders WHERE amount > 5", inputs={"orders": "o"}, output="large")
        >>> large.apply({"orders": pa.table({"amount": [5, 7]})}, frame="pyarrow").to_pydict()
        {'amount': [7]}
        """
        from strandline.pipeline import _preview as preview

        return preview.as_frames(self._query(), preview.inputs_from_frames(self._spec, frames), frame, check)

    def run(self, until: Literal["latest", "end"] | None = None, *, check: bool = True) -> PipelineStatus:
        """Run the pipeline in the calling thread until Ctrl-C, taking over from any process already running it.

        Parameters
        ----------
        until : {"latest", "end"}, optional
            Return once all existing records are read. "latest" leaves windows open for the next run. "end" closes them,
            so rows that arrive for them afterwards are late. Without `until`, the pipeline waits for missing inputs.
        check : bool, default True
            Repeat the first calls of a new query on smaller batches, and raise if the results differ. Pass `False` for
            a query that is expensive or random, such as a sampling model.

        Returns
        -------
        PipelineStatus
            The row counts, the `lag`, and the end of the last closed window.

        Raises
        ------
        PipelineError
            If another process takes over, or the checkpoint cannot be resumed. Without `lateness`, a windowed pipeline
            also raises if `until` is omitted, or if it cannot count a row.
        """
        return BaseJob.run(self._with_check(check), until)

    def start(self, *, check: bool = True) -> Run[PipelineStatus]:
        """Run the pipeline in a background thread, replacing an earlier run in this process.

        This returns once the start position is fixed, so ``start="latest"`` includes every record sent afterwards.

        Parameters
        ----------
        check : bool, default True
            Repeat the first calls of a new query on smaller batches, and raise if the results differ. Pass `False` for
            a query that is expensive or random, such as a sampling model.

        Returns
        -------
        Run
            A handle to monitor and stop the pipeline. It is a context manager, and displays live progress in notebooks.
        """
        return BaseJob.start(self._with_check(check))

    def reset(self, start: Position | None = None, *, clear: bool = False) -> None:
        """Stop the pipeline wherever it runs, discard its checkpoint, and clear its `state` inputs.

        Unless you pass `clear=True`, existing output remains, so reprocessing writes duplicate results. This method
        warns only if a pipeline reads that output and could count rows twice.

        Parameters
        ----------
        start : position, optional
            The offset or time at which the next run starts. The default is the pipeline's `start`.
        clear : bool, default False
            Also delete every record in the output topics, including those from other producers. A warning names each
            topic that may have had such records. If the cluster's topic policy prevents the deletion for a compacted
            topic, each key gets a tombstone instead.

        Raises
        ------
        PipelineError
            If the name belongs to another kind of job.
        """
        from strandline.pipeline._reset import reset

        self._stop_earlier_run()
        reset(self._spec, self._client, start, clear=clear)

    def __repr__(self) -> str:
        """Show the name, the inputs and the output."""
        topics = dict.fromkeys(source.topic for source in self._spec.sources.values())
        return f"<Pipeline {self.name!r}: {', '.join(topics)} to {self._spec.output or 'the topics of its results'}>"
