"""`sl.rows(previous=...)` and `pipeline(timestamp=...)`. The oracle is polars on the whole input."""

import datetime as dt
import random
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import polars as pl
import pyarrow as pa
import pytest
from polars.testing import assert_frame_equal

import strandline as sl
from strandline.pipeline import _previous
from strandline.pipeline._writer import MicroBatchWriter
from support.pipelines import CrashError, settle

START = dt.datetime(2026, 3, 2, tzinfo=dt.UTC)
AVERAGE_SQL = """
    SELECT id, avg(price) OVER (PARTITION BY symbol ORDER BY ts, partition, "offset" ROWS 4 PRECEDING) AS mean
    FROM quotes QUALIFY NOT is_previous
"""
CHANGE = """
    SELECT ts, price - lag(price) OVER (PARTITION BY symbol ORDER BY ts) AS change FROM ticks QUALIFY NOT is_previous
"""


@pytest.fixture
def own() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


def ticks(rng: random.Random, count: int) -> pl.DataFrame:
    """Return rows that are up to 20 ms out of order, with tied times, a rare key and a null key."""
    micros = [index * 1000 + rng.randrange(40) * 500 for index in range(count)]
    columns = {
        "id": range(count),
        "ts": [START + dt.timedelta(microseconds=micro) for micro in micros],
        "symbol": rng.choices(["a", "b", "rare", None], [10, 10, 1, 2], k=count),
        "price": [rng.randrange(100) / 4 for _ in range(count)],
        "part": [rng.randrange(2) for _ in range(count)],
    }
    return pl.DataFrame(columns)


def as_of(trades: pl.DataFrame, quotes: pl.DataFrame) -> pl.DataFrame:
    joined = trades.join_asof(quotes, on="ts", by="symbol", check_sortedness=False)
    return joined.select("id", quote="id_right")


def average(quotes: pl.DataFrame) -> pl.DataFrame:
    mean = pl.col("price").rolling_mean(5, min_samples=1).over("symbol")
    return quotes.with_columns(mean=mean).filter(~pl.col("is_previous")).select("id", "mean")


def crash_at_random(monkeypatch: pytest.MonkeyPatch, rng: random.Random) -> None:
    """Make one commit in five fail, either just before or just after it takes effect."""
    commit = MicroBatchWriter.commit

    def crashing_commit(writer: MicroBatchWriter, *arguments: Any) -> None:
        draw = rng.random()
        if draw >= 0.1:
            commit(writer, *arguments)
        if draw < 0.2:
            raise CrashError

    monkeypatch.setattr(MicroBatchWriter, "commit", crashing_commit)


def run_through_crashes(pipeline: sl.Pipeline, until: Any) -> None:
    for _ in range(200):
        with suppress(CrashError):
            pipeline.run(until=until)
            return
    pytest.fail("the pipeline makes no progress")


@pytest.mark.parametrize(
    ("query", "batch_rows", "window", "value_format"),
    [
        (as_of, 24, None, "avro"),
        (as_of, 1000, "10ms", "json"),
        (average, 10, None, "json"),
        (average, 50, "7ms", "avro"),
        (AVERAGE_SQL, 30, None, "avro"),
    ],
    ids=["as-of", "as-of-window", "average", "average-window", "sql"],
)
def test_results_equal_polars_on_the_whole_input_through_crashes(
    own: sl.Cluster, monkeypatch: pytest.MonkeyPatch, query: Any, batch_rows: int, window: Any, value_format: Any
) -> None:
    rng = random.Random(batch_rows)
    frames = {name: ticks(rng, 150) for name in (["trades", "quotes"] if query is as_of else ["quotes"])}
    inputs = {"quotes": sl.rows("quotes", time="ts", previous=1 if query is as_of else 4, by="symbol")}
    if query is as_of:
        inputs["trades"] = sl.rows("trades", time="ts")
    options = {"window": window, "lateness": "20ms", "idle": None, "batch_rows": batch_rows}
    pipeline = own.pipeline("p", query, inputs=inputs, output="out", **options)

    # Split each stored stream into several records, and replace the streams often.
    monkeypatch.setattr(_previous, "_RECORD_BYTES", 1000)
    monkeypatch.setattr(_previous, "_SLACK_BYTES", 5000)
    crash_at_random(monkeypatch, rng)
    for name in frames:
        own.create_topic(name, num_partitions=2)
    for first in range(0, 150, 50):
        with own.producer() as producer:
            for name, frame in frames.items():
                producer.send_table(name, frame[first : first + 50], partition="part", value_format=value_format)
        run_through_crashes(pipeline, "latest")
    run_through_crashes(pipeline, "end")

    whole = {name: frame.sort("ts", "part", "id") for name, frame in frames.items()}
    expected = as_of(**whole) if query is as_of else average(whole["quotes"].with_columns(is_previous=False))
    settle(own, "p")
    written = own.topic("out").to_polars(value_format="json", columns=expected.columns)
    assert_frame_equal(written.sort("id"), expected.sort("id"))
    assert_frame_equal(pipeline.preview(frame="polars").sort("id"), expected.sort("id"))


def feed(cluster: sl.Cluster, *rows: tuple[int, Any, int]) -> None:
    with cluster.producer(linger_ms=0) as producer:
        for time, symbol, price in rows:
            producer.send("ticks", {"ts": time, "symbol": symbol, "price": price})


def changes(cluster: sl.Cluster, query: Any = CHANGE, **options: Any) -> sl.Pipeline:
    source = sl.rows("ticks", **{"time": "ts", "previous": 1, "by": "symbol"} | options)
    return cluster.pipeline("p", query, inputs=source, output="out")


def written(cluster: sl.Cluster, column: str = "change") -> list[Any]:
    return cluster.topic("out").to_polars(value_format="json")[column].to_list()


def test_previous_rows_outlive_their_records_until_a_reset(own: sl.Cluster) -> None:
    feed(own, (2, "a", 7), (1, "a", 5), (3, "b", 1))
    changes(own).run(until="end")
    own.admin().delete_records({("ticks", 0): 3})
    feed(own, (10**12, "a", 10))
    changes(own).run(until="end")
    assert written(own) == [None, 2, None, 3]

    for options in ({"previous": 2}, {"by": "price"}, {"columns": ["ts", "symbol", "price"]}):
        with pytest.raises(sl.PipelineError, match=r"its previous rows \(.*\) changed .* call reset"):
            changes(own, **options).run(until="end")
    changes(own).reset(clear=True)
    changes(own).run(until="end")
    assert written(own) == [None]


def test_row_older_than_the_processed_rows_raises_and_a_continuous_run_needs_lateness(own: sl.Cluster) -> None:
    feed(own, (5, "a", 7))
    changes(own).run(until="end")
    feed(own, (4, "a", 1))
    with pytest.raises(sl.PipelineError, match="an earlier run has processed rows with a later event time"):
        changes(own).run(until="end")
    with pytest.raises(sl.PipelineError, match="has previous= but no lateness"):
        changes(own).start()


def test_query_that_returns_the_previous_rows_raises_before_it_repeats_one(own: sl.Cluster) -> None:
    repeating = changes(own, "SELECT price FROM ticks")
    feed(own, (1, "a", 5))
    repeating.run(until="end")
    feed(own, (2, "a", 7))
    with pytest.raises(sl.PipelineError, match="QUALIFY NOT is_previous"):
        repeating.run(until="end")
    assert written(own, "price") == [5]


@pytest.mark.parametrize(("by", "expected"), [(None, [3]), ("id.venue", [2, 3]), (["id", "side"], [1, 2, 3])])
def test_key_is_optional_nested_or_composite(own: sl.Cluster, by: Any, expected: list[int]) -> None:
    received = []

    def note(rows: pl.DataFrame) -> pl.DataFrame:
        received.append(rows.filter("is_previous")["ts"].to_list())
        return rows.filter(~pl.col("is_previous"))

    pipeline = own.pipeline("p", note, inputs=sl.rows("ticks", time="ts", previous=1, by=by), output="out")
    for rows in ([(0, "x", 1), (1, "x", 1), (2, "x", 2), (3, "y", 1)], [(4, "z", 1)]):
        with own.producer() as producer:
            producer.send_table("ticks", [{"ts": ts, "id": {"venue": venue}, "side": side} for ts, venue, side in rows])
        pipeline.run(until="end", check=False)
    assert received[0] == []
    assert received[-1] == expected
    assert not any("is_previous" in name for name in own.topic("out").scan(value_format="json").columns)


def test_invalid_previous_arguments_raise() -> None:
    with pytest.raises(TypeError, match="for a duration, use before="):
        sl.rows("t", previous="5m")  # type: ignore[arg-type]
    for options in ({"previous": -1}, {"by": "a"}, {"previous": 1, "before": "1s"}):
        with pytest.raises(ValueError, match="previous"):
            sl.rows("t", **options)
    with pytest.raises(ValueError, match="previous cannot be combined with sessions or every"):
        sl.Pipeline(None, "p", CHANGE, inputs=sl.rows("ticks", previous=1), window="2s", every="1s")

    pipeline = sl.Pipeline(None, "p", CHANGE, inputs=sl.rows("ticks", time="ts", previous=1, by="symbol"))
    with pytest.raises(sl.PipelineError, match="no column 'symbol' for by=: its columns are ts"):
        pipeline.apply({"ticks": pa.table({"ts": [1]})})
    with pytest.raises(sl.PipelineError, match="has a field is_previous"):
        pipeline.apply({"ticks": pa.table({"ts": [1], "symbol": ["a"], "is_previous": [True]})})


@pytest.mark.parametrize("value_format", ["json", "avro"])
def test_results_are_stamped_with_their_event_time_and_never_expire(own: sl.Cluster, value_format: Any) -> None:
    feed(own, (1_700_000_001, "a", 5), (1_700_000_061, "a", 7))
    query = {"bars": "SELECT window_start, max(price) AS high FROM ticks GROUP BY ALL", "out": "SELECT ts FROM ticks"}
    options = {"window": "1m", "timestamp": {"bars": "window_start", "out": "ts"}, "value_format": value_format}
    own.pipeline("p", query, inputs=sl.rows("ticks", time="ts", unit="s"), **options).run(until="end")

    bars = own.topic("bars").to_polars(value_format="auto", parse_dates=True)
    assert bars.columns[-3:] == ["window_start", "high", "headers"]
    assert bars["timestamp"].to_list() == bars["window_start"].to_list()
    assert own.topic("out").to_polars()["timestamp"].dt.epoch("s").to_list() == [1_700_000_001, 1_700_000_061]
    assert own.topic("bars").configs()["retention.ms"].source != own.topic("ticks").configs()["retention.ms"].source
    assert own.topic("bars").configs()["retention.ms"].value == "-1"


def test_tombstones_are_stamped_too(own: sl.Cluster) -> None:
    feed(own, (5000, "a", 5))
    options = {"key": "symbol", "tombstones": "gone", "timestamp": "ts"}
    query = "SELECT ts, symbol, true AS gone FROM ticks"
    own.pipeline("p", query, inputs="ticks", output="out", **options).run(until="end")
    records = own.topic("out").to_polars()
    assert records.select("key", "value", pl.col("timestamp").dt.epoch("ms")).rows() == [(b"a", None, 5000)]


@pytest.mark.parametrize(
    ("column", "message"),
    [
        ("1 AS other", "has no column 'at'"),
        ('NULL::TIMESTAMP AS "at"', "has a null"),
        ('-5 AS "at"', "before 1970"),
        ('1700000000 AS "at"', "10-digit numbers"),
        ('true AS "at"', "is bool"),
    ],
)
def test_unusable_timestamp_raises_instead_of_using_the_current_time(
    own: sl.Cluster, column: str, message: str
) -> None:
    feed(own, (1, "a", 5))
    pipeline = own.pipeline("p", f"SELECT {column} FROM ticks", inputs="ticks", output="out", timestamp="at")
    with pytest.raises(sl.PipelineError, match=message):
        pipeline.preview()
    with pytest.raises(sl.PipelineError, match=message):
        pipeline.run(until="end")
    assert own.topic("out").scan().count() == 0
