"""Which queries are refreshed incrementally, what a refresh reads, and what happens when the optimization fails."""

import random
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline.scan import _row_store
from strandline.view import _grouping, _table_rows
from strandline.view._database import Database
from support.views import put, rows, stepped

TOTALS = "SELECT customer, sum(amount) AS total FROM latest.orders GROUP BY ALL"
ORDERS = "FROM latest.orders o"
SUMS = f"SELECT customer AS k, sum(amount) {ORDERS}"


def order(customer: int | None, amount: int, day: int = 1, code: str = "1") -> dict[str, Any]:
    return {"customer": customer, "amount": amount, "ts": f"2020-01-0{day}T10:00:00Z", "code": code}


@pytest.mark.parametrize(
    ("query", "obstacle"),
    [
        (f"SELECT 'all' AS k, count(*) {ORDERS} GROUP BY ALL", "no GROUP BY column"),
        (f"SELECT min(key) AS k, geomean(amount) {ORDERS} GROUP BY customer", "no GROUP BY column"),
        (f"{SUMS} WHERE ts < current_date GROUP BY ALL", "current_date"),
        (f"{SUMS} WHERE ts < ago(INTERVAL 1 DAY) GROUP BY ALL", "ago()"),
        (f"{SUMS} WHERE age(ts) > INTERVAL 1 DAY GROUP BY ALL", "age()"),
        (f"{SUMS} WHERE customer > 0 GROUP BY ROLLUP (customer)", "grouping sets"),
        (f"{SUMS} GROUP BY ALL USING SAMPLE 100 ROWS", "sample"),
        (f"{SUMS}, 'rates.csv' GROUP BY ALL", "file"),
        (f"SELECT code COLLATE NOCASE AS k, count(*) {ORDERS} GROUP BY ALL", "collation"),
        (f"SELECT (time_bucket(INTERVAL 1 DAY, ts) + INTERVAL 1 HOUR)::TEXT AS k, count(*) {ORDERS} GROUP BY 1", None),
        (f"SELECT date_trunc('day', ts)::DATE AS k, max(age(ts, ts)) {ORDERS} GROUP BY k", None),
        (f"SELECT customer % 3 AS customer, min(key) AS k {ORDERS} GROUP BY customer", None),
        (f"SELECT code::INTEGER AS k, sum(amount) {ORDERS} WHERE code NOT IN ('NA', 'é;') GROUP BY ALL; -- done", None),
        ("SELECT code.upper() || latest.orders.customer AS k, count(*) FROM latest.orders GROUP BY ALL", None),
        (f"SELECT max(COLUMNS('amount|code')), customer AS k {ORDERS} GROUP BY ALL", None),
    ],
)
def test_refresh_mode_is_correct_for_borderline_queries(
    cluster: sl.Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, query: str, obstacle: str | None
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("rates.csv").write_text("rate\n2\n")
    put(cluster, "orders", {1: order(1, 5), 2: order(4, 7, 2), 3: order(None, 1, 2, "NA"), 4: order(2, 3, 3, "2")})
    with stepped(cluster.view("v", query, key="k", parse_dates=True)) as view:
        view.step()
        put(cluster, "orders", {1: order(None, 6, 3, "2"), 4: None, 5: order(4, 1, 2, "NA")})
        view.checked_step()
        assert view.status.mode == ("full" if obstacle else "incremental")
        assert (obstacle or "latest.orders") in str(view.status.mode_reason)
        assert view.status.incremental_refreshes == (0 if obstacle else 1)


def test_groups_can_depend_on_parameters(cluster: sl.Cluster) -> None:
    put(cluster, "orders", {1: order(1, 5), 2: order(4, 7)})
    query = f"SELECT sum(amount * ?) AS total, customer % ? AS k {ORDERS} WHERE amount > ? GROUP BY k"
    with stepped(cluster.view("v", query, key="k", params=[2, 3, 0])) as view:
        view.step()
        put(cluster, "orders", {1: order(2, 5)})
        view.checked_step()
        assert view.status.incremental_refreshes == 1
    assert view.view.status().mode == "incremental"


def test_failed_check_corrects_result_and_switches_to_full_refresh(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(_grouping, "obstacle", lambda *_: None)
    query = f"{TOTALS} ORDER BY total DESC LIMIT 1"
    put(cluster, "orders", {1: order(1, 5)})
    with stepped(cluster.view("v", query, key="customer")) as view:
        view.step()
        put(cluster, "orders", {2: order(2, 7)})
        view.step()
        view.steps.check()
        view.checked_step()
        assert "switches to full refreshes" in caplog.text
        assert view.status.mode == "full"
        put(cluster, "orders", {3: order(3, 9), 1: None})
        view.checked_step()


def test_duplicate_key_error_suggests_the_group_by_columns(cluster: sl.Cluster) -> None:
    put(cluster, "orders", {1: order(1, 5)})
    with stepped(cluster.view("v", f"SELECT customer, code, count(*) {ORDERS} GROUP BY ALL", key="customer")) as view:
        view.step()
        put(cluster, "orders", {2: order(1, 5, code="2")})
        with pytest.raises(ValueError, match=r"multiple result rows .* key=\['customer', 'code'\]"):
            view.step()
    with pytest.raises(sl.JobError, match="GROUP BY columns: key='code'"):
        cluster.view("w", f"SELECT 'x' AS label, code, count(*) {ORDERS} GROUP BY ALL LIMIT 5").run(until="latest")


def send_orders(cluster: sl.Cluster, rng: random.Random, count: int, keys: int) -> None:
    columns = {
        "id": [str(number) for number in rng.sample(range(keys), count)],
        "customer": rng.choices(range(keys // 4), k=count),
        "amount": rng.choices(range(100), k=count),
        "deleted": [rng.random() < 0.1 for _ in range(count)],
    }
    with cluster.producer() as producer:
        producer.send_table("orders", pa.table(columns), key="id", tombstones="deleted")


def test_refresh_reads_only_changed_groups_unless_many_changed(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = random.Random(1)
    send_orders(cluster, rng, 14_000, 14_000)
    taken = []
    take = _row_store.RowStore.take

    def counting(store: _row_store.RowStore, numbers: pa.Array) -> pa.Table:
        taken.append(len(numbers))
        return take(store, numbers)

    with stepped(cluster.view("v", TOTALS, key="customer")) as view:
        view.step()
        send_orders(cluster, rng, 3, 14_000)
        with monkeypatch.context() as patch:
            patch.setattr(view.steps, "check", lambda: None)
            patch.setattr(_row_store.RowStore, "take", counting)
            patch.setattr(_table_rows.TableRows, "sync", lambda _: pytest.fail("the full table was updated"))
            view.step()
        assert 0 < sum(taken) < 100
        send_orders(cluster, rng, 7_000, 14_000)
        view.checked_step()
        assert (view.status.incremental_refreshes, view.status.full_refreshes) == (1, 2)


@pytest.mark.parametrize("mode", ["incremental", "full"])
def test_storage_stays_bounded_and_correct_through_spills_and_compactions(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    spills = []
    spill = Database.spill

    def counting(database: Database, chunk: pa.Table) -> pa.Table:
        spills.append(chunk.num_rows)
        return spill(database, chunk)

    monkeypatch.setattr(Database, "spill", counting)
    monkeypatch.setattr(_row_store, "_CHUNK_BYTES", 40_000)
    monkeypatch.setattr(_table_rows, "_RESIDENT_CHUNKS", 0)
    rng = random.Random(2)
    cluster.create_topic("orders", num_partitions=2)
    query = TOTALS if mode == "incremental" else f"FROM ({TOTALS})"
    with stepped(cluster.view("v", query, key="customer")) as view:
        for _ in range(12):
            send_orders(cluster, rng, 1_500, 2_000)
            view.step()
        assert rows(cluster, "FROM views.v") == rows(cluster, query)
        view.steps.check()
        assert view.status.mode == mode
        assert view.steps._query.inputs["latest", "orders"].rows._table_end < 10_000
    assert bool(spills) == (mode == "incremental")
