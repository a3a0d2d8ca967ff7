"""Input and output helpers for the pipeline tests."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pyarrow as pa

import strandline as sl

if TYPE_CHECKING:
    from collections.abc import Iterable

TIMES = pa.schema({"ts": pa.int64()})


class CrashError(Exception):
    """Raised to simulate a crash during a run or a transaction."""


def send(cluster: sl.Cluster, times: Iterable[int | None], partition: int = 0, topic: str = "in") -> None:
    """Write one row per timestamp."""
    with cluster.producer(linger_ms=0) as producer:
        assert not producer.send_table(topic, pa.table({"ts": list(times)}, TIMES), partition=partition).failed


def settle(cluster: sl.Cluster, transactional_id: str) -> None:
    """Fence a producer, which waits until its last transaction's markers are written."""
    with cluster.producer(transactional_id=transactional_id) as producer, producer.transaction():
        pass


def copy(events: Any) -> Any:
    return events.select(["ts"])


def pipeline(cluster: sl.Cluster, query: Any = copy, **options: Any) -> sl.Pipeline:
    """Return the pipeline `p`, which by default copies the timestamps in closed windows from `in` to `out`."""
    inputs = {"events": sl.rows("in", time="ts", schema=TIMES)}
    defaults: dict[str, Any] = {"inputs": inputs, "output": "out", "window": "1s", "lateness": "0s", "idle": None}
    return cluster.pipeline("p", query, **defaults | options)


def written(cluster: sl.Cluster, topic: str = "out", column: str = "ts") -> list[Any]:
    """Return one column of a topic's committed rows, or an empty list if the topic does not exist."""
    if topic not in cluster.admin().list_topics():
        return []
    return [row[column] for row in cluster.topic(topic).scan(value_format="json").to_pyarrow().to_pylist()]


def run(cluster: sl.Cluster, query: Any = copy, **options: Any) -> list[Any]:
    """Run the pipeline until it catches up, and return all timestamps in its output."""
    pipeline(cluster, query, **options).run(until="latest")
    return written(cluster)
