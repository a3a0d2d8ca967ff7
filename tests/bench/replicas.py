"""Measures the cost of replicating a captured table or a view to Delta. Prints two tables.

replicas.py [--rows COUNT] [--runs COUNT] [--write]

Targets: a snapshot takes at most 1.5 times the CPU of an append-only export of the same records, and 20 updates to
recent keys rewrite under 10% of the table. Each export runs in its own process, and its imports are not counted.
"""

import argparse
import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
from importlib import import_module
from pathlib import Path
from typing import Any

import deltalake
import pyarrow as pa
from report import cell, publish, table

import strandline as sl

# The topic behind each table, and its value format.
SOURCES = {"shop.orders": ("shop.public.orders", "debezium"), "views.copy": ("copy", "json")}
SCHEMA = {"id": pa.int64(), "ts": pa.timestamp("us"), "name": pa.string(), "amount": pa.float64(), "n": pa.int64()}
COLUMNS = "id bigint PRIMARY KEY, ts timestamp, name text, amount float8, n bigint"
ROW = "i, timestamp '2026-01-01' + i * interval '1 s', md5(i::text), i % 10000 / 100.0, i % 7"


def export(mode: str, bootstrap: str, source: str, target: str) -> None:
    """Run one export, and print its CPU seconds, its peak memory in MB and its row count."""
    for library in ("duckdb", "pandas"):
        import_module(library)
    options: dict[str, Any] = {}
    if mode == "append":
        source, value_format = SOURCES[source]
        options = {"schema": SCHEMA, "value_format": value_format, "columns": list(SCHEMA)}
    job = sl.connect(bootstrap).export(Path(target).name, source, target, format="delta", **options)
    began = time.process_time()
    written = job.run(until="latest").written
    # Unlike `ru_maxrss`, `VmHWM` is not inherited from the parent process.
    [peak] = re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())
    print(json.dumps([time.process_time() - began, int(peak) / 1e3, written]))


def snapshot_costs(cluster: sl.Cluster, directory: Path, count: int, runs: int) -> str:
    """Return the table of CPU time and memory."""
    lines = []
    for source in SOURCES:
        results: dict[str, list[list[float]]] = {"append": [], "snapshot": []}
        for run in range(runs):
            for mode, measured in results.items():
                target = directory / f"{source}-{mode}-{run}"
                command = [sys.executable, __file__, "--job", mode, cluster.bootstrap_servers, source, str(target)]
                measured.append(json.loads(subprocess.check_output(command)))
        baseline = statistics.median(cpu for cpu, _, _ in results["append"])
        for mode, measured in results.items():
            cpu, memory, written = zip(*measured, strict=True)
            assert set(written) == {count}
            lines.append([f"`{source}`, {mode}", cell(cpu), f"{statistics.median(cpu) / baseline:.2f}", cell(memory)])
    return table([f"{count:,} rows", "CPU (s)", "CPU relative to append", "Peak memory (MB)"], lines)


def main(count: int, runs: int, write: bool) -> None:
    """Print the tables."""
    sys.path.append(str(Path(__file__).parents[1]))
    from support.postgres import postgres

    with sl.Cluster(isolation="process") as cluster, postgres() as server, tempfile.TemporaryDirectory() as directory:
        db = server.database()
        db.table("orders", COLUMNS)
        db(f"INSERT INTO orders SELECT {ROW} FROM generate_series(1, {count}) i")
        capture = cluster.capture("shop", db.url, tables=["orders"])
        capture.run(until="latest")
        cluster.view("copy", "FROM shop.orders", key="id").run(until="latest")
        costs = snapshot_costs(cluster, Path(directory), count, runs)
        target = Path(directory) / "shop.orders-snapshot-0"
        recent = ("Recent keys", range(count, count - 1000, -50))
        scattered = ("Scattered keys", range(count, 0, -count // 20))
        lines = []
        for title, ids in (recent, scattered, scattered, scattered, recent):
            db(f"UPDATE orders SET n = n + 1 WHERE id IN {tuple(id - len(lines) for id in ids)}")
            capture.run(until="latest")
            cluster.export(target.name, "shop.orders", target, format="delta").run(until="latest")
            metrics = next(deltalake.DeltaTable(target).history(1))["operationMetrics"]
            assert metrics["num_target_rows_updated"] == 20
            lines.append([title, f"{metrics['num_output_rows'] / count:.1%}"])
    publish("replicas", costs, table(["Successive batches of 20 updates", "Rows rewritten"], lines), write=write)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_500_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--write", action="store_true", help="write the tables into the benchmarks page")
    parser.add_argument("--job", nargs=4, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.job:
        export(*given.job)
    else:
        main(given.rows, given.runs, given.write)
