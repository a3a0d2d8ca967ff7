"""Tests for the "auto" format, JSON keys, and format detection in previews."""

import pickle
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import strandline as sl
from strandline.errors import InvalidRecordError


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


@pytest.mark.parametrize(
    ("data", "chosen"),
    [
        ([b'{"a": 1}', None, b' {"b": 2}\n'], "json"),
        ([b'{"a": 1}', b"[1]"], "text"),
        ([b'{"a": 1}', b"{oops"], "text"),
        (["K\u00f6ln\tand\nBonn".encode(), b""], "text"),
        ([b"text", b"\xff"], "binary"),
        ([b"text", b"a\x07"], "binary"),
        ([b"\0\0\0\x7f\x7fan id that the registry lacks"], "binary"),
        ([None], "binary"),
        ([], "binary"),
    ],
)
def test_auto_picks_first_format_that_decodes_all_records(
    topic: sl.Topic, put: Callable[..., None], data: list[bytes | None], chosen: Any
) -> None:
    for payload in data:
        put(payload, key=payload)
    scan = topic.scan(key_format="auto", value_format="auto")
    assert (scan.key_format, scan.value_format) == (chosen, chosen)
    assert scan.to_pyarrow() == topic.scan(key_format=chosen, value_format=chosen).to_pyarrow()
    assert (topic.scan().key_format, topic.scan().value_format) == ("binary", "binary")


@pytest.mark.parametrize("written", ["avro", "protobuf", "json-schema"])
def test_registry_values_are_read_with_auto_or_format_alias(
    cluster: sl.Cluster, topic: sl.Topic, producer: sl.Producer, written: Any
) -> None:
    producer.send_table(topic, [{"id": 7}], value_format=written)
    for name in ("auto", written):
        scan = topic.scan(value_format=name, columns=["id"])
        assert (scan.value_format, scan.to_polars().rows()) == ("schema", [(7,)])
    assert sl.connect(cluster.bootstrap_servers).topic(topic.name).scan(value_format="auto").value_format == "binary"
    [value] = topic.scan().to_pyarrow()["value"].to_pylist()
    producer.send(topic, "plain", key=value).result()
    mixed = topic.scan(key_format="auto", value_format="auto")
    assert (mixed.key_format, mixed.value_format) == ("schema", "binary")


def test_auto_format_mismatch_outside_sample_raises(topic: sl.Topic, put: Callable[..., None]) -> None:
    put(*({"n": n} if n != 700 else "oops" for n in range(3000)))
    scan = topic.scan(value_format="auto")
    with pytest.raises(InvalidRecordError, match=r"offset 700 .* is not json"):
        scan.to_pyarrow()
    assert topic.scan(3000, value_format="auto").columns == scan.columns


def test_json_keys_are_structs_widened_to_fit_all_records(topic: sl.Topic, producer: sl.Producer) -> None:
    keys = [None if n == 1 else {"id": n} if n != 700 else {"id": 0.5, "shop": "a"} for n in range(3000)]
    for key in keys:
        producer.send(topic, "x", key=key)
    producer.flush()
    scan = pickle.loads(pickle.dumps(topic.scan(key_format="auto")))
    assert scan.to_pyarrow()["key"].to_pylist() == [key and {"shop": None, **key} for key in keys]
    producer.send(topic, "x", key="oops").result()
    assert topic.scan(3000, key_format="json", errors="null").to_pyarrow()["key"].to_pylist() == [None]
    with pytest.raises(InvalidRecordError, match="the key of the record at offset 3000"):
        topic.scan(key_format="json").to_pyarrow()


def test_preview_detects_formats_but_data_keeps_default_format(topic: sl.Topic, producer: sl.Producer) -> None:
    producer.send_table(topic, [{"who": "ada", "item": "tea"}], key="who", keep=False, value_format="avro")
    head = topic.head(columns=["key", "value"])
    assert repr(head).splitlines()[::2] == ["key     item", "ada     tea"]
    assert repr(head).endswith('shown with key_format="text", value_format="schema"')
    assert head.to_pyarrow()["key"].to_pylist() == [b"ada"]
    assert "<td>tea</td>" in topic._repr_html_()
    assert "b'ada'" in repr(topic.head(key_format="binary"))


def test_stream_detects_formats_from_existing_records(topic: sl.Topic, put: Callable[..., None]) -> None:
    put({"n": 1}, key="a")
    with topic.stream(key_format="auto", value_format="auto", columns=["key", "n"]) as stream:
        put({"n": 2}, key="b")
        assert next(iter(stream)).to_pylist() == [{"key": "b", "n": 2}]
