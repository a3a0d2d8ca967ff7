"""Mirroring groups and schemas, promotions and failovers, and the operations that a mirror topic rejects."""

import json
import random
import subprocess
import threading
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, ConfigResource

import strandline as sl
from strandline.types import Acl, CommittedOffset
from support.backups import BINARY, run, work
from support.brokers import free_port
from support.product_model import registry
from support.soak import IS_SOAK, TIMES
from support.waiting import until

from .helpers import assert_equal, committed, failure, ranges, send, values


def commit(cluster: sl.Cluster, group: str, offset: int | CommittedOffset) -> None:
    cluster.admin().alter_offsets(group, {("orders", 0): offset})


def test_group_offsets_are_capped_at_log_end_and_never_rewound(old: sl.Cluster, new: sl.Cluster) -> None:
    send(old, "orders", "abcde")
    for group, offset in {"billing": CommittedOffset(2, "mine", 0), "ahead": 99, "moved": 1, "active": 1}.items():
        commit(old, group, offset)
    with old.queue("orders", group_id="workers") as queue:
        for _ in range(2):
            queue.next(60).accept()
    new.mirror(old).run(until="latest")
    assert new.admin().committed_offsets("billing")["orders", 0] == CommittedOffset(2, "mine", None)
    assert (committed(new, "ahead"), [offset for offset, _ in work(new, "orders", 3)]) == (5, [2, 3, 4])
    commit(new, "moved", 4)
    commit(old, "active", 3)
    with new.consumer("orders", group_id="active", enable_auto_commit=False) as member:
        member.poll(timeout=60)
        new.mirror(old).run(until="latest")
    assert (committed(new, "moved"), committed(new, "active")) == (4, 1)


def test_open_transaction_blocks_groups_and_promotion_but_not_failover(
    old: sl.Cluster, new: sl.Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    mirror = new.mirror(old)
    send(old, "orders", "ab")
    send(old, "invoices", "a")
    commit(old, "billing", 1)
    mirror.run(until="latest")
    with old.producer(transactional_id="stuck") as stuck, stuck.transaction():
        stuck.send("invoices", "undecided").result()
        send(old, "invoices", "b")
        commit(old, "billing", 2)
        live = mirror.start()
        send(old, "orders", "c")
        until("the other topic goes on", lambda: len(values(new, "orders")) == 3)
        until("it warns", lambda: "an open transaction at offset 1 of invoices-0" in caplog.text)
        assert (live.status().lag, mirror.status().lags) == (2, {"invoices": 2, "orders": 0})
        with pytest.raises(sl.MirrorError, match='"invoices" has an open transaction at offset 1 of partition 0'):
            mirror.promote(timeout=5)
        assert set(mirror.status().topics.values()) == {"mirroring"}
        old.brokers[0].pause()
        assert new.mirror(old.bootstrap_servers).failover() == ["invoices", "orders"]
        old.brokers[0].resume()
    assert set(live.wait(60).topics.values()) == {"stopped"}
    mirror.run(until="latest")
    assert (live.running, committed(new, "billing"), values(new, "invoices")) == (False, 1, [(0, b"a")])


def test_only_a_promotion_makes_a_mirror_topic_writable(old: sl.Cluster, new: sl.Cluster) -> None:
    send(old, "orders", "abc")
    new.mirror(old).run(until="latest")
    with pytest.raises(
        sl.errors.PolicyViolationError, match=r"read-only mirror of cluster .*strandline mirror promote"
    ):
        send(new, "orders", ["too early"])
    with new.producer(transactional_id="early") as producer, pytest.raises(sl.KafkaError), producer.transaction():
        producer.send("orders", "too early").result()
    admin = AdminClient({"bootstrap.servers": new.bootstrap_servers})
    replaced = ConfigResource("topic", "orders", {"retention.ms": "1"})
    with (
        pytest.warns(DeprecationWarning, match="alter_configs"),
        pytest.raises(KafkaException, match="must be preserved"),
    ):
        admin.alter_configs([replaced])[replaced].result(60)
    assert ranges(new, "orders") == ([0], [3])
    assert "mirror-topic" in [finding.code for finding in new.admin().doctor(topic="orders").findings]
    metrics = new.metrics().to_pandas()
    assert metrics[metrics["name"] == "strandline_mirror_topic"]["topic"].tolist() == ["orders"]
    with new.console() as console, urlopen(f"{console.url.rstrip('/')}/api/topics/orders") as page:
        assert json.load(page)["mirror"][1] == "mirroring"
    with new.fork() as fork:
        assert send(fork, "orders", "d") == [3]
        assert [name for name in fork.topic("orders").configs() if name.startswith("mirror.")] == ["mirror.origin"]
    with sl.Cluster() as third:
        third.mirror(new).run(until="latest")
        assert_equal(third, old)

    assert new.mirror(old).promote() == ["orders"]
    assert send(new, "orders", "d") == [3]
    new.brokers[0].stop()
    new.brokers[0].start()
    with new.producer(transactional_id="early") as producer, producer.transaction():
        assert producer.send("orders", "e").result().offset == 4
    with pytest.raises(sl.errors.InvalidConfigError, match="only a new topic"):
        new.admin().alter_configs(topic="orders", set={"mirror.state": "mirroring"})


def test_records_written_to_source_during_promotion_are_reported(old: sl.Cluster, new: sl.Cluster) -> None:
    send(old, "orders", "a")
    held = new.brokers[0].hold_requests("IncrementalAlterConfigs", times=1)
    (late := threading.Thread(target=lambda: (held.wait(60), send(old, "orders", "bc"), held.end()))).start()
    with pytest.raises(sl.MirrorError, match=r"is promoted, but .* offsets 1 to 2 of partition 0"):
        new.mirror(old).promote(timeout=60)
    late.join()


def test_schemas_keep_their_ids_and_are_promoted_with_the_last_topic(old: sl.Cluster, new: sl.Cluster) -> None:
    with old.producer() as producer:
        producer.send_table("orders", [{"item": "tea"}], value_format="avro")
        producer.send_table("prices", [{"price": 2.5}], value_format="avro")
    new.mirror(old).run(until="latest")
    assert new.topic("prices").to_pyarrow(value_format="schema")["price"].to_pylist() == [2.5]
    assert new.mirror(old, topics="orders").failover() == ["orders"]
    with new.producer() as producer:
        producer.send_table("orders", [{"item": "a known schema"}], value_format="avro")
    with pytest.raises(HTTPError) as refusal:
        registry(new, "/subjects/new/versions", {"schema": '"int"'})
    assert b"read-only mirror" in refusal.value.read()
    assert new.mirror(old, topics="prices").failover() == ["_schemas", "prices"]
    send(old, "later", "a")
    assert "may refer to different schemas" in failure(new.mirror(old), "later")
    assert "later" not in new.topics()
    assert new.mirror(old, schemas=False, start="1h").run(until="latest").written == 1
    assert registry(new, "/subjects/new/versions", {"schema": '"int"'})["id"] == 3
    with sl.Cluster(schema_registry=True) as taken:
        registry(taken, "/subjects/own/versions", {"schema": '"int"'})
        assert "--no-schemas" in failure(taken.mirror(old), "_schemas")
        taken.mirror(old, schemas=False).run(until="latest")


def test_missing_permission_or_unusable_source_is_reported(new: sl.Cluster) -> None:
    acls = [Acl("User:app", "DESCRIBE_CONFIGS", "TOPIC", "unread"), Acl("User:app", "DESCRIBE", "TOPIC", "unread")]
    with sl.Cluster(users={"app": "secret"}, acls=acls) as old, sl.connect(**old.client_config()) as source:
        for topic, operation in {"unread": "Read", "unseen": "Read and DescribeConfigs"}.items():
            send(old, topic, "a")
            assert (
                failure(new.mirror(source, topics=topic), topic)
                == f'the source\'s user needs {operation} on topic "{topic}"'
            )
    with pytest.raises(sl.MirrorError, match="the source: no connection"):
        new.mirror(f"127.0.0.1:{free_port()}").run()
    with pytest.raises(sl.MirrorError, match="the source and the target are both cluster"):
        new.mirror(new).run()


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(5 * TIMES if IS_SOAK else 1))
def test_mirror_stays_exact_despite_broker_faults_and_process_kills(seed: int, tmp_path: Path) -> None:
    rng, port = random.Random(seed), free_port()
    options = {
        "default_replication_factor": 3,
        "offsets_topic_num_partitions": 1,
        "transaction_state_log_num_partitions": 1,
    }
    with sl.Cluster(brokers=3, **options) as old, sl.Cluster(brokers=3, **options) as new:
        old.create_topic("orders", 3)
        clusters = ["--source", old.bootstrap_servers, "-b", new.bootstrap_servers]
        assert run("mirror", "status", *clusters).stdout.split() == ["TOPIC", "STATE", "LAG", "orders", "pending", "0"]

        def spawn(*more: str) -> subprocess.Popen[bytes]:
            process = subprocess.Popen([BINARY, "mirror", "run", *clusters, *more], stderr=subprocess.PIPE)
            assert process.stderr is not None
            assert b"mirroring 1 topic" in process.stderr.readline()
            return process

        def restart(cluster: sl.Cluster) -> None:
            (broker := cluster.brokers[cluster.wait_leader("orders", rng.randrange(3))]).kill()
            broker.start()
            cluster.wait_healthy(120)

        def replace_process() -> None:
            processes[1].kill()
            processes[1].communicate()
            processes[1] = spawn()

        processes = [spawn("--metrics", str(port)), spawn()]
        faults = [
            replace_process,
            lambda: restart(old),
            lambda: restart(new),
            lambda: [broker.lose_responses("Produce", times=2) for broker in new.brokers],
            lambda: [broker.lose_responses("Fetch", times=2) for broker in old.brokers],
        ]
        try:
            with old.producer(transactional_id="shop") as producer:
                for fault in rng.sample(faults, len(faults)):
                    for number in range(6):
                        with producer.transaction() as transaction:
                            producer.send("orders", str(number), partition=rng.randrange(3)).result()
                            if number % 3 == 0:
                                transaction.abort()
                    fault()
            commit(old, "billing", 1)
            with urlopen(f"http://127.0.0.1:{port}/metrics") as page:
                assert b'strandline_mirror_lag{topic="orders",state="mirroring"}' in page.read()
            assert run("mirror", "promote", *clusters, "--timeout", "2m").stdout == "orders is writable\n"
            assert [process.wait(60) for process in processes] == [0, 0]
        finally:
            for process in processes:
                process.kill()
                process.communicate()
        assert_equal(new, old)
        new.snapshot(tmp_path / "copy")
    run("verify", tmp_path / "copy")
