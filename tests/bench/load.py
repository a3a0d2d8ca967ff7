"""The benchmarks' load generator: librdkafka in a separate process. Prints one line of JSON.

load.py produce BOOTSTRAP TOPIC COUNT SIZE BATCH_BYTES
load.py flood BOOTSTRAP TOPIC SIZE BATCH_BYTES [MB_PER_SECOND], until its stdin ends
load.py tick BOOTSTRAP TOPIC COUNT RATE SIZE
load.py listen BOOTSTRAP TOPIC COUNT WARM_UP_COUNT
"""

import json
import select
import struct
import sys
import time
from collections.abc import Callable

from confluent_kafka import Consumer, Producer, TopicPartition

BASE = {"log_level": 0}


def produce_while(
    bootstrap: str, topic: str, size: int, batch: int, should_continue: Callable[[int], bool]
) -> dict[str, float]:
    """Produce records of `size` bytes as fast as possible, until `should_continue` returns false."""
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
    # Reuse one list, because building it would dominate the cost of sending small records.
    step = [{"value": bytes([n & 255]) * size} for n in range(1000)]
    start, used, count = time.monotonic(), time.process_time(), 0
    while should_continue(count) and not failed[0]:
        count += len(step)
        waiting = step
        while waiting:
            taken = producer.produce_batch(topic, waiting, partition=0, on_delivery=on_delivery)
            any_rejected = taken < len(waiting)
            waiting = (
                [message for message in waiting if message.pop("_error", None) is not None] if any_rejected else []
            )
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
    return produce_while(bootstrap, topic, size, batch, lambda so_far: so_far < count)


def flood(bootstrap: str, topic: str, size: int, batch: int, max_mb_per_second: int | None = None) -> dict[str, float]:
    """Produce until stdin closes, optionally rate-limited. A line on stderr signals the start."""
    print("begins", file=sys.stderr, flush=True)
    begun = 0.0

    def should_continue(so_far: int) -> bool:
        nonlocal begun
        # Start the clock once the producer is ready, so that it does not burst to make up for its startup time.
        begun = begun or time.monotonic()
        early = so_far * size / 1e6 / max_mb_per_second - (time.monotonic() - begun) if max_mb_per_second else 0
        time.sleep(max(early, 0))
        return not select.select([sys.stdin], [], [], 0)[0]

    return produce_while(bootstrap, topic, size, batch, should_continue)


def percentiles(values: list[float]) -> dict[str, float]:
    """Return the median, the tail percentiles and the maximum."""
    ordered = sorted(values)
    permilles = {"p50": 500, "p99": 990, "p99.9": 999}
    return {name: ordered[len(ordered) * rank // 1000] for name, rank in permilles.items()} | {"max": ordered[-1]}


def tick(bootstrap: str, topic: str, count: int, rate: int, size: int) -> dict[str, float]:
    """Produce `rate` records per second without linger, each stamped with its scheduled send time."""
    producer = Producer(
        {**BASE, "bootstrap.servers": bootstrap, "acks": "all", "enable.idempotence": False, "linger.ms": 0}
    )
    producer.list_topics(topic, timeout=10)
    start = time.monotonic()
    for n in range(count):
        due = start + n / rate
        if (wait := due - time.monotonic()) > 0:
            time.sleep(wait)
        producer.produce(topic, struct.pack("<q", int(due * 1e9)) + bytes(size - 8), partition=0)
        producer.poll(0)
    producer.flush(60)
    return {"seconds": time.monotonic() - start}


def listen(bootstrap: str, topic: str, count: int, warm_up: int) -> dict[str, float]:
    """Consume the records sent by `tick`, and return latency percentiles, excluding the first `warm_up` records."""
    base = {**BASE, "bootstrap.servers": bootstrap, "group.id": "bench", "enable.auto.commit": False}
    consumer = Consumer({**base, "fetch.min.bytes": 1, "fetch.wait.max.ms": 500, "auto.offset.reset": "latest"})
    _, end = consumer.get_watermark_offsets(TopicPartition(topic, 0), timeout=60)
    consumer.assign([TopicPartition(topic, 0, end)])
    consumer.poll(1)
    print("ready", flush=True)
    ages = []
    while len(ages) < count:
        message = consumer.poll(20)
        now = time.monotonic_ns()
        if message is None or message.error():
            raise SystemExit(f"only {len(ages)} of {count} records came: {message and message.error()}")
        ages.append((now - struct.unpack_from("<q", message.value())[0]) / 1e6)
    return percentiles(ages[warm_up:])


if __name__ == "__main__":
    command, bootstrap, topic, *numbers = sys.argv[1:]
    calls = {
        "produce": produce,
        "flood": flood,
        "tick": tick,
        "listen": listen,
    }
    print(json.dumps(calls[command](bootstrap, topic, *map(int, numbers))))
