"""A view's clock functions follow a manual clock, and only a manual clock."""

import datetime as dt
from collections.abc import Iterator

import pytest

import strandline as sl
from strandline.view._functions import _CLOCK_FUNCTIONS, _CLOCK_KEYWORDS
from support.views import put, rows, stepped
from support.waiting import until

OVERDUE = "SELECT key AS id FROM latest.orders WHERE timestamp + INTERVAL 15 MINUTE <= now()"


@pytest.fixture
def manual() -> Iterator[sl.Cluster]:
    """A cluster with a manual clock and one order."""
    with sl.Cluster(clock="manual") as cluster:
        put(cluster, "orders", {"a": {"amount": 1}})
        yield cluster


def test_row_appears_exactly_when_the_clock_reaches_its_deadline(manual: sl.Cluster) -> None:
    with stepped(manual.view("overdue", OVERDUE, key="id", every="1d")) as view:
        assert view.step() == []
        manual.clock.advance(dt.timedelta(minutes=15, milliseconds=-1))
        assert view.step() == []
        manual.clock.advance("1ms")
        assert view.step() == [({"id": "a"}, {"id": "a"})]


def test_a_view_that_reads_the_clock_is_refreshed_without_every(manual: sl.Cluster) -> None:
    with stepped(manual.view("overdue", OVERDUE, key="id")) as view:
        view.step()
        manual.clock.advance("15m")
        assert view.step() == [({"id": "a"}, {"id": "a"})]


def test_a_sliding_window_is_refreshed_without_every(manual: sl.Cluster) -> None:
    with stepped(manual.view("recent", "SELECT count(*) AS n FROM orders", start="5m")) as view:
        assert view.step() == [({}, {"n": 1})]
        manual.clock.advance("6m")
        assert view.step() == [({}, {"n": 0})]


def test_other_views_are_not_refreshed_periodically(manual: sl.Cluster) -> None:
    with stepped(manual.view("v", "SELECT 'now()' AS today, random() AS x FROM orders", start="2020-01-01")) as view:
        view.step()
        manual.clock.advance("15m")
        assert view.step() == []


def test_running_view_notices_an_advance(manual: sl.Cluster) -> None:
    with manual.view("overdue", OVERDUE, key="id", every="1d").start() as live:
        manual.clock.advance("15m")
        until("the order is overdue", lambda: live.to_polars().rows() == [("a",)])


def test_every_clock_function_returns_the_manual_time_with_its_usual_type(manual: sl.Cluster) -> None:
    manual.clock.advance("400d1h1ms")
    now = f"TIMESTAMPTZ '{manual.clock.now.isoformat()}'"
    calls = [*sorted(_CLOCK_KEYWORDS), *(f"{name}()" for name in sorted(_CLOCK_FUNCTIONS))]
    usual_types = manual.sql(f"SELECT {', '.join(calls)}").types

    checks = {}
    for call, usual_type in zip(calls, usual_types, strict=True):
        expected = f"{now}::TIMESTAMP::TIME" if str(usual_type) == "TIME" else f"{now}::{usual_type}"
        checks[call] = f"{call} = {expected} AND typeof({call}) = '{usual_type}'"
    checks["ago"] = f"ago(INTERVAL 1 HOUR) = {now} - INTERVAL 1 HOUR"
    checks["age"] = f"age({now}::DATE - 3) = INTERVAL 3 DAY"
    checks["age between"] = "age(DATE '2020-03-01', DATE '2020-01-01') = INTERVAL 2 MONTH"

    query = " UNION ALL ".join(f"SELECT '{name}' AS name, {check} AS holds" for name, check in checks.items())
    manual.view("checks", query, key="name", every="1d").run(until="latest")
    assert dict(rows(manual, "FROM views.checks")) == dict.fromkeys(checks, True)


def test_system_clock_keeps_the_functions_of_duckdb(cluster: sl.Cluster) -> None:
    query = "SELECT count(*) AS replaced FROM duckdb_functions() WHERE NOT internal"
    cluster.view("macros", query).run(until="latest")
    assert rows(cluster, "FROM views.macros") == [(0,)]
