"""Tests of a data directory stored in SeaweedFS, behind a fault-injecting proxy."""

import contextlib
import itertools
import os
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline.errors import KafkaStorageError
from support.crashes import check_kills
from support.seaweed import FIRST_KEY, SECOND_KEY, Seaweed, as_config
from support.soak import TIMES
from support.store_proxy import Fault, StoreProxy, store_proxy
from support.waiting import until

MIB = 1 << 20


@pytest.fixture(scope="module", autouse=True)
def _ready(s3: Seaweed) -> None:
    s3.await_conditional_writes()


@pytest.fixture
def proxy(s3: Seaweed) -> Iterator[StoreProxy]:
    with store_proxy(s3.endpoint) as running:
        yield running


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"s3://bucket/{tmp_path.name}"


def keys(s3: Seaweed, proxy: StoreProxy, key: str = FIRST_KEY) -> str:
    return as_config({**s3.options(key), "aws_endpoint": proxy.url})


def problems(cluster: sl.Cluster) -> set[str]:
    rows = cluster.metrics().to_polars().filter(name="strandline_node_problem", value=1)
    return {str(row) for row in rows.rows()}


@pytest.mark.soak
def test_records_survive_machine_loss_and_lost_store_responses(
    s3: Seaweed, proxy: StoreProxy, url: str, tmp_path: Path
) -> None:
    faults = itertools.cycle([Fault.RESPONSE_LOST, *[Fault.NONE] * 4, Fault.REFUSED, Fault.CUT, *[Fault.NONE] * 4])
    proxy.choose = lambda _method, _path: next(faults)
    check_kills(tmp_path, 4, {"log.dirs": url, "object.store.options": keys(s3, proxy)})
    assert all(proxy.faults[fault] for fault in (Fault.RESPONSE_LOST, Fault.REFUSED, Fault.CUT))


@pytest.mark.soak
def test_store_hang_blocks_clients_but_keeps_group_membership(s3: Seaweed, proxy: StoreProxy, url: str) -> None:
    # Use short timeouts, so that the store outage outlasts both the broker's session and the consumer's.
    short: dict[str, Any] = {"broker_session_timeout_ms": 2000, "broker_heartbeat_interval_ms": 500}
    with sl.Cluster(url, object_store_options=keys(s3, proxy), **short) as cluster, ThreadPoolExecutor(3) as pool:
        producer = cluster.producer(transactional_id="job", transaction_timeout_ms=900_000)
        with producer.transaction():
            producer.send("orders", "before")
        consumer = cluster.consumer("orders", group_id="shop", auto_offset_reset="earliest", session_timeout_ms=6000)
        next(consumer)
        members = cluster.admin().describe_groups("shop")[0].members
        epoch = cluster.topic("orders").describe().partitions[0].leader_epoch

        def transact() -> None:
            with producer.transaction():
                producer.send("orders", "during")

        proxy.fail(Fault.HANGS)
        began = time.monotonic()
        calls = [pool.submit(consumer.commit), pool.submit(transact), pool.submit(cluster.create_topic, "new")]
        until("the broker names the store", lambda: any("store-unreachable" in row for row in problems(cluster)))
        until("the store has hung for long", lambda: time.monotonic() > began + min(8 * TIMES, 55))
        assert not any(call.done() for call in calls)
        assert cluster.topic("orders").scan().to_pyarrow()["value"].to_pylist() == [b"before"]
        proxy.recover()
        for call in calls:
            call.result(60)
        assert next(consumer).value == b"during"
        assert cluster.admin().describe_groups("shop")[0].members == members
        assert cluster.topic("orders").describe().partitions[0].leader_epoch == epoch
        until("the broker has no problem", lambda: not problems(cluster))
    assert sl.open_log(url, **s3.options()).topic("orders").record_count == 2


def test_store_outage_times_out_shutdown_and_bad_keys_fail_startup(s3: Seaweed, proxy: StoreProxy, url: str) -> None:
    cluster = sl.Cluster(url, object_store_options=keys(s3, proxy), bucket_timeout_ms=1000)
    cluster.producer().send("orders", "kept").result()
    proxy.fail(Fault.REFUSED)
    with pytest.raises(
        KafkaStorageError, match="could not be written for 1 s, and nothing that was acknowledged is lost"
    ):
        cluster.close()
    proxy.recover()
    with pytest.raises(KafkaStorageError, match=f"{url} cannot be used: .*403"):
        sl.Cluster(url, object_store_options=keys(s3, proxy, "wrong"))
    assert sl.open_log(url, **s3.options()).topic("orders").record_count == 1


def test_data_dir_uses_startup_credentials_instead_of_stored_ones(s3: Seaweed, proxy: StoreProxy, url: str) -> None:
    with sl.Cluster(url, object_store_options=keys(s3, proxy)) as cluster:
        cluster.admin().alter_configs(all_brokers=True, set={"object.store.options": keys(s3, proxy)})
    proxy.expired.add(FIRST_KEY)
    with sl.Cluster(url, object_store_options=keys(s3, proxy, SECOND_KEY)) as cluster:
        assert cluster.producer().send("orders", "tea").result().offset == 0


@pytest.mark.soak
@pytest.mark.parametrize(("size", "max_uploads"), [(MIB, 1), (10_000, 2)])
def test_slow_uplink_uploads_a_table_without_repeating_requests(
    s3: Seaweed, proxy: StoreProxy, url: str, size: int, max_uploads: int
) -> None:
    # A 1 MiB record always goes straight into a chunk. Depending on timing, smaller records may also be uploaded to the
    # journal first.
    values = [os.urandom(size) for _ in range(4 * MIB * TIMES // size)]
    writes: list[str] = []

    def note(method: str, path: str) -> Fault:
        if method == "PUT":
            writes.append(path)
        return Fault.NONE

    with sl.Cluster(url, object_store_options=keys(s3, proxy)) as cluster:
        cluster.create_topic("rows", num_partitions=4, max_message_bytes=2 * MIB)
        proxy.uplink = 1e6
        proxy.choose = note
        producer = cluster.producer(max_request_size=2 * MIB)
        assert not producer.send_table("rows", pa.table({"value": values}), value="value").failed
        assert writes
        assert len(set(writes)) == len(writes)
        assert proxy.uploaded < 1.1 * max_uploads * size * len(values)
        proxy.uplink = None
    stored = sl.open_log(url, **s3.options()).topic("rows").to_pyarrow()["value"]
    assert sorted(stored.to_pylist()) == sorted(values)


def bytes_in(directory: Path) -> int:
    """Return the total size of the files under a directory, tolerating concurrent deletions."""
    size = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                size += Path(parent, name).stat().st_size
    return size


def anonymous_rss(pid: int | None) -> int:
    """Return a process's anonymous resident memory in bytes, which excludes file-backed pages."""
    status = Path(f"/proc/{pid}/status").read_text()
    return 1024 * int(status.partition("RssAnon:")[2].split()[0])


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.long
def test_compacting_and_scanning_a_gigabyte_bounds_memory_and_cache(
    s3: Seaweed, proxy: StoreProxy, url: str, tmp_path: Path
) -> None:
    cache = tmp_path / "cache"
    config: dict[str, Any] = {
        "bucket_cache_dir": str(cache),
        "bucket_cache_bytes": 64 * MIB,
        "log_cleaner_backoff_ms": 100,
    }
    values = [os.urandom(10_000) for _ in range(1_000)]
    with sl.Cluster(url, isolation="process", object_store_options=keys(s3, proxy), **config) as cluster:
        topic = cluster.create_topic("rows", num_partitions=1)
        producer = cluster.producer()

        def check_bounds() -> None:
            assert anonymous_rss(cluster.brokers[0].pid) < 512 * MIB
            assert bytes_in(cache) < 256 * MIB

        for step in range(100):
            # The last ten steps overwrite the keys written by the first ten.
            names = [f"{step % 90}-{number}" for number in range(len(values))]
            assert not producer.send_table("rows", pa.table({"k": names, "v": values}), key="k", value="v").failed
            check_bounds()
        cluster.admin().alter_configs(topic="rows", set={"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0})

        def is_compacted() -> bool:
            producer.send("beside", b"x").result(30)
            check_bounds()
            return topic.scan(columns=["offset"], limit=1).to_pyarrow()["offset"][0].as_py() > 0

        until("the first segment is compacted", is_compacted, 600)
        rows = 0
        for batch in topic.scan().to_batches():
            rows += batch.num_rows
            check_bounds()
        assert 90_000 <= rows < 100_000
    assert proxy.largest <= 8 * MIB
