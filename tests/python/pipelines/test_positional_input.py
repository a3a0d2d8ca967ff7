"""A pipeline passes its only input by position."""

from typing import Any

import polars as pl
import pytest

import strandline as sl


def score(df: pl.DataFrame, /, factor: int = 2) -> pl.DataFrame:
    return df.select(score=pl.col("id") * factor)


def test_the_parameter_can_have_any_name(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:
        producer.send(topic, {"id": 4})
    output = f"{topic.name}-scored"
    cluster.pipeline(f"{topic.name}-scores", score, inputs=topic.name, output=output).run(until="latest")
    assert cluster.topic(output).to_pyarrow(columns=["score"]).to_pylist() == [{"score": 8}]


def test_a_named_parameter_still_receives_its_input() -> None:
    def scale(factor: int = 2, events: Any = None) -> Any:
        assert factor == 2
        return events

    pipeline = sl.Pipeline(None, "scale", scale, inputs="events")
    assert len(pipeline.apply({"events": pl.DataFrame({"id": [4]})})) == 1


def test_several_inputs_need_names() -> None:
    with pytest.raises(TypeError, match="pass inputs="):
        sl.Pipeline(None, "join", lambda left, right: left, inputs=["trip-events", "zones"])
