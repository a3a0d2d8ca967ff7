"""Gallery programs that use confluent-kafka."""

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
    # Prefetch the topic's metadata. Otherwise the first record waits a second for it.
    producer.list_topics("invoices")
    return producer


def deliver(producer: Producer, order: bytes) -> None:
    """Write an invoice, and raise unless the broker acknowledges it. `flush` alone does not report failures."""
    errors = []
    producer.produce("invoices", order, on_delivery=lambda error, _: errors.append(error))
    producer.flush()
    if errors != [None]:
        raise KafkaException(*errors)


def auto_commit(run: Run, mended: bool) -> None:
    """Auto-commit commits every record that `poll` has returned, even if it has not been processed yet."""
    consumer = Consumer({**run.config, "group.id": "billing", "enable.auto.offset.store": not mended})
    consumer.subscribe(["orders"])
    while not run.stopping:
        if message := consumer.poll(0.05):
            save(run, message.value())
            if mended:
                consumer.store_offsets(message)
    consumer.close()


def commit_before_work(run: Run, mended: bool) -> None:
    """The program commits before processing, so that a slow record cannot trigger a rebalance before the commit."""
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
    """The program commits right after `produce`, which only queues the record."""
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
    """The program commits after `flush`, which returns normally even if the broker rejected the record."""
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
    """The program commits after processing, but leaves auto-commit on. It uses its own config and default timers."""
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
    """The program commits once a record is handed to a thread, before it is processed. The group uses KIP-848."""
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
    """The program commits first for at-most-once delivery, but non-idempotent producer retries cause duplicates."""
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
    """The results are written in a transaction, but the offsets are committed outside it."""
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
    """Duplicates are detected with a table of IDs, but that table is not updated atomically with the results."""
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
    """A query checks for a duplicate before the write. This survives crashes, but races with a second instance."""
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
    """Run `commit_before_flush` as a standalone program that is unaware of the explorer and exits on SIGTERM."""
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
