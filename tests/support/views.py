"""Helpers that run a view one micro-batch at a time, and compare it with a batch query."""

import json
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from typing import Any

import strandline as sl
from strandline.view._live_query import LiveQuery
from strandline.view._micro_batch import MicroBatchLoop


def put(cluster: sl.Cluster, topic: str, rows: Mapping[Any, Any], **options: Any) -> None:
    """Send a value, or a tombstone for `None`, for each key."""
    with cluster.producer(linger_ms=0) as producer:
        for key, value in rows.items():
            producer.send(topic, value, key=str(key), **options)


def rows(cluster: sl.Cluster, query: str, **options: Any) -> list[Any]:
    return sorted(cluster.sql(query, **options).fetchall(), key=repr)


class Stepped:
    """A manually stepped view that, like a running view, keeps its inputs loaded between micro-batches."""

    def __init__(self, view: sl.View, steps: MicroBatchLoop) -> None:
        self.view = view
        self.steps = steps
        self._read = 0

    @property
    def status(self) -> sl.ViewStatus:
        return self.steps._context.status

    def step(self) -> list[tuple[Any, Any]]:
        """Run one micro-batch, and return the keys and values that it wrote."""
        self.steps.take()
        self.steps.settle()
        scan = self.view._client.topic(self.view.name).scan(self._read, columns=["key", "value"])
        self._read = scan.positions[0]
        if self.view._spec.value_format != "json":
            return [(json.loads(row["key"]), row["value"]) for row in scan.to_pyarrow().to_pylist()]
        return [(json.loads(row["key"]), json.loads(row["value"] or "null")) for row in scan.to_pyarrow().to_pylist()]

    def checked_step(self) -> list[tuple[Any, Any]]:
        """Run one micro-batch, and assert that the view equals the result of the same query in `sql`."""
        written = self.step()
        client = self.view._client
        query = self.view._spec.query
        expected = client.sql(query.text, start=query.start, params=query.params, **query.options, **query.tables)
        found = client.sql(f'FROM views."{self.view.name}"')
        assert found.columns == expected.columns
        assert sorted(map(repr, found.fetchall())) == sorted(map(repr, expected.fetchall()))
        return written


@contextmanager
def stepped(view: sl.View) -> Iterator[Stepped]:
    runner = view._new_runner(None)
    query = LiveQuery(view._client, view._spec.query, view._spec.by, runner.pause)
    with closing(query), runner.ownership.new_log() as log:
        yield Stepped(view, MicroBatchLoop(runner, log, query))
