"""Programs of the gallery that use confluent-kafka."""

import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from shop import database, save
from strandline.explore import Run

MANUAL = {"group.id": "billing", "enable.auto.commit": False}


def producer_of(config: dict[str, object]) -> Producer:
    producer = Producer(config)
    # Otherwise the first record waits a second for the metadata of its topic.
    producer.list_topics("invoices")
    return producer


def deliver(producer: Producer, order: bytes) -> None:
    """Write an invoice, and raise an exception unless the broker has it. `flush` alone does not tell."""
    errors = []
    producer.produce("invoices", order, on_delivery=lambda error, _: errors.append(error))
    producer.flush()
    if errors != [None]:
        raise KafkaException(*errors)


def auto_commit(run: Run, mended: bool) -> None:
    """The client commits what `poll` has returned, even if the work is not done yet."""
    consumer = Consumer({**run.config, "group.id": "billing", "enable.auto.offset.store": not mended})
    consumer.subscribe(["orders"])
    while not run.stopping:
        if message := consumer.poll(0.05):
            save(run, message.value())
            if mended:
                consumer.store_offsets(message)
    consumer.close()


def commit_before_work(run: Run, mended: bool) -> None:
    """The commit comes first, so that a slow record cannot cause a rebalance before it."""
    consumer = Consumer({**run.config, **MANUAL})
    consumer.subscribe(["orders"])
    while not run.stopping:
        if (message := consumer.poll(0.05)) and mended:
            save(run, message.value())
            consumer.commit(message, asynchronous=False)
        elif message:
            consumer.commit(message, asynchronous=False)
            save(run, message.value())
    consumer.close()


def commit_before_flush(run: Run, mended: bool) -> None:
    """`produce` only queues a record."""
    consumer, producer = Consumer({**run.config, **MANUAL}), producer_of(run.producer_config("librdkafka"))
    consumer.subscribe(["orders"])
    while not run.stopping:
        if message := consumer.poll(0.05):
            if mended:
                deliver(producer, message.value())
            else:
                producer.produce("invoices", message.value())
            consumer.commit(message, asynchronous=False)
    producer.flush()
    consumer.close()


def unchecked_delivery(run: Run, mended: bool) -> None:
    """`flush` also returns if the broker has refused a record."""
    consumer, producer = Consumer({**run.config, **MANUAL}), producer_of(run.producer_config("librdkafka"))
    consumer.subscribe(["orders"])
    while not run.stopping:
        if message := consumer.poll(0.05):
            if mended:
                deliver(producer, message.value())
            else:
                producer.produce("invoices", message.value())
                producer.flush()
            consumer.commit(message, asynchronous=False)
    consumer.close()


def auto_commit_left_on(mended: bool) -> None:
    """The program commits after its work, but nobody has turned auto-commit off. It has its own config and timers."""
    config = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "auto.offset.reset": "earliest"}
    consumer = Consumer({**config, "group.id": "billing", "enable.auto.commit": not mended})
    consumer.subscribe(["orders"])
    try:
        while True:
            if (message := consumer.poll(1.0)) is None:
                continue
            Path(os.environ["STRANDLINE_RUN_FOLDER"], message.value().decode()).touch()
            consumer.commit(message, asynchronous=False)
    finally:
        consumer.close()


def thread_pool(run: Run, mended: bool) -> None:
    """The commit follows the hand-over to a thread, not the work. The group has the protocol of KIP-848."""
    consumer = Consumer({**run.config, **MANUAL, "group.protocol": "consumer"})
    consumer.subscribe(["orders"])
    with ThreadPoolExecutor(2) as pool:
        while not run.stopping:
            if message := consumer.poll(0.05):
                work = pool.submit(save, run, message.value())
                if mended:
                    work.result()
                consumer.commit(message, asynchronous=False)
    consumer.close()


def no_idempotence(run: Run, mended: bool) -> None:
    """The commit comes first, for at most once. But by default the producer's retries write a record again."""
    consumer = Consumer({**run.config, **MANUAL})
    producer = producer_of({**run.producer_config("librdkafka"), "enable.idempotence": mended})
    consumer.subscribe(["orders"])
    while not run.stopping:
        if message := consumer.poll(0.05):
            consumer.commit(message, asynchronous=False)
            producer.produce("invoices", message.value())
            producer.flush()
    consumer.close()


def commit_outside_transaction(run: Run, mended: bool) -> None:
    """The results are in a transaction, and the offsets are not."""
    consumer = Consumer({**run.config, **MANUAL})
    producer = producer_of({**run.producer_config("librdkafka"), "transactional.id": "billing"})
    producer.init_transactions()
    consumer.subscribe(["orders"])
    while not run.stopping:
        if message := consumer.poll(0.05):
            producer.begin_transaction()
            producer.produce("invoices", message.value())
            if mended:
                offsets = [TopicPartition("orders", message.partition(), message.offset() + 1)]
                producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
            producer.commit_transaction()
            if not mended:
                consumer.commit(message, asynchronous=False)
    consumer.close()


def seen_before_work(run: Run, mended: bool) -> None:
    """Duplicates are skipped by a table of ids, which is written apart from the work."""
    consumer, db = Consumer({**run.config, **MANUAL}), database(run)
    consumer.subscribe(["orders"])
    while not run.stopping:
        if message := consumer.poll(0.05):
            name = [message.value().decode()]
            db.execute("BEGIN IMMEDIATE" if mended else "")
            if db.execute("INSERT INTO seen SELECT ?1 WHERE ?1 NOT IN (SELECT name FROM seen)", name).rowcount:
                db.execute("INSERT INTO bills VALUES (?)", name)
            db.commit()
            consumer.commit(message, asynchronous=False)
    consumer.close()


def check_then_write(run: Run, mended: bool) -> None:
    """A query looks for a duplicate before the write. That survives each crash, but not a second instance."""
    consumer, db = Consumer({**run.config, **MANUAL}), database(run)
    consumer.subscribe(["orders"])
    while not run.stopping:
        if message := consumer.poll(0.05):
            name = [message.value().decode()]
            if mended:
                db.execute("INSERT INTO bills SELECT ?1 WHERE ?1 NOT IN (SELECT name FROM bills)", name)
            elif not db.execute("SELECT name FROM bills WHERE name = ?", name).fetchall():
                db.execute("INSERT INTO bills VALUES (?)", name)
            consumer.commit(message, asynchronous=False)
    consumer.close()


def command(mended: bool) -> None:
    """`commit_before_flush` as a program that does not know the explorer, and ends at SIGTERM."""
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    config = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]}
    consumer = Consumer({**config, **MANUAL, "auto.offset.reset": "earliest"})
    producer = producer_of(config)
    consumer.subscribe(["orders"])
    while not stopping.is_set():
        if message := consumer.poll(0.05):
            if mended:
                deliver(producer, message.value())
            else:
                producer.produce("invoices", message.value())
            consumer.commit(message, asynchronous=False)
    producer.flush()
    consumer.close()


if __name__ == "__main__":
    command(sys.argv[1] == "mended")
