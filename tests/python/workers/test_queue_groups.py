"""A queue's share group, as shown by the Python API, the CLI, the console, the doctor and the metrics."""

import asyncio
import json
import socket
import struct
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest

import strandline as sl
from strandline.errors import GroupIdNotFoundError, NonEmptyGroupError, UnknownTopicOrPartitionError

WAIT = 60


def groups(cluster: sl.Cluster, *arguments: str, code: int = 0) -> str:
    command = [sys.executable, "-m", "strandline", "groups", *arguments, "-b", cluster.bootstrap_servers]
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT, check=False)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


@pytest.fixture(scope="module")
def busy() -> Iterator[sl.Cluster]:
    """Three brokers and a queue of ten jobs: one is locked, two are accepted, one is rejected, and six wait."""
    with sl.Cluster(brokers=3) as cluster:
        cluster.create_topic("emails", replication_factor=1)
        with cluster.producer() as producer, cluster.queue("emails", group_id="senders") as queue:
            for number in range(4):
                producer.send("emails", str(number))
            jobs: list[Any] = [queue.next(WAIT) for _ in range(4)]
            queue.stop()
            for job, decision in zip(jobs[1:], ["accept", "reject", "accept"], strict=True):
                getattr(job, decision)()
            # The acknowledgements complete the pending fetch, and a stopped queue sends no further fetches.
            queue._native.flush()
            for number in range(4, 10):
                producer.send("emails", str(number)).result()
            yield cluster


def test_group_api_reports_job_counts(busy: sl.Cluster) -> None:
    group = busy.group("senders")
    described = group.describe()
    assert (described.protocol_type, [m.assignment for m in described.members]) == ("share", [[("emails", 0)]])
    assert group.jobs() == {("emails", 0): sl.types.QueueMessageCounts(start=0, lag=7, waiting=6, locked=1, given_up=1)}
    assert [(*lag, lag.records) for lag in group.lag().values()] == [(0, 10, 7)]
    error_message = "Stable, 1 member, 1 partition, 7 jobs to do (6 waiting, 1 locked), 1 given up"
    assert repr(group) == f"Group 'senders': {error_message}"
    assert error_message in group._repr_html_()
    assert ">given up<" in group._repr_html_()
    with pytest.raises(GroupIdNotFoundError):
        busy.group("sender").jobs()
    assert busy.group("sender").lag() == {}


def test_groups_describe_command_reports_job_counts(busy: sl.Cluster) -> None:
    row = json.loads(groups(busy, "describe", "senders", "--json"))
    numbers = {"start_offset": 0, "log_end_offset": 10, "lag": 7, "waiting": 6, "locked": 1, "given_up": 1}
    assert row == {"group": "senders", "topic": "emails", "partition": 0, "members": 1, **numbers}
    text = groups(busy, "describe", "senders")
    assert text.startswith("Share group senders: Stable, 1 member\n")
    assert busy.group("senders").describe().members[0].member_id in text


def test_doctor_reports_pending_and_discarded_jobs(busy: sl.Cluster) -> None:
    busy.create_topic("letters")
    found = {finding.code: finding.text for finding in busy.doctor(topic="emails", group_id="senders").findings}
    assert (
        found["group-lag"] == "Share group senders has 1 member and 7 messages pending in emails: 6 waiting, 1 locked."
    )
    assert "has discarded 1 message" in found["jobs-given-up"]
    assert "has never read topic letters" in repr(busy.doctor(topic="letters", group_id="senders"))


def test_console_reports_job_counts(busy: sl.Cluster) -> None:
    with busy.console() as console:
        base, _, query = console.url.partition("?")

        def get(path: str) -> Any:
            with urllib.request.urlopen(f"{base.rstrip('/')}/api/{path}&{query}", timeout=WAIT) as response:
                return json.load(response)

        [row] = get("groups?search=senders")["rows"]
        group = get("group?id=senders")
    assert (row["members"], row["topics"], row["lag"]) == (1, ["emails"], 7)
    assert (group["lag"], group["jobs"]) == (7, {"waiting": 6, "locked": 1, "given_up": 1})
    assert group["partitions"]["rows"][0]["jobs"] == group["jobs"]


def test_metrics_report_job_counts(busy: sl.Cluster) -> None:
    frame = busy.metrics().to_polars().filter(consumergroup="senders", topic="emails", partition="0")
    values = dict(frame.select("name", "value").iter_rows())
    assert values["kafka_consumergroup_lag"] == 7
    assert (values["strandline_sharegroup_locked"], values["strandline_sharegroup_given_up_total"]) == (1, 1)


def test_share_group_can_be_reset_and_deleted(cluster: sl.Cluster, topic: sl.Topic) -> None:
    name = topic.name
    with cluster.producer() as producer:
        for number in range(5):
            producer.send(name, str(number))

    def first() -> int:
        with cluster.queue(name, group_id=name) as queue:
            job = queue.next(WAIT)
            assert job is not None
            job.accept()
            with pytest.raises(NonEmptyGroupError):
                cluster.admin().alter_offsets(name, {(name, 0): 0})
            return job.offset

    assert first() == 0
    assert "has no members and 4 messages pending" in repr(cluster.doctor(group_id=name))
    row = json.loads(groups(cluster, "reset", name, "--topic", name, "--to", "3", "--execute", "--json"))
    assert (row["current_offset"], row["new_offset"], first()) == (1, 3, 3)
    cluster.admin().alter_offsets(name, {(name, 0): 2})
    assert first() == 2
    groups(cluster, "delete", name)
    assert "GROUP_ID_NOT_FOUND" in groups(cluster, "describe", name, code=1)
    assert first() == 0


def test_redrive_resends_each_of_the_groups_dead_letters_once(cluster: sl.Cluster, topic: sl.Topic) -> None:
    name, dead = topic.name, f"{topic.name}.dead"
    with cluster.producer() as producer:
        producer.send(name, "deleted").result()
        producer.send(name, "kept", key="k", headers={"h": "v"}).result()
        cluster.admin().delete_records({(name, 0): 1})
        # Like the broker's default dead letters, these contain only headers and no copy of the original record.
        for group, offset in [(name, 0), (name, 1), ("another", 1)]:
            origin = {"topic": name, "partition": "0", "offset": str(offset), "group": group}
            producer.send(dead, None, headers={f"__dlq.errors.{key}": text for key, text in origin.items()})
    printed = groups(cluster, "redrive", name, "--from", dead, "--json")
    assert json.loads(printed.splitlines()[0]) == {"group": name, "topic": dead, "sent": 1, "skipped": 1}
    assert cluster.group(name).redrive(dead) == (0, 0)
    with cluster.consumer(name, auto_offset_reset="earliest", stop_at_end=True) as consumer:
        original, copy = consumer
    assert (original.key, original.value, original.headers) == (b"k", b"kept", [("h", b"v")])
    assert (copy.key, copy.value) == (b"k", b"kept")
    assert copy.headers == [("h", b"v"), ("__dlq.redrive.group", name.encode())]
    with pytest.raises(UnknownTopicOrPartitionError, match="dead-letter topic missing"):
        cluster.group(name).redrive("missing")


def join_streams_group(cluster: sl.Cluster, group: str, topic: str) -> None:
    """Send the first StreamsGroupHeartbeat of an application that reads one topic.

    The request is built by hand because no Python client supports it.
    """

    def text(value: str) -> bytes:
        return bytes([len(value) + 1]) + value.encode()

    null, empty, one, no_tags = b"\x00", b"\x01", b"\x02", b"\x00"
    header = struct.pack(">hhih", 88, 0, 1, 6) + b"thread" + no_tags
    member = text(group) + text("member") + struct.pack(">ii", 0, 0) + 2 * null + struct.pack(">i", 30_000)
    subtopology = text("0") + one + text(topic) + 5 * empty + no_tags
    topology = b"\x01" + struct.pack(">i", 0) + one + subtopology + no_tags
    request = header + member + topology + 3 * empty + text("process") + b"\xff" + 3 * null + b"\x00" + no_tags
    host, port = cluster.bootstrap_servers.split(":")
    with socket.create_connection((host, int(port)), WAIT) as connection, connection.makefile("rb") as responses:
        connection.sendall(struct.pack(">i", len(request)) + request)
        # The error code follows the size, correlation ID, tagged fields and throttle time.
        assert responses.read(15)[13:] == b"\x00\x00"


def test_streams_group_assignment_lists_its_task_partitions() -> None:
    with sl.Cluster(config={"group.streams.initial.rebalance.delay.ms": 0}) as cluster:
        with cluster.producer() as producer:
            producer.send("lines", "one")
        cluster.admin().alter_offsets("counter", {("lines", 0): 0})
        join_streams_group(cluster, "counter", "lines")
        described = cluster.group("counter").describe()
        assert (described.protocol_type, [m.assignment for m in described.members]) == ("streams", [[("lines", 0)]])
        row = json.loads(groups(cluster, "describe", "counter", "--json"))
        assert (row["topic"], row["member"]) == ("lines", "member")
        assert "does not exist" not in repr(cluster.doctor(group_id="counter"))


@pytest.mark.parametrize("prefix", ["", "async_"])
def test_isolation_level_skips_aborted_messages(cluster: sl.Cluster, topic: sl.Topic, prefix: str) -> None:
    with cluster.producer(transactional_id=topic.name) as producer:
        with producer.transaction() as transaction:
            producer.send(topic, "aborted").result()
            transaction.abort()
        with producer.transaction():
            producer.send(topic, "committed")
    values = []

    def handle(message: sl.QueueMessage) -> None:
        values.append(message.value)
        queue.stop()

    create_queue = getattr(cluster, f"{prefix}queue")
    queue = create_queue(topic, group_id=topic.name, isolation_level="read_committed")
    if prefix:
        asyncio.run(queue.process(handle))
    else:
        queue.process(handle)
    assert values == [b"committed"]

    with pytest.raises(ValueError, match='isolation_level is "committed": it must be "read_committed" or'):
        create_queue(topic, group_id=topic.name, isolation_level="committed")
