"""Compare pipelines with an oracle: one SQL query over the whole log.

Logs, batch sizes, pauses and failures are random. `make soak` runs more seeds.
"""

import json
import random
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.compute as pc
import pytest

import strandline as sl
from strandline.pipeline._micro_batch import MicroBatchLoop
from strandline.pipeline._runner import Runner
from strandline.pipeline._writer import MicroBatchWriter
from support.pipelines import CrashError, settle
from support.soak import TIMES, sample
from support.waiting import until

SEEDS = range(TIMES)
SIZE, LATENESS, MARGIN = 1000, 300, 700
SCHEMA = pa.schema({"id": pa.int64(), "ts": pa.int64(), "who": pa.string(), "amount": pa.int64()})
ACCEPTED = f"""FROM {{0}} QUALIFY ts IS NOT NULL
    AND coalesce(ts >= (max(ts) OVER (PARTITION BY partition ORDER BY "offset"
    ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) - {LATENESS}) // {{1}} * {{1}}, true)"""
# Maps each job to its query and, if it has a second input, that input's `(topic, before, after)`.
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


def feed(cluster: sl.Cluster, topics: list[str], rng: random.Random, pieces: int) -> Iterator[None]:
    """Write a random log, yielding after each piece.

    Partition 1 gets few rows, and partition 2 may stay empty for a long time.
    """
    now, number = 100_000, 0
    with cluster.producer(transactional_id="feed", linger_ms=0) as producer:
        for _ in range(pieces):
            for is_aborted in rng.sample([False, False, True], 3):
                with suppress(CrashError), producer.transaction():
                    for _ in range(rng.randrange(5, 25)):
                        now, number = now + rng.randrange(120), number + 1
                        time = now + 50_000 * is_aborted - rng.choice([0, 0, 0, 200, 900, 3000])
                        row = {"id": number, "who": rng.choice("xyz"), "amount": rng.randrange(9)}
                        value = {**row, "ts": time} if rng.random() < 0.95 else None
                        producer.send(rng.choice(topics), value, key="k", partition=int(rng.random() < 0.2))
                    if is_aborted:
                        producer.flush()
                        raise CrashError
            if rng.random() < 0.7:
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


def crash_often(monkeypatch: pytest.MonkeyPatch, rng: random.Random, rate: float = 0.25) -> None:
    """Inject random crashes before, during and after each micro-batch's transaction."""
    commit, send = MicroBatchWriter.write_micro_batch, MicroBatchWriter.send

    def maybe(probability: float) -> None:
        if rng.random() < probability:
            raise CrashError

    def committing(store: MicroBatchWriter, *arguments: Any) -> None:
        maybe(rate / 5)
        commit(store, *arguments)
        maybe(rate)

    def sending(store: MicroBatchWriter, *arguments: Any, **options: Any) -> None:
        send(store, *arguments, **options)
        maybe(rate)

    monkeypatch.setattr(MicroBatchWriter, "write_micro_batch", committing)
    monkeypatch.setattr(MicroBatchWriter, "send", sending)


def run_through(cluster: sl.Cluster, rng: random.Random, topics: list[str], query: Any, **options: Any) -> None:
    for topic in topics:
        cluster.create_topic(topic, num_partitions=3)
    for _ in feed(cluster, topics, rng, pieces=2 if len(SEEDS) == 1 else 5):
        while True:
            rows = rng.choice([40, 100, 10_000] if len(SEEDS) == 1 else [3, 12, 40, 10_000])
            with suppress(CrashError):
                cluster.pipeline("p", query, output="out", idle=None, batch_rows=rows, **options).run(until="latest")
                break


def read(cluster: sl.Cluster, topic: str, **options: Any) -> Any:
    return cluster.topic(topic).scan(value_format="json", headers=False, **options).to_pyarrow()


def oracle(cluster: sl.Cluster, topics: dict[str, str], size: int = SIZE) -> duckdb.DuckDBPyConnection:
    """Return a database with two tables per input: its accepted rows and its whole log."""
    database = duckdb.connect()
    for name, topic in topics.items():
        database.register(f"log_{name}", read(cluster, topic, schema=SCHEMA))
        start = f"epoch_ms(ts // {SIZE} * {SIZE}) AS window_start"
        database.execute(f"CREATE TABLE {name} AS SELECT *, {start} FROM ({ACCEPTED.format(f'log_{name}', size)})")
    return database


def rows_of(table: Any, columns: list[str]) -> Counter[tuple[Any, ...]]:
    return Counter(tuple(row.get(name) for name in columns) for row in table.to_pylist())


@pytest.mark.soak
@pytest.mark.parametrize("job", sample(JOBS, in_ci=["window", "join"]))
@pytest.mark.parametrize("seed", SEEDS)
def test_output_matches_oracle_under_random_crashes_and_batch_sizes(
    own: sl.Cluster, monkeypatch: pytest.MonkeyPatch, job: str, seed: int
) -> None:
    rng, (query, second) = random.Random(f"{job}{seed}"), JOBS[job]
    crash_often(monkeypatch, rng)
    inputs = {"a": sl.rows("a", time="ts", schema=SCHEMA, errors="reject")}
    if second:
        inputs["b"] = sl.rows(
            second[0], time="ts", schema=SCHEMA, errors="reject", before=f"{second[1]}ms", after=f"{second[2]}ms"
        )
    topics = {name: rows.topic for name, rows in inputs.items()}
    run_through(own, rng, sorted({*topics.values()}), query, inputs=inputs, window="1s", lateness=f"{LATENESS}ms")

    database = oracle(own, topics)
    rejected: Counter[tuple[Any, ...]] = Counter()
    for name in {*topics.values()}:
        lost = f"""SELECT '{name}', partition, "offset" FROM log_{name} ANTI JOIN {name} USING (partition, "offset")"""
        rejected.update(database.sql(lost).fetchall())
    database.execute("DELETE FROM a WHERE id = -1")
    expected = database.sql(query)
    assert rows_of(read(own, "out"), expected.columns) == Counter(expected.fetchall())
    assert rejected
    assert rows_of(read(own, "p-rejected"), ["topic", "partition", "offset"]) == rejected


@pytest.mark.soak
@pytest.mark.parametrize("seed", SEEDS)
def test_totals_read_from_own_output_count_each_row_once(
    own: sl.Cluster, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng = random.Random(seed)
    crash_often(monkeypatch, rng)
    totals = sl.table("out", key="who", schema=pa.schema({"who": pa.string(), "total": pa.int64()}))
    query = """SELECT who, sum(amount) + coalesce(any_value(total), 0) AS total
               FROM a LEFT JOIN totals USING (who) WHERE who IS NOT NULL GROUP BY who"""
    run_through(own, rng, ["a"], query, inputs={"a": sl.rows("a", schema=SCHEMA), "totals": totals}, key="who")
    expected = oracle(own, {"a": "a"}).sql("SELECT who, sum(amount) FROM log_a WHERE who IS NOT NULL GROUP BY who")
    assert {row["who"]: row["total"] for row in read(own, "out").to_pylist()} == dict(expected.fetchall())


BY_WINDOW = """SELECT epoch_ms(window_start) AS s, epoch_ms(window_end) AS e, who, count(*) AS n, sum(id)::BIGINT AS ids
    FROM a GROUP BY ALL"""
# Walks each key's rows in time order, carrying the start time of the current session.
SESSIONS = """WITH RECURSIVE numbered AS (SELECT *, row_number() OVER (PARTITION BY who ORDER BY ts) AS n FROM a),
    walk AS (
        SELECT who, n, id, ts, ts AS s FROM numbered WHERE n = 1 UNION ALL
        SELECT who, b.n, b.id, b.ts, if(b.ts >= least(walk.ts + 350, s + {0}), b.ts, s)
        FROM walk JOIN numbered b USING (who) WHERE b.n = walk.n + 1)
    SELECT s, least(max(ts) + 350, s + {0}) AS e, who, count(*) AS n, sum(id) AS ids FROM walk GROUP BY who, s"""
OVERLAPPING = """SELECT s, s + 1000 AS e, who, count(*) AS n, sum(id) AS ids
    FROM a JOIN range(90_000, 200_000, 300) AS starts(s) ON s <= ts AND ts < s + 1000 GROUP BY ALL"""
RUNNING = {
    "out": """SELECT id, who,
            coalesce(total, 0) + sum(amount) OVER (PARTITION BY who ORDER BY ts, id, partition) AS total
        FROM a LEFT JOIN totals USING (who)""",
    "totals": """SELECT who, coalesce(any_value(total), 0) + sum(amount) AS total
        FROM a LEFT JOIN totals USING (who) GROUP BY who""",
}
# A key's total resets when the gap between its windows reaches the TTL.
TOTALS = """WITH marked AS (SELECT *, coalesce(ts // 100 - lag(ts // 100) OVER w >= {0} // 100, true)::INT AS new FROM a
        WINDOW w AS (PARTITION BY who ORDER BY ts, id, partition)),
    lives AS (SELECT *, sum(new) OVER (PARTITION BY who ORDER BY ts, id, partition) AS life FROM marked)
    SELECT id, who, sum(amount) OVER (PARTITION BY who, life ORDER BY ts, id, partition) AS total FROM lives"""
TOTAL = {"who": pa.string(), "total": pa.int64()}
# Maps each job to its query, pipeline options, frontier granularity and oracle query.
STATEFUL_JOBS: dict[str, tuple[Any, dict[str, Any], int, str]] = {
    "sessions": (BY_WINDOW, {"window": sl.sessions("350ms", by="who")}, 1, SESSIONS.format(10**9)),
    "longest": (BY_WINDOW, {"window": sl.sessions("350ms", by="who", longest="500ms")}, 1, SESSIONS.format(500)),
    "overlapping": (BY_WINDOW, {"window": "1s", "every": "300ms"}, 300, OVERLAPPING),
    "state": (RUNNING, {"window": "100ms", "totals": sl.state(key="who", schema=TOTAL)}, 100, TOTALS.format(10**9)),
    "ttl": (
        RUNNING,
        {"window": "100ms", "totals": sl.state(key="who", schema=TOTAL, ttl=0.4)},
        100,
        TOTALS.format(400),
    ),
}


@pytest.mark.parametrize("job", sample(STATEFUL_JOBS, in_ci=["longest", "overlapping", "ttl"]))
@pytest.mark.parametrize("seed", SEEDS)
def test_state_sessions_and_overlapping_windows_match_oracle(
    own: sl.Cluster, monkeypatch: pytest.MonkeyPatch, job: str, seed: int
) -> None:
    rng, (query, options, step, oracle_query) = random.Random(f"{job}{seed}"), STATEFUL_JOBS[job]
    crash_often(monkeypatch, rng, rate=0.15)
    inputs = {"a": sl.rows("a", time="ts", schema=SCHEMA, errors="reject")} | {
        name: options[name] for name in options if name == "totals"
    }
    options = {name: options[name] for name in options if name != "totals"} | {
        "inputs": inputs,
        "lateness": f"{LATENESS}ms",
    }
    run_through(own, rng, ["a"], query, **options)

    database = oracle(own, {"a": "a"}, step)
    database.execute("DELETE FROM a WHERE id = -1")
    expected = database.sql(oracle_query)
    rows = Counter(expected.fetchall())
    assert len(rows) > 10
    assert rows_of(read(own, "out"), expected.columns) == rows
    with pytest.warns(UserWarning, match="rejects"):
        shown = own.pipeline("p", query, output="out", **options).preview(frame="pyarrow")
    shown = shown["out"] if isinstance(shown, dict) else shown
    assert rows_of(shown.filter(pc.field("who") != "end"), expected.columns) == rows


# Maps each pipeline in the chain to its query, time column and window.
CHAIN = {
    "clean": ("SELECT id, ts, who, amount FROM a WHERE id % 7 > 0", "ts", None),
    "seconds": ("SELECT window_start AS second, who, sum(amount)::BIGINT AS amount FROM a GROUP BY ALL", "ts", "1s"),
    "longer": ("SELECT epoch_ms(window_end) AS t, who, max(amount) AS amount FROM a GROUP BY ALL", "second", "3s"),
}
EXPECTED = {
    "clean": "SELECT who, id, amount FROM raw WHERE id % 7 > 0 ORDER BY id",
    "longer": """SELECT who, second // 3 * 3000 + 3000 AS t, max(amount) AS amount
        FROM (SELECT ts // 1000 AS second, who, sum(amount) AS amount FROM raw WHERE id % 7 > 0 GROUP BY ALL)
        GROUP BY ALL ORDER BY t""",
}
TICK = 250


def chain(cluster: sl.Cluster, prefix: str, rng: random.Random) -> list[sl.Pipeline]:
    pipelines, topic = [], "raw"
    for name, (query, time, window) in CHAIN.items():
        inputs, topic = {"a": sl.rows(topic, time=time)}, cluster.create_topic(prefix + name, num_partitions=3).name
        options: dict[str, Any] = {"window": window, "idle": "1s", "batch_rows": rng.choice([30, 10_000])}
        pipelines.append(cluster.pipeline(topic, query, inputs=inputs, output=topic, key="who", **options))
    return pipelines


class Process:
    """Runs a pipeline's micro-batches on the test's clock, and restarts it after each crash."""

    def __init__(self, pipeline: sl.Pipeline, clock: list[int]) -> None:
        self.pipeline, self.clock = pipeline, clock
        self.open = ExitStack()
        self.steps: MicroBatchLoop | None = None

    def take(self) -> None:
        spec, client = self.pipeline._spec, self.pipeline._client
        try:
            if self.steps is None:
                runner = Runner(spec, self.pipeline._query(), client, now=lambda: self.clock[0] / 1000)
                self.steps = runner.begin(self.open.enter_context(closing(MicroBatchWriter(spec, client))))
            self.steps.take()
        except CrashError:
            self.steps = None
            self.open.close()


def by_key(rows: list[Any]) -> dict[str, list[Any]]:
    return {who: [tuple(row) for row in rows if row[0] == who] for who in {row[0] for row in rows}}


@pytest.mark.soak
@pytest.mark.parametrize("seed", SEEDS)
def test_chain_output_per_key_is_the_same_live_and_in_a_backfill(
    own: sl.Cluster, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng, clock, log = random.Random(seed), [100_000], list[dict[str, Any]]()
    # Partition 2 has one rare key, and partition 3 stays empty.
    own.create_topic("raw", num_partitions=4)
    processes = [Process(pipeline, clock) for pipeline in chain(own, "", rng)]

    def tick(paused: int | None = None) -> None:
        for process in (candidate for index, candidate in enumerate(processes) if index != paused):
            process.take()
        clock[0] += TICK

    def produce(times: range) -> None:
        with own.producer(linger_ms=0) as producer:
            for time in times:
                who = rng.choices("wxyz", [9, 9, 1, 9])[0]
                amount = rng.choice([9, 100]) if len(log) // 15 % 2 else None
                log.append({"id": len(log), "ts": time, "who": who, "amount": amount})
                producer.send("raw", log[-1], partition="wxyz".index(who) % 3)

    def is_complete(prefix: str) -> bool:
        database = duckdb.connect()
        database.register("raw", pa.Table.from_pylist(log))
        for name, query in EXPECTED.items():
            expected = database.sql(query)
            found = [[row[column] for column in expected.columns] for row in read(own, prefix + name).to_pylist()]
            ours, theirs = by_key(found), by_key(expected.fetchall())
            assert all(rows == theirs[who][: len(rows)] for who, rows in ours.items())
            if ours != theirs:
                return False
        return True

    crash_often(monkeypatch, rng, rate=0.04)
    # Each phase lasts longer than `idle`. An integer phase is the index of the pipeline to pause.
    for phase in [None, *rng.sample([0, 1, 2, "silence", "broker"], 5), None]:
        began = clock[0]
        if phase == "broker":
            # Rows produced during the outage arrive only after the pipelines have reached the broker again.
            clock[0] += 4000
            tick()
            produce(range(began, clock[0], 100))
            continue
        for _ in range(8):
            if phase != "silence":
                produce(range(clock[0], clock[0] + TICK, 100))
            tick(phase if isinstance(phase, int) else None)
    monkeypatch.undo()

    def has_closed_all() -> bool:
        for _ in range(8):
            tick()
        return is_complete("")

    until("the silence has closed the last windows", has_closed_all)
    for process in processes:
        process.open.close()
    for pipeline in chain(own, "again-", rng):
        status = pipeline.run(until="end")
        assert (status.used, status.rejected, status.waiting) == (status.read, 0, 0)
    assert is_complete("again-")
    assert not any(read(own, f"{name}-rejected") for name in ("seconds", "longer"))


@pytest.mark.soak
@pytest.mark.parametrize("errors", ["raise", "null", "reject"])
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.filterwarnings("ignore:pipeline 'p' rejects")
def test_query_receives_the_same_rows_as_a_single_scan(own: sl.Cluster, errors: str, seed: int) -> None:
    rng = random.Random(f"{errors}{seed}")
    # Each field's possible values. Every stage adds the next value to the choices.
    later: dict[str, list[Any]] = {
        "n": [None, 9, 100, 2.5],
        "tags": [[], [None], [{"a": 1}], [{"b": "x"}]],
        "inner": [{}, {"x": None}, {"x": True}, {"x": "yes", "y": [1]}],
        "rare": [..., ..., 1, "one"],
    }

    def without_nulls(value: Any) -> Any:
        if isinstance(value, dict):
            return {name: without_nulls(item) for name, item in value.items() if item is not None}
        if isinstance(value, list):
            return [without_nulls(item) for item in value]
        # Rows written before a column became a string column keep the earlier type.
        return json.dumps(value) if value is True or value == 1 else value

    def values(table: pa.Table) -> list[Any]:
        return [without_nulls({name: row.get(name) for name in ("id", *later)}) for row in table.to_pylist()]

    def copying(schema: pa.Schema | None) -> sl.Pipeline:
        query = 'SELECT * EXCLUDE (partition, "offset", timestamp, key) FROM a'
        return own.pipeline("p", query, inputs={"a": sl.rows("a", errors=errors, schema=schema)}, output="out")

    copy = copying(None)
    for stage in range(4):
        with own.producer() as producer:
            for number in range(12):
                row = {name: rng.choice(kinds[: stage + 1]) for name, kinds in later.items()}
                row = {"id": 2 + 12 * stage + number} | {name: value for name, value in row.items() if value is not ...}
                producer.send("a", b"junk" if errors != "raise" and rng.random() < 0.1 else row)
        try:
            copy.run(until="latest")
        except sl.PipelineError as error:
            # Only the last stage turns a field into text, which the input's schema must then declare.
            if stage < 3 or "would become text" not in str(error):
                raise
            copy = copying(read(own, "a", errors="null").select(["id", *later]).schema)
            copy.run(until="latest")
    scanned = read(own, "a", errors="null")
    expected = values(scanned.filter(scanned["id"].is_valid()) if errors == "reject" else scanned)
    assert values(read(own, "out")) == values(copy.preview(frame="pyarrow")) == expected
