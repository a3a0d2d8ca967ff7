"""Data directories written by released versions remain fully readable.

`tests/released` stores each version's data and its expected content.
"""

import hashlib
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import deltalake
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import strandline as sl
from support.backups import settings
from support.released import EXPECTED, LAST_RELEASE, NO_EXPIRY, sampled_versions, unpack, versions_with


def digest(messages: list[sl.Message]) -> list[Any]:
    """Return the number of messages, and a hash of their contents."""
    whole = hashlib.sha256()
    for message in messages:
        fields = (message.offset, message.timestamp, message.key, message.value, list(message.headers))
        whole.update(repr(fields).encode())
    return [len(messages), whole.hexdigest()]


def content(cluster: sl.Cluster) -> dict[str, Any]:
    """Return all data that a user has stored, in the format of expected.json."""
    topics: dict[str, Any] = {}
    for name in ("plain", "gzip", "snappy", "lz4", "zstd"):
        partitions: dict[str, list[sl.Message]] = {}
        for message in cluster.consumer(name, auto_offset_reset="earliest", stop_at_end=True):
            partitions.setdefault(str(message.partition), []).append(message)
        topics[name] = {index: digest(messages) for index, messages in sorted(partitions.items())}
    accounts: dict[str, str] = {}
    for message in cluster.consumer("accounts", auto_offset_reset="earliest", stop_at_end=True):
        key = (message.key or b"").decode()
        accounts.pop(key, None)
        if message.value is not None:
            accounts[key] = message.value.decode()
    topics["accounts"] = accounts
    admin = cluster.admin()
    groups = {
        group: {
            f"{name.topic}-{name.partition}": place.offset for name, place in admin.committed_offsets(group).items()
        }
        for group in ("half", "all")
    }
    return {"topics": topics, "groups": groups}


def data_dirs() -> Iterator[object]:
    """Yield every data directory. CI opens each single broker's, and the first and last three-broker clusters'."""
    for version in sorted(EXPECTED):
        yield pytest.param("one", 1, version)
        yield pytest.param("three", 3, version, marks=() if version in ("format-1", LAST_RELEASE) else pytest.mark.long)


def in_one_zone(rows: Iterable[Iterable[Any]]) -> list[list[Any]]:
    """Return the rows sorted, with one spelling of UTC times. Releases have ended them with both `Z` and `+00:00`."""
    return sorted([value.replace("+00:00", "Z") if isinstance(value, str) else value for value in row] for row in rows)


@pytest.mark.parametrize(("name", "brokers", "version"), list(data_dirs()))
def test_data_dirs_of_released_versions_are_read_completely(
    version: str, name: str, brokers: int, tmp_path: Path
) -> None:
    unpack(version, name, tmp_path)
    # The second startup reads the files that the first startup wrote.
    for _ in range(2):
        with sl.Cluster(brokers=brokers, data_dir=tmp_path / name, **NO_EXPIRY) as cluster:
            assert content(cluster) == EXPECTED[version][name]
            with cluster.producer() as producer:
                assert producer.send("after", "still writable").result().offset >= 0


@pytest.mark.parametrize("version", versions_with("killed"))
@pytest.mark.parametrize("loses_power", [False, True])
def test_a_crashed_data_dir_of_a_released_version_recovers(version: str, loses_power: bool, tmp_path: Path) -> None:
    unpack(version, "killed", tmp_path)
    if loses_power:
        # The last payments were synced only in the journal.
        for path, size in EXPECTED[version]["killed sizes"].items():
            os.truncate(tmp_path / path, size)

    def records(topic: str) -> list[list[Any]]:
        with cluster.consumer(topic, start="earliest", stop_at_end=True) as consumer:
            return sorted(
                [message.partition, message.offset, message.timestamp, text(message.key), text(message.value)]
                for message in consumer
            )

    def text(data: bytes | None) -> str:
        return (data or b"").decode()

    for _ in range(2):
        with sl.Cluster(tmp_path / "killed", **NO_EXPIRY) as cluster:
            committed = cluster.admin().committed_offsets("billing")
            billing = {f"{name.topic}-{name.partition}": position.offset for name, position in committed.items()}
            found = {"payments": records("payments"), "ledger": records("ledger"), "billing": billing}
        assert found == EXPECTED[version]["killed"]


def test_the_journal_is_replayed_even_if_only_the_reserve_is_free(tmp_path: Path) -> None:
    unpack("5909b43", "killed", tmp_path)
    for path, size in EXPECTED["5909b43"]["killed sizes"].items():
        os.truncate(tmp_path / path, size)
    with sl.Cluster(tmp_path / "killed", log_dir_reserve_bytes=1 << 60, **NO_EXPIRY) as cluster:
        assert cluster.topic("payments").scan().count() == 60


@pytest.mark.parametrize("version", versions_with("bucket"))
def test_bucket_data_from_a_released_version_is_read_completely(version: str, tmp_path: Path) -> None:
    # The `bucket` fixture contains the same records as `one`. Its last broker was killed, so its journal contains both
    # a checkpoint and later changes.
    unpack(version, "bucket", tmp_path)
    url = (tmp_path / "bucket").as_uri()
    assert sl.open_log(url).topic("last").scan().to_pyarrow()["value"].to_pylist() == [b"before the kill"]
    assert sl.open_log(url).topic("large").scan().to_pyarrow()["value"].to_pylist() == [b"chunk" * (1 << 18)]
    for _ in range(2):
        with sl.Cluster(url, **NO_EXPIRY) as cluster:
            assert content(cluster) == EXPECTED[version]["one"]


@pytest.mark.parametrize("version", sampled_versions("later", oldest="441a07b"))
def test_a_pipeline_of_a_released_version_continues_its_open_window(version: str, tmp_path: Path) -> None:
    # The released version read the first 50 orders, 7 of which are in an open window.
    unpack(version, "later", tmp_path)
    orders = [{"ts": 1_700_000_040_000 + 7000 * n, "user": f"u{n % 3}", "amount": n} for n in range(50, 100)]
    query = "SELECT window_start, user, sum(amount)::BIGINT AS total FROM orders GROUP BY ALL"
    with (
        sl.Cluster(tmp_path / "data", **settings(tmp_path / "store"), **NO_EXPIRY) as cluster,
        cluster.producer() as producer,
    ):
        producer.send_table("orders", orders)
        inputs = {"orders": sl.rows("orders", time="ts")}
        sums = cluster.pipeline("sums", query, inputs=inputs, window="1m", lateness="5s", output="sums", idle=None)
        status, expected = sums.run(until="latest"), EXPECTED[version]["later"]
        assert (status.read, status.rejected) == (50, 0)
        written = cluster.topic("sums").to_pyarrow(value_format="json", columns=["window_start", "user", "total"])
        assert in_one_zone(row.values() for row in written.to_pylist()) == in_one_zone(expected["sums"])
        amounts = cluster.topic("orders").to_pyarrow(value_format="json")["amount"]
        assert amounts.to_pylist() == expected["table"]


@pytest.mark.matrix
@pytest.mark.parametrize("version", versions_with("jobs"))
@pytest.mark.parametrize("moves", [False, True])
def test_jobs_from_a_released_version_resume(version: str, moves: bool, tmp_path: Path) -> None:
    # The released version processed the first 50 orders with three jobs: a running total, session windows and a mirror.
    unpack(version, "jobs", tmp_path)
    orders = []
    for n in range(50, 100):
        orders.append(
            {"n": n, "ts": 1_700_000_000_000 + 7000 * n + 90_000 * (n // 20), "user": f"u{n % 3}", "amount": n}
        )
    inputs = {"orders": sl.rows("orders", time="ts")}
    totals = sl.state(key="user", schema={"user": pa.string(), "total": pa.int64()})
    total = "(coalesce(total, 0) + sum(amount) OVER (PARTITION BY user ORDER BY n))::BIGINT AS total"
    running = f"SELECT n, user, {total} FROM orders LEFT JOIN totals USING (user) ORDER BY n"
    visits = "SELECT user, window_start, count(*) AS orders FROM orders GROUP BY ALL"
    sessions = sl.sessions("1m", by="user", longest="2m")

    def texts(cluster: sl.Cluster, topic: str, columns: list[str]) -> list[list[str]]:
        rows = cluster.topic(topic).to_pyarrow(value_format="json", columns=columns).to_pylist()
        return in_one_zone(map(str, row.values()) for row in rows)

    with sl.Cluster(tmp_path / "source", **NO_EXPIRY) as source, sl.Cluster(tmp_path / "copy", **NO_EXPIRY) as copy:
        with source.producer() as producer:
            producer.send_table("orders", orders)
        copy.mirror(source, topics=None if moves else "orders").run(until="latest")
        if moves:
            copy.mirror(source).promote()
        cluster = copy if moves else source
        listed = [(job["name"], job["state"], job["lag"]) for job in cluster.jobs()]
        assert listed == [("running", "stopped", 50), ("visits", "stopped", 50)]
        queries = {"running": running, "totals": running}
        cluster.pipeline("running", queries, inputs={**inputs, "totals": totals}).run(until="latest")
        cluster.pipeline("visits", visits, inputs=inputs, window=sessions, output="visits", idle=None).run(until="end")
        assert cluster.topic("orders").scan(sl.committed("running")).count() == 0
        expected = EXPECTED[version]["jobs"]
        assert texts(cluster, "running", ["n", "total"]) == in_one_zone(expected["running"])
        assert texts(cluster, "visits", ["user", "window_start", "orders"]) == in_one_zone(expected["visits"])
        assert texts(copy, "orders", ["offset", "n"]) == in_one_zone(expected["copy"])


@pytest.mark.parametrize("version", sampled_versions("views", oldest="54639d9"))
def test_views_and_exports_of_a_released_version_resume(version: str, tmp_path: Path) -> None:
    # The release has processed the first 50 orders.
    unpack(version, "views", tmp_path)
    expected = EXPECTED[version]["views"]
    lake = tmp_path / "lake"
    schema = pa.schema({"id": pa.string(), "user": pa.string(), "amount": pa.int64()})
    query = "SELECT user, sum(amount) AS total FROM latest.orders GROUP BY ALL"

    def rows_of(table: str) -> list[list[str]]:
        rows = cluster.sql(f"FROM {table}").fetchall()
        return sorted([str(value) for value in row] for row in rows)

    with sl.Cluster((tmp_path / "bucket").as_uri(), **NO_EXPIRY) as cluster:
        assert rows_of("views.revenue") == expected["before"]
        assert rows_of("shop.items") == expected["items"]
        jobs = [
            cluster.view("revenue", query, key="user", by="user"),
            cluster.export("files", "orders", lake / "files", schema=schema, partition_by="user"),
            cluster.export("copy", "orders", lake / "copy", schema=schema, format="delta", key="id"),
        ]
        if "replica" in expected:
            jobs.append(cluster.export("replica", "views.revenue", lake / "replica", format="delta"))
        if "jobs" in expected:
            assert sorted(job["name"] for job in cluster.jobs()) == expected["jobs"]
        assert [job.run(until="latest").written for job in jobs] == expected["idle"]
        with cluster.producer() as producer:
            for n in range(50, 100):
                order = {"id": f"o{n % 30}", "user": f"u{n % 7}", "amount": n}
                producer.send("orders", order, key=order["id"])
        for job in jobs:
            job.run(until="latest")
        assert rows_of("views.revenue") == expected["revenue"]
    assert sorted(pq.read_table(lake / "files")["amount"].to_pylist()) == expected["files"]
    copy = deltalake.DeltaTable(lake / "copy").to_pyarrow_table(engine="datafusion")
    assert sorted(copy["amount"].to_pylist()) == expected["copy"]
    if "replica" in expected:
        replica = deltalake.DeltaTable(lake / "replica").to_pyarrow_table(engine="datafusion")
        assert sorted([row["user"], str(row["total"])] for row in replica.to_pylist()) == expected["replica"]
