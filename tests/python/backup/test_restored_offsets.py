"""A point-in-time restore keeps offset metadata, and keeps each job's consumer group consistent with its state."""

from pathlib import Path

import pytest

import strandline as sl
from strandline.types import CommittedOffset
from support.backups import iso, run


def send(cluster: sl.Cluster) -> int:
    """Write one record, and return a timestamp after that record but before any later write."""
    cluster.clock.advance(60)
    with cluster.producer() as producer:
        producer.send("input", b"event")
    cluster.clock.advance(60)
    return cluster.clock.timestamp - 30_000


def run_pipeline(cluster: sl.Cluster) -> None:
    inputs = {"events": sl.rows("input", value_format="text")}
    cluster.pipeline("copy", "SELECT value FROM events", inputs=inputs, output="output").run(until="latest")


def restore(cluster: sl.Cluster, directory: Path, timestamp: int, is_fetched: bool) -> sl.Cluster:
    if is_fetched:
        run("snapshot", directory / "backup", "-b", cluster.bootstrap_servers)
    else:
        cluster.snapshot(directory / "backup")
    run("restore", directory / "backup", directory / "data", "--as-of", iso(timestamp))
    return sl.Cluster(directory / "data")


@pytest.mark.parametrize("is_fetched", [False, True])
@pytest.mark.parametrize(
    ("committed", "expected"),
    [
        (CommittedOffset(1, "checkpoint"), "checkpoint"),
        (CommittedOffset(2, "checkpoint"), ""),
        (CommittedOffset(2, "strandline-export"), "strandline-export"),
    ],
)
def test_capped_offset_drops_metadata_unless_it_is_a_job_tag(
    committed: CommittedOffset, expected: str, is_fetched: bool, tmp_path: Path
) -> None:
    with sl.Cluster(clock="manual") as cluster:
        timestamp = send(cluster)
        send(cluster)
        cluster.admin().alter_offsets("readers", {("input", 0): committed})
        # Offsets that were all committed at the instant of the snapshot count as a copy without history.
        cluster.clock.advance(1)

        with restore(cluster, tmp_path, timestamp, is_fetched) as restored:
            assert list(restored.admin().committed_offsets("readers").values()) == [CommittedOffset(1, expected)]


@pytest.mark.parametrize("is_fetched", [False, True])
def test_pipeline_started_after_restore_point_restarts_without_offsets(is_fetched: bool, tmp_path: Path) -> None:
    with sl.Cluster(clock="manual") as cluster:
        timestamp = send(cluster)
        run_pipeline(cluster)

        with restore(cluster, tmp_path, timestamp, is_fetched) as restored:
            assert restored.admin().committed_offsets("copy") == {}

            run_pipeline(restored)
            assert restored.topic("output").scan().count() == 1
            assert restored.admin().committed_offsets("copy") == cluster.admin().committed_offsets("copy")
