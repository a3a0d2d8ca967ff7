"""Gallery programs that use Strandline's client, including programs that rely on its built-in guarantees."""

from collections.abc import Sequence
from functools import partial

import strandline as sl
from shop import database, save, three_orders
from strandline.explore import Run


def buffered_writes(run: Run, mended: bool) -> None:
    """Auto-commit commits records that are still buffered in memory for a bulk write."""
    config, buffer = run.consumer_config("strandline"), []
    with sl.Consumer(group_id="billing", enable_auto_commit=not mended, **config) as consumer:
        consumer.subscribe(["orders"])
        while buffer or not run.stopping:
            if messages := consumer.poll(timeout=0.2):
                buffer += messages
            elif buffer:
                while buffer:
                    save(run, buffer.pop().value)
                consumer.commit()


def accept_before_work(run: Run, mended: bool) -> None:
    """The worker accepts each job on receipt, before processing it."""
    with sl.connect(run.bootstrap_servers) as client, client.queue("orders", group_id="billing") as queue:
        while not run.stopping:
            if job := queue.next(timeout=0.05):
                if not mended:
                    job.accept()
                save(run, job.value)
                if mended:
                    job.accept()


def running_total(run: Run, mended: bool) -> None:
    """A running total counts a record twice after a restart, unless the offset is stored with the total."""
    config, db = run.consumer_config("strandline"), database(run)
    with sl.Consumer(group_id="billing", enable_auto_commit=False, **config) as consumer:
        consumer.subscribe(["orders"])
        while not run.stopping:
            for message in consumer.poll(timeout=0.05):
                count = "UPDATE totals SET orders = orders + 1, last = ?1" + (" WHERE last < ?1" if mended else "")
                db.execute(count, [message.offset])
                consumer.commit(message)


def process(run: Run) -> None:
    with sl.Consumer(group_id="billing", **run.consumer_config("strandline")) as consumer:
        consumer.subscribe(["orders"])
        consumer.process(lambda message: save(run, message.value), workers=2)


def process_in_transactions(run: Run) -> None:
    def bill(message: sl.Message) -> None:
        with producer.transaction() as tx:
            producer.send("invoices", message.value)
            tx.send_offsets(consumer)

    producer = sl.Producer(transactional_id="billing", **run.producer_config("strandline"))
    with (
        producer,
        sl.Consumer(group_id="billing", enable_auto_commit=False, **run.consumer_config("strandline")) as consumer,
    ):
        consumer.subscribe(["orders"])
        consumer.process(bill, retries=0)


def process_batches(run: Run) -> None:
    with sl.Consumer(group_id="billing", **run.consumer_config("strandline")) as consumer:
        consumer.subscribe(["orders"])
        consumer.process_batches(partial(save_all, run), max_records=2, max_wait="10ms", workers=2)


def process_batches_in_transactions(run: Run) -> None:
    def bill(batch: list[sl.Message]) -> None:
        with producer.transaction() as tx:
            for message in batch:
                producer.send("invoices", message.value)
            tx.send_offsets(consumer)

    producer = sl.Producer(transactional_id="billing", **run.producer_config("strandline"))
    with (
        producer,
        sl.Consumer(group_id="billing", enable_auto_commit=False, **run.consumer_config("strandline")) as consumer,
    ):
        consumer.subscribe(["orders"])
        consumer.process_batches(bill, max_records=2, max_wait="10ms", retries=0)


def process_with_declared_failures(run: Run) -> None:
    """Every instance starts during an outage, and must bill each readable order exactly once."""
    outage = iter([True, True])

    def bill(batch: list[sl.Message]) -> None:
        if next(outage, False):
            raise ConnectionRefusedError("the database is down")
        with producer.transaction() as tx:
            for message in batch:
                producer.send("invoices", message.value.decode())
            tx.send_offsets(consumer)

    producer = sl.Producer(transactional_id="billing", **run.producer_config("strandline"))
    with (
        producer,
        sl.Consumer(group_id="billing", enable_auto_commit=False, **run.consumer_config("strandline")) as consumer,
    ):
        consumer.subscribe(["orders"])
        # The explorer injects arbitrary exceptions, none of which is the fault of an order.
        declared = {"pause_on": Exception, "reject_on": UnicodeDecodeError}
        consumer.process_batches(bill, max_records=2, max_wait="10ms", retries=0, dead_letter="failed", **declared)


def orders_and_an_unreadable_one(cluster: sl.Cluster) -> None:
    three_orders(cluster)
    cluster.create_topic("failed")
    with cluster.producer() as producer:
        producer.send("orders", b"\xff", key="unreadable")


def invoices_and_dead_letters(run: Run) -> list[str]:
    """Return each invoice, and each distinct dead letter, because a crash can write one twice."""
    invoices = [f"billed {message.value!r}" for message in run.messages("invoices")]
    dead_letters = {f"failed {message.value!r}" for message in run.messages("failed")}
    return [*invoices, *dead_letters]


def queue_batches(run: Run) -> None:
    with sl.connect(run.bootstrap_servers) as client:
        queue = client.queue("orders", group_id="billing")
        queue.process_batches(partial(save_all, run), max_records=2, max_wait="10ms", workers=2)


def save_all(run: Run, batch: Sequence[sl.Message]) -> None:
    for message in batch:
        save(run, message.value)


def queue_run(run: Run) -> None:
    with sl.connect(run.bootstrap_servers) as client:
        client.queue("orders", group_id="billing").process(lambda job: save(run, job.value), workers=2)
