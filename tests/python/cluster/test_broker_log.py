"""An embedded broker's warnings and errors reach the `strandline.broker` logger."""

import logging
import shutil
import threading
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from support.waiting import until


def broker_lines(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.name == "strandline.broker"]


def lose_partition(directory: Path) -> None:
    with sl.Cluster(directory) as cluster:
        cluster.producer().send("orders", "tea").result()
    shutil.rmtree(directory / "orders-0")


@pytest.mark.parametrize("isolation", ["thread", "process"])
def test_a_lost_partition_is_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture, isolation: Any) -> None:
    lose_partition(tmp_path)
    with sl.Cluster(tmp_path, isolation=isolation) as cluster:
        assert cluster.topic("orders").record_count == 0
        until("the loss is logged", lambda: any("orders-0" in line for line in broker_lines(caplog)))


@pytest.mark.parametrize(
    "options",
    [
        {"schema_registry": True, "iceberg": True},
        {"brokers": 2},
        {"brokers": 3},
        {"tls": True, "users": {"ann": "secret"}, "acls": []},
        {"isolation": "process"},
    ],
    ids=str,
)
def test_a_healthy_cluster_is_quiet(tmp_path: Path, caplog: pytest.LogCaptureFixture, options: dict[str, Any]) -> None:
    for _ in range(2):
        with sl.Cluster(tmp_path, **options) as cluster:
            cluster.producer().send("orders", "tea").result()
            with cluster.consumer("orders", group_id="billing", start="earliest") as consumer:
                next(consumer)
    assert broker_lines(caplog) == []


def test_a_blocked_log_handler_does_not_block_the_broker(monkeypatch: pytest.MonkeyPatch) -> None:
    released = threading.Event()
    threads = set()

    def block(record: logging.LogRecord) -> bool:
        threads.add(threading.get_ident())
        return released.wait(60)

    with sl.Cluster() as cluster, cluster.producer() as producer:
        # Each lost partition logs a line. Use enough partitions that the lines outnumber the runtime's threads.
        cluster.create_topic("lost", 80)
        for partition in range(80):
            producer.send("lost", "tea", partition=partition)
        producer.flush()
        cluster.brokers[0].stop()
        for directory in Path(cluster.data_dir).glob("lost-*"):
            shutil.rmtree(directory)

        monkeypatch.setattr(logging.getLogger("strandline.broker"), "filters", [block])
        try:
            cluster.brokers[0].start()
            assert cluster.topic("lost").record_count == 0
            until("a warning is logged", lambda: threads)
            assert producer.send("orders", "tea").result().offset == 0
            assert len(threads) == 1
        finally:
            released.set()


def test_failing_test_report_includes_broker_log(tmp_path: Path, pytester: pytest.Pytester) -> None:
    lose_partition(tmp_path)
    pytester.makepyfile(f"""
        import strandline as sl

        def test_orders():
            cluster = sl.Cluster({str(tmp_path)!r})
            assert cluster.topic("orders").record_count == 1
    """)
    result = pytester.runpytest_subprocess()
    result.stdout.fnmatch_lines(["*Captured log call*", "*strandline.broker*orders-0*"])


def test_corruption_is_logged_before_cluster_closes(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with sl.Cluster(tmp_path) as cluster, cluster.producer() as producer:
        for item in ("first", "second", "third"):
            producer.send("orders", item * 2000).result()
    (segment,) = tmp_path.glob("orders-0/*.log")
    segment.write_bytes(segment.read_bytes().replace(b"first", b"wrong", 1))

    with sl.Cluster(tmp_path) as cluster, pytest.raises(sl.errors.CorruptMessageError):
        cluster.topic("orders").scan().to_pyarrow()
    until("the damage is logged", lambda: any(segment.name in line for line in broker_lines(caplog)))
