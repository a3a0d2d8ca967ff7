"""A data directory works in a lower overlayfs layer, and on a volume that another container has open."""

import subprocess
import sys
from pathlib import Path

import pytest

import strandline as sl
from support.apart import apart, run
from support.disk_faults import verify

TOPICS = {
    "appended": {},
    "truncated": {},
    "compacted": {"cleanup.policy": "compact", "segment.ms": 1000},
    "expired": {"retention.ms": 60_000},
    "recreated": {},
}
OPEN = "import sys, strandline as sl; sl.open_cluster(sys.argv[1])"


def send(cluster: sl.Cluster, topic: str, numbers: range) -> None:
    with cluster.producer(compression_type="none") as producer:
        for number in numbers:
            producer.send(topic, f"{number:0100}", key="key")


def read(source: sl.Cluster | sl.Client, topic: str) -> list[int]:
    return [int(value) for value in source.topic(topic).scan().to_pyarrow()["value"].to_pylist()]


@apart
def test_every_operation_works_in_a_lower_layer(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    run("ip", "link", "set", "lo", "up")
    # An overlay cannot use another overlay, such as a container's root file system, as its upper layer.
    run("mount", "-t", "tmpfs", "none", str(tmp_path))
    lower, upper, work, merged = layers = [tmp_path / name for name in ("lower", "upper", "work", "merged")]
    for layer in layers:
        layer.mkdir()

    with sl.Cluster(lower / "data") as cluster:
        for topic, config in TOPICS.items():
            cluster.create_topic(topic, config=config)
            send(cluster, topic, range(100))
        cluster.snapshot(lower / "backup")
    # A crash has torn the last write, which recovery truncates.
    (lower / "data" / ".kafka_cleanshutdown").unlink()
    with next(lower.glob("data/truncated-0/*.log")).open("ab") as segment:
        segment.write(bytes(30))
    options = f"lowerdir={lower},upperdir={upper},workdir={work},redirect_dir=nofollow"
    run("mount", "-t", "overlay", "-o", options, "overlay", str(merged))

    with sl.Cluster(merged / "data", clock="manual") as cluster:
        for topic in TOPICS:
            assert read(cluster, topic) == list(range(100))
        for topic in ("appended", "truncated"):
            send(cluster, topic, range(100, 300))
            assert read(cluster, topic) == list(range(300))

        cluster.admin().delete_topic("recreated")
        cluster.create_topic("recreated")
        send(cluster, "recreated", range(5))
        assert read(cluster, "recreated") == list(range(5))

        cluster.clock.advance("1h")
        send(cluster, "compacted", range(100, 101))
        cluster.clock.advance("1h")
        assert read(cluster, "compacted") == [99, 100]
        assert read(cluster, "expired") == []

        cluster.admin().delete_records({("appended", 0): 250})
        cluster.snapshot(merged / "backup")

    assert [message for message in caplog.messages if "truncated" not in message] == []
    assert verify(merged / "data").returncode == 0
    assert read(sl.open_log(merged / "data"), "recreated") == list(range(5))
    assert read(sl.open_log(merged / "backup"), "appended") == list(range(250, 300))
    assert sorted(path.name for path in merged.iterdir()) == ["backup", "data"]


@apart
def test_second_container_on_a_volume_fails_without_waiting(tmp_path: Path) -> None:
    run("ip", "link", "set", "lo", "up")
    with sl.open_cluster(tmp_path):
        command = ["unshare", "--net", sys.executable, "-c", OPEN, str(tmp_path)]
        second = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "in another container or on another host" in second.stderr
    assert "still waiting" not in second.stderr
