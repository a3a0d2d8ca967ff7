"""Compares `sql`, `latest` and `find` with hand-written equivalents on a million JSON records. Prints a table.

    questions.py [--records COUNT] [--write]

CPU times cover the whole process, including the broker and child processes.
"""

import argparse
import subprocess

import duckdb
import polars as pl
from report import publish, table
from turns import HEADS, row

import strandline as sl

KEYS = 10_000


def main(count: int, write: bool) -> None:
    """Fill a topic and query it."""
    number = pl.int_range(count)
    orders = pl.select(
        id=number + 10_000_000,
        customer=pl.format("c{}", number * 7919 % KEYS),
        item=pl.format("item {}", number % 50),
        amount=number % 97,
        note=pl.lit("please ring twice, and leave it at the door"),
    )
    total = "SELECT item, sum(amount) FROM orders GROUP BY item ORDER BY item"
    last = 'FROM orders QUALIFY row_number() OVER (PARTITION BY key ORDER BY "offset" DESC) = 1'
    with sl.Cluster(log_column_cache_bytes=0) as cluster, sl.connect(cluster.bootstrap_servers) as client:
        topic = cluster.create_topic("orders", num_partitions=4)
        with cluster.producer() as producer:
            producer.send_table(topic, orders, key="customer")

        def by_hand(query: str, rows: object) -> duckdb.DuckDBPyRelation:
            duckdb.register("orders", rows)
            return duckdb.sql(query)

        def two() -> sl.Scan:
            return topic.scan(value_format="json", columns=["item", "amount"])

        text = str(10_000_000 + count // 2)
        grep = f"kcat -C -b {cluster.bootstrap_servers} -t orders -e -q | grep -c {text}"
        rows = [
            row(
                "`sql`: compute a grouped sum",
                lambda: cluster.sql(total).fetchall(),
                stream=lambda: by_hand(total, two()).fetchall(),
                to_pyarrow=lambda: by_hand(total, two().to_pyarrow()).fetchall(),
                to_duckdb=lambda: by_hand(total, two().to_duckdb()).fetchall(),
            ),
            row(
                "`latest`: read each key's latest record (all columns)",
                lambda: len(topic.latest(value_format="json").to_pyarrow()),
                QUALIFY=lambda: len(by_hand(last, topic.scan(value_format="json")).to_arrow_table()),
            ),
            row(
                "`find`: search for one ID over TCP",
                lambda: len(client.find(text)),
                kcat=lambda: int(subprocess.run(grep, shell=True, capture_output=True, check=True).stdout),
            ),
        ]
    publish("questions", table(HEADS, rows), write=write)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=1_000_000)
    parser.add_argument("--write", action="store_true", help="write the table into the benchmarks page")
    given = parser.parse_args()
    main(given.records, given.write)
