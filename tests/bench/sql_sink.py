"""Compares the CPU time of a SQLAlchemy sink with a hand-written `executemany` loop. Prints one line for each.

sql_sink.py [--rows COUNT] [--url URL]

URL is an empty SQLite or MariaDB database, by default a temporary SQLite file. The broker runs in this process, so both
measurements include its reads. The CPU time of a 1,000-row run is subtracted.
"""

import argparse
import json
import tempfile
import time
from datetime import datetime

import sqlalchemy as sa

import strandline as sl

FEW = 1_000
COLUMNS = "id bigint PRIMARY KEY, at datetime, name text, kind text, amount double, n integer"


def with_sink(cluster: sl.Cluster, engine: sa.Engine, table: str, count: int) -> None:
    """Write the topic with a sink."""
    assert sl.Sink(cluster, table, f"rows-{count}", engine, table=table).run(until="latest").written == count


def by_hand(cluster: sl.Cluster, engine: sa.Engine, table: str, count: int) -> None:
    """Parse each record, and insert batches with the driver. This stores no offsets, and checks no values."""
    placeholder = "?" if engine.dialect.name == "sqlite" else "%s"
    statement = f"INSERT INTO {table} VALUES ({', '.join([placeholder] * 6)})"
    db = engine.raw_connection()
    for batch in cluster.topic(f"rows-{count}").scan(columns=["value"], batch_rows=10_000).to_batches():
        records = map(json.loads, batch["value"].to_pylist())
        rows = [
            (row["id"], str(datetime.fromisoformat(row["at"])), row["name"], row["kind"], row["amount"], row["n"])
            for row in records
        ]
        db.cursor().executemany(statement, rows)
        db.commit()
    db.close()


def main(count: int, url: str) -> None:
    """Print the CPU time of both writers."""
    engine = sa.create_engine(url)
    with sl.Cluster() as cluster:
        for rows in (FEW, count):
            with cluster.producer() as producer:
                for n in range(rows):
                    at = f"2026-01-01T00:{n // 60 % 60:02}:{n % 60:02}"
                    row = {"id": n, "at": at, "name": f"u{n % 1000}", "kind": "view", "amount": n / 100, "n": n % 7}
                    producer.send(f"rows-{rows}", row)

        for write in (by_hand, with_sink):
            seconds = []
            # The first run imports the modules.
            for run, rows in enumerate([FEW, FEW, count]):
                table = f"{write.__name__}_{run}"
                with engine.begin() as db:
                    options = "" if engine.dialect.name == "sqlite" else "ENGINE=InnoDB"
                    db.exec_driver_sql(f"CREATE TABLE {table} ({COLUMNS}) {options}")
                started_at = time.process_time()
                write(cluster, engine, table, rows)
                seconds.append(time.process_time() - started_at)
            print(f"{write.__name__}: {(seconds[2] - seconds[1]) * 1e6 / (count - FEW):.1f} CPU s per million rows")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=300_000)
    parser.add_argument("--url")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        main(given.rows, given.url or f"sqlite:///{directory}/db")
