"""What drives a broker in the benchmark: librdkafka in a process of its own. Prints one line of JSON.

load.py produce BOOTSTRAP TOPIC COUNT SIZE BATCH_BYTES
load.py flood BOOTSTRAP TOPIC SIZE BATCH_BYTES [MB_PER_SECOND], until its stdin ends
load.py consume BOOTSTRAP TOPIC COUNT
load.py transact BOOTSTRAP TOPIC COUNT RECORDS
load.py tick BOOTSTRAP TOPIC SECONDS RATE
load.py listen BOOTSTRAP TOPIC COUNT
load.py steady BOOTSTRAP TOPIC SECONDS RATE SIZE
"""

import json
import select
import struct
import sys
import time
from collections.abc import Callable, Iterator

from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, Consumer, Message, Producer, TopicPartition

BASE = {"log_level": 0}


def sent(bootstrap: str, topic: str, size: int, batch: int, goes_on: Callable[[int], bool]) -> dict[str, float]:
    """Produce records of `size` bytes as fast as possible, until `goes_on` returns false."""
    failed = [0]

    def on_delivery(error: object, _message: object) -> None:
        failed[0] += error is not None

    producer = Producer(
        {
            **BASE,
            "bootstrap.servers": bootstrap,
            "acks": "all",
            "enable.idempotence": False,
            "batch.size": batch,
            "linger.ms": 5,
            "queue.buffering.max.messages": 200_000,
            "queue.buffering.max.kbytes": 512 << 10,
            "delivery.report.only.error": True,
        }
    )
    producer.list_topics(topic, timeout=10)
    # The same list is used again, because creating one takes longer than everything else for a small record.
    step = [{"value": bytes([n & 255]) * size} for n in range(1000)]
    start, used, count = time.monotonic(), time.process_time(), 0
    while goes_on(count) and not failed[0]:
        count += len(step)
        waiting = step
        while waiting:
            taken = producer.produce_batch(topic, waiting, partition=0, on_delivery=on_delivery)
            refused = taken < len(waiting)
            waiting = [message for message in waiting if message.pop("_error", None) is not None] if refused else []
            producer.poll(0.001 if waiting else 0)
    left = producer.flush(600)
    seconds = time.monotonic() - start
    if left or failed[0]:
        raise SystemExit(f"{left} records were not delivered, {failed[0]} failed")
    return {
        "seconds": seconds,
        "mb_per_second": count * size / 1e6 / seconds,
        "client_cores": (time.process_time() - used) / seconds,
    }


def produce(bootstrap: str, topic: str, count: int, size: int, batch: int) -> dict[str, float]:
    """Produce `count` records, rounded up to a full thousand."""
    return sent(bootstrap, topic, size, batch, lambda so_far: so_far < count)


def flood(bootstrap: str, topic: str, size: int, batch: int, most: int | None = None) -> dict[str, float]:
    """Produce until stdin ends, at a limited rate if one is given. A line on stderr reports the start."""
    print("begins", file=sys.stderr, flush=True)
    begun = 0.0

    def goes_on(so_far: int) -> bool:
        nonlocal begun
        # The time begins when the producer is ready, so that it does not catch up for the time before.
        begun = begun or time.monotonic()
        early = so_far * size / 1e6 / most - (time.monotonic() - begun) if most else 0
        time.sleep(max(early, 0))
        return not select.select([sys.stdin], [], [], 0)[0]

    return sent(bootstrap, topic, size, batch, goes_on)


def messages(bootstrap: str, topic: str, offset: int, **settings: object) -> Iterator[list[object]]:
    """Yield the records of partition 0 from `offset` on, in lists."""
    base = {**BASE, "bootstrap.servers": bootstrap, "group.id": "bench", "enable.auto.commit": False}
    consumer = Consumer({**base, **settings})
    consumer.assign([TopicPartition(topic, 0, offset)])
    while True:
        found = consumer.consume(10_000, 0.05)
        yield found


def consume(bootstrap: str, topic: str, count: int) -> dict[str, float]:
    """Read the first `count` records."""
    seen = size = 0
    start = first = time.monotonic()
    used = time.process_time()
    # Otherwise librdkafka pauses for a second whenever 64 MB are waiting, which happens more often with a faster
    # broker.
    room = {"queued.min.messages": 1_000_000, "queued.max.messages.kbytes": 1 << 20, "fetch.queue.backoff.ms": 1}
    fast = {**room, "fetch.message.max.bytes": 8 << 20, "fetch.wait.max.ms": 10}
    for found in messages(bootstrap, topic, OFFSET_BEGINNING, **fast):
        if found and not seen:
            first, used = time.monotonic(), time.process_time()
        for message in found:
            size += len(message.value())  # type: ignore[attr-defined]
        seen += len(found)
        if seen >= count:
            break
        if time.monotonic() - start > 600:
            raise SystemExit(f"only {seen} of {count} records came")
    seconds = time.monotonic() - first
    return {
        "seconds": seconds,
        "mb_per_second": size / 1e6 / seconds,
        "client_cores": (time.process_time() - used) / seconds,
    }


def transact(bootstrap: str, topic: str, count: int, records: int) -> dict[str, float]:
    """Commit `count` transactions, one after another, each with `records` records of 100 bytes in three partitions."""
    producer = Producer({**BASE, "bootstrap.servers": bootstrap, "transactional.id": "bench", "linger.ms": 0})
    producer.init_transactions(30)
    start = time.monotonic()
    for _ in range(count):
        producer.begin_transaction()
        for n in range(records):
            producer.produce(topic, bytes(100), partition=n % 3)
        producer.commit_transaction(60)
    seconds = time.monotonic() - start
    return {"seconds": seconds, "per_second": count / seconds}


def tick(bootstrap: str, topic: str, seconds: int, rate: int) -> dict[str, float]:
    """Produce `rate` records a second without linger, each with the time of its call."""
    producer = Producer(
        {**BASE, "bootstrap.servers": bootstrap, "acks": "all", "enable.idempotence": False, "linger.ms": 0}
    )
    producer.list_topics(topic, timeout=10)
    start = time.monotonic()
    for n in range(seconds * rate):
        wait = start + n / rate - time.monotonic()
        if wait > 0:
            time.sleep(wait)
        producer.produce(topic, struct.pack("<q", time.monotonic_ns()) + bytes(92), partition=0)
        producer.poll(0)
    producer.flush(60)
    return {"seconds": time.monotonic() - start}


def steady(bootstrap: str, topic: str, seconds: int, rate: int, size: int, linger: int = 0) -> dict[str, float]:
    """Produce `rate` records a second, and return how long the last one of each millisecond took.

    The first fifth is a warm-up.
    """
    begun, ages, failed = 0.0, [], [0]

    def on_delivery(error: object, message: Message) -> None:
        failed[0] += error is not None
        ages.append(time.monotonic() - begun - struct.unpack_from("<d", message.value() or b"")[0])

    own = {"acks": "all", "enable.idempotence": False, "linger.ms": linger, "queue.buffering.max.messages": 1_000_000}
    producer = Producer({**BASE, **own, "bootstrap.servers": bootstrap})
    producer.list_topics(topic, timeout=10)
    others = [{"value": bytes(size)} for _ in range(rate // 1000 - 1)]
    begun = time.monotonic()
    for n in range(seconds * 1000):
        # A late load catches up, and the time that a record waited for it counts.
        due = n / 1000
        while (early := due - (time.monotonic() - begun)) > 0:
            # A shorter timeout is rounded down to 0, and the loop would take a whole core away from the brokers.
            producer.poll(max(early, 0.001))
        producer.produce_batch(topic, others, partition=0)
        producer.produce(topic, struct.pack("<d", due) + bytes(size - 8), partition=0, on_delivery=on_delivery)
    left = producer.flush(60)
    if left or failed[0]:
        raise SystemExit(f"{left} records were not delivered, {failed[0]} failed")
    warm = sorted(1000 * age for age in ages[len(ages) // 5 :])
    at = {name: warm[len(warm) * part // 1000] for name, part in (("p50", 500), ("p99", 990), ("p99.9", 999))}
    return {**at, "max": warm[-1]}


def listen(bootstrap: str, topic: str, count: int) -> dict[str, float]:
    """Read the records of `tick`, and return their ages; the first fifth is a warm-up."""
    base = {**BASE, "bootstrap.servers": bootstrap, "group.id": "bench", "enable.auto.commit": False}
    consumer = Consumer({**base, "fetch.min.bytes": 1, "fetch.wait.max.ms": 500, "auto.offset.reset": "latest"})
    consumer.assign([TopicPartition(topic, 0, OFFSET_END)])
    consumer.poll(1)
    print("ready", flush=True)
    ages = []
    while len(ages) < count:
        message = consumer.poll(20)
        now = time.monotonic_ns()
        if message is None or message.error():
            raise SystemExit(f"only {len(ages)} of {count} records came: {message and message.error()}")
        ages.append((now - struct.unpack_from("<q", message.value())[0]) / 1e6)
    warm = sorted(ages[len(ages) // 5 :])
    return {"p50": warm[len(warm) // 2], "p99": warm[len(warm) * 99 // 100]}


if __name__ == "__main__":
    command, bootstrap, topic, *numbers = sys.argv[1:]
    calls = {
        "produce": produce,
        "flood": flood,
        "consume": consume,
        "transact": transact,
        "tick": tick,
        "listen": listen,
        "steady": steady,
    }
    print(json.dumps(calls[command](bootstrap, topic, *map(int, numbers))))
