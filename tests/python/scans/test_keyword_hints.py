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
        ("stream", "end", "stop_at_end=True"),
        ("stream", "batch_size", "use batch_rows="),
        ("scan", "colour", "Topic.scan() got an unexpected keyword argument 'colour'"),
    ],
)
def test_a_guessed_keyword_gets_a_hint(topic: sl.Topic, method: str, keyword: str, hint: str) -> None:
    with pytest.raises(TypeError, match=re.escape(hint)):
        getattr(topic, method)(**{keyword: "x"})
