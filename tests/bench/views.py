"""Compares a materialized view with Pathway on the same topic, and prints a table.

views.py [--rows COUNT] [--runs COUNT] [--pathway PYTHON] [--write]

PYTHON is the interpreter of an environment with `pathway`. The topic contains orders keyed by ID, and the result is the
sum and maximum of each customer's current orders. There are ten orders per customer, or only 16 customers, in which
case 1,000 changes touch every group and force a full refresh. Each job runs in its own process.
"""

import argparse
import itertools
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

QUERY = "SELECT customer, sum(amount) AS total, max(amount) AS top FROM latest.{} GROUP BY ALL"
CHANGES = 1_000
STEPS = 20
TITLES = {"view": "Strandline", "pathway": "Pathway"}
FEW_GROUPS = 16


def view(_job: str, bootstrap: str, topic: str, name: str) -> None:
    import strandline as sl

    sl.connect(bootstrap).view(name, QUERY.format(topic), key="customer").run()


def pathway(_job: str, bootstrap: str, topic: str, name: str) -> None:
    import pathway as pw

    # Pathway exports telemetry only if it has a license key or a monitoring server.
    pw.set_license_key(None)
    pw.set_monitoring_config(server_endpoint=None)

    class Order(pw.Schema):
        number: int
        customer: str
        amount: int

    settings = {"bootstrap.servers": bootstrap, "group.id": name, "auto.offset.reset": "earliest"}
    records = pw.io.kafka.read(settings, topic, format="json", schema=Order, autocommit_duration_ms=100)
    last = {column: pw.reducers.latest(pw.this[column]) for column in ("customer", "amount")}
    orders = records.groupby(pw.this.number).reduce(**last)
    sums = {"total": pw.reducers.sum(pw.this.amount), "top": pw.reducers.max(pw.this.amount)}
    result = orders.groupby(pw.this.customer).reduce(pw.this.customer, **sums)
    pw.io.kafka.write(result, {"bootstrap.servers": bootstrap}, name, format="json")
    pw.run(monitoring_level=pw.MonitoringLevel.NONE, default_logging=False)


def fill(_job: str, bootstrap: str, topic: str, size: str) -> None:
    """Fill a topic with orders. Runs in a separate process, because children inherit their parent's peak memory."""
    import polars as pl

    import strandline as sl

    count, groups = map(int, size.split("-"))
    with sl.connect(bootstrap) as client, client.producer(linger_ms=5) as producer:
        client.create_topic(topic, num_partitions=4)
        for first in range(0, count, 1_000_000):
            number = pl.int_range(first, min(count, first + 1_000_000))
            customer = pl.format("c{}", number.hash() % groups)
            orders = pl.select(number=number, customer=customer, amount=number % 1000)
            producer.send_table(topic, orders, key="number", key_format="text", keep=True)


class Follower:
    """Updates orders, and waits until a job's result reflects the updates."""

    def __init__(self, cluster: Any, topic: str, name: str, count: int, groups: int) -> None:
        self.producer = cluster.producer(linger_ms=0)
        self.topic = topic
        self.result = cluster.create_topic(name, cleanup_policy="compact" if "pathway" not in name else "delete")
        self.count = count
        self.groups = groups
        self.read = 0
        # Seed by job name, so that two jobs never use the same marker order: Pathway might keep the earlier version.
        self.chance = random.Random(name)

    def change(self, count: int) -> None:
        for number in self.chance.sample(range(self.count), count):
            order = {"number": number, "customer": f"c{self.chance.randrange(self.groups)}", "amount": 1}
            self.producer.send(self.topic, order, key=str(number))

    def send_marks(self, partitions: range) -> set[bytes]:
        """Send each partition an order that sets a new maximum for an existing customer. Return the amounts."""
        marks = set()
        for partition in partitions:
            number = self.chance.randrange(2**40, 2**50)
            order = {"number": number, "customer": f"c{partition}", "amount": time.time_ns() // 1000}
            self.producer.send(self.topic, order, key=str(number), partition=partition)
            marks.add(str(order["amount"]).encode())
        self.producer.flush()
        return marks

    def wait_for(self, marks: set[bytes], job: subprocess.Popen[bytes]) -> None:
        while marks:
            assert job.poll() is None, f"the job has ended with {job.returncode}"
            scan = self.result.scan(self.read, columns=["value"])
            self.read = scan.positions[0]
            values = b"".join(filter(None, scan.to_pyarrow()["value"].to_pylist()))
            marks = {mark for mark in marks if mark not in values}
            time.sleep(0.005)


def measure(cluster: Any, python: str, job: str, topic: str, name: str, count: int, groups: int) -> dict[str, float]:
    """Return the figures of one run."""
    from process import cpu_seconds

    follower = Follower(cluster, topic, name, count, groups)

    def seconds_of(work: Callable[[], set[bytes]]) -> float:
        began = time.monotonic()
        follower.wait_for(work(), process)
        return time.monotonic() - began

    marks = follower.send_marks(range(4))
    with subprocess.Popen([python, __file__, "--job", job, cluster.bootstrap_servers, topic, name]) as process:
        try:
            follower.wait_for(marks, process)
            figures = {"start_cpu": cpu_seconds(process.pid)}
            for _ in range(STEPS):
                follower.change(CHANGES)
                follower.wait_for(follower.send_marks(range(4)), process)
                time.sleep(0.15)
            figures["step_cpu"] = 1000 * (cpu_seconds(process.pid) - figures["start_cpu"]) / STEPS
            delays = []
            for _ in range(STEPS):
                time.sleep(follower.chance.random() / 5)
                delays.append(seconds_of(lambda: follower.send_marks(range(1))))
            figures["delay"] = 1000 * statistics.median(delays)
            status = Path(f"/proc/{process.pid}/status").read_text()
            figures["memory"] = int(status.partition("VmHWM:")[2].split()[0]) / 1e3
        finally:
            process.kill()
    follower.producer.close()
    return figures


def main(count: int, runs: int, peer: str | None, write: bool) -> None:
    """Print the table."""
    from report import cell, collected, publish, table

    import strandline as sl

    both = ["view", "pathway"] if peer else ["view"]
    plans = [(count, count // 10, both), (4 * count, 4 * count // 10, ["view"]), (count, FEW_GROUPS, both)]
    names = (f"result{number}" for number in itertools.count())
    lines = []
    with sl.Cluster(isolation="process") as cluster:
        for rows, groups, jobs in plans:
            size = f"{rows}-{groups}"
            topic = f"orders_{rows}_{groups}"
            subprocess.run(
                [sys.executable, __file__, "--job", "fill", cluster.bootstrap_servers, topic, size], check=True
            )
            for job in jobs:
                python = str(peer) if job == "pathway" else sys.executable
                found = collected(
                    measure(cluster, python, job, topic, job + next(names), rows, groups) for _ in range(runs)
                )
                cells = [cell(found[figure]) for figure in ("start_cpu", "step_cpu", "delay", "memory")]
                lines.append([f"{TITLES[job]}, {rows:,} orders in {groups:,} groups", *cells])
                print(*lines[-1], sep=" | ", file=sys.stderr)
    heads = [
        "",
        "Startup CPU (s)",
        f"CPU per {CHANGES:,} changes (ms)",
        "Latency of one change (ms)",
        "Memory (MB)",
    ]
    publish("views", table(heads, lines), write=write)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=500_000)
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--pathway")
    parser.add_argument("--write", action="store_true", help="write the table into the benchmarks page")
    parser.add_argument("--job", nargs=4, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.job:
        {"pathway": pathway, "fill": fill}.get(given.job[0], view)(*given.job)
    else:
        main(given.rows, given.runs, given.pathway, given.write)
