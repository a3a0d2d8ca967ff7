"""Shared helpers for the gallery programs: their input data, and where they store their results.

A program with a `mended` parameter contains a bug that Kafka users commonly report, and `mended=True` enables the fix.
"""

import sqlite3
from contextlib import closing

import strandline as sl
from strandline.explore import Run


def three_orders(cluster: sl.Cluster) -> None:
    orders(cluster, 3)


def orders(cluster: sl.Cluster, count: int) -> None:
    cluster.create_topic("invoices")
    with cluster.producer() as producer:
        for number in range(count):
            producer.send("orders", f"order {number}", key=str(number))


def save(run: Run, order: bytes) -> None:
    """Bill an order, idempotently."""
    (run.folder / order.decode()).touch()


def saved(run: Run) -> list[str]:
    return [path.name for path in run.folder.glob("order *")]


def database(run: Run) -> sqlite3.Connection:
    """Open the run's SQLite database in autocommit mode."""
    db = sqlite3.connect(run.folder / "shop.db", isolation_level=None, timeout=60)
    db.executescript(
        "PRAGMA synchronous = OFF; CREATE TABLE IF NOT EXISTS bills (name); CREATE TABLE IF NOT EXISTS seen (name);"
        "CREATE TABLE IF NOT EXISTS totals AS SELECT 0 AS orders, -1 AS last"
    )
    return db


def bills(run: Run) -> list[str]:
    with closing(database(run)) as db:
        return [name for (name,) in db.execute("SELECT name FROM bills")]


def total(run: Run) -> list[str]:
    with closing(database(run)) as db:
        return [f"a total of {orders}" for (orders,) in db.execute("SELECT orders FROM totals")]
