"""A test harness for the PostgreSQL sink."""

from typing import Any

import pytest

import strandline as sl
from support.postgres import Database


class Case:
    """A topic and a sink, both named after the test's database. The sink writes to table `t`."""

    def __init__(self, cluster: sl.Cluster, db: Database) -> None:
        self.cluster, self.db, self.name = cluster, db, db.name

    def send(self, *values: Any, key: Any = None) -> None:
        with self.cluster.producer() as producer:
            for value in values:
                producer.send(self.name, value, key=key, partition=0)

    def sink(self, **options: Any) -> sl.Sink:
        return self.cluster.sink(self.name, self.name, self.db.url, table="t", **options)

    def run(self, **options: Any) -> sl.PipelineStatus:
        return self.sink(**options).run(until="latest")

    def refuses(self, pattern: str, **options: Any) -> None:
        with pytest.raises(sl.PipelineError, match=pattern):
            self.run(**options)

    def rows(self) -> list[tuple[Any, ...]]:
        return self.db("SELECT * FROM t ORDER BY 1")
