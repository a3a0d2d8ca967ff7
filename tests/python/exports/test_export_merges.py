"""With `key=`, a Delta table contains the latest record for each key."""

import datetime as dt
import random
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from support.lakes import Lake, delta_rows
from support.views import put
from support.waiting import until

PRICES: dict[str, Any] = {"schema": {"id": pa.int64(), "price": pa.int64()}, "key": "id"}


def test_keyed_table_contains_latest_record_per_key(table: Lake) -> None:
    rng = random.Random(3)
    expected = {}
    for _ in range(4):
        with table.cluster.producer() as producer:
            for _ in range(15):
                id = rng.randrange(8)
                expected[id] = None if rng.random() < 0.3 else {"id": id, "price": rng.randrange(99)}
                producer.send(table.topic, expected[id], key=rng.choice([str(id), {"id": id}]), partition=id % 2)
        table.run(**PRICES)
        assert table.rows().sort_by("id").to_pylist() == [row for _, row in sorted(expected.items()) if row]


def test_view_with_date_key_is_merged_into_table(tmp_path: Path) -> None:
    query = 'SELECT shop AS "the Shop", day::DATE AS day, sum(n) AS total FROM latest.sales GROUP BY ALL'
    schema = {"the Shop": pa.string(), "day": pa.date32(), "total": pa.int64()}
    with sl.Cluster() as cluster:
        view = cluster.view("totals", query, key=["the Shop", "day"])
        options: dict[str, Any] = {"schema": schema, "key": ["the Shop", "day"], "partition_by": "day"}
        export = cluster.export("lake", "totals", tmp_path, format="delta", **options)
        sale = {"shop": "c", "day": "2026-01-01", "n": 1}
        for change in [{1: sale, 2: {**sale, "shop": "a"}}, {3: sale}, {2: None}, {1: None, 3: {**sale, "shop": "b"}}]:
            put(cluster, "sales", change)
            view.run(until="latest")
            export.run(until="latest")
            found = delta_rows(tmp_path).select(list(schema)).to_pylist()
            assert {tuple(row.values()) for row in found} == set(cluster.sql(query).fetchall())
            assert len(found) == len(cluster.sql(query).fetchall())
    assert found == [{"the Shop": "b", "day": dt.date(2026, 1, 1), "total": 1}]


def test_debezium_events_are_merged_into_table(table: Lake) -> None:
    def event(op: str, id: int, price: int) -> dict[str, Any]:
        row = {"id": id, "price": price, "op": "own"}
        return {"before": row if op == "d" else None, "after": None if op == "d" else row, "op": op, "source": {}}

    options: dict[str, Any] = {
        "schema": {**PRICES["schema"], "op": pa.string()},
        "key": "id",
        "value_format": "debezium",
    }
    table.send([event("r", 1, 5), event("c", 2, 6), event("c", 3, 7)], partition=0)
    table.run(**options)
    table.send([event("u", 1, 50), event("d", 2, 6)], partition=0)
    table.send(["null"], partition=0, key={"id": 3})
    table.run(**options)
    assert table.rows().to_pylist() == [{"id": 1, "price": 50, "op": "own"}]


def test_row_with_null_key_fails_export_or_is_rejected(table: Lake) -> None:
    with table.cluster.producer() as producer:
        producer.send_table(
            table.topic, [{"id": id, "price": 5} for id in range(3)], key="id", key_format="text", keep=False
        )
    table.send([{"id": 7, "price": 6}])
    with pytest.raises(sl.JobError, match=r"no value for the key column id\. "):
        table.run(**PRICES)
    assert table.run(**PRICES, errors="reject").rejected == 3
    assert table.rows().to_pylist() == [{"id": 7, "price": 6}]


def test_no_op_merge_saves_offsets_and_later_merge_adds_column(table: Lake) -> None:
    table.send([{"id": 1, "price": 5}])
    table.run(**PRICES)
    table.send([None], key="7")
    table.run(**PRICES)
    assert table.export(**PRICES).status().lag == 0
    table.send([{"id": 2, "price": 6, "tip": 1}])
    table.run(schema={**PRICES["schema"], "tip": pa.int64()}, key="id")
    assert table.rows().sort_by("id")["tip"].to_pylist() == [None, 1]


@pytest.mark.parametrize(
    ("kind", "key_format"), [(pa.int64(), "int64"), (pa.int32(), "int32"), (pa.int64(), "text"), (pa.int64(), "avro")]
)
def test_undecodable_tombstone_error_suggests_key_format(table: Lake, kind: pa.DataType, key_format: Any) -> None:
    table.send([{"id": 200, "price": 5}, {"id": 2, "price": 5}])
    table.run(**PRICES)
    deletion = pa.table({"id": pa.array([200], kind), "deleted": [True]})
    options: dict[str, Any] = {"key_format": key_format} if key_format in ("text", "avro") else {}
    if key_format == "avro":
        options["key_schema"] = pa.schema({"id": kind})
    with table.cluster.producer() as producer:
        producer.send_table(table.topic, deletion, key="id", tombstones="deleted", **options)
    expected = "schema" if key_format == "avro" else key_format
    with pytest.raises(sl.JobError, match=f'whose key has no value for id: .*key_format="{expected}"') as caught:
        table.run(**PRICES, key_format="int64" if key_format == "text" else "text")
    assert "reject" not in str(caught.value)
    table.run(**PRICES, key_format=expected)
    assert table.column("id") == [2]


@pytest.mark.parametrize("key", [None, "none", {"other": 1}])
def test_tombstone_without_key_column_suggests_no_key_format(table: Lake, key: Any) -> None:
    table.send([None], key=key)
    with pytest.raises(sl.JobError, match=r"no value for id: its key must be a JSON object with.*reject"):
        table.run(**PRICES)
    table.send([{"id": 1, "price": 5}])
    assert table.run(**PRICES, errors="reject").rejected == 1
    assert table.column("id") == [1]


def test_export_fails_if_compaction_removed_unread_tombstone(tmp_path: Path) -> None:
    with sl.Cluster(clock="manual") as cluster:
        configs = {
            "cleanup.policy": "compact",
            "delete.retention.ms": 1,
            "segment.ms": 1000,
            "min.cleanable.dirty.ratio": 0,
        }
        prices = cluster.create_topic("prices", config=configs)
        export = cluster.export("lake", prices, tmp_path, format="delta", **PRICES)
        put(cluster, "prices", {1: {"id": 1, "price": 5}})
        export.run(until="latest")
        put(cluster, "prices", {1: None})

        def is_compacted() -> bool:
            cluster.clock.advance("20s")
            put(cluster, "prices", {2: {"id": 2, "price": 5}})
            return b"1" not in prices.to_pyarrow(columns=["key"])["key"].to_pylist()

        until("the tombstone is gone", is_compacted)
        with pytest.raises(sl.JobError, match="compaction may have removed tombstones"):
            export.run(until="latest")
        export.reset(clear=True)
        export.run(until="latest")
        assert delta_rows(tmp_path)["id"].to_pylist() == [2]


@pytest.mark.parametrize("columns", [None, {"key": "key", "price": "price"}], ids=["field", "record-key"])
def test_a_tombstone_deletes_by_a_column_named_key(table: Lake, columns: Any) -> None:
    for name in "ab":
        table.send([{"key": name, "price": 5}], key={"key": name})
    table.send([None], key={"key": "a"})
    schema = {"price": pa.int64()} if columns else {"key": pa.string(), "price": pa.int64()}
    table.run(schema=schema, key="key", columns=columns)
    assert table.column("key") == (['{"key":"b"}'] if columns else ["b"])


def test_a_null_change_event_is_skipped_without_a_key(table: Lake) -> None:
    table.send([{"op": "c", "after": {"id": 1, "price": 5}}, "null"])
    assert table.run(schema=PRICES["schema"], value_format="debezium").written == 1
