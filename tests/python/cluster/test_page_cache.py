"""A broker keeps only recently written data in the page cache, and eviction does not affect readers."""

import ctypes
import mmap
import os
import sys
from pathlib import Path

import pyarrow as pa
import pytest

import strandline as sl
from support.waiting import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="other systems keep all pages")

MIB = 1 << 20


def cached_mib(path: Path) -> list[bool]:
    """Return, for each MiB of a file, whether its first page is in the page cache."""
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY) as mapped:
        pages = (ctypes.c_ubyte * (len(mapped) // mmap.PAGESIZE + 1))()
        assert ctypes.CDLL(None).mincore(ctypes.byref(ctypes.c_char.from_buffer(mapped)), len(mapped), pages) == 0
        return [bool(page & 1) for page in pages[:: MIB // mmap.PAGESIZE]]


def can_drop_pages(path: Path) -> bool:
    with path.open("wb", buffering=0) as file:
        file.write(bytes(MIB))
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return not cached_mib(path)[0]


def test_pages_beyond_the_budget_are_dropped(tmp_path: Path) -> None:
    if not can_drop_pages(tmp_path / "probe"):
        pytest.skip("this file system is in memory")
    values = [bytes([number]) * (MIB // 2) for number in range(64)]
    with sl.Cluster(tmp_path / "data", log_page_cache_bytes="8MiB") as cluster, cluster.producer() as producer:
        # The kernel evicts only pages that have been written to disk.
        unread, read = (cluster.create_topic(name, config={"flush.messages": 1}) for name in ("unread", "read"))
        producer.send(read, values[0]).result()
        held = pa.table(read.scan())
        for topic in (read, unread):
            for value in values:
                producer.send(topic, value).result()
        [segment] = (tmp_path / "data").rglob("unread-0/*.log")
        until("the first pages are dropped", lambda: not any(cached_mib(segment)[:22]))
        # The kernel also evicts pages on its own, and evicts large pages only as a whole, so the check is loose.
        assert any(cached_mib(segment)[24:])
        assert held["value"].to_pylist() == values[:1]
        assert unread.scan().to_pyarrow()["value"].to_pylist() == values


def test_follower_caches_only_recent_pages_and_serves_all_after_failover(tmp_path: Path) -> None:
    if not can_drop_pages(tmp_path / "probe"):
        pytest.skip("this file system is in memory")
    values = [bytes([number]) * (MIB // 2) for number in range(82)]
    with sl.Cluster(tmp_path / "data", brokers=3) as cluster, cluster.producer() as producer:
        topic = cluster.create_topic("t", 1, 3, config={"flush.messages": 1})
        for value in values:
            producer.send(topic, value).result()
        segments = list((tmp_path / "data").rglob("t-0/*.log"))

        def cached(part: slice) -> list[int]:
            return sorted(sum(cached_mib(segment)[part]) for segment in segments)

        until("both followers have dropped their first pages", lambda: cached(slice(6))[:2] == [0, 0])
        # The kernel also evicts pages on its own, so the exact counts are unpredictable.
        assert cached(slice(6))[2] > 0, "the leader keeps its pages"
        assert min(cached(slice(8, 40))) > 0
        cluster.brokers[cluster.wait_leader("t")].stop()
        cluster.wait_leader("t")
        assert topic.scan().to_pyarrow()["value"].to_pylist() == values


def test_scrub_evicts_only_the_pages_that_it_loaded(tmp_path: Path) -> None:
    if not can_drop_pages(tmp_path / "probe"):
        pytest.skip("this file system is in memory")
    config = {"log.scrub.bytes.per.second": 0, "log.scrub.interval.ms": 1000}
    with sl.Cluster(tmp_path / "data", config=config) as cluster, cluster.producer() as producer:
        topic = cluster.create_topic("t", config={"flush.messages": 1})
        for _ in range(24):
            producer.send(topic, bytes(MIB // 2)).result()
        [segment] = (tmp_path / "data").rglob("t-0/*.log")
        with segment.open("rb") as file:
            os.posix_fadvise(file.fileno(), 8 * MIB, 0, os.POSIX_FADV_DONTNEED)

        cluster.admin().alter_configs(all_brokers=True, set={"log.scrub.bytes.per.second": 64 * MIB})

        def scrubbed_bytes() -> float:
            return sum(row["value"] for row in cluster.metrics() if row["name"] == "strandline_scrubbed_bytes_total")

        until("the segment is scrubbed", lambda: scrubbed_bytes() >= 12 * MIB)
        until("the loaded pages are dropped", lambda: not any(cached_mib(segment)[8:12]))
        # The kernel also evicts pages on its own, so the check is loose.
        assert any(cached_mib(segment)[:8])
