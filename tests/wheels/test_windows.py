"""Tests of the installed wheel, covering file, socket and process behavior that differs on Windows or Wine."""

import asyncio
import errno
import os
import re
import socket
import stat
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import strandline as sl
from strandline.explore import ExplorationError, explore
from strandline.testing import Clusters, ClusterSpec

on_windows = pytest.mark.skipif(sys.platform != "win32", reason="for Windows")

COMMAND = [sys.executable, "-m", "strandline"]


def send(client: sl.Cluster | sl.Client, topic: str, *values: str, key: str | None = None) -> None:
    with client.producer() as producer:
        for delivery in [producer.send(topic, value, key=key) for value in values]:
            delivery.result()


def values(client: sl.Cluster | sl.Client, topic: str) -> list[str]:
    """Return a topic's values, asserting that a scan and a consumer agree on them."""
    scanned = client.topic(topic).scan(value_format="text").to_pyarrow()["value"].to_pylist()
    with client.consumer(topic, auto_offset_reset="earliest", stop_at_end=True) as consumer:
        assert [message.value.decode() for message in consumer] == scanned
    return scanned


def run(*arguments: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run([*COMMAND, *arguments], input=stdin, capture_output=True, encoding="utf-8", timeout=120)


@contextmanager
def served(*arguments: str | Path) -> Iterator[tuple[str, int]]:
    """Yield the address and the process id of `strandline serve`, and kill it after the block."""
    # A virtual environment's python.exe is only a launcher, so run the base interpreter to get the real process id.
    command = [sys._base_executable, *COMMAND[1:], "serve", "--log-level", "warn", *arguments]
    variables = {**os.environ, "PYTHONPATH": str(Path(sl.__file__).parents[1])}
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, env=variables) as serve:
        try:
            line = serve.stdout.readline()
            assert line.startswith("strandline is ready at "), line
            yield line.split()[-1], serve.pid
        finally:
            serve.kill()


def test_readme_dataframe_example_prints_its_row(capsys: pytest.CaptureFixture[str]) -> None:
    readme = (Path(__file__).parents[2] / "README.md").read_text("utf-8")
    dataframe_example, _ = re.findall(r"```python\n(.*?)```", readme, re.DOTALL)
    exec(dataframe_example, {})
    assert re.search(r"UA +2\.5", capsys.readouterr().out)


def test_retention_deletes_files_while_a_table_is_held() -> None:
    with sl.Cluster(clock="manual", log_retention_hours=168) as cluster:
        send(cluster, "flights", "old" * 100_000)
        held = cluster.topic("flights").scan().to_pyarrow()
        cluster.clock.advance("8d")
        cluster.clock.advance("61s")
        send(cluster, "flights", "new")
        assert values(cluster, "flights") == ["new"]
        assert [file.name for file in cluster.data_dir.glob("flights-0/*.log*")] == [f"{1:020}.log"]
    assert not cluster.data_dir.exists()
    assert held["value"].to_pylist() == [b"old" * 100_000]


def test_compaction_replaces_segments_while_a_table_is_held() -> None:
    with sl.Cluster(clock="manual") as cluster:
        topic = cluster.create_topic("prices", cleanup_policy="compact", segment_ms=3_600_000)
        send(cluster, "prices", "1", "2", "3", key="UA")
        held = topic.scan().to_pyarrow()
        cluster.clock.advance("2h")
        send(cluster, "prices", "4", key="AA")
        cluster.clock.advance("2m")
        assert values(cluster, "prices") == ["3", "4"]
        assert held["value"].to_pylist() == [b"1", b"2", b"3"]


def test_deleted_topic_can_be_recreated_while_a_table_is_held() -> None:
    with sl.Cluster(clock="manual") as cluster:
        send(cluster, "flights", "first")
        held = cluster.topic("flights").scan().to_pyarrow()
        cluster.topic("flights").delete()
        cluster.create_topic("flights")
        send(cluster, "flights", "second")
        cluster.clock.advance("61s")
        assert values(cluster, "flights") == ["second"]
        assert [directory.name for directory in cluster.data_dir.glob("flights*")] == ["flights-0"]
        assert held["value"].to_pylist() == [b"first"]


def test_records_survive_a_restart(tmp_path: Path) -> None:
    data = tmp_path / "Größe 東京"
    for count in (1, 2):
        with sl.Cluster(data) as cluster:
            send(cluster, "flights", "UA")
            assert values(cluster, "flights") == ["UA"] * count
    assert sl.open_log(data).topic("flights").scan().count() == 2


def test_data_dir_is_locked_until_the_first_broker_is_killed(tmp_path: Path) -> None:
    arguments = ("--data-dir", tmp_path, "--listen", "127.0.0.1:0")
    with served(*arguments) as (address, pid):
        assert run("produce", "flights", "--bootstrap-server", address, stdin="UA\nZürich\n").returncode == 0
        second = run("serve", *arguments)
        assert second.returncode == 1
        assert re.search(rf"\b{pid}\b", second.stderr), second.stderr
    with (tmp_path / "flights-0" / f"{0:020}.log").open("ab") as segment:
        segment.write(b"a torn batch")
    with served(*arguments) as (address, _), sl.connect(address) as client:
        send(client, "flights", "AA")
        assert values(client, "flights") == ["UA", "Zürich", "AA"]


def test_fork_is_independent_of_the_original_cluster() -> None:
    with sl.Cluster() as cluster:
        send(cluster, "orders", "both")
        with cluster.fork() as fork:
            send(fork, "orders", "fork")
            send(cluster, "orders", "original")
            assert values(fork, "orders") == ["both", "fork"]
        assert not fork.data_dir.exists()
        assert values(cluster, "orders") == ["both", "original"]


def test_closing_copies_that_share_files_leaves_the_original_intact(tmp_path: Path) -> None:
    large = ["x" * 10_000] * 250
    with sl.Cluster() as cluster:
        cluster.create_topic("orders", segment_bytes=1 << 20)
        send(cluster, "orders", *large)
        cluster.snapshot(tmp_path / "shared")
        copies = [cluster.fork(), *(sl.Cluster(from_snapshot=tmp_path / "shared") for _ in range(2))]
        for file in filter(Path.is_file, (tmp_path / "shared").rglob("*")):
            copy = tmp_path / "read-only" / file.relative_to(tmp_path / "shared")
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(file.read_bytes())
            copy.chmod(stat.S_IREAD)
        copies.append(sl.Cluster(from_snapshot=tmp_path / "read-only"))
        assert all(values(instance, "orders") == large for instance in (cluster, *copies))
        for instance in copies:
            instance.close()
            assert not instance.data_dir.exists()
        assert values(cluster, "orders") == large


@pytest.mark.parametrize("name", ["backup", "backup.tar.zst"])
def test_snapshot_can_be_overwritten_and_restored(tmp_path: Path, name: str) -> None:
    with sl.Cluster() as cluster:
        for value in ("1", "2"):
            send(cluster, "orders", value)
            cluster.snapshot(tmp_path / name)
    assert [path.name for path in tmp_path.iterdir()] == [name]
    assert sl.open_log(tmp_path / name).topic("orders").scan().count() == 2
    with sl.Cluster(from_snapshot=tmp_path / name) as restored:
        assert values(restored, "orders") == ["1", "2"]


def test_file_url_works_as_an_object_store(tmp_path: Path) -> None:
    url = f"file:///{tmp_path.as_posix()}"
    with sl.Cluster(clock="manual", remote_log_storage_system_enable=True, object_store_url=url) as cluster:
        cluster.create_topic("flights", remote_storage_enable=True, segment_ms=60_000, local_retention_ms=1)
        send(cluster, "flights", "remote")
        cluster.clock.advance("2m")
        send(cluster, "flights", "local")
        cluster.clock.advance("10m")
        assert values(cluster, "flights") == ["remote", "local"]
    assert sl.open_log(tmp_path).topic("flights").scan().to_pyarrow()["value"][0].as_py() == b"remote"


def test_a_queue_gives_each_job_to_one_worker() -> None:
    with sl.Cluster() as cluster:
        send(cluster, "emails", *map(str, range(20)))
        done: list[int] = []

        def work(job: sl.QueueMessage) -> None:
            done.append(int(job.value))
            if len(done) == 20:
                queue.stop()

        with cluster.queue("emails", group_id="senders", idle_timeout=60) as queue:
            assert queue.process(work, workers=4).done == 20
        assert sorted(done) == list(range(20))


def test_async_clients_work_on_the_default_event_loop() -> None:
    async def main() -> list[bytes | None]:
        assert sys.platform != "win32" or isinstance(asyncio.get_running_loop(), asyncio.ProactorEventLoop)
        async with sl.Cluster() as cluster:
            async with cluster.async_producer() as producer:
                await asyncio.gather(*[producer.send("flights", str(number)) for number in range(100)])
            async with cluster.async_consumer("flights", auto_offset_reset="earliest", stop_at_end=True) as consumer:
                return [message.value async for message in consumer]

    assert asyncio.run(main()) == [b"%d" % number for number in range(100)]


def test_killing_the_leader_of_three_brokers_loses_no_records() -> None:
    with sl.Cluster(brokers=3) as cluster:
        cluster.create_topic("flights", replication_factor=3)
        send(cluster, "flights", "before")
        leader = cluster.broker(cluster.wait_leader("flights"))
        leader.kill()
        cluster.wait_leader("flights", not_in={leader.id}, timeout=120)
        send(cluster, "flights", "after")
        leader.start()
        cluster.wait_in_sync("flights", timeout=120)
        assert values(cluster, "flights") == ["before", "after"]


def test_pytest_fixtures_round_trip_a_record(
    kafka_producer: sl.Producer, kafka_topic: str, kafka_consumer: sl.Consumer
) -> None:
    kafka_producer.send(kafka_topic, "119.00").result()
    assert next(iter(kafka_consumer)).value == b"119.00"


def test_shared_cluster_is_seeded_only_once(tmp_path: Path) -> None:
    seeded: list[str] = []

    def seed(cluster: sl.Cluster) -> None:
        seeded.append("once")
        send(cluster, "orders", "seed")

    for _ in range(2):
        with Clusters(shared=tmp_path) as clusters, clusters.copy(ClusterSpec(seed=seed)) as cluster:
            assert values(cluster, "orders") == ["seed"]
    assert seeded == ["once"]


@on_windows
def test_case_colliding_and_device_topic_names_are_rejected() -> None:
    with sl.Cluster() as cluster:
        send(cluster, "Orders", "upper")
        with pytest.raises(sl.errors.InvalidTopicError, match="Orders"):
            cluster.create_topic("orders")
        with pytest.raises(sl.errors.InvalidTopicError, match="device"):
            cluster.create_topic("aux.events")
        assert values(cluster, "Orders") == ["upper"]


def test_port_in_use_raises_os_error_with_eaddrinuse() -> None:
    with socket.create_server(("127.0.0.1", 0)) as used, pytest.raises(OSError, match=r"127\.0\.0\.1") as raised:
        sl.Cluster(listen=f"127.0.0.1:{used.getsockname()[1]}")
    assert raised.value.errno == errno.EADDRINUSE


def test_init_writes_a_cluster_that_starts(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    written = run("init", tmp_path / "new", "127.0.0.1", "--port", str(port))
    assert ("The keys and passwords are not protected" in written.stdout) == (sys.platform == "win32"), written.stderr
    with served(tmp_path / "new/node-1/server.properties"):
        assert "admin" in run("users", "list", "--command-config", tmp_path / "new/admin.properties").stdout


@on_windows
def test_unix_only_features_are_rejected_on_windows() -> None:
    with pytest.raises(sl.errors.InvalidRequestError, match="isolation='process' does not work on Windows"):
        sl.Cluster(isolation="process")
    with pytest.raises(ExplorationError, match="do not work on Windows"):
        explore(print)


@on_windows
def test_kerberos_login_is_rejected_on_windows(tmp_path: Path) -> None:
    keytab = tmp_path / "keytab"
    keytab.write_bytes(b"\x05\x02")
    module = f'com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab="{keytab.as_posix()}";'
    broker = {"sasl.enabled.mechanisms": "PLAIN,GSSAPI", "listener.name.sasl_plaintext.gssapi.sasl.jaas.config": module}
    client = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "GSSAPI"}
    with (
        sl.Cluster(users={"alice": "secret"}, config=broker) as cluster,
        pytest.raises(sl.errors.KafkaError, match=r"Kerberos \(GSSAPI\) does not work on Windows"),
    ):
        sl.connect(cluster.bootstrap_servers, config=client).admin().list_topics()
