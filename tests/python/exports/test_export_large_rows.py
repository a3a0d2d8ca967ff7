"""A keyed export of large rows has the same result as a merge, without holding the Delta table in memory."""

import random
import subprocess
import sys
from pathlib import Path
from typing import Any

import deltalake
import pyarrow as pa
import pytest

import strandline as sl
from support.lakes import Lake, delta_rows

LARGE = 20_000
RECORD_BYTES = 1_000_000
BUDGET = 16 << 20

KEYS: dict[str, tuple[pa.DataType, list[Any]]] = {
    "integers": (pa.int64(), [-(2**63), -1, 0, 1, 2**53 + 1, 2**53, 2**63 - 1]),
    "strings": (
        pa.string(),
        [
            "",
            " ",
            "'",
            "''",
            "\\",
            "\\'",
            "a') OR ('1' = '1",
            '"id"',
            "--",
            "\n",
            "\0",
            "é😀",
            "1",
            "01",
            "z" * 100,
            "z" * 101,
        ],
    ),
}

# Exports each topic in small micro-batches, and prints the peak memory of the process after each.
PEAK_MEMORY = f"""
import sys, strandline as sl
from strandline._input import declared

declared.MICRO_BATCH_BYTES = {BUDGET}
with sl.connect(sys.argv[1]) as client:
    for topic in ("few", "many"):
        options = {{"format": "delta", "key": "key", "key_format": "text", "value_format": "binary"}}
        client.export(f"{{topic}}_lake", topic, topic, columns=["key", "value"], **options).run(until="latest")
        print(int(open("/proc/self/status").read().partition("VmHWM:")[2].split()[0]) << 10)
"""


def image(rng: random.Random) -> str:
    return rng.randbytes(LARGE // 2).hex()


def last_operation(table: Lake) -> str:
    return str(next(iter(deltalake.DeltaTable(table.target).history(1)))["operation"])


def export_images(table: Lake, ids: list[int], **options: Any) -> None:
    table.send({"id": id, "shard": 0, "image": image(random.Random(id))} for id in ids)
    table.run(**{"schema": {"id": pa.int64(), "shard": pa.int64(), "image": pa.string()}, "key": "id", **options})


@pytest.mark.parametrize("kind", KEYS)
def test_table_contains_the_latest_record_for_any_key(table: Lake, kind: str) -> None:
    key_type, ids = KEYS[kind]
    rng = random.Random(1)
    expected = {}

    def export(changes: dict[Any, str | None]) -> None:
        with table.cluster.producer() as producer:
            for id, text in changes.items():
                value = None if text is None else {'the "Id"': id, "image": text}
                producer.send(table.topic, value, key={'the "Id"': id}, partition=0)
        table.run(schema={'the "Id"': key_type, "image": pa.string()}, key='the "Id"')

        expected.update(changes)
        found = [tuple(row.values()) for row in table.rows().to_pylist()]
        assert sorted(found) == sorted((id, text) for id, text in expected.items() if text is not None)

    export({id: image(rng) for id in ids})
    export({id: image(rng) for id in ids})
    for _ in range(4):
        export({id: rng.choice([None, image(rng)]) for id in rng.sample(ids, 3)})
        assert last_operation(table) == "WRITE"
    export(dict.fromkeys(ids[1:]))
    export(dict.fromkeys(ids[1:]))


def test_a_new_column_is_added(table: Lake) -> None:
    export_images(table, [1, 2])

    table.send([{"id": 2, "shard": 0, "image": image(random.Random(0)), "label": "cat"}])
    table.run(schema={"id": pa.int64(), "shard": pa.int64(), "image": pa.string(), "label": pa.string()}, key="id")

    assert table.rows().sort_by("id")["label"].to_pylist() == [None, "cat"]


def test_a_row_with_a_null_key_survives_the_rewrite_of_its_file(table: Lake) -> None:
    export_images(table, [1])
    foreign = pa.table({"id": [None, 2], "shard": [7, 7], "image": [image(random.Random(0)), "x"]})
    deltalake.write_deltalake(table.target, foreign, mode="append")

    export_images(table, [2])

    assert last_operation(table) == "WRITE"
    assert table.rows().sort_by("id").select(["id", "shard"]).to_pydict() == {"id": [1, 2, None], "shard": [0, 0, 7]}


def test_a_row_can_move_to_another_partition(table: Lake) -> None:
    export_images(table, [1, 2], partition_by="shard")
    table.send([{"id": 1, "shard": 5, "image": "x"}])

    export_images(table, [], partition_by="shard")

    assert last_operation(table) == "WRITE"
    assert table.rows().sort_by("id")["shard"].to_pylist() == [5, 0]


def test_columns_that_the_export_omits_keep_their_values(table: Lake) -> None:
    export_images(table, [1, 2])

    export_images(table, [2], schema={"id": pa.int64(), "image": pa.string()})

    assert table.rows()["shard"].to_pylist() == [0, 0]


def test_a_composite_key_is_merged(table: Lake) -> None:
    export_images(table, [1, 2], key=["shard", "id"])

    export_images(table, [2, 3], key=["shard", "id"])

    assert sorted(table.rows()["id"].to_pylist()) == [1, 2, 3]


def test_a_change_data_feed_reports_updates(table: Lake) -> None:
    export_images(table, [1, 2])
    deltalake.DeltaTable(table.target).alter.set_table_properties({"delta.enableChangeDataFeed": "true"})

    export_images(table, [2])

    assert last_operation(table) == "MERGE"


def test_an_upsert_does_not_hide_rows_from_another_writer(table: Lake, caplog: pytest.LogCaptureFixture) -> None:
    export_images(table, [1, 2])
    deltalake.write_deltalake(table.target, pa.table({"id": [9], "shard": [0], "image": ["x"]}), mode="append")
    export_images(table, [2])

    table.export(schema={"id": pa.int64()}, key="id").reset(clear=True)

    assert "that another writer may have added" in caplog.text


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_peak_memory_does_not_grow_with_the_backlog(tmp_path: Path) -> None:
    rng = random.Random(2)
    value = rng.randbytes(RECORD_BYTES)
    keys = {"few": [f"{rng.randrange(1000):03}" for _ in range(100)]}
    keys["many"] = [f"{rng.randrange(10_000):04}" for _ in range(500)]

    with sl.Cluster() as cluster:
        with cluster.producer() as producer:
            for topic, names in keys.items():
                for name in names:
                    producer.send(topic, name.encode() + value, key=name)
        command = [sys.executable, "-c", PEAK_MEMORY, cluster.bootstrap_servers]
        printed = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, check=True, timeout=200).stdout

    small_peak, large_peak = map(int, printed.split())
    found = delta_rows(tmp_path / "many")["key"].to_pylist()
    assert sorted(found) == sorted(set(keys["many"]))
    assert large_peak - small_peak < 200 << 20
