"""Snapshots preserve the log start offset after compaction has removed the first records."""

from pathlib import Path

import pytest

import strandline as sl
from support.waiting import until

COMPACTED = {"cleanup.policy": "compact,delete", "segment.ms": 1000, "min.cleanable.dirty.ratio": 0.01}


@pytest.mark.parametrize("start", [0, 2])
def test_offset_before_first_compacted_record_is_valid_after_restore(tmp_path: Path, start: int) -> None:
    with sl.Cluster(clock="manual") as origin, origin.producer() as producer:
        origin.create_topic("prices", config=COMPACTED)
        for day in range(6):
            producer.send("prices", str(day), key="tea").result()
        origin.admin().delete_records({("prices", 0): start})
        origin.clock.advance("1m")
        producer.send("prices", "0", key="cake").result()

        def is_compacted() -> bool:
            origin.clock.advance("1m")
            return origin.topic("prices").scan().to_pyarrow().num_rows == 2

        until("the topic is compacted", is_compacted)
        with sl.connect(origin.bootstrap_servers) as client:
            client.snapshot(tmp_path / "backup")
        ranges = origin.topic("prices").scan().ranges
    with sl.Cluster(from_snapshot=tmp_path / "backup") as restored:
        assert restored.topic("prices").scan().ranges == ranges
        assert restored.topic("prices").scan(start=3).to_pyarrow()["offset"].to_pylist() == [5, 6]
