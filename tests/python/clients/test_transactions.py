"""Transactions with Strandline's own producers: visibility to readers, restarts and error messages."""

import asyncio
import json
import logging
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline import errors
from support.sending import try_send_table

COMMITTED: dict[str, Any] = {"auto_offset_reset": "earliest", "isolation_level": "read_committed", "stop_at_end": True}


@pytest.fixture(scope="module", params=["folder", "bucket"])
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[sl.Cluster]:
    data_dir = tmp_path_factory.mktemp("bucket").as_uri() if request.param == "bucket" else None
    with sl.Cluster(data_dir, num_partitions=2, bucket_journal_interval_ms=0) as running:
        yield running


def committed(cluster: sl.Cluster, topic: str) -> list[bytes | None]:
    """Return the values that a `read_committed` consumer receives."""
    with cluster.consumer(topic, **COMMITTED) as consumer:
        return sorted((message.value for message in consumer), key=str)


def scanned(cluster: sl.Cluster, topic: str, **options: Any) -> list[bytes]:
    table = cluster.topic(topic).scan(**options).to_pyarrow()
    return sorted(table["value"].to_pylist())


def test_records_become_visible_when_transaction_block_exits(cluster: sl.Cluster) -> None:
    cluster.create_topic("ends", num_partitions=2)
    with cluster.producer(transactional_id="ends") as producer:
        with producer.transaction():
            for partition in (0, 1):
                producer.send("ends", f"kept {partition}", partition=partition).result(30)
            assert committed(cluster, "ends") == []
            assert scanned(cluster, "ends") == []
            assert scanned(cluster, "ends", isolation_level="read_uncommitted") == [b"kept 0", b"kept 1"]

        def fail() -> None:
            with producer.transaction():
                producer.send("ends", "dropped", partition=0).result(30)
                raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            fail()
        with producer.transaction() as tx:
            producer.send("ends", "dropped too", partition=1)
            tx.abort()
            with pytest.raises(errors.InvalidRequestError, match="no transaction is open"):
                producer.send("ends", "late").result(30)
    assert committed(cluster, "ends") == [b"kept 0", b"kept 1"]
    assert scanned(cluster, "ends") == [b"kept 0", b"kept 1"]
    assert cluster.topic("ends").scan().count() == 2


def test_a_read_after_a_commit_finds_its_records(cluster: sl.Cluster) -> None:
    cluster.create_topic("at-once", num_partitions=2)
    topic = cluster.topic("at-once")
    with cluster.producer(transactional_id="at-once") as producer:
        for count in range(1, 101):
            with producer.transaction():
                producer.send("at-once", f"{count}", partition=0)
                producer.send("at-once", f"{count}", partition=1)
            assert topic.scan().to_pyarrow().num_rows == 2 * count


def test_restarted_application_processes_each_message_exactly_once(cluster: sl.Cluster) -> None:
    with cluster.producer() as shop:
        for number in range(20):
            shop.send("orders", str(number), partition=0)

    class Killed(Exception):
        pass

    def work(until: int | None) -> None:
        """Copy orders in transactions of up to three, and raise `Killed` mid-transaction after `until` orders."""
        options: dict[str, Any] = {"auto_offset_reset": "earliest", "enable_auto_commit": False}
        with (
            cluster.producer(transactional_id="copy") as producer,
            cluster.consumer("orders", group_id="copy", **options) as orders,
        ):
            copied = 0
            while messages := orders.poll(3, timeout=30 if until or copied == 0 else 2):
                with producer.transaction() as tx:
                    for message in messages:
                        producer.send("invoices", message.value, partition=0)
                        copied += 1
                        if copied == until:
                            raise Killed
                    tx.send_offsets(orders)

    for until in (5, 8):
        with pytest.raises(Killed):
            work(until)
    work(None)
    assert committed(cluster, "invoices") == sorted((str(number).encode() for number in range(20)), key=str)


def test_send_table_is_atomic_within_transaction(cluster: sl.Cluster) -> None:
    cluster.create_topic("tables", num_partitions=2)
    table = pa.table({"value": [f"row {number}" for number in range(1000)]})
    with cluster.producer(transactional_id="tables", max_request_size=1000) as producer:
        with producer.transaction():
            assert producer.send_table("tables", table, value="value").rows == 1000
        bad = pa.table({"value": ["small", "x" * 2000]})
        with pytest.raises(errors.TransactionAbortableError, match="nothing is committed"), producer.transaction():
            assert try_send_table(producer, "tables", bad, value="value").failed
        with producer.transaction():
            producer.send("tables", "the next one")
    assert cluster.topic("tables").scan().count() == 1001


@pytest.mark.parametrize("bad", [{"value": "x" * 2000}, {"partition": 7}], ids=["large", "invalid"])
def test_only_the_bad_row_has_a_non_collateral_error(cluster: sl.Cluster, bad: dict[str, Any]) -> None:
    good = {"value": "small", "partition": 0}
    with cluster.producer(transactional_id="blame", max_request_size=1000) as producer:
        with pytest.raises(errors.TransactionAbortableError), producer.transaction():
            failed = try_send_table(
                producer, "blame", [good, good | bad, good], value="value", partition="partition"
            ).failed
        assert [row for row, error in failed if not error.collateral] == [1]
        assert type(failed[-1][1]) is type(dict(failed)[1])


def test_async_producer_commits_aborts_and_sends_offsets(cluster: sl.Cluster) -> None:
    async def main() -> tuple[int, dict[Any, Any]]:
        async with cluster.async_producer(transactional_id="async") as producer:
            async with producer.transaction():
                first = producer.send("async", "first", partition=0)
                producer.send("async", "second", partition=0)

            async def fail() -> None:
                async with producer.transaction():
                    producer.send("async", "dropped", partition=0)
                    raise ZeroDivisionError

            with pytest.raises(ZeroDivisionError):
                await fail()
            options: dict[str, Any] = {"auto_offset_reset": "earliest", "enable_auto_commit": False}
            async with cluster.async_consumer("async", group_id="async", **options) as consumer:
                messages = await consumer.poll(timeout=30)
                async with producer.transaction() as tx:
                    await tx.send_offsets(consumer, messages[0])
                return (await first).offset, await consumer.committed()

    offset, stored = asyncio.run(main())
    assert offset == 0
    assert [position.offset for position in stored.values()] == [1]
    assert committed(cluster, "async") == [b"first", b"second"]


def test_a_new_producer_fences_the_earlier_one(cluster: sl.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    first, second = cluster.producer(transactional_id="one"), cluster.producer(transactional_id="one")

    def overlap() -> None:
        with first.transaction():
            first.send("one", "lost").result(30)
            with second.transaction():
                second.send("one", "kept")

    with pytest.raises(errors.ProducerFencedError, match="close this producer"):
        overlap()
    with pytest.raises(errors.ProducerFencedError), first.transaction():
        pass
    with caplog.at_level(logging.ERROR):
        first.close()
        second.close()
    assert committed(cluster, "one") == [b"kept"]


def test_transaction_api_misuse_raises_descriptive_errors(cluster: sl.Cluster) -> None:
    with (
        cluster.producer() as plain,
        pytest.raises(errors.InvalidRequestError, match=r"transactional\.id is not set"),
        plain.transaction(),
    ):
        pass
    with cluster.producer(transactional_id="mistakes") as producer:
        with pytest.raises(errors.InvalidRequestError, match="records are sent in a transaction"):
            producer.send("mistakes", "early").result(30)
        with producer.transaction() as tx:
            with pytest.raises(errors.InvalidRequestError, match="commit or abort it first"), producer.transaction():
                pass
            commits = cluster.consumer("mistakes", group_id="g")
            with commits, pytest.raises(errors.InvalidRequestError, match="enable_auto_commit=False"):
                tx.send_offsets(commits)
            with cluster.consumer("mistakes") as alone, pytest.raises(errors.InvalidRequestError, match="group_id"):
                tx.send_offsets(alone)
            with pytest.raises(TypeError, match="consumer is str"):
                tx.send_offsets("consumer")  # type: ignore[arg-type]
        with pytest.raises(errors.InvalidRequestError, match="not open"):
            tx.abort()


def test_open_transactions_are_found_and_aborted(cluster: sl.Cluster) -> None:
    admin = cluster.admin()

    def run(*args: str) -> list[dict[str, Any]]:
        command = [sys.executable, "-m", "strandline", "transactions", *args, "--json", "-b", cluster.bootstrap_servers]
        done = subprocess.run(command, capture_output=True, text=True, check=True)
        return [json.loads(line) for line in done.stdout.splitlines()]

    producer = cluster.producer(transactional_id="stuck")

    def watch() -> None:
        with producer.transaction():
            producer.send("stuck", "never", partition=1).result(30)
            assert [listing.transactional_id for listing in admin.list_transactions(["Ongoing"])] == ["stuck"]
            (described,) = admin.describe_transactions(["stuck"])
            assert (described.state, described.timeout, described.partitions) == ("Ongoing", 60.0, [("stuck", 1)])
            (row,) = run("describe", "stuck")
            assert (row["transactional_id"], row["partitions"]) == ("stuck", ["stuck-1"])
            assert run("find-hanging", "--topic", "stuck") == []
            assert admin.abort_transaction("stuck") is True
            assert admin.abort_transaction("stuck") is False

    with pytest.raises(errors.ProducerFencedError):
        watch()
    producer.close()
    assert [row["state"] for row in run("list") if row["transactional_id"] == "stuck"] != ["Ongoing"]
    with pytest.raises(errors.TransactionalIdNotFoundError):
        admin.abort_transaction("nobody")
    with pytest.raises(errors.InvalidRequestError, match="Running is not a valid transaction state"):
        admin.list_transactions(["Running"])


@pytest.mark.parametrize("has_written", [False, True])
def test_a_replaced_producer_is_fenced_when_it_sends_offsets(
    cluster: sl.Cluster, topic: sl.Topic, has_written: bool
) -> None:
    old, new = (cluster.producer(transactional_id=topic.name) for _ in range(2))
    with old, new, cluster.consumer(group_id=topic.name, enable_auto_commit=False) as group:
        with pytest.raises(sl.errors.ProducerFencedError), old.transaction() as transaction:  # noqa: PT012
            if has_written:
                old.send(topic.name, "v").result()
            with new.transaction():
                pass
            transaction.send_offsets(group, {(topic.name, 0): 0})
        assert topic.scan().count() == 0
