"""Cases that other engines get wrong, and the conditions that make a view reload an input."""

import datetime as dt
import math
import time
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest

import strandline as sl
from support.views import put, rows, stepped
from support.waiting import until

TOTALS = "SELECT customer, sum(amount) AS total, max(amount) AS top FROM latest.orders GROUP BY ALL"
with_and_without_by = pytest.mark.parametrize("by", [None, "customer"])


def order(customer: str | None, amount: Any) -> dict[str, Any]:
    return {"customer": customer, "amount": amount}


@with_and_without_by
@pytest.mark.usefixtures("each_storage")
def test_updates_and_deletes_write_only_the_affected_groups(cluster: sl.Cluster, by: str | None) -> None:
    put(cluster, "orders", {1: order("a", 5), 2: order("a", 9), 3: order("b", 1), 4: order("c", 2)})
    with stepped(cluster.view("v", TOTALS, key="customer", by=by)) as view:
        assert len(view.checked_step()) == 3
        put(cluster, "orders", {1: order("b", 5)})
        assert sorted(key["customer"] for key, _ in view.checked_step()) == ["a", "b"]
        put(cluster, "orders", {4: None})
        assert view.checked_step() == [({"customer": "c"}, None)]
        put(cluster, "orders", {1: None})
        assert view.checked_step() == [({"customer": "b"}, {"customer": "b", "total": 1, "top": 1})]
        put(cluster, "orders", {3: order("b", 1), 99: None})
        assert view.checked_step() == []


@with_and_without_by
def test_row_always_filtered_by_having_gets_no_tombstone(cluster: sl.Cluster, by: str | None) -> None:
    put(cluster, "orders", {1: order("a", 50), 2: order("b", 1)})
    with stepped(cluster.view("v", f"{TOTALS} HAVING total > 10", key="customer", by=by)) as view:
        view.checked_step()
        put(cluster, "orders", {2: None, 3: order("c", 2)})
        assert view.checked_step() == []


@with_and_without_by
def test_null_key_works_and_unchanged_nan_is_not_rewritten(cluster: sl.Cluster, by: str | None) -> None:
    put(cluster, "orders", {1: order(None, 5), 2: order("a", 1)})
    query = "SELECT customer, sum(amount) * 'nan'::DOUBLE AS ratio, count(*) AS n FROM latest.orders GROUP BY ALL"
    with stepped(cluster.view("v", query, key="customer", by=by)) as view:
        view.checked_step()
        put(cluster, "orders", {1: order(None, 6)})
        assert view.checked_step() == []
        put(cluster, "orders", {3: order(None, 6)})
        [(key, value)] = view.checked_step()
        assert key == {"customer": None}
        assert math.isnan(value["ratio"])
    assert cluster.view("v", query, key="customer", by=by).run(until="latest").written == 0


@with_and_without_by
def test_outer_join_emits_no_intermediate_rows(cluster: sl.Cluster, by: str | None) -> None:
    put(cluster, "orders", {1: order("a", 5)})
    put(cluster, "customers", {"b": {"customer": "b", "region": "north"}})
    query = "SELECT customer, region, amount FROM latest.orders FULL JOIN latest.customers USING (customer)"
    with stepped(cluster.view("v", query, key="customer", by=by)) as view:
        view.checked_step()
        put(cluster, "orders", {2: order("c", 7)})
        put(cluster, "customers", {"c": {"customer": "c", "region": "south"}})
        assert view.checked_step() == [({"customer": "c"}, {"customer": "c", "region": "south", "amount": 7})]


def test_change_to_input_without_by_column_triggers_a_full_refresh(cluster: sl.Cluster) -> None:
    put(cluster, "orders", {1: order("a", 5), 2: order("b", 1)})
    put(cluster, "rates", {"eur": {"rate": 2}})
    query = "SELECT customer, sum(amount * rate) AS total FROM latest.orders, latest.rates GROUP BY ALL"
    with stepped(cluster.view("v", query, key="customer", by="customer")) as view:
        view.checked_step()
        put(cluster, "rates", {"eur": {"rate": 3}})
        assert len(view.checked_step()) == 2


def test_transfers_never_change_the_sum_of_all_balances(cluster: sl.Cluster) -> None:
    put(cluster, "transfers", {0: {"source": "bank", "target": "a", "amount": 100}})
    sides = "SELECT source AS account, -amount AS change FROM transfers UNION ALL SELECT target, amount FROM transfers"
    balances = cluster.view(
        "balances", f"SELECT account, sum(change) AS balance FROM ({sides}) GROUP BY ALL", key="account"
    )
    total = cluster.view("total", "SELECT sum(balance) AS total, count(*) AS accounts FROM views.balances")
    with balances.start(), total.start():
        for number in range(1, 6):
            put(cluster, "transfers", {number: {"source": "a", "target": f"b{number}", "amount": number}})
            until("the sum has the account", lambda count=number + 2: rows(cluster, "FROM views.total") == [(0, count)])
    assert set(cluster.topic("total").to_pyarrow(value_format="json")["total"].to_pylist()) == {0}


def test_late_record_updates_its_time_bucket(cluster: sl.Cluster) -> None:
    put(cluster, "clicks", {1: {"seen": "2026-01-01T10:05:00"}, 2: {"seen": "2026-01-01T11:30:00"}})
    query = "SELECT time_bucket(INTERVAL 1 HOUR, seen) AS hour, count(*) AS n FROM clicks GROUP BY ALL"
    with stepped(cluster.view("v", query, key="hour", parse_dates=True)) as view:
        view.checked_step()
        put(cluster, "clicks", {3: {"seen": "2026-01-01T10:31:00"}})
        assert view.checked_step() == [({"hour": "2026-01-01T10:00:00"}, {"hour": "2026-01-01T10:00:00", "n": 2})]


def test_a_view_waits_for_a_missing_topic_and_for_its_first_record(cluster: sl.Cluster) -> None:
    with cluster.view("v", TOTALS, key="customer").start() as live:
        assert 'topic "orders" not found' in str(live.status().waits_for)
        cluster.create_topic("orders")
        until("it waits for a record", lambda: live.status().waits_for == "the first record of topic orders")
        put(cluster, "orders", {1: order("a", 5)})
        until("it has a result", lambda: live.status().written == 1)
        assert live.status().waits_for is None
        assert live.to_polars().rows() == [("a", 5, 5)]


@pytest.mark.matrix
@pytest.mark.parametrize(
    "later",
    [order("a", 0.5), order("a", "many"), {**order("a", 1), "tip": 2}, order(7, 1), {**order("a", 1), "note": [1]}],  # type: ignore[arg-type]
)
@pytest.mark.parametrize("table", ["orders", "latest.orders"])
def test_value_that_mismatches_its_column_type_reloads_the_input(cluster: sl.Cluster, table: str, later: Any) -> None:
    put(cluster, "orders", {1: {**order("a", 5), "note": None}})
    with stepped(cluster.view("v", f"SELECT * EXCLUDE (headers, timestamp) FROM {table}", key="key")) as view:
        view.checked_step()
        put(cluster, "orders", {2: later})
        view.checked_step()


def test_first_key_after_keyless_records_is_read_as_text(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send("orders", order("a", 5))
    with stepped(cluster.view("v", "SELECT key, count(*) AS n FROM orders GROUP BY ALL", key="key")) as view:
        view.checked_step()
        put(cluster, "orders", {"k": order("a", 5)})
        view.checked_step()


def test_field_missing_from_the_sample_is_found(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        for number in range(6000):
            producer.send("orders", {"n": number, **({"tip": 1} if number == 1500 else {})})
    cluster.view("v", "SELECT sum(tip) AS tips FROM orders").run(until="latest")
    assert rows(cluster, "FROM views.v") == [(1,)]


def test_key_in_several_partitions_resolves_like_latest(cluster: sl.Cluster) -> None:
    cluster.create_topic("orders", num_partitions=2)
    now = int(time.time() * 1000)
    put(cluster, "orders", {1: order("a", 1)}, partition=0, timestamp=now - 50)
    with stepped(cluster.view("v", TOTALS, key="customer", by="customer")) as view:
        # The second-to-last record replaces a tombstone with an older value, so the record in the other partition,
        # which that tombstone had hidden, becomes current again.
        for value, partition, age in [(2, 1, 40), (3, 0, 45), (None, 1, 30), (4, 0, 35), (5, 1, 60), (None, 0, 0)]:
            view.checked_step()
            put(cluster, "orders", {1: value and order("a", value)}, partition=partition, timestamp=now - age)
        view.checked_step()


@pytest.mark.parametrize("table", ["orders", "latest.orders"])
@pytest.mark.usefixtures("each_storage")
def test_rows_before_the_log_start_offset_are_removed(cluster: sl.Cluster, table: str) -> None:
    put(cluster, "orders", {1: order("a", 5), 2: order("b", 1), 3: order("b", 2)})
    query = f"SELECT customer, sum(amount) AS total FROM {table} GROUP BY ALL"
    with stepped(cluster.view("v", query, key="customer", by="customer")) as view:
        view.checked_step()
        # The topic has no retention, so the deletion is deliberate.
        cluster.admin().delete_records({("orders", 0): 2})
        assert len(view.checked_step()) == 2


@pytest.mark.parametrize("table", ["orders", "latest.orders"])
def test_retention_stops_a_view_unless_it_starts_at_earliest(cluster: sl.Cluster, table: str) -> None:
    cluster.create_topic("orders", retention_ms="7d")
    put(cluster, "orders", {1: order("a", 5), 2: order("b", 1), 3: order("b", 2)})
    query = f"SELECT sum(amount) AS total FROM {table}"
    view = cluster.view("v", query)
    problem = r'orders-0 before offset 2, .* start="earliest"'
    with stepped(view) as run:
        run.step()
        cluster.admin().delete_records({("orders", 0): 2})
        with pytest.raises(ValueError, match=problem):
            run.step()

    with pytest.raises(sl.JobError, match=problem):
        view.run(until="latest")
    assert view.to_polars().rows() == [(8,)]

    cluster.view("v", query, start="earliest").run(until="latest")
    assert view.to_polars().rows() == [(2,)]


def test_retention_before_the_start_does_not_stop_a_view(cluster: sl.Cluster) -> None:
    now = dt.datetime.now(dt.UTC)
    cluster.create_topic("orders", retention_ms="7d")
    for days in (6, 4, 1):
        put(cluster, "orders", {days: order("a", days)}, timestamp=now - dt.timedelta(days=days))
    cluster.admin().delete_records({("orders", 0): 1})

    def total(start: Any) -> Any:
        view = cluster.view("v", "SELECT sum(amount) FROM orders", start=start)
        view.run(until="latest")
        return view.to_polars().item()

    assert total("2d") == 1
    assert total(1) == 5
    with pytest.raises(sl.JobError, match="may be newer than its start"):
        total("30d")


@pytest.mark.usefixtures("each_storage")
def test_rows_older_than_relative_start_expire_at_the_next_refresh() -> None:
    with sl.Cluster(clock="manual") as cluster:
        query = "SELECT count(*) AS n FROM orders"
        now = dt.datetime.now(dt.UTC)
        put(cluster, "orders", {1: order("a", 1)}, timestamp=now - dt.timedelta(hours=3))
        put(cluster, "orders", {2: order("a", 1)}, timestamp=now)
        put(cluster, "orders", {3: order("a", 1)}, timestamp=now - dt.timedelta(minutes=50))
        with stepped(cluster.view("v", query, start="1h")) as view:
            assert view.checked_step() == [({}, {"n": 2})]
            cluster.clock.advance("20m")
            put(cluster, "orders", {4: order("a", 1), 5: order("a", 1)}, timestamp=now)
            assert view.checked_step() == [({}, {"n": 3})]


def test_a_tombstone_that_compaction_has_removed_is_not_missed() -> None:
    with sl.Cluster(clock="manual") as cluster:
        configs = {
            "cleanup.policy": "compact",
            "delete.retention.ms": 1,
            "segment.ms": 1000,
            "min.cleanable.dirty.ratio": 0,
        }
        orders = cluster.create_topic("orders", config=configs)
        put(cluster, "orders", {1: order("a", 5), 2: order("b", 1)})
        with stepped(cluster.view("v", TOTALS, key="customer", by="customer")) as view:
            view.checked_step()
            put(cluster, "orders", {2: None})

            def is_compacted() -> bool:
                cluster.clock.advance("20s")
                put(cluster, "orders", {3: order("c", 1)})
                return b"2" not in orders.to_pyarrow(columns=["key"])["key"].to_pylist()

            until("the tombstone is gone", is_compacted)
            assert ({"customer": "b"}, None) in view.checked_step()


def test_input_and_output_topics_can_be_recreated_during_a_run(cluster: sl.Cluster) -> None:
    put(cluster, "orders", {1: order("a", 5), 2: order("b", 1)})
    with cluster.view("v", TOTALS, key="customer", by="customer").start() as live:
        cluster.topic("orders").delete()
        put(cluster, "orders", {1: order("c", 5), 2: order("b", 1), 3: order("b", 1)})
        until("it has the new topic", lambda: rows(cluster, "FROM views.v") == [("b", 2, 1), ("c", 5, 5)])
        written = live.status().written
        cluster.topic("v").delete()
        until("it has written the result again", lambda: live.status().written == written + 2)
    assert rows(cluster, "FROM views.v") == [("b", 2, 1), ("c", 5, 5)]


def test_keyword_tables_accept_dataframes_and_scans_that_keep_growing(cluster: sl.Cluster) -> None:
    put(cluster, "orders", {0: order("old", 1), 1: order("a", 5)})
    schema = {"customer": pa.string(), "amount": pa.decimal128(6, 2)}
    tables = {
        "events": cluster.topic("orders").scan(1, value_format="json", schema=schema, columns=list(schema)),
        "last": cluster.topic("orders").latest(value_format="json", schema=schema),
        "rates": pd.DataFrame({"rate": [2]}),
    }
    query = "SELECT sum(amount * rate)::VARCHAR AS total, (SELECT count(*) FROM last) AS keys FROM events, rates"
    with stepped(cluster.view("v", query, **tables)) as view:
        assert view.step() == [({}, {"total": "10.00", "keys": 2})]
        put(cluster, "orders", {1: order("a", 0.25)})
        assert view.step() == [({}, {"total": "10.50", "keys": 2})]


def test_a_pivot_gets_a_column_for_a_new_value(cluster: sl.Cluster) -> None:
    put(cluster, "orders", {1: {**order("a", 5), "item": "tea"}, 2: {**order("b", 1), "item": "cake"}})
    query = "PIVOT latest.orders ON item USING sum(amount) GROUP BY customer"
    with stepped(cluster.view("v", query, key="customer", by="customer")) as view:
        view.checked_step()
        put(cluster, "orders", {3: {**order("a", 5), "item": "soup"}})
        view.checked_step()
        put(cluster, "orders", {2: {**order("b", 2), "item": "cake"}})
        assert len(view.checked_step()) == 1


def test_unchanged_float_sums_are_not_rewritten(cluster: sl.Cluster) -> None:
    amounts = pa.array([1 / (number + 3) for number in range(140_000)])
    with cluster.producer() as producer:
        producer.send_table(
            "orders", pa.table({"customer": [number % 50 for number in range(140_000)], "amount": amounts})
        )
    with stepped(
        cluster.view("v", "SELECT customer, sum(amount) AS total FROM orders GROUP BY ALL", key="customer")
    ) as view:
        view.step()
        put(cluster, "orders", {1: order(7, 0.1)})  # type: ignore[arg-type]
        assert [key for key, _ in view.step()] == [{"customer": 7}]


def test_a_struct_field_named_null_keeps_its_name_and_value(cluster: sl.Cluster) -> None:
    query = "SELECT {'NULL': 1, 'missing': NULL} AS counts, [NULL] AS items, NULL AS nothing"
    with stepped(cluster.view("v", query)) as view:
        view.checked_step()


@pytest.mark.parametrize(("partitions", "lag"), [([0], 2), (None, 3)])
def test_lag_covers_every_scan_of_a_topic(cluster: sl.Cluster, partitions: list[int] | None, lag: int) -> None:
    cluster.create_topic("orders", 3)
    topic = cluster.topic("orders")
    query = "SELECT count(*) AS n FROM a, b"
    view = cluster.view("v", query, a=topic.scan(partitions=partitions), b=topic.scan(partitions=[1]))
    view.run(until="latest")
    for partition in range(3):
        put(cluster, "orders", {partition: order("ada", 1)}, partition=partition)
    assert view.status().lag == lag
    assert cluster.jobs()[0]["lag"] == lag


def test_record_counts_as_lag_until_every_input_has_read_it(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    put(cluster, "orders", {1: order("ada", 1)})
    with stepped(cluster.view("v", "SELECT count(*) AS n FROM orders a, latest.orders b")) as view:
        # A record arrives after the first input has been polled.
        first, _ = view.steps._query.inputs.values()
        log = first.source.log()
        monkeypatch.setattr(first.source, "log", lambda: log)
        put(cluster, "orders", {2: order("bob", 1)})
        view.step()
        assert view.view.status().lag == 1
