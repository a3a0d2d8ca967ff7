"""Verifies the table in the zero-copy guide: a read is zero-copy if its values lie in a mapped segment file."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from support.manual import DOCS

MAPS = Path("/proc/self/maps")
VALUES = [b"%0100d" % number for number in range(500)]
TABLE = re.findall(
    r"(?m)^\| `(.+)` \| (zero-copy|copies) \| (zero-copy|copies) \|$",
    (DOCS / "python-client/zero-copy-reads.md").read_text(),
)

pytestmark = pytest.mark.skipif(not MAPS.exists(), reason="needs Linux's list of memory maps")


def fill(cluster: sl.Cluster, topic: sl.Topic, compression: str = "none") -> None:
    with cluster.producer(compression_type=compression) as producer:
        producer.send_table(topic, pa.table({"value": VALUES}), value="value")


def is_zero_copy(result: Any) -> bool:
    if isinstance(result, pl.DataFrame):
        table = result.to_arrow(compat_level=pl.CompatLevel.newest())
    elif isinstance(result, pd.DataFrame | pa.Table):
        table = pa.table(result)
    else:
        table = pa.Table.from_batches(list(result))
    assert table["value"].cast(pa.large_binary()).to_pylist() == VALUES
    segments = re.findall(r"(?m)^(\w+)-(\w+) .*\.log\b", MAPS.read_text())
    mapped = [range(int(start, 16), int(end, 16)) for start, end in segments]
    # The first two buffers hold the validity bitmap, and the views or offsets.
    addresses = [buffer.address for chunk in table["value"].chunks for buffer in chunk.buffers()[2:]]
    [verdict] = {any(address in segment for segment in mapped) for address in addresses}
    return verdict


def test_zero_copy_guide_table_matches_behavior(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic)

    def observe(call: str, scan: sl.Scan) -> str:
        return "zero-copy" if is_zero_copy(eval(call, {"pa": pa, "scan": scan})) else "copies"

    observed = [(call, observe(call, topic.scan()), observe(call, topic.scan(binary="view"))) for call, _, _ in TABLE]
    assert len(observed) == 7
    assert observed == TABLE


def test_remote_and_compressed_records_are_copied(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> None:
    plain = new_topic()
    fill(cluster, plain)
    with sl.connect(cluster.bootstrap_servers) as client:
        assert not is_zero_copy(pa.table(client.topic(plain.name).scan()))
    compressed = new_topic()
    fill(cluster, compressed, "lz4")
    assert not is_zero_copy(pa.table(compressed.scan()))


def test_text_and_data_directories_are_zero_copy(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path) as cluster:
        topic = cluster.create_topic("events")
        fill(cluster, topic)
        text = pa.table(topic.scan(value_format="text"))
    assert is_zero_copy(text)
    assert is_zero_copy(pa.table(sl.open_log(tmp_path).topic("events").scan()))
