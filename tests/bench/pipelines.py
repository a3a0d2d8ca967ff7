"""Compares the cost of a pipeline with Quix Streams in exactly-once mode. Prints a table.

pipelines.py [--events COUNT] [--quix PYTHON] [--only-cpu] [--only-pace] [--only JOB] [--runs COUNT] [--write]

PYTHON is the interpreter of an environment with `quixstreams`. `--only-cpu` skips the latency measurement.
`--only-pace` measures only the latency and CPU usage of a continuously running pipeline.

Events are about 95 bytes of JSON in 4 partitions, with 1,000 keys. Their timestamps advance at 1,000 events per second
and are up to 2 s out of order. Each job runs in a separate process, and the CPU time of a 1,000-event run is
subtracted. The `totals` job keeps a running total in keyed state, with one key per two events.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from typing import Any

from report import RUNS, Figures, cell, collected, figures_table, publish, table, times

JOBS = {
    "filter": "SELECT id, ts, user, amount * 2 AS doubled FROM events WHERE kind = 'view'",
    "window": "SELECT window_start, user, sum(amount) AS total, count(*) AS n FROM events GROUP BY ALL",
    "join": "SELECT id, ts, user, amount, country FROM events LEFT JOIN users USING (user)",
    "totals": """SELECT id, user, coalesce(total, 0) + sum(amount) OVER (PARTITION BY user ORDER BY id) AS total
                 FROM events LEFT JOIN totals USING (user)""",
}
NEW_TOTALS = """SELECT user, coalesce(any_value(total), 0) + sum(amount) AS total
                FROM events LEFT JOIN totals USING (user) GROUP BY user"""
FEW = 1_000
START = 1_700_000_000_000


def ours(bootstrap: str, job: str, topic: str, _count: int) -> None:
    """Run a job to the end of its input."""
    import strandline as sl

    inputs = {"events": sl.rows(topic, time="ts")} | (
        {"users": sl.table("users", key_format="user")} if job == "join" else {}
    )
    windows = {"window": "1m", "lateness": "5s"} if job == "window" else {}
    name = f"ours-{job}-{os.getpid()}"
    query: str | dict[str, str] = JOBS[job]
    if job == "totals":
        inputs["totals"] = sl.state(key="user", schema={"user": "string", "total": "float64"})
        query = {name: JOBS[job], "totals": NEW_TOTALS}
    status = sl.connect(bootstrap).pipeline(name, query, inputs=inputs, output=name, **windows).run(until="latest")
    assert status.rejected == 0, status


def quix(bootstrap: str, job: str, topic: str, count: int) -> None:
    """Run the same job with Quix Streams, until it has read `count` events."""
    from quixstreams import Application
    from quixstreams.dataframe.windows import Count, Sum

    name, seen = f"quix-{job}-{os.getpid()}", [0]
    with tempfile.TemporaryDirectory() as state:
        options = {"auto_offset_reset": "earliest", "processing_guarantee": "exactly-once", "loglevel": "ERROR"}
        app = Application(bootstrap, consumer_group=name, state_dir=state, **options)

        def stop_at_end(_: object) -> None:
            seen[0] += 1
            if seen[0] == count:
                app.stop()

        events = app.dataframe(app.topic(topic, timestamp_extractor=lambda value, *_: value["ts"])).update(stop_at_end)
        if job == "filter":
            events = events.filter(lambda row: row["kind"] == "view")
            events = events.apply(
                lambda row: {column: row[column] for column in ("id", "ts", "user")} | {"doubled": row["amount"] * 2}
            )
        elif job == "window":
            windows = events.tumbling_window(60_000, grace_ms=5_000).agg(total=Sum("amount"), n=Count())
            events = windows.final(closing_strategy="partition")
        elif job == "totals":

            def add(row: dict[str, Any], totals: Any) -> dict[str, Any]:
                totals.set("total", total := totals.get("total", 0.0) + row["amount"])
                return {"id": row["id"], "user": row["user"], "total": total}

            events = events.apply(add, stateful=True)
        else:
            users = app.dataframe(app.topic("users", timestamp_extractor=lambda *_: START - 60_000))
            events = events.join_asof(users, how="left", on_merge="keep-left")
        events.to_topic(app.topic(name))
        app.run()


def cost(python: str, *arguments: object) -> float:
    """Return the CPU seconds of a job's process."""
    process = subprocess.Popen([python, __file__, "--job", *map(str, arguments)])
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    assert process.returncode == 0, arguments
    return usage.ru_utime + usage.ru_stime


def fill(bootstrap: str, job: str, topic: str, count: int) -> None:
    """Create a topic of events."""
    import polars as pl

    import strandline as sl

    with sl.connect(bootstrap) as client, client.producer(linger_ms=5) as producer:
        client.create_topic(topic, num_partitions=4)
        for first in range(0, count, 1_000_000):
            number = pl.int_range(first, min(count, first + 1_000_000))
            events = pl.select(
                id=number,
                ts=START + number - (number.hash(1) % 2_000).cast(pl.Int64),
                user=pl.format("u{}", number * 7919 % (count // 2) if job == "totals" else number.hash(2) % 1_000),
                kind=pl.when(number % 2 == 0).then(pl.lit("view")).otherwise(pl.lit("click")),
                amount=number.hash(3) % 10_000 / 100,
                page=pl.format("/page/{}", number.hash(4) % 100),
            )
            producer.send_table(topic, events, key="user")


def latency(client: Any) -> float:
    """Return the median latency in milliseconds from sending a row to reading its output, over 40 rows."""
    latencies_ms = []
    with client.producer(linger_ms=0) as producer:
        output = client.create_topic("quick-out").stream("earliest", max_wait=0)
        producer.send("quick", {"n": -1}).result()
        with client.pipeline("quick", "FROM quick", inputs={"quick": "quick"}, output="quick-out").start():
            next(output)
            for number in range(40):
                # Vary the delay, so that rows arrive at every phase of the micro-batch cycle.
                time.sleep(number % 20 / 200)
                began = time.perf_counter()
                producer.send("quick", {"n": number})
                next(output)
                latencies_ms.append(1e3 * (time.perf_counter() - began))
    return statistics.median(latencies_ms)


def latencies() -> Figures:
    """Return the latency with an embedded broker, and with three brokers in separate processes."""
    import strandline as sl

    with sl.Cluster() as cluster:
        figures = {"Row latency with an embedded broker (ms)": latency(cluster)}
    with sl.Cluster(brokers=3, isolation="process", default_replication_factor=3) as cluster:
        figures["Row latency with three replicas over TCP (ms)"] = latency(cluster)
    return figures


def shares() -> dict[str, float]:
    """Return the combined CPU usage of a pipeline, its broker and its producer, when idle and under steady load."""
    import strandline as sl

    usage = {}
    with sl.Cluster() as client, client.producer(linger_ms=0) as producer:
        producer.send("quick", {"n": -1}).result()
        with client.pipeline("quick", "FROM quick", inputs={"quick": "quick"}, output="quick-out").start():
            for label, rate in (("when idle", 0), ("at 100 rows/s", 100)):
                # Only the last five seconds count, because the job first spends the burst allowance of its CPU limit.
                for seconds in (3, 5):
                    cpu, began = time.process_time(), time.perf_counter()
                    while (elapsed := time.perf_counter() - began) < seconds:
                        if rate:
                            producer.send("quick", {"n": 0})
                        time.sleep(1 / (rate or 1))
                usage[f"CPU usage {label} (% of a core)"] = 100 * (time.process_time() - cpu) / elapsed
    return usage


def pace(runs: int, more: Sequence[Figures] = ()) -> str:
    """Return the latency and CPU table for a continuously running pipeline, including the figures in `more`."""
    own = [latencies() for _ in range(runs)]
    return figures_table("Pipeline without a window", collected([*own, shares(), *more]))


def main(count: int, peer: str | None, only_cpu: bool, write: bool, jobs: list[str], runs: int) -> None:
    """Print the table."""
    import strandline as sl

    with sl.Cluster() as cluster:
        bootstrap = cluster.bootstrap_servers
        cluster.create_topic("users", num_partitions=4)
        with cluster.producer() as producer:
            users = [{"user": f"u{number}", "country": f"c{number % 50}"} for number in range(1_000)]
            producer.send_table("users", users, key="user")
        for events in {FEW, count}:
            for kind in {job if job == "totals" else "events" for job in jobs}:
                cost(sys.executable, "fill", bootstrap, kind, f"{kind}-{events}", events)

        def run(python: str, kind: str, job: str, events: int) -> float:
            return cost(python, kind, bootstrap, job, f"{job if job == 'totals' else 'events'}-{events}", events)

        def per_million(python: str, kind: str, job: str, events: int) -> float:
            return (run(python, kind, job, events) - run(python, kind, job, FEW)) * 1e6 / (events - FEW)

        rows = []
        for job in jobs:
            cpu = [per_million(sys.executable, "ours", job, count) for _ in range(runs)]
            theirs = [per_million(peer, "quix", job, count)] if peer else []
            rows.append([job, cell(cpu), cell(theirs), times(theirs, cpu)])
        starts = [run(sys.executable, "ours", jobs[0], FEW) for _ in range(runs)]
    heads = [
        f"CPU seconds per million events, in a {count:,}-event run",
        "Strandline",
        "Quix Streams",
        "Improvement factor",
    ]
    small = [{f"CPU time to start up and process {FEW:,} events (s)": cpu} for cpu in starts]
    publish("pipelines", table(heads, rows), "" if only_cpu else pace(runs, small), write=write)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--events", type=int, default=1_000_000)
    parser.add_argument("--quix")
    parser.add_argument("--only-cpu", action="store_true")
    parser.add_argument("--only-pace", action="store_true")
    parser.add_argument("--only", choices=JOBS, action="append")
    parser.add_argument("--runs", type=int, default=RUNS)
    parser.add_argument("--write", action="store_true", help="write the table into the benchmarks page")
    parser.add_argument("--job", nargs=5, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.job:
        {"ours": ours, "quix": quix, "fill": fill}[given.job[0]](*given.job[1:4], int(given.job[4]))
    elif given.only_pace:
        publish("pipelines", pace(given.runs), write=False)
    else:
        main(given.events, given.quix, given.only_cpu, given.write, given.only or [*JOBS], given.runs)
