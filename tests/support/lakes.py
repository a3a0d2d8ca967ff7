"""Helpers that run exports in tests and read their output."""

import itertools
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import deltalake
import duckdb
import pyarrow as pa

import strandline as sl
from strandline.scan._arrays import without_views

NUMBERS = {"n": pa.int64()}
_NAMES = (f"lake{number}" for number in itertools.count())


def delta_rows(location: Path | str, options: dict[str, str] | None = None) -> pa.Table:
    """Return the rows of a Delta table."""
    table = deltalake.DeltaTable(str(location), storage_options=options)
    rows = deltalake.QueryBuilder().register("t", table).execute("SELECT * FROM t").read_all()
    return without_views(pa.table(rows))


class Lake:
    """A two-partition topic, and the location that it is exported to."""

    def __init__(self, cluster: sl.Cluster, target: Any, format: Any) -> None:
        self.cluster = cluster
        self.target = target
        self.format = format
        self.name = next(_NAMES)
        self.topic = cluster.create_topic(f"{self.name}-in", num_partitions=2)

    def send(self, values: Iterable[Any], **options: Any) -> None:
        """Send values round-robin to the partitions. An integer `i` is sent as `{"n": i}`."""
        with self.cluster.producer(linger_ms=0) as producer:
            for number, value in enumerate(values):
                payload = {"n": value} if isinstance(value, int) else value
                producer.send(self.topic, payload, **{"partition": number % 2, **options})

    def export(self, **options: Any) -> sl.Export:
        return self.cluster.export(
            self.name, self.topic, self.target, **{"format": self.format, "schema": NUMBERS, **options}
        )

    def run(self, **options: Any) -> sl.JobStatus:
        return self.export(**options).run(until="latest")

    def paths(self) -> list[Path]:
        return sorted(self.target.rglob("*.parquet"))

    def rows(self) -> pa.Table:
        if self.format == "delta":
            return delta_rows(self.target)
        paths = [str(path) for path in self.paths()]
        return pa.table(duckdb.read_parquet(paths, hive_partitioning=True, union_by_name=True))

    def column(self, name: str = "n") -> list[Any]:
        """Return a column's sorted values, or an empty list if nothing has been exported."""
        return sorted(self.rows()[name].to_pylist(), key=lambda value: (value is None, value)) if self.paths() else []
