"""`max.compaction.lag.ms` in topics that receive no further records."""

from pathlib import Path

import strandline as sl

HOUR_MS = 3_600_000


def erase_a_customer(cluster: sl.Cluster) -> None:
    cluster.create_topic("customers", 2, cleanup_policy="compact", max_compaction_lag_ms=HOUR_MS)
    with cluster.producer() as producer:
        for value in ("Mill Lane 4", None):
            producer.send("customers", value, key="ada", partition=0, timestamp=cluster.clock.timestamp).result()


def segments(data_dir: Path, partition: int = 0) -> list[str]:
    return sorted(path.name for path in data_dir.rglob(f"customers-{partition}/*.log"))


def has_the_address(data_dir: Path) -> bool:
    """Check the files, because reading the topic would open its logs."""
    return any(b"Mill Lane" in path.read_bytes() for path in data_dir.rglob("customers-0/*.log"))


def test_an_erased_value_is_removed_after_the_lag_with_one_roll(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, clock="manual") as cluster:
        erase_a_customer(cluster)
        cluster.clock.advance("59m")
        assert has_the_address(tmp_path)
        assert len(segments(tmp_path)) == 1

        cluster.clock.advance("2m")
        assert not has_the_address(tmp_path)

        after_compaction = segments(tmp_path)
        for _ in range(3):
            cluster.clock.advance("2h")
        assert segments(tmp_path) == after_compaction
        assert len(segments(tmp_path, partition=1)) <= 1


def test_the_lag_holds_for_a_log_that_is_not_opened_after_a_restart(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, clock="manual") as cluster:
        erase_a_customer(cluster)

    with sl.Cluster(tmp_path, clock="manual") as cluster:
        cluster.clock.advance("10m")
        assert has_the_address(tmp_path)

        cluster.clock.advance("1h")
        assert not has_the_address(tmp_path)
