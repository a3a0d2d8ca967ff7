"""A mirrored topic records the topics it was copied from, and the offsets at which each was failed over."""

import json
import threading
from pathlib import Path

import pytest

import strandline as sl
from support.backups import run
from support.waiting import until

from .conftest import SMALL
from .helpers import ranges, send


def history(cluster: sl.Cluster) -> tuple[str | None, str | None]:
    """Return `mirror.origin` and `mirror.failovers` of the topic `orders`."""
    configs = {name: config.value for name, config in cluster.topic("orders").configs().items()}
    return configs.get("mirror.origin"), configs.get("mirror.failovers")


def source_id(copy: sl.Cluster) -> str:
    """Return the ID of the source topic that `orders` was copied from."""
    return str(copy.topic("orders").configs()["mirror.source"].value).rpartition("/")[2]


def test_history_grows_with_each_failover_and_survives_fork_and_snapshot(
    old: sl.Cluster, new: sl.Cluster, tmp_path: Path
) -> None:
    old.create_topic("orders", 2)
    send(old, "orders", "abc", partition=1)
    new.mirror(old).run(until="latest")
    first = source_id(new)
    assert history(new) == (first, None)
    with sl.Cluster(**SMALL) as third:
        third.mirror(new).run(until="latest")
        second = source_id(third)
        new.mirror(old).failover()
        assert history(new) == (first, f"{first}:0/3")
        send(new, "orders", "d", partition=0)
        third.mirror(new).run(until="latest")
        assert history(third) == (f"{first},{second}", f"{first}:0/3")
        assert third.mirror(new).status().failovers == {}
        for _ in range(2):
            assert third.mirror(new, topics="orders").failover() == ["orders"]
        expected = (f"{first},{second}", f"{first}:0/3,{second}:1/3")
        assert history(third) == expected
        assert third.mirror(new).status().failovers == {"orders": [1, 3]}
        with third.fork() as fork:
            assert history(fork) == expected
            assert not fork.diff(third)
        third.snapshot(tmp_path / "files")
        run("snapshot", tmp_path / "fetched", "-b", third.bootstrap_servers)
        with pytest.raises(sl.errors.InvalidConfigError, match="entries can only be appended"):
            third.admin().alter_configs(topic="orders", set={"mirror.failovers": f"{first}:0/3"})
    for snapshot in ("files", "fetched"):
        with sl.Cluster(from_snapshot=tmp_path / snapshot) as restored:
            assert history(restored) == expected


def test_copy_from_earlier_release_propagates_its_source_as_origin(old: sl.Cluster, new: sl.Cluster) -> None:
    old.create_topic("orders", config={"mirror.source": "kafka/first", "mirror.state": "stopped"})
    with old.fork() as fork:
        assert history(fork) == ("first", None)
    new.mirror(old).promote()
    assert history(new) == (f"first,{source_id(new)}", None)


def test_failover_records_exact_end_offsets_under_concurrent_writes(old: sl.Cluster) -> None:
    old.create_topic("orders", 3)
    has_failed_over = threading.Event()
    first_writes: dict[int, int] = {}

    def write_to_the_source() -> None:
        with old.producer(linger_ms=0) as producer:
            while not has_failed_over.is_set():
                for partition in range(3):
                    producer.send("orders", "old", partition=partition)
                producer.flush()

    def write_as_early_as_possible(new: sl.Cluster) -> None:
        with new.producer(linger_ms=0, enable_idempotence=False) as producer:

            def has_written(partition: int) -> bool:
                try:
                    first_writes[partition] = producer.send("orders", "new", partition=partition).result().offset
                except sl.errors.PolicyViolationError:
                    return False
                return True

            for partition in range(3):
                until("the partition is writable", lambda partition=partition: has_written(partition))

    with sl.Cluster(brokers=3, default_replication_factor=3, **SMALL) as new:
        mirror = new.mirror(old, groups=False)
        with mirror.start() as live:
            writers = [
                threading.Thread(target=write_to_the_source),
                threading.Thread(target=write_as_early_as_possible, args=[new]),
            ]
            for writer in writers:
                writer.start()
            try:
                until("records flow", lambda: live.status().written > 30)
                mirror.failover()
            finally:
                has_failed_over.set()
                for writer in writers:
                    writer.join()
        assert mirror.status().failovers == {"orders": [first_writes[partition] for partition in range(3)]}


def test_interrupted_failover_rejects_writes_and_can_be_resumed(old: sl.Cluster, new: sl.Cluster) -> None:
    mirror = new.mirror(old)
    send(old, "orders", "ab")
    with mirror.start() as live:
        until("it is copied", lambda: live.status().written == 2)
        new.admin().alter_configs(topic="orders", set={"mirror.state": "stopping"})
        send(old, "orders", "c")
        until("the run sees it", lambda: live.status().topics == {"orders": "stopping"})
    with pytest.raises(sl.errors.PolicyViolationError):
        send(new, "orders", ["too early"])
    with pytest.raises(sl.errors.InvalidConfigError, match="can only become stopped"):
        new.admin().alter_configs(topic="orders", set={"mirror.state": "mirroring"})
    assert mirror.failover() == ["orders"]
    assert ranges(new, "orders") == ([0], [2])

    clusters = ["--source", old.bootstrap_servers, "-b", new.bootstrap_servers]
    assert json.loads(run("mirror", "status", "--json", *clusters).stdout)["failover"] == [2]
    start = run("mirror", "status", *clusters).stdout.split()[-1]
    lost = run("scan", "orders", "--start", start, "--format", "json", "-b", old.bootstrap_servers).stdout
    assert [json.loads(line)["value"] for line in lost.splitlines()] == ["c"]
