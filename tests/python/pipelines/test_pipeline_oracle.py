"""Pipelines against one SQL query over the whole log, with random logs, batch sizes and failures.

In `make soak` there are more seeds.
"""

import random
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import duckdb
import pyarrow as pa
import pytest

import strandline as sl
from strandline._pipelines.store import Store
from support.pipelines import CrashError, settle
from support.soak import TIMES

SEEDS = range(TIMES)
SIZE, LATENESS, MARGIN = 1000, 300, 700
SCHEMA = pa.schema({"id": pa.int64(), "ts": pa.int64(), "who": pa.string(), "amount": pa.int64()})
ACCEPTED = f"""FROM {{}} QUALIFY ts IS NOT NULL
    AND coalesce(ts >= (max(ts) OVER (PARTITION BY partition ORDER BY "offset"
    ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) - {LATENESS}) // {SIZE} * {SIZE}, true)"""
# The query of each job, and the topic and the margins of its second input.
JOBS: dict[str, tuple[str, tuple[str, int, int] | None]] = {
    "window": (
        "SELECT epoch_ms(window_start) t, who, median(amount) m, count(DISTINCT amount) n FROM a GROUP BY ALL",
        None,
    ),
    "join": (
        f"SELECT a.id, b.id AS other FROM a LEFT JOIN b ON a.who = b.who AND abs(a.ts - b.ts) <= {MARGIN}",
        ("b", MARGIN, MARGIN),
    ),
    "duplicates": (
        f"SELECT id FROM a ANTI JOIN b ON a.who = b.who AND b.ts >= a.ts - {MARGIN} AND (b.ts, b.id) < (a.ts, a.id)",
        ("a", MARGIN, 0),
    ),
}


@pytest.fixture
def own() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        yield cluster


def feed(cluster: sl.Cluster, topics: list[str], chance: random.Random, pieces: int) -> Iterator[None]:
    """Write a log in pieces. Partition 1 has few rows, and partition 2 may be empty for long."""
    now, number = 100_000, 0
    with cluster.producer(transactional_id="feed", linger_ms=0) as producer:
        for _ in range(pieces):
            for is_aborted in chance.sample([False, False, True], 3):
                with suppress(CrashError), producer.transaction():
                    for _ in range(chance.randrange(5, 25)):
                        now, number = now + chance.randrange(120), number + 1
                        time = now + 50_000 * is_aborted - chance.choice([0, 0, 0, 200, 900, 3000])
                        row = {"id": number, "who": chance.choice("xyz"), "amount": chance.randrange(9)}
                        value = {**row, "ts": time} if chance.random() < 0.95 else None
                        producer.send(chance.choice(topics), value, key="k", partition=int(chance.random() < 0.2))
                    if is_aborted:
                        producer.flush()
                        raise CrashError
            if chance.random() < 0.7:
                with producer.transaction():
                    for topic in topics:
                        producer.send(topic, {"id": 0, "ts": now, "who": topic, "amount": 0}, partition=2)
            yield
        with producer.transaction():
            for topic in topics:
                for partition in range(3):
                    producer.send(topic, {"id": -1, "ts": 900_000, "who": "end", "amount": 0}, partition=partition)
    settle(cluster, "feed")
    yield


def crash_often(monkeypatch: pytest.MonkeyPatch, chance: random.Random) -> None:
    """Let steps fail before their transaction, in it, and after it."""
    commit, send = Store.commit, Store._send

    def maybe(probability: float) -> None:
        if chance.random() < probability:
            raise CrashError

    def committing(store: Store, *arguments: Any) -> None:
        maybe(0.05)
        commit(store, *arguments)
        maybe(0.25)

    def sending(store: Store, *arguments: Any, **options: Any) -> None:
        send(store, *arguments, **options)
        maybe(0.25)

    monkeypatch.setattr(Store, "commit", committing)
    monkeypatch.setattr(Store, "_send", sending)


def run_through(cluster: sl.Cluster, chance: random.Random, topics: list[str], query: str, **options: Any) -> None:
    for topic in topics:
        cluster.create_topic(topic, partitions=3)
    for _ in feed(cluster, topics, chance, pieces=2 if len(SEEDS) == 1 else 5):
        while True:
            rows = chance.choice([40, 100, 10_000] if len(SEEDS) == 1 else [3, 12, 40, 10_000])
            with suppress(CrashError):
                cluster.pipeline("p", query, output="out", idle=None, batch_rows=rows, **options).run(until="latest")
                break


def read(cluster: sl.Cluster, topic: str, **options: Any) -> Any:
    return cluster.topic(topic).scan(value="json", headers=False, **options).to_pyarrow()


def oracle(cluster: sl.Cluster, topics: dict[str, str]) -> duckdb.DuckDBPyConnection:
    """Return a database with the accepted rows of each input, and with its whole log."""
    database = duckdb.connect()
    for name, topic in topics.items():
        database.register(f"log_{name}", read(cluster, topic, schema=SCHEMA))
        start = f"epoch_ms(ts // {SIZE} * {SIZE}) AS window_start"
        database.execute(f"CREATE TABLE {name} AS SELECT *, {start} FROM ({ACCEPTED.format(f'log_{name}')})")
    return database


def rows_of(table: Any, columns: list[str]) -> Counter[tuple[Any, ...]]:
    return Counter(tuple(row.get(name) for name in columns) for row in table.to_pylist())


@pytest.mark.soak
@pytest.mark.parametrize("job", JOBS)
@pytest.mark.parametrize("seed", SEEDS)
def test_any_failures_and_batch_sizes_give_the_rows_of_the_oracle(
    own: sl.Cluster, monkeypatch: pytest.MonkeyPatch, job: str, seed: int
) -> None:
    chance, (query, second) = random.Random(f"{job}{seed}"), JOBS[job]
    crash_often(monkeypatch, chance)
    inputs = {"a": sl.rows("a", time="ts", schema=SCHEMA)}
    if second:
        inputs["b"] = sl.rows(second[0], time="ts", schema=SCHEMA, before=f"{second[1]}ms", after=f"{second[2]}ms")
    topics = {name: rows.topic for name, rows in inputs.items()}
    run_through(own, chance, sorted({*topics.values()}), query, inputs=inputs, window="1s", lateness=f"{LATENESS}ms")

    database = oracle(own, topics)
    rejected: Counter[tuple[Any, ...]] = Counter()
    for name in {*topics.values()}:
        lost = f"""SELECT '{name}', partition, "offset" FROM log_{name} ANTI JOIN {name} USING (partition, "offset")"""
        rejected.update(database.sql(lost).fetchall())
    database.execute("DELETE FROM a WHERE id = -1")
    expected = database.sql(query)
    assert rows_of(read(own, "out"), expected.columns) == Counter(expected.fetchall())
    assert rejected
    assert rows_of(read(own, "p-rejected"), ["topic", "value.partition", "value.offset"]) == rejected


@pytest.mark.soak
@pytest.mark.parametrize("seed", SEEDS)
def test_totals_in_the_own_output_count_each_row_once(
    own: sl.Cluster, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    chance = random.Random(seed)
    crash_often(monkeypatch, chance)
    totals = sl.table("out", key="who", schema=pa.schema({"who": pa.string(), "total": pa.int64()}))
    query = """SELECT who, sum(amount) + coalesce(any_value(total), 0) AS total
               FROM a LEFT JOIN totals USING (who) WHERE who IS NOT NULL GROUP BY who"""
    run_through(own, chance, ["a"], query, inputs={"a": sl.rows("a", schema=SCHEMA), "totals": totals}, key="who")
    expected = oracle(own, {"a": "a"}).sql("SELECT who, sum(amount) FROM log_a WHERE who IS NOT NULL GROUP BY who")
    assert {row["who"]: row["total"] for row in read(own, "out").to_pylist()} == dict(expected.fetchall())
