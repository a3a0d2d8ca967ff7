"""Measures the cost of acknowledging only records that are on disk, beside Kafka with and without fsync.

    durability.py [clients] [single] [replicated] [volume] [python] [--setups kafka,strandline] [--only REGEX] [--write]

The data directories are in TMPDIR, whose file system should have a journal. `clients` and `volume` mount
`cloud_volume.sh`.
"""

import argparse
import json
import os
import re
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import pyarrow as pa
from capacity import LoadGenerator, Workload, compile_program, measure_brokers, median
from clusters import SYSTEMS
from default_producers import measure_producers
from readme import update_readme
from report import RUNS, cell, publish, table, times

import strandline as sl


class Setup(NamedTuple):
    """A broker, and the settings that differ from its defaults."""

    title: str
    system: str
    settings: dict[str, str]


CACHING = {"log.write.caching": "true"}
SETUPS = {
    "kafka": Setup(SYSTEMS["kafka"], "kafka", {}),
    "kafka-fsync": Setup("Kafka with fsync", "kafka", {"log.flush.interval.messages": "1"}),
    "strandline": Setup("Strandline", "strandline", {}),
    "caching": Setup("With `write.caching`", "strandline", CACHING),
}
WORKLOADS = {
    "1 producer": Workload(1, 1),
    "16 producers": Workload(16, 16),
    "1,000 producers": Workload(100, 1000),
    "Batches of 16 KB": Workload(10, 10, batch_records=150, requests_in_flight=5),
    "Batches of 1 MB": Workload(4, 4, batch_records=8000, requests_in_flight=5),
}
TITLES = {
    "clients": "Default producers, 125 MB/s volume",
    "single": "One broker",
    "replicated": "Three replicas",
    "volume": "One broker, 125 MB/s volume",
}
TABLES_ON_VOLUME = ("clients", "volume")
#: The workloads of each table. On the volume, a broker that does not sync absorbs short bursts of batches in memory.
SELECTIONS = {"single": "", "replicated": "^1 |1,000|16 KB", "volume": "producer"}
VOLUME_SCRIPT = Path(__file__).with_name("cloud_volume.sh")
WINDOW_SECONDS = 1.5

#: The records per second of each window, by setup and workload.
Rates = dict[str, dict[str, list[float]]]


def measure_rates(mark: str, setups: list[str], only: str) -> Rates:
    """Run a table's workloads in TMPDIR."""
    if mark == "clients":
        return {name: measure_producers(SETUPS[name].system, SETUPS[name].settings, only) for name in setups}

    names = [name for name in WORKLOADS if re.search(SELECTIONS[mark], name) and re.search(only, name)]
    workloads = {name: WORKLOADS[name] for name in names}

    rates = {}
    with tempfile.TemporaryDirectory(prefix="bench-durability-") as directory:
        generator = LoadGenerator(compile_program("capacity_client", Path(directory)), WINDOW_SECONDS)
        for name in setups:
            _, system, settings = SETUPS[name]
            results = measure_brokers(generator, workloads, system, settings, replicated=mark == "replicated")
            rates[name] = {workload: runs["rate"] for workload, runs in results.items()}
    return rates


def measure_rates_on_volume(mark: str, setups: list[str], only: str) -> Rates:
    """Run this script on a new volume, and return its measurements."""
    arguments = [mark, "--on-volume", f"--setups={','.join(setups)}", f"--only={only}"]
    output = subprocess.check_output([VOLUME_SCRIPT, "125", sys.executable, __file__, *arguments])
    rates: Rates = json.loads(output.splitlines()[-1])
    return rates


def rate_table(title: str, rates: Rates) -> str:
    """Return the records per second of each setup, and how Strandline compares with each Kafka."""
    rows = []
    for workload in next(iter(rates.values())):
        by_setup = {name: rates.get(name, {}).get(workload, []) for name in SETUPS}
        factors = [times(by_setup["strandline"], by_setup[name]) for name in ("kafka", "kafka-fsync")]
        rows.append([workload, *map(median, by_setup.values()), "; ".join(factors)])

    heads = [f"{title} (records/s)", *(setup.title for setup in SETUPS.values()), "Times Kafka (default; fsync)"]
    return table(heads, rows)


def send_orders(cluster: sl.Cluster, count: int) -> None:
    """Send `count` rows to the topic `orders`."""
    numbers = pa.array(range(count))
    with cluster.producer() as producer:
        producer.send_table("orders", pa.table({"id": numbers, "amount": numbers}))


def commit_each_message(cluster: sl.Cluster, count: int) -> None:
    """Consume `count` orders, with a commit after each."""
    with cluster.consumer("orders", group_id="billing", enable_auto_commit=False, stop_at_end=True) as consumer:
        for message in consumer:
            consumer.commit(message)


def commit_transactions(cluster: sl.Cluster, count: int) -> None:
    """Commit `count` transactions of one record."""
    with cluster.producer(transactional_id="checkout") as producer:
        for _ in range(count):
            with producer.transaction():
                producer.send("orders", b"order")


def accept_each_job(cluster: sl.Cluster, count: int) -> None:
    """Accept `count` orders from a queue."""
    with cluster.queue("orders", group_id="workers", start="earliest") as queue:
        for _ in range(count):
            message = queue.next(30)
            assert message is not None
            message.accept()


def run_pipeline(cluster: sl.Cluster, count: int) -> None:
    """Transform the orders in SQL."""
    query = "SELECT id, 2 * amount AS amount FROM orders"
    cluster.pipeline("doubled", query, inputs="orders", output="doubled").run(until="latest")


class Task(NamedTuple):
    """Something that a Python program does with `count` records."""

    run: Callable[[sl.Cluster, int], None]
    record_count: int
    reads_orders: bool


TASKS = {
    "`send_table`, 3 million rows": Task(send_orders, 3_000_000, reads_orders=False),
    "Commit each of 2,000 messages": Task(commit_each_message, 2_000, reads_orders=True),
    "500 transactions": Task(commit_transactions, 500, reads_orders=False),
    "Accept 50,000 queue messages": Task(accept_each_job, 50_000, reads_orders=True),
    "SQL pipeline, 1 million rows": Task(run_pipeline, 1_000_000, reads_orders=True),
}


def time_task(task: Task, settings: dict[str, str]) -> float:
    """Return the seconds that a task takes on a new embedded cluster with a data directory."""
    with tempfile.TemporaryDirectory() as directory, sl.Cluster(directory, config=settings) as cluster:
        cluster.create_topic("orders", num_partitions=4)
        if task.reads_orders:
            send_orders(cluster, task.record_count)

        started_at = time.perf_counter()
        task.run(cluster, task.record_count)
        return time.perf_counter() - started_at


def task_table(only: str) -> str:
    """Return the duration of each task with the defaults and with `write.caching`."""
    rows = []
    for name, task in TASKS.items():
        if re.search(only, name):
            # The first run imports the task's libraries.
            _, *pairs = ((time_task(task, {}), time_task(task, CACHING)) for _ in range(1 + RUNS))
            durable, cached = zip(*pairs, strict=True)
            rows.append([name, cell(durable), cell(cached), times(durable, cached)])
    return table(['`sl.Cluster("dir")` (s)', "Default", SETUPS["caching"].title, "Ratio"], rows)


def main() -> None:
    """Measure, and print or write the tables."""
    marks = [*TITLES, "python"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tables", nargs="*", metavar="TABLE", help=f"{', '.join(marks)}; all by default")
    parser.add_argument("--setups", default=",".join(SETUPS), help="the brokers to measure, separated by commas")
    parser.add_argument("--only", default="", metavar="REGEX", help="measure only the workloads with matching names")
    parser.add_argument("--write", action="store_true", help="write the tables into the benchmarks page and README")
    parser.add_argument("--on-volume", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()

    setups = options.setups.split(",")
    if not set(options.tables) <= set(marks):
        parser.error(f"the tables are {', '.join(marks)}")
    if not set(setups) <= set(SETUPS):
        parser.error(f"the setups are {', '.join(SETUPS)}")
    if options.write and (set(setups) != set(SETUPS) or options.only):
        parser.error("--write replaces whole tables, so it requires every setup and workload")

    os.environ.setdefault("STRANDLINE_BIN", str(Path(sys.executable).with_name("strandline")))
    _, max_open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_open_files, max_open_files))
    if options.on_volume:
        print(json.dumps(measure_rates(options.tables[0], setups, options.only)))
        return

    for mark in options.tables or marks:
        if mark == "python":
            text = task_table(options.only)
        elif mark in TABLES_ON_VOLUME:
            text = rate_table(TITLES[mark], measure_rates_on_volume(mark, setups, options.only))
        else:
            text = rate_table(TITLES[mark], measure_rates(mark, setups, options.only))
        publish(f"durability-{mark}", text, write=options.write)
    if options.write:
        update_readme()


if __name__ == "__main__":
    main()
