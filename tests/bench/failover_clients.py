"""The Strandline and librdkafka clients of the failover benchmark, with default settings.

    failover_clients.py CLIENT BOOTSTRAP TOPIC:PARTITIONS...

Each topic gets its own producer and group consumer, which share no connections. The producer sends five records per
second to every partition, without waiting for acknowledgements. For each record of partition 0, the process prints
`EVENT TOPIC VALUE`, where the event is `sent`, `acknowledged` or `received`. `FailoverClients.java` does the same.
"""

import functools
import itertools
import os
import sys
import threading
import time

import confluent_kafka

import strandline as sl

#: The pause between two records of a partition, in seconds.
PACE = 0.2


def report(event: str, topic: str, partition: int | None, value: bytes | None) -> None:
    """Print an event with a single write, so that lines from different threads do not interleave."""
    if partition == 0 and value is not None:
        os.write(sys.stdout.fileno(), f"{event} {topic} {value.decode()}\n".encode())


def produce_with_strandline(bootstrap: str, topic: str, partitions: int) -> None:
    """Run Strandline's producer."""

    def on_delivery(partition: int, value: bytes, delivery: sl.Delivery) -> None:
        if error := delivery.exception():
            print(error, file=sys.stderr)
        else:
            report("acknowledged", topic, partition, value)

    producer = sl.connect(bootstrap).producer()
    for number in itertools.count():
        value = b"strandline-%d" % number
        for partition in range(partitions):
            report("sent", topic, partition, value)
            delivery = producer.send(topic, value, partition=partition)
            delivery.add_done_callback(functools.partial(on_delivery, partition, value))
        time.sleep(PACE)


def consume_with_strandline(bootstrap: str, topic: str) -> None:
    """Run Strandline's consumer."""
    for message in sl.connect(bootstrap).consumer(topic, group_id=f"strandline-{topic}"):
        report("received", topic, message.partition, message.value)


def produce_with_librdkafka(bootstrap: str, topic: str, partitions: int, *, is_idempotent: bool = False) -> None:
    """Run confluent-kafka's producer."""

    def on_delivery(error: object, message: confluent_kafka.Message) -> None:
        if error:
            print(error, file=sys.stderr)
        else:
            report("acknowledged", topic, message.partition(), message.value())

    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "enable.idempotence": is_idempotent})
    name = b"idempotent" if is_idempotent else b"librdkafka"
    for number in itertools.count():
        value = b"%s-%d" % (name, number)
        for partition in range(partitions):
            report("sent", topic, partition, value)
            producer.produce(topic, value, partition=partition, on_delivery=on_delivery)

        # Polling instead of sleeping reports each acknowledgement as soon as it arrives.
        next_send = time.monotonic() + PACE
        while (remaining := next_send - time.monotonic()) > 0:
            producer.poll(max(remaining, 0.001))


def consume_with_librdkafka(bootstrap: str, topic: str, *, name: str = "librdkafka") -> None:
    """Run confluent-kafka's consumer."""
    consumer = confluent_kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": f"{name}-{topic}"})
    consumer.subscribe([topic])
    while True:
        message = consumer.poll(1)
        if message is None:
            continue
        if message.error():
            print(message.error(), file=sys.stderr)
        else:
            report("received", topic, message.partition(), message.value())


CLIENTS = {
    "strandline": (produce_with_strandline, consume_with_strandline),
    "librdkafka": (produce_with_librdkafka, consume_with_librdkafka),
    "idempotent": (
        functools.partial(produce_with_librdkafka, is_idempotent=True),
        functools.partial(consume_with_librdkafka, name="idempotent"),
    ),
}


def main() -> None:
    """Run the clients until the process is killed."""
    client, bootstrap, *topics = sys.argv[1:]
    produce, consume = CLIENTS[client]
    for argument in topics:
        topic, partitions = argument.split(":")
        threading.Thread(target=produce, args=(bootstrap, topic, int(partitions)), daemon=True).start()
        threading.Thread(target=consume, args=(bootstrap, topic), daemon=True).start()
    threading.Event().wait()


if __name__ == "__main__":
    main()
