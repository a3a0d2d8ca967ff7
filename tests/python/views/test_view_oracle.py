"""After each refresh, `views.NAME` equals `client.sql` of the same query, for random changes and for TPC-H."""

import json
import os
import random
import subprocess
import sys
from collections.abc import Collection, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from pyarrow import parquet

import strandline as sl
from strandline._jobs.log import StateLog
from support.pipelines import CrashError, settle
from support.soak import TIMES, sample
from support.views import put, rows, stepped

STEPS = 12 if TIMES > 1 else 6
ORDERS = "FROM latest.orders"
QUERIES: list[tuple[str, Any, Any]] = [
    (f"SELECT customer, sum(amount) AS total, median(amount) AS mid {ORDERS} GROUP BY ALL", "customer", "customer"),
    (f"SELECT customer, sum(amount) AS total {ORDERS} GROUP BY ALL ORDER BY 2 DESC, 1 LIMIT 3", "customer", None),
    (
        f"SELECT region, count(id) AS n {ORDERS} FULL JOIN latest.customers USING (customer) GROUP BY ALL",
        "region",
        None,
    ),
    (
        f"SELECT customer, id, region {ORDERS} LEFT JOIN latest.customers USING (customer)",
        ["customer", "id"],
        "customer",
    ),
    (
        f"SELECT id, customer, rank() OVER (PARTITION BY customer ORDER BY amount) AS r {ORDERS}",
        ["id", "customer"],
        "customer",
    ),
    (
        "SELECT customer, count(*) AS n, list(DISTINCT id ORDER BY id) AS ids FROM orders GROUP BY ALL",
        "customer",
        "customer",
    ),
    ("SELECT count(*) AS n, count(DISTINCT customer) AS customers FROM orders", None, None),
]


def change(
    cluster: sl.Cluster,
    producer: sl.Producer,
    rng: random.Random,
    *,
    may_abort: bool = True,
    with_customer: bool = True,
) -> None:
    with suppress(CrashError), producer.transaction():
        for _ in range(rng.randrange(1, 12) if may_abort else 30):
            id = rng.randrange(25)
            customer = rng.choice([None, *"abcdefg"])
            order = {"id": id, "customer": customer, "amount": rng.randrange(50)}
            producer.send("orders", None if rng.random() < 0.25 else order, key=str(id))
        if with_customer:
            customer = rng.choice("abcdefgh")
            producer.send("customers", {"customer": customer, "region": rng.choice("NS")}, key=customer)
        producer.flush()
        if may_abort and rng.random() < 0.2:
            raise CrashError
    # This transaction is a barrier: it can start only after the previous transaction's markers are written.
    with producer.transaction():
        producer.send("other", "")


# CI runs an aggregate, a fully refreshed join and an incrementally refreshed join.
@pytest.mark.soak
@pytest.mark.parametrize("seed", sample(range(len(QUERIES) * TIMES), in_ci=[0, 2, 3]))
@pytest.mark.usefixtures("each_storage")
def test_view_matches_sql_under_random_changes_aborts_and_crashes(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng = random.Random(seed)
    query, key, by = QUERIES[seed % len(QUERIES)]
    view = cluster.view("v", query, key=key, by=by)
    cluster.create_topic("orders", num_partitions=3)
    send = StateLog.send

    def crashing(log: StateLog[Any], *arguments: Any, **options: Any) -> None:
        send(log, *arguments, **options)
        if rng.random() < 0.15:
            raise CrashError

    with cluster.producer(transactional_id="shop", linger_ms=0) as producer, monkeypatch.context() as patch:
        patch.setattr(StateLog, "send", crashing)
        change(cluster, producer, rng, may_abort=False)
        steps = 0
        while steps < STEPS:
            with suppress(CrashError), stepped(view) as run:
                while steps < STEPS:
                    run.checked_step()
                    steps += 1
                    change(cluster, producer, rng)
    settle(cluster, "shop")
    view.run(until="latest")
    assert rows(cluster, "FROM views.v") == rows(cluster, query)
    assert view.run(until="latest").written == 0


# For each part of a generated query: the choices that allow incremental refreshes, then the choices that prevent them.
PARTS = {
    "group": (
        ["o.customer", "o.id % 4", "upper(o.customer) || (o.amount // 20)", "[o.id // 9]", "nullif(o.id % 3, 1) / 2"],
        ["'all'", "unnest([o.id % 2, 7]) + 10 * o.id"],
    ),
    "source": (
        [
            "latest.orders o",
            "orders o",
            "latest.orders o JOIN latest.customers USING (customer)",
            "latest.orders o LEFT JOIN latest.customers c ON c.customer = o.customer",
            "latest.customers c RIGHT JOIN orders o USING (customer)",
            "latest.orders o ANTI JOIN latest.customers USING (customer)",
        ],
        [
            "latest.customers c LEFT JOIN latest.orders o USING (customer)",
            "latest.orders o FULL JOIN latest.customers USING (customer)",
            "latest.orders o JOIN latest.orders other ON other.id = o.amount",
        ],
    ),
    "value": (
        ["sum(o.amount)", "median(o.amount)", "count(DISTINCT o.id)", "list(o.id ORDER BY o.id)"],
        ["sum(count(*)) OVER ()", "count(*) + (SELECT count(*) FROM orders)", "count(*) + floor(random())"],
    ),
    "shape": (
        ["SELECT {}", "SELECT {} HAVING count(*) > 1", "SELECT {} ORDER BY v DESC"],
        ["SELECT {} ORDER BY v, k LIMIT 2", "SELECT DISTINCT {}", "WITH totals AS (SELECT {}) FROM totals"],
    ),
}
OBSTACLES = [(part, text) for part, (_, texts) in PARTS.items() for text in texts]


def generated_query_seeds() -> Iterator[object]:
    """Yield an odd seed for each obstacle, and as many even seeds for incremental queries. CI runs two even seeds."""
    for seed in range(2 * len(OBSTACLES) * TIMES):
        is_repetition = seed % 2 == 0 and seed >= 4
        yield pytest.param(seed, marks=pytest.mark.long if is_repetition else ())


@pytest.mark.soak
@pytest.mark.parametrize("seed", list(generated_query_seeds()))
def test_generated_queries_have_the_expected_mode_and_result(cluster: sl.Cluster, seed: int) -> None:
    rng = random.Random(seed)
    parts = {part: rng.choice(allowed) for part, (allowed, _) in PARTS.items()}
    is_incremental = seed % 2 == 0
    if not is_incremental:
        part, text = OBSTACLES[seed // 2 % len(OBSTACLES)]
        parts[part] = text
    group_by = "o.id" if "unnest" in parts["group"] else rng.choice(["ALL", "1", "k"])
    source = parts["source"] + (" WHERE o.id IS NOT NULL" if group_by == "o.id" else "")
    query = parts["shape"].format(f"{parts['group']} AS k, {parts['value']} AS v FROM {source} GROUP BY {group_by}")
    cluster.create_topic("orders", num_partitions=2)
    with cluster.producer(transactional_id="shop", linger_ms=0) as producer:
        change(cluster, producer, rng, may_abort=False)
        with stepped(cluster.view("v", query, key="k")) as view:
            view.step()
            for with_customer in (True, False) * TIMES:
                change(cluster, producer, rng, with_customer=with_customer)
                view.checked_step()
            assert view.status.mode == ("incremental" if is_incremental else "full"), query
            assert (view.status.incremental_refreshes >= TIMES) == is_incremental, query


# Maps each join to whether a `c.customer` group depends only on that customer's orders.
JOINS = {
    "latest.orders o JOIN latest.customers c ON c.customer = o.customer": True,
    "latest.customers c JOIN orders o ON o.amount > 5 AND o.customer = c.customer": True,
    "orders o JOIN latest.customers c USING (customer)": True,
    "orders o JOIN latest.customers c ON c.customer = o.customer OR o.amount > 40": False,
    "orders o LEFT JOIN latest.customers c ON c.customer = o.customer": False,
    "latest.customers c LEFT JOIN orders o ON c.customer = o.customer": False,
}


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(len(JOINS) * TIMES))
@pytest.mark.usefixtures("each_storage")
def test_joins_grouped_by_the_dimension_key_report_their_true_mode(cluster: sl.Cluster, seed: int) -> None:
    rng = random.Random(seed)
    source, is_incremental = list(JOINS.items())[seed % len(JOINS)]
    group = rng.choice(["c.customer", "upper(c.customer)"])
    query = f"SELECT {group} AS k, c.region, {rng.choice(PARTS['value'][0])} AS v FROM {source} GROUP BY ALL"
    put(cluster, "customers", {name: {"customer": name, "region": "N"} for name in "abcde"})
    # The orders start as the smaller input.
    put(cluster, "orders", {0: {"id": 0, "customer": "a", "amount": 9}})
    with (
        cluster.producer(transactional_id="shop", linger_ms=0) as producer,
        stepped(cluster.view("v", query, key="k")) as view,
    ):
        view.step()
        change(cluster, producer, rng, may_abort=False)
        view.checked_step()
        view.step()
        full_refreshes = view.status.full_refreshes
        for with_customer in (True, False):
            change(cluster, producer, rng, may_abort=False, with_customer=with_customer)
            view.checked_step()
        assert view.status.mode == ("incremental" if is_incremental else "full"), query
        assert (view.status.full_refreshes == full_refreshes) == is_incremental, query


TPCH = """
import duckdb, duckdb_extension_tpch, json, pathlib
connection = duckdb.connect(config={"autoinstall_known_extensions": False})
(extension,) = pathlib.Path(duckdb_extension_tpch.__path__[0]).rglob("*.duckdb_extension")
connection.execute(f"LOAD '{extension}'; CALL dbgen(sf = 0.001); EXPORT DATABASE '.' (FORMAT parquet)")
print(json.dumps(dict(connection.sql("FROM tpch_queries()").fetchall())))
"""
# The key columns of each query's result. Queries that are not listed return a single row.
KEYS = {
    1: ["l_returnflag", "l_linestatus"],
    2: ["s_name", "p_partkey"],
    3: ["l_orderkey"],
    4: ["o_orderpriority"],
    5: ["n_name"],
    7: ["supp_nation", "cust_nation", "l_year"],
    8: ["o_year"],
    9: ["nation", "o_year"],
    10: ["c_custkey"],
    11: ["ps_partkey"],
    12: ["l_shipmode"],
    13: ["c_count"],
    15: ["s_suppkey"],
    16: ["p_brand", "p_type", "p_size"],
    18: ["o_orderkey"],
    20: ["s_name"],
    21: ["s_name"],
    22: ["cntrycode"],
}
# Looser replacements for query predicates that would match no rows at this small scale factor.
LOOSER = {
    "> 300": "> 230",
    "LIKE 'forest%'": "LIKE '%'",
    "'MED BOX'": "p_container",
    "= 'Brand#23'\n    AND p_c": "<> ''\n    AND p_c",
}


@pytest.mark.parametrize(
    ("query_numbers", "min_changed"),
    [
        # An aggregate, a join with a limit, a correlated subquery and an outer join.
        pytest.param([1, 3, 4, 13], 4, id="four"),
        pytest.param(range(1, 23), 15, id="all", marks=pytest.mark.long),
    ],
)
@pytest.mark.usefixtures("each_storage")
def test_tpch_views_match_sql_under_inserts_and_deletes(
    cluster: sl.Cluster, tmp_path: Path, query_numbers: Collection[int], min_changed: int
) -> None:
    environment = {**os.environ, "PYTHONPATH": str(Path(sys.prefix) / ".duckdb")}
    printed = subprocess.run(
        [sys.executable, "-c", TPCH], cwd=tmp_path, env=environment, stdout=subprocess.PIPE, check=True
    )
    queries = {number: query for number, query in json.loads(printed.stdout).items() if int(number) in query_numbers}
    all_sql = "".join(queries.values())
    tables = {}
    for file in tmp_path.glob("*.parquet"):
        table = parquet.read_table(file)
        if columns := [column for column in table.column_names if column in all_sql]:
            tables[file.stem] = table.select(columns)
    rng = random.Random(1)

    def send(share: float, deleted_share: float) -> None:
        with cluster.producer() as producer:
            for name, table in tables.items():
                is_small = table.num_rows <= 25
                numbers = [row_number for row_number in range(table.num_rows) if is_small or rng.random() < share]
                deleted = [not is_small and rng.random() < deleted_share for _ in numbers]
                part = table.take(numbers).append_column("row", pa.array(map(str, numbers)))
                producer.send_table(
                    name, part.append_column("deleted", pa.array(deleted)), key="row", tombstones="deleted"
                )

    def scans() -> dict[str, sl.Scan]:
        schemas = {name: table.schema for name, table in tables.items()}
        return {
            name: cluster.topic(name).latest(value_format="json", schema=schema, columns=schema.names)
            for name, schema in schemas.items()
        }

    def rounded(relation: Any) -> list[Any]:
        return sorted(
            [f"{cell:.9g}" if isinstance(cell, float) else repr(cell) for cell in row] for row in relation.fetchall()
        )

    send(0.9, 0)
    changed = set()
    with ExitStack() as stack:
        views = {}
        inputs = scans()
        for number, query in queries.items():
            for strict, loose in LOOSER.items():
                query = query.replace(strict, loose)
            view = cluster.view(f"q{number}", query, key=KEYS.get(int(number)), **inputs)
            views[number, query] = stack.enter_context(stepped(view))
        assert len(views) == len(query_numbers)
        for turn in range(2):
            if turn:
                send(0.25, 0.5)
            current = {name: scan.to_pyarrow() for name, scan in scans().items()}
            for (number, query), run in views.items():
                if run.step() and turn:
                    changed.add(number)
                found = cluster.sql(f"FROM views.q{number}")
                used = {name: table for name, table in current.items() if name in query}
                expected = cluster.sql(query, **used)
                assert (found.columns, found.types) == (expected.columns, expected.types), number
                assert rounded(found) == rounded(expected), number
    assert len(changed) >= min_changed
