"""A broker that restarts after a crash starts a new leader epoch, even in a single-broker cluster."""

from pathlib import Path

import confluent_kafka as ck

import strandline as sl


def write(cluster: sl.Cluster, word: str, count: int) -> None:
    with cluster.producer() as producer:
        for number in range(count):
            producer.send("readings", f"{word} {number}")


def read(consumer: ck.Consumer, last: str) -> dict[str, int | None]:
    """Read until the value `last`, and return a map from each value to its leader epoch."""
    epochs: dict[str, int | None] = {}
    while last not in epochs:
        message = consumer.poll(60)
        assert message is not None, f"{last} did not follow {list(epochs)}"
        if not message.error():
            epochs[(message.value() or b"").decode()] = message.leader_epoch()
    return epochs


def test_consumer_detects_log_truncation_after_single_broker_crash(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, log_write_caching=True) as cluster:
        [broker] = cluster.brokers
        cluster.create_topic("readings", 1)
        write(cluster, "safe", 5)
        broker.stop()
        broker.start()
        [segment] = tmp_path.rglob("readings-0/*.log")
        size = segment.stat().st_size
        write(cluster, "lost", 5)
        config = {"group.id": "report", "auto.offset.reset": "earliest", "reconnect.backoff.max.ms": 200}
        consumer = ck.Consumer({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0, **config})
        consumer.assign([ck.TopicPartition("readings", 0, ck.OFFSET_BEGINNING)])
        assert set(read(consumer, "lost 4").values()) == {0}, "a clean stop begins no epoch"
        consumer.pause(consumer.assignment())
        broker.kill()
        # Replace the file instead of truncating it, because this process may still have it memory-mapped.
        kept = segment.read_bytes()[:size]
        segment.unlink()
        segment.write_bytes(kept)
        broker.start()
        write(cluster, "new", 8)
        consumer.resume(consumer.assignment())
        epochs = read(consumer, "new 7")
        consumer.close()
    assert [epochs.get(f"new {number}") for number in range(8)] == [1] * 8
