"""Measures a data directory in an object store: write latency, startup time, throughput and request cost.

    python tests/bench/bucket.py [--mb 500] [--gb 10] [--only-large | --only-default-producer] [--write]

The store is a local SeaweedFS (`make engines` installs it), behind a proxy that adds S3's latency.
"""

import argparse
import os
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import confluent_kafka as ck
import pyarrow as pa

import strandline as sl

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from report import Figures, publish, shown, table

from support.seaweed import Seaweed, as_config, seaweed
from support.store_proxy import Fault, StoreProxy, store_proxy

#: The latency in seconds that the proxy adds to each kind of request, and the price in dollars. Deletions are free.
DELAYS = {"write": 0.06, "read": 0.02, "deletion": 0.06}
PRICES = {"write": 5e-6, "read": 0.4e-6, "deletion": 0.0}
MONTH = 30 * 86_400
#: The time between two checkpoints (256 upload rounds), in seconds.
CHECKPOINT_PERIOD = 64


class Site:
    """An object store behind a proxy that delays and counts requests."""

    def __init__(self, s3: Seaweed, proxy: StoreProxy) -> None:
        self.proxy = proxy
        self.direct_options = s3.options()
        self.options = {**s3.options(), "aws_endpoint": proxy.url}
        self.requests: Counter[str] = Counter()
        proxy.choose = self.delay

    def delay(self, method: str, path: str) -> Fault:
        is_deletion = method == "DELETE" or path.endswith("?delete")
        kind = "deletion" if is_deletion else "read" if method in ("GET", "HEAD") else "write"
        self.requests["write" if "list-type" in path else kind] += 1
        time.sleep(DELAYS[kind])
        return Fault.NONE

    def start(self, name: str, *, has_delays: bool = True) -> sl.Cluster:
        """Start a broker in a separate process."""
        options = as_config(self.options if has_delays else self.direct_options)
        return sl.Cluster(f"s3://bucket/{name}", isolation="process", object_store_options=options)

    def monthly(self, step: Callable[[], object], seconds: float) -> float:
        """Repeat `step` for `seconds`, and return the request cost in dollars, extrapolated to a month."""
        self.requests.clear()
        began = time.monotonic()
        while time.monotonic() < began + seconds:
            step()
        dollars = sum(PRICES[kind] * count for kind, count in self.requests.items())
        return dollars * MONTH / (time.monotonic() - began)


def timed(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def median(work: Callable[[], object], runs: int) -> float:
    """Return the median duration of `work` in seconds, after one warm-up run."""
    work()
    return statistics.median(timed(work) for _ in range(runs))


def small_writes(site: Site) -> Figures:
    """Measure single calls within the broker's burst allowance of uploads, and then under sustained load."""
    with site.start("small") as cluster, ThreadPoolExecutor(1) as waiting:
        for partitions in (1, 10, 100):
            cluster.create_topic(f"of-{partitions}", num_partitions=partitions)
        producer = cluster.producer()
        job = cluster.producer(transactional_id="job")
        producer.send("of-1", b"x").result()
        consumer = cluster.consumer("of-1", group_id="reader", auto_offset_reset="earliest", enable_auto_commit=False)
        message = next(consumer)
        latencies: list[float] = []

        def transact() -> None:
            with job.transaction() as transaction:
                job.send("of-1", b"x")
                transaction.send_offsets(consumer, message)

        def commit() -> None:
            consumer.commit(message)

        def commit_and_pause() -> None:
            time.sleep(5 - timed(commit))

        def record_latency(delivery: sl.Delivery, began: float) -> None:
            delivery.result()
            latencies.append(time.perf_counter() - began)

        def send(partitions: int) -> None:
            began = time.perf_counter()
            for partition in range(partitions):
                delivery = producer.send(f"of-{partitions}", os.urandom(100), partition=partition)
            waiting.submit(record_latency, delivery, began)
            time.sleep(0.05)

        figures = {
            "Send latency on an idle broker (ms)": 1000 * median(lambda: producer.send("of-1", b"x").result(), 20),
            "Offset commit latency on an idle broker (ms)": 1000 * median(commit, 20),
            "Transaction duration on an idle broker (s)": median(transact, 5),
        }
        # The last transaction's completion is uploaded after it returns, which must not count as an idle broker's cost.
        commit()
        figures |= {
            "Monthly cost when idle ($)": site.monthly(partial(time.sleep, 20), 1),
            "Monthly cost with an offset commit every 5 s ($)": site.monthly(commit_and_pause, 20),
        }
        # Exhaust the burst allowance.
        site.monthly(partial(send, 10), 40)
        latencies.clear()
        for partitions in (10, 100):
            dollars = site.monthly(partial(send, partitions), CHECKPOINT_PERIOD)
            figures[f"Monthly cost of continuous small writes to {partitions} partitions ($)"] = dollars
        figures["p99 latency of continuous small writes (ms)"] = 1000 * statistics.quantiles(latencies, n=100)[-1]
        figures["Transaction duration under sustained load (s)"] = median(transact, 10)
    return figures


def default_producer(site: Site, seconds: int = 60) -> Figures:
    """Measure confluent-kafka with default settings, for long enough to exhaust the burst allowance of uploads."""
    latencies: list[float] = []

    def record_latency(error: ck.KafkaError | None, message: ck.Message) -> None:
        latency = message.latency()
        assert error is None, error
        assert latency is not None
        latencies.append(latency)

    with site.start("confluent") as cluster:
        cluster.create_topic("clicks", num_partitions=12)
        producer = ck.Producer({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0})
        began = time.monotonic()
        for number in range(1000 * seconds):
            time.sleep(max(0, began + number / 1000 - time.monotonic()))
            producer.produce("clicks", b"x" * 100, key=str(number), on_delivery=record_latency)
            producer.poll(0)
        assert producer.flush(120) == 0
    p99 = statistics.quantiles(latencies, n=100)[-1]
    return {"p99 latency at 1,000 records/s to 12 partitions, with confluent-kafka defaults (ms)": 1000 * p99}


def random_rows(megabytes: int) -> pa.Table:
    return pa.table({"value": [os.urandom(1000) for _ in range(megabytes * 1000)]})


def large_writes(site: Site, megabytes: int) -> Figures:
    """Measure the throughput of `send_table`, and of a scan with a cold cache."""
    rows = random_rows(megabytes)
    with site.start("large") as cluster:
        cluster.create_topic("rows")
        before = site.proxy.uploaded
        sending = timed(lambda: cluster.producer().send_table("rows", rows, value="value"))
        uploaded = site.proxy.uploaded - before
    scanning = timed(lambda: sl.open_log("s3://bucket/large", **site.options).topic("rows").scan().to_pyarrow())
    return {
        f"`send_table` throughput, writing {megabytes:,} MB to one partition (MB/s)": megabytes / sending,
        "Bytes uploaded per byte of record values": uploaded / (megabytes * 1e6),
        "Scan throughput with a cold cache (MB/s)": megabytes / scanning,
    }


def start_after_kill(site: Site, megabytes: int) -> Figures:
    """Fill ten partitions without added latency, kill the broker, and measure its restart."""
    name = f"killed-{megabytes}"
    rows = random_rows(min(megabytes, 100))
    with site.start(name, has_delays=False) as cluster:
        cluster.create_topic("rows", num_partitions=10)
        with cluster.producer(batch_size=1_000_000, max_request_size=8 << 20, buffer_memory=128 << 20) as producer:
            for _ in range(megabytes * 1000 // len(rows)):
                assert not producer.send_table("rows", rows, value="value").failed
        cluster.brokers[0].kill()
    # Otherwise the store would respond slowly, because it is still flushing these records to the same disk.
    os.sync()
    began = time.perf_counter()
    with site.start(name) as cluster:
        cluster.producer().send("rows", b"x").result()
        seconds = time.perf_counter() - began
    return {f"Recovery time after `kill -9` with {megabytes:,} MB stored (s)": seconds}


def main(megabytes: int, gigabytes: int, only_large: bool, only_default_producer: bool, write: bool) -> None:
    """Print the table."""
    with tempfile.TemporaryDirectory() as directory, seaweed(Path(directory)) as s3, store_proxy(s3.endpoint) as proxy:
        s3.await_conditional_writes()
        site = Site(s3, proxy)
        if only_default_producer:
            print(default_producer(site))
            return
        figures = {} if only_large else small_writes(site) | default_producer(site)
        figures |= large_writes(site, megabytes)
        print(figures, file=sys.stderr)
        figures |= start_after_kill(site, 10)
        figures |= start_after_kill(site, 1000 * gigabytes)
    publish("bucket", table(["", "Result"], ([label, shown(value)] for label, value in figures.items())), write=write)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mb", type=int, default=500, help="the size of the table")
    parser.add_argument("--gb", type=int, default=10, help="the size of the large data dir")
    parser.add_argument("--only-large", action="store_true", help="leave out the small writes and their costs")
    parser.add_argument("--only-default-producer", action="store_true", help="print only confluent-kafka's latency")
    parser.add_argument("--write", action="store_true", help="write the table into the benchmarks page")
    given = parser.parse_args()
    main(given.mb, given.gb, given.only_large, given.only_default_producer, given.write)
