"""Dead letters and their redrive: large records, compacted topics, and jobs that kill their worker."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

import strandline as sl
from support.waiting import until

from .helpers import KINDS, WAIT, fail, fill, letters, queue_of, work


def give_up(cluster: sl.Cluster, topic: sl.Topic, count: int) -> str:
    dead = f"{topic.name}.dead"
    assert work(cluster, topic, "run", fail, count, retries=0, dead_letter=dead) == (0, count)
    return dead


def marker(topic: sl.Topic) -> tuple[str, bytes]:
    """Return the header of a record that was redriven for the group that is named after the topic."""
    return "__dlq.redrive.group", topic.name.encode()


def values(cluster: sl.Cluster, topic: sl.Topic) -> list[bytes | None]:
    return [message.value for message in letters(cluster, topic.name)]


@pytest.mark.parametrize("kind", ["run", "async run"])
def test_rejected_and_repeatedly_released_jobs_are_dead_lettered(
    cluster: sl.Cluster, topic: sl.Topic, kind: str
) -> None:
    fill(cluster, topic, 2)
    dead = f"{topic.name}.dead"
    # The first job is rejected once, and the second job is released four times.
    worked = work(cluster, topic, kind, lambda job: job.release() if job.offset else job.reject(), 2, dead_letter=dead)
    assert worked == (0, 2)
    assert sorted(letter.value or b"" for letter in letters(cluster, dead)) == [b"0", b"1"]
    assert cluster.group(topic.name).jobs() == {(topic.name, 0): (2, 0, 0, 0, 2)}


@pytest.mark.parametrize("kind", KINDS)
def test_large_dead_letter_is_truncated_but_redriven_in_full(
    cluster: sl.Cluster, topic: sl.Topic, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    dead = cluster.create_topic(f"{topic.name}.dead", max_message_bytes=2000).name
    large = b"x" * 3000
    sent = [(b"k", large, [("h", b"v")]), (b"k", b"v", [("h", large)]), (large, b"v", []), (b"k", b"v", [("h", b"v")])]
    with cluster.producer() as producer:
        for key, value, headers in sent:
            producer.send(topic.name, value, key=key, headers=headers)

    def fail(_message: object) -> None:
        raise ValueError("\udc80")

    assert work(cluster, topic, kind, fail, 4, retries=0, dead_letter=dead) == (0, 4)
    assert rb"ValueError: \udc80" in caplog.text.encode()
    found = sorted(letters(cluster, dead), key=lambda letter: dict(letter.headers)["__dlq.errors.offset"] or b"")
    omitted = [dict(letter.headers).get("__dlq.errors.omitted") for letter in found]
    assert omitted == [b"value", b"value,headers", b"value,headers,key,message", None]
    assert cluster.group(topic.name).redrive(dead) == (4, 0)
    again = [(message.key, message.value, list(message.headers)) for message in letters(cluster, topic.name)[4:]]
    assert sorted(again) == sorted((key, value, [*headers, marker(topic)]) for key, value, headers in sent)


KILLED = """
import os, sys, threading, strandline as sl
has_begun = threading.Semaphore(0)
def handle(job):
    if job.offset == 1:
        os._exit(9)
    if job.deliveries < 3:
        # These are in work at each crash, until they run alone.
        threading.Event().wait()
    os.write(1, b"%d\\n" % job.offset)
queue = sl.connect(sys.argv[1]).queue(sys.argv[2], group_id=sys.argv[2])
queue.process(handle, workers=4, dead_letter=sys.argv[2] + ".dead", progress=lambda done, failed: failed and queue.stop())
"""


def test_job_that_crashes_its_worker_does_not_dead_letter_other_jobs(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 6)
    done: list[int] = []
    codes = []
    for _ in range(5):
        command = [sys.executable, "-c", KILLED, cluster.bootstrap_servers, topic.name]
        worker = subprocess.run(command, capture_output=True, timeout=WAIT, check=False)
        done += map(int, worker.stdout.split())
        codes.append(worker.returncode)
        until(
            "the locks have ended",
            lambda: not cluster.group(topic.name).jobs()[sl.TopicPartition(topic.name, 0)].locked,
        )
    assert codes == [9, 9, 9, 9, 0]
    work(cluster, topic, "run", lambda job: done.append(job.offset), 5 - len(done))
    assert sorted(done) == [0, 2, 3, 4, 5]
    [letter] = letters(cluster, f"{topic.name}.dead")
    assert (letter.value, dict(letter.headers)["__dlq.errors.delivery.count"]) == (b"1", b"5")


def test_redrive_compresses_large_records_and_skips_oversized_ones(cluster: sl.Cluster, topic: sl.Topic) -> None:
    sent = [b"first", b"x" * 20_000, os.urandom(20_000), b"last"]
    with cluster.producer() as producer:
        for value in sent:
            producer.send(topic.name, value)
    dead = give_up(cluster, topic, 4)
    cluster.admin().alter_configs(topic=topic.name, set={"max.message.bytes": "2000"})
    assert [cluster.group(topic.name).redrive(dead) for _ in range(2)] == [(3, 1), (0, 0)]
    assert values(cluster, topic)[4:] == [sent[0], sent[1], sent[3]]


def test_redrive_does_not_resend_records_from_a_recreated_topic(cluster: sl.Cluster, topic: sl.Topic) -> None:
    cluster.create_topic(f"{topic.name}.dead", max_message_bytes=2000)
    with cluster.producer() as producer:
        producer.send(topic.name, b"x" * 5000)
    dead = give_up(cluster, topic, 1)
    topic.delete()
    again = cluster.create_topic(topic.name)
    fill(cluster, again, 1)
    assert cluster.group(again.name).redrive(dead) == (0, 1)


def test_concurrent_redrives_send_each_dead_letter_once(cluster: sl.Cluster, topic: sl.Topic) -> None:
    cluster.create_topic(f"{topic.name}.dead", num_partitions=3)
    fill(cluster, topic, 20)
    dead = give_up(cluster, topic, 20)
    with ThreadPoolExecutor(4) as pool:
        assert sum(done.sent for done in pool.map(cluster.group(topic.name).redrive, [dead] * 4)) == 20
    assert len(values(cluster, topic)) == 40


def test_record_that_is_redriven_twice_has_one_marker(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 1)
    for _ in range(2):
        assert cluster.group(topic.name).redrive(give_up(cluster, topic, 1)) == (1, 0)
    assert [message.headers for message in letters(cluster, topic.name)] == [[], [marker(topic)], [marker(topic)]]


def test_redrive_warns_about_the_other_groups_of_the_topic(caplog: pytest.LogCaptureFixture) -> None:
    with sl.Cluster() as cluster:
        topic = cluster.create_topic("orders")
        fill(cluster, topic, 2)
        cluster.admin().alter_offsets("billing", {("orders", 0): 2})
        cluster.admin().alter_offsets("unrelated", {(cluster.create_topic("refunds").name, 0): 0})
        with cluster.queue("orders", group_id="packers") as queue, queue.next(WAIT):
            pass

        assert cluster.group("orders").redrive(give_up(cluster, topic, 2)) == (2, 0)
        until("the groups are named", lambda: 'receive them again: "billing", "packers". ' in caplog.text)
    assert caplog.text.count("receive them again") == 1


def test_redrive_progress_outlives_the_retention_of_offsets() -> None:
    with sl.Cluster(clock="manual", offsets_retention_minutes=10_080) as cluster:
        topic = cluster.create_topic("orders")
        fill(cluster, topic, 1)
        dead = give_up(cluster, topic, 1)
        assert cluster.group("orders").redrive(dead) == (1, 0)
        cluster.admin().alter_offsets("ordinary", {("orders", 0): 1})

        cluster.clock.advance("8d")
        until("ordinary offsets have expired", lambda: not cluster.admin().committed_offsets("ordinary"))
        assert cluster.group("orders").redrive(dead) == (0, 0)


def test_redriven_nested_dead_letter_keeps_its_origin_headers(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 1)
    dead = cluster.topic(give_up(cluster, topic, 1))
    assert cluster.group(dead.name).redrive(give_up(cluster, dead, 1)) == (1, 0)
    first, second = letters(cluster, dead.name)
    assert second.headers == [*first.headers, marker(dead)]


def test_compacted_dead_letter_topic_accepts_keyless_records(cluster: sl.Cluster, topic: sl.Topic) -> None:
    cluster.create_topic(f"{topic.name}.dead", cleanup_policy="compact")
    fill(cluster, topic, 2)
    dead = give_up(cluster, topic, 2)
    assert len({letter.key for letter in letters(cluster, dead)}) == 2
    assert cluster.group(topic.name).redrive(dead) == (2, 0)
    assert [(m.key, m.value, list(m.headers)) for m in letters(cluster, topic.name)[2:]] == [
        (None, b"0", [marker(topic)]),
        (None, b"1", [marker(topic)]),
    ]


def test_broker_written_dead_letter_is_redriven_with_its_headers(cluster: sl.Cluster, topic: sl.Topic) -> None:
    dead = cluster.create_topic(f"dlq.{topic.name}", config={"errors.deadletterqueue.group.enable": "true"})
    configs = {"errors.deadletterqueue.topic.name": dead.name, "errors.deadletterqueue.copy.record.enable": "true"}
    cluster.admin().alter_configs(group_id=topic.name, set=configs)
    with cluster.producer() as producer:
        producer.send(topic.name, "0", headers=[("tenant", b"acme")])
    with queue_of(cluster, topic, 0) as queue:
        queue.next().reject()
    until("the letter is written", lambda: dead.record_count)
    assert cluster.group(topic.name).redrive(dead.name).sent == 1
    first, again = letters(cluster, topic.name)
    assert (again.key, again.value) == (first.key, first.value)
    assert again.headers == [*first.headers, marker(topic)]


def test_dead_letter_omits_value_only_if_it_is_too_large_on_its_own(cluster: sl.Cluster) -> None:
    values = [b"%d" % number * 10_000 for number in range(10)]
    values[4] = b"x" * 2_000_000
    config = {"errors.deadletterqueue.group.enable": "true", "max.message.bytes": 25_000}
    cluster.admin().create_topic("dlq.sized-jobs", config=config)
    group = {"errors.deadletterqueue.topic.name": "dlq.sized-jobs", "errors.deadletterqueue.copy.record.enable": "true"}
    entries = [ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET) for key, value in group.items()]
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0})
    [change] = admin.incremental_alter_configs(
        [ConfigResource("group", "sized-jobs", incremental_configs=entries)]
    ).values()
    change.result()
    # All jobs are in one batch.
    sizes = {"max_request_size": 4_000_000, "batch_size": 3_000_000, "linger_ms": 60_000}
    with cluster.producer(compression_type="gzip", **sizes) as producer:
        for value in values:
            producer.send("sized-jobs", value)
    with cluster.queue("sized-jobs", group_id="sized-jobs") as queue:
        for job in [queue.next(timeout=WAIT) for _ in values]:
            job.reject()
    letters: list[sl.Message] = []
    with cluster.consumer("dlq.sized-jobs", auto_offset_reset="earliest") as consumer:
        until("all dead letters are there", lambda: letters.extend(consumer.poll(timeout=1)) or len(letters) == 10)
    assert sorted(letter.value or b"" for letter in letters) == [b"", *values[:4], *values[5:]]
