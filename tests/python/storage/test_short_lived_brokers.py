"""Background work of brokers that stop before their periodic tasks are due."""

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from pyiceberg.table import StaticTable

import strandline as sl


def load_history(cluster: sl.Cluster, size: int = 10) -> None:
    """Send ten records that are older than a retention of one week."""
    last_month = datetime.now(UTC) - timedelta(days=30)
    with cluster.producer() as producer:
        with pytest.warns(UserWarning, match="retention may delete it"):
            producer.send("visits", os.urandom(size), key="0", timestamp=last_month)
        for number in range(1, 10):
            producer.send("visits", os.urandom(size), key=str(number), timestamp=last_month)


def start(data_dir: Path | str | None = None, **configs: Any) -> sl.Cluster:
    """Start a broker with a manual clock and a retention of one week."""
    return sl.Cluster(data_dir, clock="manual", log_retention_hours=168, **configs)


@pytest.mark.parametrize("in_bucket", [False, True])
def test_the_first_retention_check_deletes_only_records_of_earlier_runs(tmp_path: Path, in_bucket: bool) -> None:
    data_dir = tmp_path.as_uri() if in_bucket else tmp_path
    for run in range(3):
        with start(data_dir) as cluster:
            load_history(cluster)
            cluster.clock.advance("31s")
        assert sl.open_log(data_dir).topic("visits").ranges == {0: (10 * run, 10 * run + 10)}
    with start(data_dir, log_initial_task_delay_ms=1000) as cluster:
        cluster.clock.advance("2s")
    assert sl.open_log(data_dir).topic("visits").size == 0


def test_restored_records_stay_until_the_first_regular_check(tmp_path: Path) -> None:
    with start() as origin:
        load_history(origin)
        origin.snapshot(tmp_path / "backup")
    with pytest.warns(UserWarning, match="topic visits has records older than its retention"):
        cluster = start(from_snapshot=tmp_path / "backup")
    with cluster:
        cluster.clock.advance("299s")
        assert cluster.topic("visits").record_count == 10
        cluster.clock.advance("2s")
        assert cluster.topic("visits").record_count == 0


@pytest.mark.parametrize("brokers", [1, 2])
def test_shutdown_commits_iceberg_tables(tmp_path: Path, brokers: int) -> None:
    with sl.Cluster(brokers=brokers, iceberg=True, object_store_url=str(tmp_path), log_retention_hours=168) as cluster:
        cluster.create_topic("visits", num_partitions=2, iceberg_mode="key_value")
        load_history(cluster)
    versions = [StaticTable.from_metadata(str(path)) for path in tmp_path.rglob("*.metadata.json")]
    assert max(table.scan().count() for table in versions) == 10


def test_shutdown_uploads_closed_segments_without_expiring_them(tmp_path: Path) -> None:
    tiering: dict[str, Any] = {"remote_log_storage_system_enable": True, "object_store_url": str(tmp_path)}
    with start(**tiering) as cluster:
        cluster.create_topic("visits", remote_storage_enable=True, segment_bytes="1MiB")
        load_history(cluster, 600_000)
    assert sl.open_log(tmp_path).topic("visits").ranges == {0: (0, 9)}


def test_shutdown_drops_local_copies_of_segments_from_earlier_runs(tmp_path: Path) -> None:
    tiering: dict[str, Any] = {"remote_log_storage_system_enable": True, "object_store_url": str(tmp_path / "store")}
    with start(tmp_path / "data", **tiering) as cluster:
        cluster.create_topic("visits", remote_storage_enable=True, segment_bytes="1MiB")
        load_history(cluster, 600_000)
    assert sl.open_log(tmp_path / "data").topic("visits").ranges == {0: (0, 10)}
    start(tmp_path / "data", **tiering).close()
    assert sl.open_log(tmp_path / "data").topic("visits").ranges == {0: (9, 10)}
    assert sl.open_log(tmp_path / "store").topic("visits").ranges == {0: (0, 9)}
