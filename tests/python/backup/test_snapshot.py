"""Taking snapshots, starting clusters from snapshots, and diffing two clusters."""

from __future__ import annotations

import datetime as dt
import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

import strandline as sl
from support.waiting import until

BINARY = os.environ.get("STRANDLINE_BIN") or str(Path(sys.executable).parent / "strandline")


def _fill(cluster: sl.Cluster, topic: str, values: range) -> None:
    with cluster.producer(linger_ms=0) as producer:
        for value in values:
            producer.send(topic, str(value), key=f"k{value}", headers={"n": b"1"})


def _values(cluster: sl.Cluster, topic: str) -> list[int]:
    with cluster.consumer(topic, auto_offset_reset="earliest", stop_at_end=True) as consumer:
        return sorted(int(message.value) for message in consumer if message.value)


def _commit(cluster: sl.Cluster, topic: str, group: str) -> None:
    with cluster.consumer(topic, group_id=group, auto_offset_reset="earliest", stop_at_end=True) as consumer:
        assert list(consumer)
        consumer.commit()


def _failing_mask(_topic: str, _key: bytes | None, _value: bytes | None) -> tuple[bytes | None, bytes | None]:
    raise ValueError("no")


@pytest.fixture(scope="module")
def original() -> sl.Cluster:
    cluster = sl.Cluster()
    cluster.create_topic("flights", num_partitions=3, retention_ms=-1)
    _fill(cluster, "flights", range(100))
    _commit(cluster, "flights", "readers")
    return cluster


@pytest.mark.matrix
@pytest.mark.parametrize("name", ["copy", "copy.tar.zst"])
@pytest.mark.parametrize("through_client", [False, True])
def test_cluster_starts_from_snapshot(original: sl.Cluster, tmp_path: Path, name: str, through_client: bool) -> None:
    path = tmp_path / name
    if through_client:
        with sl.connect(original.bootstrap_servers) as client:
            client.snapshot(path)
    else:
        original.snapshot(path)
    assert [entry.name for entry in tmp_path.iterdir()] == [name]
    assert sl.open_log(path).topic("flights").record_count == 100
    with sl.Cluster(from_snapshot=path) as cluster:
        assert not cluster.diff(original), cluster.diff(original)
        _fill(cluster, "flights", range(100, 105))
    with sl.Cluster(from_snapshot=path, brokers=3) as cluster:
        assert not cluster.diff(original), cluster.diff(original)


def test_a_newer_snapshot_replaces_the_older_one(tmp_path: Path) -> None:
    path = tmp_path / "copy"
    with sl.Cluster() as cluster:
        _fill(cluster, "flights", range(3))
        cluster.snapshot(path)
        _fill(cluster, "flights", range(3, 6))
        cluster.snapshot(path)
    assert sl.open_log(path).topic("flights").record_count == 6
    other = tmp_path / "other"
    other.mkdir()
    (other / "file").touch()
    with sl.Cluster() as cluster, pytest.raises(sl.errors.KafkaStorageError, match="other files"):
        cluster.snapshot(other)


def test_corrupt_snapshot_is_rejected(original: sl.Cluster, tmp_path: Path) -> None:
    def verify(path: Path) -> subprocess.CompletedProcess[str]:
        return subprocess.run([BINARY, "verify", path], capture_output=True, text=True, check=False)

    path, packed = tmp_path / "copy", tmp_path / "copy.tar.zst"
    original.snapshot(path)
    original.snapshot(packed)
    assert "is complete" in verify(path).stdout
    assert "is complete" in verify(packed).stdout
    segment = next(file for file in path.glob("flights-*/*.log") if file.stat().st_size)
    whole = segment.read_bytes()
    segment.write_bytes(whole[:-1] + bytes([whole[-1] ^ 1]))
    damaged = verify(path)
    assert damaged.returncode == 1
    assert f"{segment}: damaged at byte " in damaged.stderr
    segment.write_bytes(whole[:-1])
    with pytest.raises(sl.errors.KafkaStorageError, match=f"{segment}: it has {len(whole) - 1} bytes"):
        sl.Cluster(from_snapshot=path)
    packed.write_bytes(packed.read_bytes()[:-100])
    with pytest.raises(sl.errors.KafkaStorageError, match="truncated"):
        sl.Cluster(from_snapshot=packed)
    (path / "snapshot.json").unlink()
    assert "not a complete snapshot" in verify(path).stderr


def test_snapshot_restores_to_point_in_time(tmp_path: Path) -> None:
    with sl.Cluster() as cluster:
        _fill(cluster, "flights", range(10))
        # Timestamps have millisecond resolution, so write nothing within a few milliseconds of the restore point.
        margin = dt.timedelta(milliseconds=5)
        moment = dt.datetime.now(dt.UTC) + margin
        until("the moment has passed", lambda: dt.datetime.now(dt.UTC) > moment + margin)
        _fill(cluster, "flights", range(10, 20))
        _commit(cluster, "flights", "readers")
        cluster.snapshot(tmp_path / "copy")
    restore = [BINARY, "restore", tmp_path / "copy", tmp_path / "data", "--as-of", moment.isoformat()]
    subprocess.run(restore, check=True)
    with sl.Cluster(tmp_path / "data") as cluster:
        assert _values(cluster, "flights") == list(range(10))
        _fill(cluster, "flights", range(30, 32))
        with cluster.consumer("flights", group_id="readers", stop_at_end=True) as consumer:
            assert [message.value for message in consumer] == [b"30", b"31"]


def test_point_in_time_restore_never_splits_a_transaction(tmp_path: Path) -> None:
    rng = random.Random(1)
    with sl.Cluster(clock="manual") as cluster:
        for topic in ("orders", "invoices", "totals"):
            cluster.create_topic(topic)
        _fill(cluster, "orders", range(24))

        def copy(messages: list[sl.Message], *, commits: bool) -> None:
            with producer.transaction() as tx:
                for topic in ("invoices", "totals"):
                    for message in messages:
                        producer.send(topic, message.value).result()
                        cluster.clock.advance(rng.randrange(3) / 1000)
                tx.send_offsets(orders)
                cluster.clock.advance(rng.randrange(3) / 1000)
                if not commits:
                    tx.abort()

        # For each transaction: its commit time, and the total number of orders copied so far.
        copied, start_time = [(0, 0)], cluster.clock.timestamp
        with (
            cluster.producer(transactional_id="copies", linger_ms=0) as producer,
            cluster.consumer(
                "orders", group_id="copies", auto_offset_reset="earliest", enable_auto_commit=False
            ) as orders,
        ):
            while copied[-1][1] < 24:
                messages = orders.poll(3, timeout=60)
                if rng.random() < 0.5:
                    copy(messages, commits=False)
                copy(messages, commits=True)
                copied.append((cluster.clock.timestamp, copied[-1][1] + len(messages)))
        restore_points = rng.sample(range(start_time + 1, cluster.clock.timestamp), 6)
        cluster.snapshot(tmp_path / "copy")
    for restore_point in restore_points:
        expected = max(count for committed, count in copied if committed < restore_point)
        data, as_of = tmp_path / str(restore_point), dt.datetime.fromtimestamp(restore_point / 1000, dt.UTC)
        restore = [BINARY, "restore", tmp_path / "copy", data, "--as-of", as_of.isoformat(timespec="milliseconds")]
        subprocess.run(restore, check=True)
        with sl.Cluster(data) as cluster:
            for topic in ("invoices", "totals"):
                values = cluster.topic(topic).scan(columns=["value"]).to_pyarrow()["value"].to_pylist()
                assert [int(value) for value in values] == list(range(expected)), restore_point
            offsets = cluster.admin().committed_offsets("copies") if expected else {}
            assert [committed.offset for committed in offsets.values()] == [expected] * bool(expected), restore_point


def test_personal_details_are_masked(tmp_path: Path) -> None:
    with sl.Cluster() as cluster, sl.connect(cluster.bootstrap_servers) as client:
        with cluster.producer() as producer:
            producer.send("orders", '{"name": "Ann", "total": 5}', key="Ann")
            producer.send("orders", '{"name": "Ann", "total": 7}', key="Ann")
        client.snapshot(tmp_path / "copy", mask=["key", "name"])
        for wrong, known in (("nmae", "name, total"), ("header:user", "nothing")):
            with pytest.raises(
                sl.errors.InvalidRequestError, match=f'"{wrong}", which no record has: they have {known}'
            ):
                client.snapshot(tmp_path / "refused", mask=[wrong])
        with pytest.raises(sl.errors.KafkaError, match="mask failed: ValueError: no"):
            client.snapshot(tmp_path / "refused", mask=_failing_mask)
        assert [entry.name for entry in tmp_path.iterdir()] == ["copy"]
    rows = sl.open_log(tmp_path / "copy").topic("orders").scan(key_format="text", value_format="json").to_polars()
    assert rows["total"].to_list() == [5, 7]
    assert len(set(rows["name"]) | set(rows["key"])) == 1
    assert "Ann" not in rows["name"]


def test_headers_are_masked(tmp_path: Path) -> None:
    def drop(
        _topic: str, key: bytes, value: bytes, headers: list[tuple[str, bytes]]
    ) -> tuple[bytes, bytes, list[tuple[str, bytes]]]:
        return key, value, [*headers[1:], ("masked", b"yes")]

    with sl.Cluster() as cluster, sl.connect(cluster.bootstrap_servers) as client:
        with cluster.producer() as producer:
            producer.send("orders", "no JSON", key="1", headers={"user": "Ann", "trace": "7"})
        client.snapshot(tmp_path / "named", mask=["header:user"])
        client.snapshot(tmp_path / "called", mask=drop)

    def headers(name: str) -> dict[str, bytes | None]:
        with sl.Cluster(from_snapshot=tmp_path / name) as cluster:
            [message] = cluster.consumer("orders", auto_offset_reset="earliest", stop_at_end=True)
            assert (message.key, message.value) == (b"1", b"no JSON")
            return dict(message.headers)

    named = headers("named")
    assert named["trace"] == b"7"
    assert named["user"] not in (None, b"Ann")
    assert headers("called") == {"trace": b"7", "masked": b"yes"}


def test_protocol_snapshot_includes_quotas_and_users_but_not_passwords(tmp_path: Path) -> None:
    with sl.Cluster() as cluster, sl.connect(cluster.bootstrap_servers) as client:
        cluster.create_topic("orders")
        cluster.admin().alter_quotas(user="app", set={"producer_byte_rate": 1000})
        cluster.admin().set_password("app", "secret")
        with pytest.warns(UserWarning, match="the snapshot does not include the passwords of app"):
            client.snapshot(tmp_path / "copy")
    with pytest.warns(UserWarning, match="the snapshot does not include the passwords of app"):
        copy = sl.Cluster(from_snapshot=tmp_path / "copy")
    with copy:
        [quota] = copy.admin().describe_quotas()
        assert (quota.user, quota.limits) == ("app", {"producer_byte_rate": 1000})
        assert [user.name for user in copy.admin().describe_users()] == ["app"]


def test_differences_in_shared_segments_are_found() -> None:
    with sl.Cluster() as cluster:
        cluster.create_topic("flights", segment_bytes=1 << 20)
        with cluster.producer(transactional_id="t", linger_ms=0) as producer, producer.transaction():
            for number in range(30):
                producer.send("flights", f"{number} {'x' * 100_000}")
            producer.flush()
            copy = cluster.fork()
        with copy:
            # Both clusters have the same segment files, but the transaction is aborted in the fork.
            assert len(copy.diff(cluster)) == 30
        with cluster.fork() as copy:
            assert not copy.diff(cluster)
            copy.admin().delete_records({("flights", 0): 15})
            assert copy.diff(cluster).to_polars()["offset"].to_list() == list(range(15))


def test_diff_reports_exactly_what_changed(original: sl.Cluster) -> None:
    for seed in range(5):
        rng = random.Random(seed)
        with original.fork() as copy:
            assert not copy.diff(original)
            expected = set()
            for number in range(rng.randrange(1, 6)):
                match rng.randrange(4):
                    case 0:
                        with copy.producer(linger_ms=0) as producer:
                            sent = producer.send("flights", f"new {number}").result()
                        expected.add(("record", "flights", sent.partition, sent.offset, None, f"new {number}", None))
                    case 1:
                        copy.create_topic(f"t{number}")
                        expected.add(("topic", f"t{number}", None, None, None, "exists", None))
                    case 2:
                        value = str(1000 + number)
                        copy.admin().alter_configs(topic="flights", set={"segment.ms": value})
                        expected = {row for row in expected if row[0] != "config"}
                        expected.add(("config", "flights", None, None, "segment.ms", value, None))
                    case _:
                        copy.admin().alter_offsets(f"g{number}", {("flights", 0): number})
                        expected.add(("offset", "flights", 0, None, f"g{number}", str(number), None))
            found = copy.diff(original)
            assert set(found.to_polars().rows()) == expected, seed
            assert len(found) == len(expected)
            assert len(original.diff(copy)) == len(expected)
