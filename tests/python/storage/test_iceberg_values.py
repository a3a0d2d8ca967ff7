"""An Iceberg table accepts every record, and stores each value in a column that matches the value's type."""

from __future__ import annotations

import json
import random
import tarfile
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pyarrow as pa
import pytest
from pyiceberg.catalog import load_catalog
from pyiceberg.exceptions import NoSuchTableError
from pyiceberg.table import Table

import strandline as sl
from support import ROOT
from support.duckdb_iceberg import duckdb
from support.random_json import plain, random_object
from support.released import NO_EXPIRY
from support.schemas import OWN_COLUMNS, Subject, logical, record, seeds

RELEASED = ROOT / "tests" / "released" / "format-1"
OFFSETS = "strandline.next-offsets"
New = Callable[..., Subject]


@pytest.fixture(scope="module")
def new() -> Iterator[New]:
    """Yield a factory that creates topics with Iceberg tables."""
    with (
        sl.Cluster(iceberg=True, schema_registry=True, clock="manual") as cluster,
        cluster.producer(linger_ms=0) as producer,
    ):
        yield lambda mode="json", **config: Subject(cluster, producer, iceberg_mode=mode, **config)


def load(cluster: sl.Cluster, name: str) -> Table:
    """Advance the clock until pending records are committed, and load the table."""
    cluster.clock.advance("62s")
    return load_catalog("topics", type="rest", uri=cluster.iceberg_catalog_url).load_table(f"topics.{name}")


def rows(topic: Subject, *commits: list[Any]) -> list[dict[str, Any]]:
    """Send each list of JSON values as a separate commit, and return the value columns as read by pyiceberg."""
    for index, values in enumerate(commits):
        if index > 0:
            topic.cluster.clock.advance("62s")
        topic.send_json(*values)
    table = load(topic.cluster, topic.topic).scan().to_arrow()
    return list(table.sort_by("offset").drop_columns(OWN_COLUMNS).to_pylist())


def test_value_of_a_different_type_does_not_move_other_values(new: New) -> None:
    usual = {"amount": 1, "to": {"floor": 1, "city": "Oslo"}}
    odd = [{"amount": "n/a", "to": {"floor": "top", "city": "Rome"}}, {"amount": 0.5}, {"amount": [1, "a"]}]
    found = [plain(row) for row in rows(new(), [usual], [usual, *odd, usual])]
    assert found == [
        usual,
        usual,
        {"amount_string": "n/a", "to": {"floor_string": "top", "city": "Rome"}},
        {"amount_double": 0.5},
        {"amount_json": '[1,"a"]'},
        usual,
    ]


def test_number_too_precise_for_a_double_is_stored_as_json(new: New) -> None:
    long = ["1.000000000000000001", "1234.123456789012345678", "1.000000000000000001e5"]
    found = rows(new(), [f'{{"x":{number}}}'.encode() for number in [*long, "0.10000000000000001"]])
    assert [plain(row) for row in found] == [*({"x_json": number} for number in long), {"x": 0.1}]


def test_integers_and_floats_in_the_first_commit_share_a_column(new: New) -> None:
    assert rows(new(), [{"price": 2}, {"price": 2.5}], [{"price": 3}]) == [
        {"price": 2.0},
        {"price": 2.5},
        {"price": 3.0},
    ]


def test_null_and_empty_values_stay_distinct(new: New) -> None:
    first = {"buyer": {"address": {"city": "Oslo"}, "cards": [1]}, "tags": [], "sizes": [], "meta": {}}
    later = [{"buyer": {"address": None, "cards": []}, "tags": ["a"], "sizes": [1]}, {"buyer": {}, "sizes": []}]
    assert [plain(row) for row in rows(new(), [first], later)] == [
        {"buyer": first["buyer"], "tags": [], "sizes_empty": [], "meta_json": "{}"},
        {"buyer": {"cards": []}, "tags": ["a"], "sizes": [1]},
        {"buyer": {}, "sizes": []},
    ]


def test_colliding_names_are_disambiguated_at_every_depth(new: New) -> None:
    topic, value = new(), {"labels": {"app": {"name": "a"}, "app.name": "b", "id": 1, "ID": 2}, "_pos": 3}
    expected = {"labels": {"app": {"name": "a"}, "app_name": "b", "id": 1, "value_ID": 2}, "value__pos": 3}
    assert rows(topic, [value], [value]) == [expected] * 2


def test_lists_nested_more_than_twelve_deep_are_stored_as_json(new: New) -> None:
    def nested(lists: int, inner: Any) -> Any:
        return nested(lists - 1, [inner]) if lists else inner

    value = {"a": nested(12, 1), "b": nested(13, 1), "c": nested(11, {"d": [1], "e": [[1]]})}
    [found] = rows(new(), [value])
    assert (found["a"], json.loads(found["b_json"])) == (value["a"], value["b"])
    assert found["c"] == nested(11, {"d": [1], "e_json": "[[1]]"})


def test_avro_lists_and_maps_nested_more_than_twelve_deep_become_json(new: New) -> None:
    topic, kind, value = new("value_schema_id_prefix"), {"type": "map", "values": "long"}, {"k": 1}
    for _ in range(12):
        kind, value = {"type": "array", "items": kind}, [value]
    topic.send_avro(record("Row", a=kind), {"a": value})
    found = rows(topic)[0]["a"]
    for _ in range(12):
        [found] = found
    assert json.loads(found) == {"k": 1}


def test_objects_nested_too_deeply_are_stored_as_json(new: New) -> None:
    deep: Any = 1
    for _ in range(200):
        deep = {"reply": deep}
    found, last = rows(new(), [deep], [{"amount": 2}])
    for _ in range(32):
        found, deep = found["reply"], deep["reply"]
    assert (json.loads(found["reply_json"]), last["amount"]) == (deep["reply"], 2)


def test_map_like_objects_overflow_into_other_fields(new: New) -> None:
    values = [{"seen": {f"user{n}": n}} for n in range(400)]
    found = [row["seen"] for row in rows(new(), values[:200], values[200:])]
    assert len(found[0]) == 129
    assert [json.loads(row.pop("other_fields") or "null") or plain(row) for row in found] == [
        value["seen"] for value in values
    ]


def test_invalid_records_go_to_the_dlq_table_unchanged(new: New) -> None:
    topic, bad = new(), [b'{"a": 1.2.3}', b'{"a": "\xff"}', b'{"a": [1, "b", }', b"[1]", b""]
    assert [plain(row) for row in rows(topic, [b'{"a": "x", "a": 1}', *bad, b"null"])] == [{"a": 1}, {}]
    assert load(topic.cluster, f"{topic.topic}~dlq").scan().to_arrow().sort_by("offset")["value"].to_pylist() == bad


def test_values_in_one_commit_are_typed_by_their_own_schemas(new: New) -> None:
    topic = new("value_schema_id_prefix")
    topic.ask("PUT", f"/config/{topic.name}", compatibility="NONE")
    millis, nanos = logical("long", "timestamp-millis"), logical("long", "timestamp-nanos")
    topic.send_avro(record("Row", id="int", at=millis), {"id": 1, "at": 0}, {"id": 2, "at": 2**62})
    topic.send_avro(
        record("Row", id="string", at=nanos, to=record("To", a="int", A="int")),
        {"id": "x", "at": 1, "to": {"a": 1, "A": 2}},
    )
    number = topic.register({"type": "object", "properties": {"price": {"type": "number"}, "any": {}}}, "JSON")
    topic.send(number, b'{"price": 2, "any": [1], "more": {"a.b": true}}')
    found, epoch = [plain(row) for row in rows(topic)], datetime(1970, 1, 1, tzinfo=UTC)
    assert found == [
        {"id": 1, "at": epoch},
        {"id": 2, "at_string": "146140482-04-24T15:36:27.904Z"},
        {"id_string": "x", "at": epoch, "at_nanos": 1, "to": {"a": 1, "value_A": 2}},
        {"price": 2.0, "any": "[1]", "more": {"a_b": True}},
    ]


def test_numbers_and_strings_stay_distinct_under_a_json_schema(new: New) -> None:
    topic = new("value_schema_id_prefix")
    number = topic.register({"type": "object", "properties": {"name": {"type": "string"}, "any": {}}}, "JSON")
    topic.send(number, b'{"name": "5", "any": "5"}', b'{"name": 5, "any": 5}', b'{"any": {"a": "b c"}}')
    found = [plain(row) for row in rows(topic)]
    assert found == [{"name": "5", "any": '"5"'}, {"name_long": 5, "any": "5"}, {"any": '{"a":"b c"}'}]


@pytest.mark.matrix
@pytest.mark.parametrize("form", ["avro", "protobuf", "json-schema"])
@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(
    ("empty", "full"),
    [([], ["a"]), ([], [7]), ([], [{"a": 1}]), ({"a": None}, {"a": 1}), ([{"a": None}], [{"a": 1}])],
    ids=str,
)
def test_first_typed_value_after_empty_values_keeps_the_column_name(
    new: New, form: str, is_nested: bool, empty: Any, full: Any
) -> None:
    topic = new("value_schema_id_prefix")
    sent = [{"in": {"n": 1, "x": cell}} if is_nested else {"n": 1, "x": cell} for cell in (empty, full)]
    for row in sent:
        topic.producer.send_table(topic.topic, [row], value_format=form)
        topic.cluster.clock.advance("62s")
    # A record with the first schema version can also arrive later, for example from another partition.
    topic.producer.send(topic.topic, topic.scan("binary").to_pyarrow()["value"][0].as_py()).result()
    first, *later = [row.get("in", row) for row in rows(topic)]
    assert [(later_row["n"], later_row["x"]) for later_row in later] == [(1, full), (1, empty)]
    assert len(plain(first)) == 2
    assert first["x"] == ([] if full == ["a"] else None)


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [({"type": "array", "items": "null"}, b"\4\0", "[null,null]"), (record("In", a="null"), b"", '{"a":null}')],
)
def test_string_column_accepts_null_typed_values_as_json(new: New, kind: Any, value: bytes, text: str) -> None:
    topic = new("value_schema_id_prefix")
    topic.send(topic.register(record("Row", x="string")), b"\0")
    topic.send(topic.register(record("Row", x=kind), subject=topic.topic), value)
    assert rows(topic) == [{"x": ""}, {"x": text}]


def test_record_with_a_just_registered_schema_does_not_go_to_the_dlq() -> None:
    with sl.Cluster(iceberg=True, schema_registry=True) as cluster, cluster.producer(linger_ms=0) as producer:
        topic = Subject(cluster, producer, iceberg_mode="value_schema_id_prefix", iceberg_target_lag_ms=100)
        tables, sent, commits = load_catalog("topics", type="rest", uri=cluster.iceberg_catalog_url), 0, 0
        # Each commit can race with a schema being registered just as the commit starts.
        while commits < 8:
            for _ in range(20):
                topic.send(topic.register(record(f"Row{sent}", n="int"), subject=f"s{sent}"), b"\2")
                sent += 1
            commits = len(tables.load_table(f"topics.{topic.topic}").snapshots())
        assert tables.list_tables("topics") == [("topics", topic.topic)]


def test_compaction_waits_for_the_table(new: New) -> None:
    topic = new("key_value", cleanup_policy="compact", segment_bytes=1 << 20, iceberg_target_lag_ms=300_000)
    topic.cluster.clock.advance("2s")
    for number in range(60):
        topic.producer.send(topic.topic, b"x" * 65536, key=str(number % 5)).result()
    for _ in range(4):
        topic.cluster.clock.advance("100s")
    assert (len(rows(topic)), topic.scan("binary").count() < 60) == (60, True)


def test_catalog_has_no_nested_namespaces(new: New) -> None:
    topic = new()
    with pytest.raises(NoSuchTableError, match=r"^NoSuchTableException"):
        load(topic.cluster, f"{topic.topic}.snapshots")
    with urlopen(f"{topic.cluster.iceberg_catalog_url}/v1/namespaces?parent=topics") as response:
        assert json.load(response) == {"namespaces": []}


def as_sent(value: Any, kind: Any, notes: dict[str, Any]) -> Any:
    """Reconstruct the JSON value that was sent from a cell, using the table's notes on field names and roles."""
    if value is None or kind.is_primitive:
        return value
    if isinstance(value, list):
        return [as_sent(item, kind.element_type, notes) for item in value]
    found = {}
    for field in (field for field in kind.fields if value.get(field.name) is not None):
        role, cell = notes["roles"].get(str(field.field_id)), value[field.name]
        name = notes["sources"].get(str(field.field_id), field.name)
        assert name not in found
        found[name] = json.loads(cell) if role == "json" else as_sent(cell, field.field_type, notes)
    return found


@pytest.mark.soak
def test_random_json_is_read_back_by_pyiceberg_and_duckdb() -> None:
    # DuckDB ignores commits with future timestamps, so this test cannot use a manual clock.
    with sl.Cluster(iceberg=True) as cluster, cluster.producer(linger_ms=0) as producer:
        tables = load_catalog("topics", type="rest", uri=cluster.iceberg_catalog_url)
        for seed in seeds(2):
            rng, topic = (
                random.Random(seed),
                Subject(cluster, producer, iceberg_mode="json", iceberg_target_lag_ms=100),
            )
            sent = [random_object(rng, 3) for _ in range(30)]
            for end in (10, 20, 30):
                topic.send_json(*sent[end - 10 : end])
                while (table := tables.load_table(f"topics.{topic.topic}")).properties.get(OFFSETS) != f"0:{end}":
                    pass
            notes = json.loads(table.properties["strandline.column-notes"])
            fields = json.loads(table.properties["strandline.fields"])
            notes["sources"] |= {str(number): name for name, numbers in fields.items() for number in numbers}
            query = f'SELECT to_json(t) FROM kafka.topics.{topic.topic} t ORDER BY "offset"'
            duckdb_rows = [json.loads(text) for [text] in duckdb(cluster.iceberg_catalog_url, query)]
            pyiceberg_rows = table.scan().to_arrow().sort_by("offset").to_pylist()
            # pyiceberg reads a null list of structs as an empty one.
            for found, shown in ((duckdb_rows, plain), (pyiceberg_rows, without_empty)):
                values = [{name: cell for name, cell in row.items() if name not in OWN_COLUMNS} for row in found]
                read = [as_sent(shown(row), table.schema().as_struct(), notes) for row in values]
                assert shown(read) == shown(sent), seed


def without_empty(value: Any) -> Any:
    """Drop fields that are null or empty lists, and replace any other empty list with null."""
    if isinstance(value, dict):
        return plain({name: without_empty(field) for name, field in value.items()})
    return ([without_empty(item) for item in value] or None) if isinstance(value, list) else value


def test_tables_from_a_released_version_can_be_read_and_appended_to(tmp_path: Path) -> None:
    # The table's location is embedded in its Avro manifests, so the new path must have the same length.
    old, root = b"/tmp/" + b"t" * 195, tmp_path / ("t" * (199 - len(bytes(tmp_path))))
    with tarfile.open(RELEASED / "tables.tar.gz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(root)
    for file in [*root.rglob("*.avro"), *root.rglob("*.json")]:
        file.write_bytes(file.read_bytes().replace(old, bytes(root)))
    expected = json.loads((RELEASED / "tables.json").read_text())
    options = {"iceberg": True, "schema_registry": True, "clock": "manual", "object_store_url": str(root / "store")}
    with sl.Cluster(root / "data", **options, **NO_EXPIRY) as cluster, cluster.producer() as producer:

        def read(name: str) -> list[Any]:
            table = load(cluster, name).scan().to_arrow().sort_by("offset")
            return [plain(row) for row in table.drop_columns(["partition", "timestamp", "key", "headers"]).to_pylist()]

        assert {name: read(name) for name in expected} == {name: plain(found) for name, found in expected.items()}
        producer.send("events", json.dumps({"n": 2, "a.b": "y", "at": {"x": 2, "y": 3}, "price": 2, "offset": 8}))
        producer.send("events", json.dumps({"n": "none", "at": {"x": "right"}}))
        producer.send("labels", json.dumps({"labels": {"app.name": "c", "ID": 3}}))
        producer.send_table("orders", pa.table({"id": [3], "to": [{"city": "Rome"}]}), value_format="avro")
        producer.flush()
        assert read("events") == [
            *plain(expected["events"]),
            {"offset": 4, "n": 2, "a_b": "y", "at": {"x": 2, "y": 3}, "price": 2.0, "value_offset": 8},
            {"offset": 5, "n_string": "none", "at_struct": {"x": "right"}},
        ]
        assert read("orders") == [*plain(expected["orders"]), {"offset": 2, "id": 3, "to": {"city": "Rome"}}]
        # This table once had two columns with the same name. Its first data file still does, so pyiceberg cannot read
        # that file.
        labels = load(cluster, "labels").scan(row_filter="offset > 0").to_arrow()["labels"].to_pylist()
        assert plain(labels) == [{"app_name": "c", "value_ID": 3}]
