"""Large fetches return the log's exact bytes, whether the broker copies them or uses sendfile."""

import os
import random
from pathlib import Path

import pytest

import strandline as sl
from support import wire
from support.wire import array, i8, i32, i64, string

# The size of each partition's only record. Sizes straddle the 64 KiB sendfile threshold, so that one response mixes
# copied and zero-copy parts.
VALUE_SIZES = [900_000, 10, 65_000, 66_000, 300_001]


@pytest.mark.parametrize("is_cached", [True, False])
def test_a_fetch_returns_each_partitions_segment(tmp_path: Path, is_cached: bool) -> None:
    if not is_cached and not hasattr(os, "posix_fadvise"):
        pytest.skip("this system cannot evict a file from the page cache")

    rng = random.Random(1)
    with sl.Cluster(tmp_path) as cluster:
        cluster.create_topic("blobs", len(VALUE_SIZES))
        with cluster.producer() as producer:
            for partition, size in enumerate(VALUE_SIZES):
                producer.send("blobs", rng.randbytes(size), partition=partition)

        requested = []
        expected = []
        for partition in range(len(VALUE_SIZES)):
            with (tmp_path / f"blobs-{partition}" / f"{0:020}.log").open("rb") as segment:
                records = segment.read()
                if not is_cached:
                    os.fsync(segment.fileno())
                    os.posix_fadvise(segment.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            requested.append(i32(partition) + i64(0) + i32(1 << 20))
            # No error, the high watermark, the last stable offset, and no aborted transactions.
            expected.append(i32(partition) + wire.i16(0) + i64(1) + i64(1) + i32(-1) + i32(len(records)) + records)

        body = i32(-1) + i32(0) + i32(1) + i32(8 << 20) + i8(0) + array([string("blobs") + array(requested)])
        request = wire.request(wire.FETCH, 4, body)
        with wire.Connection(cluster.bootstrap_servers) as connection:
            # The responses exceed the socket buffers, so the broker has to resume partial writes.
            connection.send(*[request] * 3)
            for _ in range(3):
                assert connection.read()[8:] == array([string("blobs") + array(expected)])
