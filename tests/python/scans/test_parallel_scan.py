"""Tests that multi-threaded scans that skip fields return the same values as Python's `json` module."""

import json
import random
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline.errors import InvalidRecordError
from support.pipelines import CrashError, settle

SCHEMA = pa.schema({"id": pa.int64(), "a name of more than 16 bytes": pa.string()})


def value(rng: random.Random, number: int) -> str:
    others: list[Any] = [
        None,
        -1.5e-9,
        'a"\\é' * rng.randrange(9),
        [[], {}, [{"id": 1}]],
        {"id": {"x": "}"}},
        "x" * 9_000,
    ]
    fields = [("id", number * rng.choice([1, -(10**14)])), ("a name of more than 16 bytes", rng.choice(others[2::3]))]
    fields += [(name, rng.choice(others)) for name in ("i", "id2", "a name of more than 16 bytes too")]
    if rng.random() < 0.3:
        fields = rng.sample(fields, rng.randrange(6))
    return json.dumps(dict(fields), indent=rng.choice([None, None, None, 1]), ensure_ascii=rng.random() < 0.5)


@pytest.mark.parametrize("codec", ["none", "lz4"])
def test_parallel_scan_preserves_order_values_and_error_position(cluster: sl.Cluster, codec: str) -> None:
    rng, topic = random.Random(codec), cluster.create_topic(f"parallel-{codec}", num_partitions=2)
    values = [value(rng, number) for number in range(3_000)]
    with cluster.producer(compression_type=codec, transactional_id=topic.name) as producer:
        for start in range(0, 3_000, 500):
            with producer.transaction():
                producer.send_table(
                    topic.name, pa.table({"v": values[start : start + 500]}), value="v", partition=start // 1_500
                )
            with suppress(CrashError), producer.transaction():
                producer.send(topic.name, "aborted", partition=1).result()
                raise CrashError
    settle(cluster, topic.name)
    expected = [{name: json.loads(text).get(name) for name in SCHEMA.names} for text in values]
    options: dict[str, Any] = {"value_format": "json", "schema": SCHEMA, "columns": SCHEMA.names}
    assert topic.scan(**options).to_pyarrow().to_pylist() == expected

    with cluster.producer() as producer:
        producer.send(topic.name, '{"id": 1, "skipped": [1,]]}', partition=0)
    rows: list[Any] = []
    with pytest.raises(InvalidRecordError):
        rows.extend(row for batch in topic.scan(**options).to_batches() for row in batch.to_pylist())
    assert rows == expected[:1_500]
