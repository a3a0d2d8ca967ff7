"""Tests that an unknown keyword argument to `scan` or `stream` produces a hint about the correct usage."""

import re

import pytest

import strandline as sl


@pytest.mark.parametrize(
    ("method", "keyword", "hint"),
    [
        ("scan", "group_id", "sl.committed('x')"),
        ("to_pandas", "group_id", "sl.committed('x')"),
        ("scan", "max_rows", "use limit="),
        ("scan", "since", "use start="),
        ("stream", "until", "use end="),
        ("scan", "value", "use value_format='x'"),
        ("stream", "batch_size", "use batch_rows="),
        ("scan", "colour", "Topic.scan() got an unexpected keyword argument 'colour'"),
    ],
)
def test_a_guessed_keyword_gets_a_hint(topic: sl.Topic, method: str, keyword: str, hint: str) -> None:
    with pytest.raises(TypeError, match=re.escape(hint)):
        getattr(topic, method)(**{keyword: "x"})


def test_a_partition_count_is_not_mistaken_for_a_config(cluster: sl.Cluster) -> None:
    with pytest.raises(TypeError, match="use num_partitions=3"):
        cluster.create_topic("guessed", partitions=3)
