"""Measures the cost of a PostgreSQL sink and a CDC capture, next to the Quix Streams sink. Prints a table.

postgres.py [--rows COUNT] [--runs COUNT] [--quix PYTHON] [--only JOB ...] [--write]

PYTHON is the interpreter of an environment with `quixstreams[postgresql]`. The captured changes form one transaction.

Rows have six columns. Each job runs in a separate process, and the CPU time of a 1,000-row run is subtracted.
"""

import argparse
import itertools
import os
import subprocess
import sys
import tempfile
from pathlib import Path

FEW = 1_000
COLUMNS = "id bigint, at timestamptz, name text, kind text, amount double precision, n integer"
VALUES = "i, to_timestamp(1700000000 + i), 'u' || i % 1000, 'view', i % 10000 / 100.0, i % 7"
JOBS = {
    "sink": "Strandline sink",
    "quix": "Quix Streams sink",
    "read": "CDC: initial snapshot",
    "changes": "CDC: all rows inserted in one transaction",
}


def ours(job: str, bootstrap: str, url: str, name: str, count: int) -> None:
    """Run a sink or a capture to the end of its input."""
    import strandline as sl

    client = sl.connect(bootstrap)
    if job == "sink":
        connector = sl.Sink(client, name, f"rows-{count}", url, table=name)
    else:
        connector = sl.Capture(client, name, url, tables=[name])
    assert connector.run(until="latest").written == count


def quix(_job: str, bootstrap: str, url: str, name: str, count: int) -> None:
    """Write the same records with the PostgreSQL sink of Quix Streams."""
    from urllib.parse import urlsplit

    from quixstreams import Application
    from quixstreams.sinks.community.postgresql import PostgreSQLSink

    to = urlsplit(url)
    with tempfile.TemporaryDirectory() as state:
        app = Application(
            bootstrap, consumer_group=name, state_dir=state, auto_offset_reset="earliest", loglevel="ERROR"
        )
        options = {"include_metadata": False, "schema_auto_update": False}
        sink = PostgreSQLSink(to.hostname, to.port, to.path[1:], to.username, to.password, name, **options)
        app.dataframe(app.topic(f"rows-{count}")).sink(sink)
        app.run(count=count)


def fill(_job: str, bootstrap: str, _url: str, _name: str, count: int) -> None:
    """Fill a topic with rows. Runs in a separate process, because children inherit their parent's peak memory."""
    import polars as pl

    import strandline as sl

    with sl.connect(bootstrap) as client, client.producer(linger_ms=5) as producer:
        client.create_topic(f"rows-{count}", num_partitions=4)
        for first in range(0, count, 1_000_000):
            i = pl.int_range(first, min(count, first + 1_000_000))
            at, name = pl.from_epoch(1_700_000_000 + i), pl.format("u{}", i % 1000)
            rows = pl.select(id=i, at=at, name=name, kind=pl.lit("view"), amount=i % 10_000 / 100, n=i % 7)
            producer.send_table(f"rows-{count}", rows, key="id")


def cost(python: str, *arguments: object, script: str = __file__) -> tuple[float, float]:
    """Run a job in a subprocess, and return its CPU seconds and peak memory in MB."""
    process = subprocess.Popen([python, script, "--job", *map(str, arguments)])
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    assert process.returncode == 0, arguments
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1e3


def main(count: int, runs: int, peer: str | None, only: list[str], write: bool) -> None:
    """Print the table."""
    sys.path.append(str(Path(__file__).parents[1]))
    from report import cell, publish, table

    import strandline as sl
    from support.postgres import postgres

    with sl.Cluster(isolation="process") as cluster, postgres() as server:
        db, numbers, bootstrap = server.database(), itertools.count(), cluster.bootstrap_servers
        for rows in (FEW, count):
            cost(sys.executable, "fill", bootstrap, "-", "-", rows)

        def run(job: str, rows: int) -> tuple[float, float]:
            name, is_capture = f"t{next(numbers)}", job in ("read", "changes")
            db.table(name, COLUMNS + ", PRIMARY KEY (id)" * is_capture)
            if job == "changes":
                cost(sys.executable, job, bootstrap, db.url, name, 0)
            if is_capture:
                db(f"INSERT INTO {name} SELECT {VALUES} FROM generate_series(1, {rows}) i")
            found = cost(str(peer) if job == "quix" else sys.executable, job, bootstrap, db.url, name, rows)
            assert db(f"SELECT count(*) FROM {name}") == [(rows,)]
            if is_capture:
                db(f"SELECT pg_drop_replication_slot('{name}')")
                cluster.admin().delete_topics([f"{name}.public.{name}"])
            db(f"DROP TABLE {name}")
            return found

        lines = []
        for job, title in JOBS.items():
            if job in only and (peer or job != "quix"):
                # Take the faster of two runs, because the first run compiles the Python modules.
                start = min(run(job, FEW)[0] for _ in range(2))
                cpu, memory = zip(*(run(job, count) for _ in range(1 if job == "quix" else runs)), strict=True)
                lines.append([title, cell([(seconds - start) * 1e6 / (count - FEW) for seconds in cpu]), cell(memory)])
                print(*lines[-1], sep=" | ", file=sys.stderr)
    heads = [f"{count:,} rows", "CPU per million rows (s)", "Memory (MB)"]
    publish("postgres", table(heads, lines), write=write)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=300_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--quix")
    parser.add_argument("--only", nargs="+", choices=JOBS, default=list(JOBS))
    parser.add_argument("--write", action="store_true", help="write the table into the benchmarks page")
    parser.add_argument("--job", nargs=5, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.job:
        {"quix": quix, "fill": fill}.get(given.job[0], ours)(*given.job[:4], int(given.job[4]))
    else:
        main(given.rows, given.runs, given.quix, given.only, given.write)
