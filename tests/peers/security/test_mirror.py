"""Apache Kafka as the source of a mirror, with TLS, SCRAM and only the permissions that the manual lists."""

from pathlib import Path

import pytest

import strandline as sl
from strandline.types import Acl
from support.backups import run
from support.brokers import Broker, properties
from support.mirror_maker import mirror_maker
from support.secure import SecureBroker
from support.tools import Tools
from support.waiting import until

TOPIC, GROUP = "mirrored-orders", "mirrored-billing"


def test_java_group_migrates_without_skipping_or_repeating_records(
    secure_kafka: SecureBroker, tools: Tools, tmp_path: Path
) -> None:
    def consume(address: str, count: int) -> list[str]:
        options = ["--topic", TOPIC, "--group", GROUP, "--from-beginning", "--isolation-level", "read_committed"]
        options += ["--max-messages", str(count), "--timeout-ms", "120000"]
        return tools.java_alone("console-consumer", "--bootstrap-server", address, *options).ok().lines

    login = {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512", "sasl.username": "app"}
    login |= {"sasl.password": "secret", "ssl.ca.location": str(secure_kafka.keys.pem("server"))}
    (file := tmp_path / "kafka.properties").write_text(properties(login))
    with sl.connect(secure_kafka.at("PLAINTEXT")) as old, sl.Cluster() as new:
        old.create_topic(TOPIC, 2)
        acls = [Acl("User:app", operation, "TOPIC", TOPIC) for operation in ("READ", "DESCRIBE_CONFIGS")]
        old.admin().create_acls([*acls, Acl("User:app", "DESCRIBE", "GROUP", GROUP)])
        expected = []
        with (
            sl.connect(secure_kafka.at("SASL_SSL"), config=login) as source,
            old.producer(transactional_id=TOPIC) as shop,
            new.mirror(source, topics=TOPIC).start() as live,
        ):
            for number in range(15):
                with shop.transaction() as transaction:
                    orders = [f"order-{number}-{index}" for index in range(4)]
                    for index, order in enumerate(orders):
                        shop.send(TOPIC, order, partition=index % 2).result()
                    transaction.abort() if number % 3 == 0 else expected.extend(orders)
            until("the copy has caught up", lambda: live.status().written == len(expected))
        before = consume(secure_kafka.at("PLAINTEXT"), 17)
        options = ["--source", secure_kafka.at("SASL_SSL"), "--source-config", file, "--topics", TOPIC]
        assert run("mirror", "promote", *options, "-b", new.bootstrap_servers).stdout == f"{TOPIC} is writable\n"
        assert not new.diff(old, topics=TOPIC)
        with new.producer() as producer:
            producer.send(TOPIC, "after-the-move")
        after = consume(new.bootstrap_servers, len(expected) + 1 - len(before))
        assert sorted(before + after) == sorted([*expected, "after-the-move"])

        new.create_topic("not-for-kafka")
        with pytest.raises(sl.MirrorError, match="the target does not support mirror topics"):
            old.mirror(new, topics="not-for-kafka").run(until="latest")


@pytest.mark.long
def test_documented_rollback_copies_a_promoted_topic_back_to_kafka(kafka: Broker, tmp_path: Path) -> None:
    topic = "returning-orders"
    with sl.connect(kafka.bootstrap) as old, sl.Cluster() as new:
        old.create_topic(topic, 1)
        with old.producer() as producer:
            producer.send(topic, "before")
        mirror = new.mirror(old, topics=topic)
        mirror.run(until="latest")
        mirror.promote()
        new.admin().alter_configs(topic=topic, set={"write.caching": "true"}, delete=["retention.ms"])
        with new.producer(transactional_id=topic) as producer:
            with producer.transaction() as transaction:
                producer.send(topic, "aborted").result()
                transaction.abort()
            with producer.transaction():
                producer.send(topic, "after")
        old.admin().delete_topics([topic])
        with mirror_maker(tmp_path, new.bootstrap_servers, kafka.bootstrap, topic) as process:
            until("Kafka has the topic", lambda: process.poll() is not None or topic in old.topics(), 600)
            assert process.poll() is None, (tmp_path / "mirror-maker.log").read_text()
            until("Kafka has both records", lambda: old.topic(topic).latest_offsets()[0] >= 2, 600)
        assert old.topic(topic).scan().to_pyarrow()["value"].to_pylist() == [b"before", b"after"]
        assert old.topic(topic).configs()["retention.ms"].value == "-1"
