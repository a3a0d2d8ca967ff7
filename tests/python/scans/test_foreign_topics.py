"""Topics that other tools wrote: headers as columns, JSON lists, Connect envelopes and clashing field names."""

import json
import pickle
import subprocess
from collections.abc import Iterator
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import strandline as sl
from support.brokers import strandline_binary

HEADERS: list[list[tuple[str, bytes | None]]] = [
    [("id", b"first"), ("other", b"\xff"), ("id", b"last")],
    [("ID", b"upper")],
    [("id", b"first"), ("id", None)],
    [("id", b"")],
]
LAST_IDS = ["last", None, None, ""]
LISTS = ['{"n": 1}\n{"n": 2}\n', '[{"n": 3}, {"n": 4}]', '{"n": 5}', "[]", None]
OBJECTS = [[{"n": 1}, {"n": 2}], [{"n": 3}, {"n": 4}], [{"n": 5}], [], None]


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(offsets_topic_num_partitions=1, transaction_state_log_num_partitions=1) as cluster:
        yield cluster


def filled(cluster: sl.Cluster, values: list[Any], **options: Any) -> sl.Topic:
    """Send values to the topic `t`."""
    with cluster.producer() as producer:
        for value in values:
            producer.send("t", value, partition=0, **options)
    return cluster.topic("t")


@pytest.fixture
def events(cluster: sl.Cluster) -> sl.Topic:
    """A topic with one JSON record for each entry of `HEADERS`."""
    for number, headers in enumerate(HEADERS):
        filled(cluster, [{"n": number}], headers=headers)
    return cluster.topic("t")


def test_last_header_wins_and_a_missing_header_is_null(events: sl.Topic) -> None:
    columns = {"id": "header:id", "raw": "header_bytes:other", "n": "n"}
    expected = {"id": LAST_IDS, "raw": [b"\xff", None, None, None], "n": [0, 1, 2, 3]}

    scan = events.scan(columns=columns, headers=False)
    assert scan.to_pyarrow().to_pydict() == expected
    assert pickle.loads(pickle.dumps(scan)).to_pyarrow().to_pydict() == expected
    with events.stream("earliest", columns=columns, stop_at_end=True) as stream:
        assert pa.Table.from_batches(stream).to_pydict() == expected


def test_header_column_leaves_values_undecoded(events: sl.Topic) -> None:
    assert events.to_polars(columns=["header:id", "value"]).row(0) == ("last", b'{"n":0}')


def test_stream_of_an_empty_topic_keeps_its_header_column(cluster: sl.Cluster) -> None:
    with cluster.create_topic("t").stream(columns=["header:id", "n"], value_format="json") as stream:
        filled(cluster, [{"n": 1}], headers={"id": "a"})
        assert next(iter(stream)).to_pylist() == [{"header:id": "a", "n": 1}]


def test_queries_and_views_select_headers(cluster: sl.Cluster, events: sl.Topic) -> None:
    assert cluster.sql('SELECT "header:id" FROM t ORDER BY n').fetchall() == [(text,) for text in LAST_IDS]
    assert cluster.sql('SELECT n FROM t WHERE t."header:ID" IS NOT NULL').fetchall() == [(1,)]
    assert cluster.sql('SELECT max("header_bytes:other") FROM t').fetchall() == [(b"\xff",)]

    cluster.view("ids", 'SELECT count("header:id") AS ids FROM t').run(until="latest")
    assert cluster.sql("SELECT ids FROM views.ids").fetchall() == [(2,)]


def test_query_selects_headers_of_a_given_scan(cluster: sl.Cluster, events: sl.Topic) -> None:
    scan = events.scan(value_format="json", columns=["n"])
    expected = [(text,) for text in LAST_IDS]

    assert cluster.sql('SELECT "header:id" FROM s ORDER BY n', s=scan).fetchall() == expected
    joined = 'SELECT given."header:id" FROM s AS given JOIN t USING (n) ORDER BY n'
    assert cluster.sql(joined, s=scan).fetchall() == expected


def test_unqualified_header_belongs_to_the_table_that_has_it(cluster: sl.Cluster, events: sl.Topic) -> None:
    scan = events.scan(value_format="json", columns=["n"])
    with_header = events.scan(value_format="json", columns=["n", "header:id"])
    query = 'SELECT "header:id" FROM s JOIN t USING (n) ORDER BY n'
    expected = [(text,) for text in LAST_IDS]

    assert cluster.sql(query, s=scan).fetchall() == expected
    for table in (with_header, with_header.to_pyarrow(), with_header.to_pandas(), with_header.to_polars()):
        assert cluster.sql(query, s=scan, t=table).fetchall() == expected


def test_missing_header_column_gets_its_own_hint(cluster: sl.Cluster, events: sl.Topic) -> None:
    scan = events.scan(value_format="json", columns={"id": "header:id", "n": "n"})

    with pytest.raises(duckdb.BinderException, match="If columns= renames a header") as raised:
        cluster.sql('SELECT "header:id" FROM s', s=scan)
    assert "send_table" not in str(raised.value)


def test_view_selects_headers_of_a_given_scan(cluster: sl.Cluster, events: sl.Topic) -> None:
    scan = events.scan(value_format="json")
    view = cluster.view("ids", 'SELECT count("header:id") AS ids FROM s', s=scan)
    filled(cluster, [{"n": 4}], headers={"id": "new"})

    view.run(until="latest")

    assert cluster.sql("SELECT ids FROM views.ids").fetchall() == [(3,)]


def test_query_rejects_headers_that_differ_only_in_case(cluster: sl.Cluster, events: sl.Topic) -> None:
    with pytest.raises(ValueError, match=r"DuckDB ignores case.*header:id.*header:ID.*columns="):
        cluster.sql('SELECT "header:id", "header:ID" FROM t')

    columns = {"lower": "header:id", "upper": "header:ID"}
    assert cluster.sql("SELECT max(lower), max(upper) FROM t", columns=columns).fetchall() == [("last", "upper")]


def test_export_selects_a_header(cluster: sl.Cluster, events: sl.Topic, tmp_path: Path) -> None:
    options: dict[str, Any] = {"columns": {"id": "header:id", "n": "n"}, "schema": {"n": pa.int64()}}
    cluster.export("lake", events, tmp_path, **options).run(until="latest")

    [path] = tmp_path.rglob("*.parquet")
    assert pq.read_table(path)["id"].to_pylist() == LAST_IDS


def test_scan_command_selects_a_header(cluster: sl.Cluster, events: sl.Topic) -> None:
    command = [str(strandline_binary()), "scan", "t", "--columns", "id=header:id", "--format", "json"]
    lines = subprocess.check_output([*command, "-b", cluster.bootstrap_servers]).splitlines()

    assert [json.loads(line).get("id") for line in lines] == LAST_IDS


def test_header_that_is_not_text_is_a_decoding_error(events: sl.Topic) -> None:
    with pytest.raises(sl.errors.InvalidRecordError, match='select "header_bytes:other"'):
        events.to_pyarrow(columns=["header:other"])

    assert events.to_pyarrow(columns=["header:other"], errors="null")[0].null_count == len(HEADERS)


@pytest.mark.parametrize("schema", [None, {"n": pa.int64()}], ids=["inferred", "declared"])
def test_json_list_is_one_row_per_record(cluster: sl.Cluster, schema: Any) -> None:
    topic = filled(cluster, LISTS)

    scan = topic.scan(value_format="json-list", schema=schema)
    assert scan.to_pyarrow()["value"].to_pylist() == OBJECTS
    assert pickle.loads(pickle.dumps(scan)).to_pyarrow()["value"].to_pylist() == OBJECTS
    with topic.stream("earliest", value_format="json-list", schema=schema, stop_at_end=True) as stream:
        assert pa.Table.from_batches(stream)["value"].to_pylist() == OBJECTS


@pytest.mark.parametrize("schema", [None, {"n": pa.int64()}], ids=["inferred", "declared"])
def test_pipeline_unnests_a_json_list(cluster: sl.Cluster, schema: Any) -> None:
    inputs = {"t": sl.rows(filled(cluster, LISTS), value_format="json-list", schema=schema)}
    query = "SELECT unnest(value, max_depth := 2) FROM t"
    cluster.pipeline("flatten", query, inputs=inputs, output="out").run(until="latest")

    assert cluster.sql("SELECT list(n ORDER BY n) FROM out").fetchall() == [([1, 2, 3, 4, 5],)]


def test_json_list_widens_for_a_field_outside_the_sample(cluster: sl.Cluster) -> None:
    values = ['[{"n": 1}]'] * 5000
    values[1500] = '[{"n": 1.5, "rare": "x"}]'

    lists = filled(cluster, values).to_pyarrow(value_format="json-list")["value"]
    assert lists[1500].as_py() == [{"n": 1.5, "rare": "x"}]


def test_invalid_json_list_is_reported_with_its_original_bytes(cluster: sl.Cluster) -> None:
    invalid = [b'{"n": 1}\n{"n"', b"[1]"]
    table = filled(cluster, [LISTS[0], *invalid]).to_pyarrow(value_format="json-list", errors="column")

    assert table["value"].to_pylist() == [OBJECTS[0], None, None]
    assert [error["bytes"] for error in table["error"].to_pylist()[1:]] == invalid


@pytest.mark.parametrize("value", LISTS[:2], ids=["lines", "array"])
def test_errors_lead_to_json_list(cluster: sl.Cluster, value: str) -> None:
    topic = filled(cluster, [value])
    with pytest.raises(duckdb.BinderException, match='value_format="json-list"') as raised:
        cluster.sql("SELECT count(n) FROM t")

    advised_table = str(raised.value).rpartition("read ")[2].partition(" to get")[0]
    assert cluster.sql(f"SELECT count(n) {advised_table}", value_format="json-list").fetchall() == [(2,)]
    with pytest.raises(duckdb.BinderException, match="unnest"):
        cluster.sql("SELECT count(n) FROM t", value_format="json-list")
    with pytest.raises((ValueError, sl.KafkaError), match='value_format="json-list"'):
        topic.to_pyarrow(value_format="json")


def test_json_lists_among_single_objects_are_not_dropped_silently(cluster: sl.Cluster) -> None:
    topic = filled(cluster, LISTS)

    with pytest.warns(UserWarning, match='value_format="json-list"'):
        topic.to_pyarrow(value_format="json", errors="null")


def test_connect_envelope_is_decoded_with_its_schema(cluster: sl.Cluster) -> None:
    logical = "org.apache.kafka.connect.data."
    fields = [
        {"field": "price", "type": "bytes", "name": f"{logical}Decimal", "parameters": {"scale": "2"}},
        {"field": "day", "type": "int32", "name": f"{logical}Date"},
    ]
    value = {"schema": {"type": "struct", "fields": fields}, "payload": {"price": "BAg=", "day": 19723}}
    key = json.dumps({"schema": {"type": "int64"}, "payload": 7})
    topic = filled(cluster, [value, None], key=key)

    scan = topic.scan(key_format="connect", value_format="connect", columns=["key", "value"])
    expected = [(7, Decimal("10.32"), date(2024, 1, 1)), (7, None, None)]
    assert scan.to_polars().rows() == expected
    assert pickle.loads(pickle.dumps(scan)).to_polars().rows() == expected
    with pytest.raises(duckdb.BinderException, match='value_format="connect"'):
        cluster.sql("SELECT price FROM t")


@pytest.mark.parametrize("name", ["Timestamp", "KEY", "Offset", "Partition", "Headers", "timestamp"])
def test_field_named_like_a_record_column_can_be_selected(cluster: sl.Cluster, name: str) -> None:
    filled(cluster, [{"Key": "other", name: "mine"} if name != "KEY" else {name: "mine"}])

    assert cluster.sql(f'SELECT "{name}" FROM t').fetchall() == [("mine",)]
    assert cluster.sql(f'SELECT "value.{name}" FROM t').fetchall() == [("mine",)]


def test_keyword_is_not_mistaken_for_a_hidden_field(cluster: sl.Cluster) -> None:
    filled(cluster, [{"Partition": "mine", "n": 1}])

    assert cluster.sql("SELECT count(*) OVER (PARTITION BY n) FROM t").fetchall() == [(1,)]
