"""Helpers for capture tests, including a check that a topic's change events form a consistent history."""

import json
from typing import Any

import pytest

import strandline as sl
from strandline._sql.capture_state import FORMAT, SavedTable
from support.postgres import Database
from support.waiting import until


def without_nulls(row: dict[str, Any] | None) -> dict[str, Any] | None:
    """Drop a row's null fields, so that null and missing fields compare equal."""
    return row and {name: value for name, value in row.items() if value is not None}


class Replay:
    """Rebuilds a table from a topic's change events, checking each `before` against the key's previous `after`."""

    def __init__(self, topic: sl.Topic) -> None:
        self.topic = topic
        self.offset = 0
        # The latest `after` image of each key.
        self.rows: dict[bytes, dict[str, Any]] = {}
        # The same rows, indexed by the key's values as strings. As in a sink, 5 and "5" are then the same key.
        self.copy: dict[tuple[str, ...], dict[str, Any]] = {}
        self._records: list[dict[str, Any]] = []

    def advance(self, end: int | None = None) -> list[dict[str, Any]]:
        """Apply the records before offset `end` (default: all), and return their events. A tombstone's `op` is `-`."""
        if end is None or end > self.offset:
            scan = self.topic.scan({0: self.offset}, columns=["offset", "key", "value"])
            self._records += scan.to_pyarrow().to_pylist()
            self.offset = scan.ranges[0][1]
        count = sum(end is None or record["offset"] < end for record in self._records)
        records, self._records = self._records[:count], self._records[count:]
        return [self._apply(record["key"], record["value"]) for record in records]

    def _apply(self, key: bytes, value: bytes | None) -> dict[str, Any]:
        event: dict[str, Any] = json.loads(value or '{"op": "-", "before": null, "after": null}')
        last = self.rows.pop(key, None)
        assert without_nulls(event["before"]) == without_nulls(last), f"{event} does not continue {last} of {key!r}"
        assert (event["op"] in "ud") == (last is not None), f"{event} does not fit {last} of {key!r}"
        texts = tuple(map(str, json.loads(key).values()))
        self.copy.pop(texts, None)
        if event["after"]:
            self.rows[key] = self.copy[texts] = event["after"]
        return event


class Case:
    """A capture named after the test's database, and the rows replayed from its topic for table `t`."""

    def __init__(self, cluster: sl.Cluster, db: Database) -> None:
        self.cluster = cluster
        self.db = db
        self.name = db.name
        self.topic = f"{db.name}.public.t"
        self.replay = Replay(cluster.topic(self.topic))
        self.url = db.url
        self.publication: str | None = None

    @property
    def rows(self) -> dict[Any, Any]:
        """The replayed rows by `id`, without the `id` column."""
        return {
            row["id"]: {name: value for name, value in row.items() if name != "id"} for row in self.replay.copy.values()
        }

    def capture(self, tables: Any = ("t",)) -> sl.Capture:
        return self.cluster.capture(self.name, self.url, tables=tables, publication=self.publication)

    def new(self) -> str:
        """Apply new records to `rows`, and return their `op` codes as a string, with `-` for a tombstone."""
        return "".join(event["op"] for event in self.replay.advance())

    def after(self, statements: str = "SELECT", tables: Any = ("t",)) -> str:
        self.db(statements)
        self.capture(tables).run(until="latest")
        return self.new()

    def refuses(self, pattern: str, tables: Any = ("t",)) -> None:
        with pytest.raises(sl.PipelineError, match=pattern):
            self.capture(tables).run(until="latest")

    def saved(self, table: str = "t") -> SavedTable:
        state = FORMAT.last(self.capture()._new_runner(None).job, self.cluster)
        assert state is not None
        return state["tables"][f"public.{table}"]

    def slot(self, column: str) -> Any:
        return self.db(f"SELECT {column} FROM pg_replication_slots WHERE slot_name = '{self.name}'")[0][0]

    def drop_slot(self) -> None:
        until("the slot is free", lambda: not self.slot("active"))
        self.db(f"SELECT pg_drop_replication_slot('{self.name}')")
