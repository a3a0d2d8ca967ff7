"""Keyed state, tombstones, sessions, overlapping windows, event time paths and units, and `waits_for`."""

import datetime as dt
import math
import pickle
import random
from collections.abc import Callable, Iterator
from contextlib import closing
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline._input.batch import DELETED
from strandline.pipeline._keyed import KeyedRows
from strandline.pipeline._partition_buffer import KEY, TIME
from strandline.pipeline._runner import Runner
from strandline.pipeline._writer import MicroBatchWriter
from support.pipelines import pipeline, send, written

TOTAL = {"user": pa.string(), "n": pa.int64()}
ADD = "SELECT user, sum(n)::BIGINT AS n FROM (SELECT user, n FROM totals UNION ALL SELECT user, n FROM a) GROUP BY user"
BOUNDS = "SELECT epoch_ms(window_start) AS s, epoch_ms(window_end) AS e, count(*) AS n FROM a GROUP BY ALL"


@pytest.fixture
def own() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        yield cluster


def feed(cluster: sl.Cluster, *rows: dict[str, Any], topic: str = "a") -> None:
    with cluster.producer(linger_ms=0) as producer:
        for row in rows:
            producer.send(topic, row)


def records(cluster: sl.Cluster, topic: str) -> list[tuple[Any, bool]]:
    """Return the key of each record, and whether it has a value."""
    table = cluster.topic(topic).to_pyarrow(key_format="text", columns=["key", "value"])
    return [(row["key"], row["value"] is not None) for row in table.to_pylist()]


def applied(query: Any, frame: dict[str, Any], rows: Any = None, **options: Any) -> Any:
    inputs = {"a": rows or sl.rows("a", time="ts")} | options.pop("states", {})
    return sl.Pipeline(None, "p", query, inputs=inputs, **options).apply({"a": pa.table(frame)}, frame="pyarrow")


def test_query_receives_state_only_for_its_keys_and_reset_clears_it(own: sl.Cluster) -> None:
    got: list[dict[Any, int]] = []

    def count(a: Any, totals: Any) -> dict[str, Any]:
        got.append(known := dict(zip(*totals.to_pydict().values(), strict=True)))
        rows = [{"user": row["user"], "n": known.get(row["user"], 0) + 1, "gone": row["gone"]} for row in a.to_pylist()]
        return {"totals": pa.Table.from_pylist(rows)}

    inputs = {"a": "a", "totals": sl.state(key="user", schema=TOTAL)}
    counting = own.pipeline("p", count, inputs=inputs, tombstones="gone")
    for users in (["x", "y", None, "", "\\N"], ["x", None, ""], ["y"], ["y", "x", "\\N"]):
        feed(own, *({"user": user, "gone": users == ["y"]} for user in users))
        # The batching check would add calls.
        counting.run(until="latest", check=False)
    assert got == [{}, {"x": 1, None: 1, "": 1}, {"y": 1}, {"x": 2, "\\N": 1}]
    counting.reset(start="latest")
    assert records(own, "p-state-totals") == []
    assert own.topic("p-state-totals").configs()["cleanup.policy"].value == "compact"
    feed(own, {"user": "x", "gone": False})
    counting.run(until="latest")
    assert got[4:] == [{}]

    other = own.pipeline("p", count, inputs={**inputs, "totals": sl.state(key="n", schema=TOTAL)})
    with pytest.raises(sl.PipelineError, match="the key in topic p-state-totals changed from"):
        other.run(until="latest")
    own.admin().delete_topics(["p-state-totals"])
    with pytest.raises(sl.PipelineError, match="topic p-state-totals or its earliest records were deleted"):
        counting.run(until="latest")


def test_state_columns_of_every_type_survive_a_restart(own: sl.Cluster) -> None:
    columns = {
        "key": pa.array([1, 2, 3], pa.int32()),
        "timestamp": pa.array([1_700_000_000_123_456_789, -1, None], pa.timestamp("ns", "Europe/Berlin")),
        "naive": pa.array([1, 10**15, None], pa.timestamp("us")),
        "day": pa.array([dt.date(1, 1, 1), dt.date(2026, 1, 1), None]),
        "float": pa.array([math.nan, -math.inf, 0.1 + 0.2]),
        "short": pa.array([0.1, 1e38, -0.0], pa.float32()),
        "large": pa.array([2**64 - 1, 0, None], pa.uint64()),
        "exact": pa.array([Decimal("123456789012345678901234.5678"), Decimal(0), None], pa.decimal128(38, 4)),
        "bytes": pa.array([b"\xff\0", b"abcd", b""]),
        "text": pa.array(["5", '"\0', "null"], pa.large_string()),
        "list": pa.array([[1.5, None, math.inf], [], None]),
        "struct": pa.array([{"a": [True], "b": b"\xfe"}, {"a": None, "b": None}, None]),
    }
    rows, got = pa.table(columns), []

    def keep(a: Any, kept: Any) -> dict[str, Any]:
        got.append(kept)
        return {"kept": rows}

    inputs = {"a": sl.rows("a", columns=["n"]), "kept": sl.state(key=["key", "day"], schema=rows.schema)}
    for _ in range(2):
        feed(own, {"n": 1})
        own.pipeline("p", keep, inputs=inputs).run(until="latest")
    assert got[1].schema == rows.schema
    assert repr(got[1].drop_columns("timestamp").to_pylist()) == repr(rows.drop_columns("timestamp").to_pylist())
    assert got[1]["timestamp"] == rows["timestamp"]


@pytest.mark.parametrize("batch_rows", [2, 1000])
def test_ttl_counts_from_last_row_of_key_for_any_batch_size(own: sl.Cluster, batch_rows: int) -> None:
    events = [("x", 0), ("y", 10), ("x", 999), ("y", 1010), ("x", 1998), ("x", 2998), ("z", 9000)]
    feed(own, *({"user": user, "ts": time} for user, time in events))
    new = "SELECT user, min(ts) AS ts FROM a ANTI JOIN seen USING (user) GROUP BY user"
    inputs = {"a": sl.rows("a", time="ts"), "seen": sl.state(key="user", schema={"user": pa.string()}, ttl="1s")}
    first = own.pipeline("p", {"out": new, "seen": new}, inputs=inputs, batch_rows=batch_rows)
    first.run(until="latest")
    assert sorted(written(own)) == [0, 10, 1010, 2998, 9000]
    assert dict(records(own, "p-state-seen")) == {"x": False, "y": False, "z": True}
    assert first.preview(frame="pyarrow")["seen"].to_pylist() == [{"user": "z"}]


def test_full_state_is_passed_if_input_has_no_state_key_column() -> None:
    states = {"sums": sl.state(key="parity", schema={"parity": pa.int8(), "n": pa.int64()}, ttl="1h")}
    query = "SELECT parity, sum(n) AS n FROM (FROM sums UNION ALL SELECT n % 2, n FROM a) GROUP BY ALL ORDER BY ALL"
    found = applied({"sums": query}, {"n": range(10), "ts": range(10)}, states=states)
    assert found["sums"].to_pydict() == {"parity": [0, 1], "n": [20, 25]}


def test_keyed_rows_match_a_dict_and_use_bounded_memory() -> None:
    rng, rows, model = random.Random(1), KeyedRows(pa.schema({"n": pa.int64()}), None), dict[bytes, int]()
    for step in range(60):
        changes = [(b"%d" % rng.randrange(900), step * 1000 + index, rng.random() < 0.2) for index in range(400)]
        keys, values, deleted = zip(*changes, strict=True)
        rows.put(pa.table({KEY: keys, "n": values, DELETED: deleted, TIME: values}))
        for key, value, is_deleted in changes:
            model.pop(key, None)
            model |= {} if is_deleted else {key: value}
        requested = [b"%d" % number for number in rng.sample(range(900), 50)]
        assert rows.get(pa.array(requested))["n"].to_pylist() == sorted(
            model[wanted] for wanted in requested if wanted in model
        )
    assert rows.get()["n"].to_pylist() == sorted(model.values())
    assert len(rows._table.store) < 7000


def test_state_misuse_produces_specific_errors() -> None:
    frame, states = (
        {"user": ["x", "X", "x"], "n": [1, 2, 3], "ts": [1, 2, 3]},
        {"totals": sl.state(key="user", schema=TOTAL)},
    )
    for query, message in [
        ("SELECT user FROM a", "is missing the state column 'n'"),
        ("SELECT user, n / 2 AS n FROM a", "column 'n' of the result for totals cannot be converted to int64"),
        ("SELECT user, sum(n) AS n FROM a GROUP BY user", "must take the state into account"),
    ]:
        with pytest.raises(sl.PipelineError, match=message):
            applied({"totals": query}, frame, states=states)
    with pytest.raises(sl.PipelineError, match="that its query did not receive"):
        applied({"totals": "SELECT lower(user) AS user, 1 AS n FROM a"}, frame, states=states)
    with pytest.raises(sl.PipelineError, match="has a column 'gone'"):
        applied({"totals": ADD}, frame, states=states, tombstones="gone")
    with pytest.raises(TypeError, match="cannot be stored"):
        sl.state(key="user", schema={**TOTAL, "span": pa.duration("s")})
    with pytest.raises(ValueError, match="must name non-nested schema columns"):
        sl.state(key="who", schema=TOTAL)


@pytest.mark.parametrize("value_format", ["json", "avro"])
def test_tombstones_delete_keys_even_if_result_has_no_value_columns(value_format: Any) -> None:
    def changes(a: Any) -> Any:
        return a.select(["user", "gone"] if all(a["gone"].to_pylist()) else ["user", "n", "gone"])

    with sl.Cluster(schema_registry=True) as own:
        options = {"key": "user", "keep_key": False, "tombstones": "gone", "value_format": value_format}
        for deleted in ([True], [False, True], [True]):
            feed(
                own,
                *(
                    {"user": f"u{index}", "n": None if is_deleted else index, "gone": is_deleted}
                    for index, is_deleted in enumerate(deleted)
                ),
            )
            own.pipeline("p", changes, inputs="a", output="out", **options).run(until="latest")
        assert records(own, "out") == [("u0", False), ("u0", True), ("u1", False), ("u0", False)]
        assert own.topic("out").scan(value_format="json" if value_format == "json" else "schema").columns[4:-1] == ["n"]


def test_reset_without_clear_warns_if_output_is_also_an_input(own: sl.Cluster) -> None:
    feed(own, {"user": "x", "n": 5})
    inputs = {"a": "a", "totals": sl.table("out", key="user", schema=pa.schema(TOTAL))}
    adding = own.pipeline("p", ADD, inputs=inputs, output="out", key="user")
    adding.run(until="latest")
    with pytest.warns(UserWarning, match="input 'totals' of pipeline 'p' is its output out"):
        adding.reset()
    adding.reset(clear=True)
    adding.run(until="latest")
    assert written(own, column="n") == [5]
    assert own.topic("out").configs()["cleanup.policy"].value == "compact"


def test_reset_warns_about_downstream_pipeline_unless_both_are_cleared(own: sl.Cluster) -> None:
    feed(own, {"user": "x", "n": 5})
    first = own.pipeline("first", "SELECT user, n FROM a", inputs={"a": "a"}, output="between")
    inputs = {"a": "between", "totals": sl.state(key="user", schema=TOTAL)}
    second = own.pipeline("second", {"totals": ADD, "out": ADD}, inputs=inputs)
    first.run(until="latest")
    second.run(until="latest")
    for clear in (False, True):
        with pytest.warns(UserWarning, match="pipeline 'second' reads between, which pipeline 'first' will write"):
            first.reset(clear=clear)
    second.reset(clear=True)
    first.reset(clear=True)
    first.run(until="latest")
    second.run(until="latest")
    assert written(own, column="n") == [5]
    second.reset()
    with pytest.warns(UserWarning, match="pipeline 'second' reads between"):
        first.reset()


def test_crash_while_clearing_output_leaves_retention_disabled(
    own: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def configs() -> list[tuple[str | None, str]]:
        entries = own.topic("out").configs()
        return [
            (entries[name].value, entries[name].source)
            for name in ("cleanup.policy", "retention.ms", "retention.bytes")
        ]

    feed(own, {"user": "x", "n": 5})
    own.create_topic("out", config={"cleanup.policy": "compact", "retention.bytes": 1000})
    before, at_a_crash = configs(), []
    monkeypatch.setattr(sl.Admin, "delete_records", lambda *_: at_a_crash.append([value for value, _ in configs()]))
    own.pipeline("p", "FROM a", inputs={"a": "a"}, output="out", key="user").reset(clear=True)
    assert at_a_crash[0] == ["compact,delete", "-1", "-1"]
    assert configs() == before


def test_row_at_session_end_starts_the_next_session() -> None:
    frame = {"ts": [0, 999, 1999, 2500, 3000, 3499], "user": ["x"] * 6}
    found = applied(BOUNDS, frame, window=sl.sessions("1s", by="user", longest="1500ms"))
    assert [tuple(row.values()) for row in found.to_pylist()] == [(0, 1500, 2), (1999, 3499, 3), (3499, 4499, 1)]


def test_restart_continues_after_session_split_at_maximum_length(own: sl.Cluster) -> None:
    # Because user `y` has an open session, each restart rereads part of user `x`'s closed session.
    window, inputs = sl.sessions("1s", by="user", longest="2s"), {"a": sl.rows("a", time="ts")}
    visits = own.pipeline("p", BOUNDS, inputs=inputs, window=window, lateness=0, output="out", idle=None)
    for events in ([("x", 0), ("x", 900), ("y", 1500), ("x", 1800), ("x", 2100)], [("x", 2900)]):
        feed(own, *({"user": user, "ts": time} for user, time in events))
        visits.run(until="latest")
    visits.run(until="end")
    assert [*zip(written(own, column="s"), written(own, column="e"), strict=True)] == [
        (0, 2000),
        (1500, 2500),
        (2100, 3900),
    ]
    with pytest.raises(sl.PipelineError, match="its sessions"):
        own.pipeline("p", BOUNDS, inputs=inputs, window=sl.sessions("2s", by="user"), output="out").run(until="end")


@pytest.mark.parametrize("options", [{"window": sl.sessions("1s", by="user")}, {"window": "2s", "every": "1s"}])
def test_sessions_and_overlapping_windows_propagate_watermarks(own: sl.Cluster, options: Any) -> None:
    query = "SELECT window_start AS at, user FROM a GROUP BY ALL"
    first = own.pipeline("p", query, inputs={"a": sl.rows("a", time="ts")}, output="out", idle=None, **options)
    inputs = {"a": sl.rows("out", time="at")}
    second = own.pipeline("q", BOUNDS, inputs=inputs, window="1s", lateness=0, output="counts", idle=None)
    for times in (range(5000, 9000, 500), range(9000, 12_000, 500)):
        feed(own, *({"user": user, "ts": time} for time in times for user in ("long", f"u{time}")))
        first.run(until="latest")
        status = second.run(until="latest")
        assert status.rejected == 0
    if "every" not in options:
        assert "pipeline 'p', which writes out" in str(status.waits_for)
    first.run(until="end")
    assert second.run(until="latest").rejected == 0
    assert sum(written(own, "counts", "n")) == len(written(own, column="at"))


def test_overlapping_windows_are_correct_when_split_across_calls(
    own: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline.pipeline._windows.MAX_COPIES", 4)
    send(own, [-1, 0, 1000, 1001, 9000], topic="a")
    query = """SELECT epoch_ms(windows.window_end) AS e, count(ts) AS n
               FROM windows LEFT JOIN a USING (window_start) GROUP BY e ORDER BY e"""
    options = {"window": "3s", "every": "1s", "output": "out", "batch_rows": 6}
    own.pipeline("p", query, inputs={"a": sl.rows("a", time="ts")}, **options).run(until="end")
    assert written(own, column="e") == [*range(0, 13_000, 1000)]
    assert written(own, column="n") == [1, 2, 4, 3, 2, 0, 0, 0, 0, 0, 1, 1, 1]


@pytest.mark.parametrize(
    ("unit", "time"),
    [
        ("s", 1_700_000_000.123),
        ("s", "1700000000.1239"),
        ("s", "2023-11-14T22:13:20.123Z"),
        ("ms", 1_700_000_000_123.9),
        ("us", 1_700_000_000_123_999),
        ("us", 1_700_000_000_123_999.5),
        ("ns", 1_700_000_000_123_999_999),
        ("ns", "1700000000123999999"),
    ],
)
def test_event_time_supports_nested_paths_and_units(unit: Any, time: Any) -> None:
    rows = sl.rows("a", time="meta.at", unit=unit)
    query = "SELECT * EXCLUDE (window_start), epoch_ms(window_start) AS s FROM a"
    expected = [{"meta": {"at": time}, "s": 1_700_000_000_123}]
    assert applied(query, {"meta": [{"at": time}]}, rows, window="1ms").to_pylist() == expected


def test_columns_accept_paths_and_prefer_literal_dotted_names(own: sl.Cluster) -> None:
    stream = own.create_topic("a").stream("earliest", value_format="json", columns=["meta.at"], batch_rows=2)
    feed(own, {"meta": {"at": 1, "b": {"c": 2, "d": 3}, "b.d": 4, "e": 5}, "meta.e": 6}, {"meta": None})
    columns = ["meta.at", "meta.b.c", "meta.b.d", "meta.e"]
    expected = {name: [value, None] for name, value in zip(columns, [1, 2, 4, 6], strict=True)}
    scan = own.topic("a").scan(value_format="json", columns=columns)
    assert scan.to_pyarrow().to_pydict() == pickle.loads(pickle.dumps(scan)).to_pyarrow().to_pydict() == expected
    with stream:
        assert pa.record_batch(next(stream))["meta.at"][0].as_py() == 1
    copy = own.pipeline("p", "FROM a", inputs={"a": sl.rows("a", columns=columns)})
    assert copy.preview(frame="pyarrow").to_pydict() == expected
    with pytest.raises(ValueError, match=r'there is no column "meta\.x"'):
        own.topic("a").scan(value_format="json", columns=["meta.x"])


def test_status_names_the_partition_the_pipeline_waits_for(own: sl.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    own.create_topic("in", num_partitions=2)
    send(own, [0, 5000])
    waiting, clock = pipeline(own, idle="30s"), [0.0]
    runner = Runner(waiting._spec, waiting._query(), own, now=lambda: clock[0])
    with closing(MicroBatchWriter(waiting._spec, own)) as store:
        steps = runner.begin(store)
        for clock[0] in (0.0, 6.0):
            steps.take()
        assert runner.status.waits_for == "rows of in-1: idle= ends the wait after 30 s without rows"
        assert f"pipeline 'p' waits for {runner.status.waits_for}" in caplog.messages
        send(own, [5000], partition=1)
        steps.take()
        assert runner.status.waits_for.startswith("later rows of in-0")


@pytest.mark.matrix
@pytest.mark.parametrize("key", ["id", "who"])
@pytest.mark.parametrize("has_users_first", [False, True])
def test_run_raises_if_lookup_by_key_hides_state_rows_from_the_query(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic], key: str, has_users_first: bool
) -> None:
    users, orders = new_topic(retention_ms=-1), new_topic()
    known = f"{users.name}_known".replace("-", "_")
    everyone = f"FROM {known} UNION SELECT id, name FROM users"
    query = {
        f"{users.name}-named": f"SELECT o.id, name FROM orders o LEFT JOIN ({everyone}) k ON k.{key} = o.buyer",
        known: f"SELECT id AS {key}, name FROM users",
    }
    inputs: dict[str, Any] = {
        "users": users,
        "orders": sl.rows(orders, schema={"id": pa.int64(), "buyer": pa.int64()}),
        known: sl.state(key=key, schema={key: pa.int64(), "name": pa.string()}),
    }
    pipeline = cluster.pipeline(users.name, query, inputs=inputs)
    with cluster.producer() as producer:
        producer.send_table(users, [{"id": n, "name": f"user {n}", "at": 1} for n in range(5)], timestamp="at")
        if has_users_first:
            pipeline.run(until="latest")
        producer.send_table(orders, [{"id": 100 + n, "buyer": n % 5} for n in range(20)])

    if key == "id":
        with pytest.raises(sl.PipelineError, match="only the state rows for its own keys"):
            pipeline.run(until="latest")
    else:
        assert pipeline.run(until="latest").written == 20


def test_error_for_lag_function_suggests_sl_state(cluster: sl.Cluster, topic: sl.Topic) -> None:
    pipeline = cluster.pipeline(topic.name, "SELECT lag(n) OVER () AS before FROM t", inputs={"t": topic})
    with pytest.raises(sl.PipelineError, match=r"sl\.state"):
        pipeline.apply({"t": pa.table({"n": range(20)})})
