"""Measures the CPU usage of idle jobs, and the time to list jobs. Prints a table.

jobs.py [--seconds SECONDS] [--write]
"""

import argparse
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from report import publish, table

import strandline as sl

IDLE_JOBS = 40
LISTED_JOBS = 200
#: The time for jobs to slow down to their idle polling rate, in seconds.
WARM_UP = 10


def define(client: sl.Client, kind: str, name: str, directory: str) -> Any:
    if kind == "export":
        return client.export(name, "events", f"{directory}/{name}", schema={"n": "int64"})
    if kind == "view":
        return client.view(name, "SELECT sum(n) AS total FROM events")
    return client.pipeline(name, "SELECT n FROM events", inputs="events", output=name)


def idle_share(client: sl.Client, kind: str, directory: str, seconds: float) -> float:
    """Return the share of one core that this process uses while the jobs are idle."""
    runs = [define(client, kind, f"{kind}{number}", directory).start() for number in range(IDLE_JOBS)]
    for run in runs:
        run.catch_up()
    time.sleep(WARM_UP)
    before = time.process_time()
    time.sleep(seconds)
    share = (time.process_time() - before) / seconds
    with ThreadPoolExecutor(IDLE_JOBS) as pool:
        list(pool.map(sl.Run.stop, runs))
    return share


def listing_seconds(address: str) -> float:
    """Return the time to list all jobs, with their lag, through a new connection."""
    began = time.perf_counter()
    with sl.connect(address) as client:
        assert [job["lag"] for job in client.jobs()] == [1] * LISTED_JOBS
        return time.perf_counter() - began


def main(seconds: float, write: bool) -> None:
    """Print the table."""
    lines = []
    with (
        sl.Cluster(isolation="process") as cluster,
        sl.connect(cluster.bootstrap_servers) as client,
        client.producer() as producer,
        tempfile.TemporaryDirectory() as directory,
    ):
        producer.send("events", {"n": 1}).result()
        for kind in ("export", "view", "pipeline"):
            share = idle_share(client, kind, directory, seconds)
            lines.append([f"CPU usage of {IDLE_JOBS} idle {kind}s (% of a core)", f"{share:.1%}"])
        for number in range(len(client.jobs()), LISTED_JOBS):
            define(client, "export", f"stopped{number}", directory).run(until="latest")
        producer.send("events", {"n": 2}).result()
        elapsed = statistics.median(listing_seconds(cluster.bootstrap_servers) for _ in range(5))
        lines.append([f"Listing {LISTED_JOBS} jobs", f"{elapsed * 1000:.0f} ms"])
    publish("jobs", table(["Measurement", "Result"], lines), write=write)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=30)
    parser.add_argument("--write", action="store_true")
    arguments = parser.parse_args()
    main(arguments.seconds, arguments.write)
