"""Gallery programs that use kafka-python.

Its consumer rejoins repeatedly if the `poll` timeout is shorter than a rebalance, so these use a longer timeout.
"""

from kafka import KafkaConsumer

from shop import database, save
from strandline.explore import Run


def consumer_of(run: Run) -> KafkaConsumer:
    config = run.consumer_config("kafka-python")
    consumer = KafkaConsumer("orders", group_id="billing", enable_auto_commit=False, **config)
    # Without the topic's metadata kafka-python 3.0 joins twice. If `poll` times out during the second join, the
    # client never applies its assignment.
    consumer.partitions_for_topic("orders")
    return consumer


def commit_inside_batch(run: Run, mended: bool) -> None:
    """`commit()` commits every record that `poll` has returned, not just the one being processed."""
    consumer = consumer_of(run)
    while not run.stopping:
        for messages in consumer.poll(timeout_ms=500).values():
            for message in messages:
                save(run, message.value)
                if not mended:
                    consumer.commit()
            consumer.commit()
    consumer.close()


def plain_insert(run: Run, mended: bool) -> None:
    """Committing after processing gives at-least-once delivery, so exactly-once results need idempotent writes."""
    db = database(run)
    consumer = consumer_of(run)
    insert = "INSERT INTO bills SELECT ?1" + (" WHERE ?1 NOT IN (SELECT name FROM bills)" if mended else "")
    while not run.stopping:
        for messages in consumer.poll(timeout_ms=500, max_records=1).values():
            db.execute(insert, [messages[0].value.decode()])
            consumer.commit()
    consumer.close()


def close_after_error(run: Run, mended: bool) -> None:
    """With auto-commit, `close` commits the record whose processing raised an exception."""
    consumer = KafkaConsumer(
        "orders", group_id="billing", enable_auto_commit=not mended, **run.consumer_config("kafka-python")
    )
    try:
        for message in consumer:
            save(run, message.value)
            if mended:
                consumer.commit()
    finally:
        consumer.close()
