"""DataFrames as pipeline inputs."""

from typing import Any

import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from support.pipelines import send, written

JOIN = "SELECT ts, name FROM events JOIN names USING (ts)"


def joined(events: pl.DataFrame, names: pl.DataFrame) -> pl.DataFrame:
    return events.join(names, on="ts").select("ts", "name")


@pytest.mark.parametrize(("query", "frame"), [(JOIN, pd.DataFrame), (JOIN, pa.table), (joined, pl.DataFrame)])
def test_every_call_receives_the_whole_dataframe(query: Any, frame: Any) -> None:
    inputs = {"events": sl.rows("in"), "names": frame({"ts": [1, 2], "name": ["one", "two"]})}
    with sl.Cluster() as cluster:
        pipeline = cluster.pipeline("p", query, inputs=inputs, output="out")
        for times in ([1, 3], [2]):
            send(cluster, times)
            pipeline.run(until="latest")
        assert written(cluster, column="name") == ["one", "two"]
        assert pipeline.preview(frame="pyarrow").num_rows == 2
    assert pipeline.apply({"events": pa.table({"ts": [2]})}, frame="pyarrow")["name"].to_pylist() == ["two"]


def test_dataframe_input_requires_a_name() -> None:
    with pytest.raises(TypeError, match="an unnamed state or DataFrame"):
        sl.Pipeline(None, "p", JOIN, inputs=["in", pa.table({"ts": [1]})])
