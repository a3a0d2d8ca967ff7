"""Helpers that fill topics and run each kind of worker, for the tests in this directory."""

import asyncio
from typing import Any

import strandline as sl

KINDS = ["process", "async process", "queue", "async queue"]
# Only a hanging test should reach this timeout.
WAIT = 60


def fill(cluster: sl.Cluster, topic: sl.Topic, count: int, key: str | None = None) -> None:
    """Send the numbers from 0 to `count - 1`."""
    with cluster.producer() as producer:
        for number in range(count):
            producer.send(topic.name, str(number), key=key)


def reader(cluster: sl.Cluster, topic: sl.Topic, prefix: str = "", **configs: Any) -> Any:
    """Return a consumer that stops at the end of the log, in a group named after the topic."""
    options = {"group_id": topic.name, "auto_offset_reset": "earliest", "stop_at_end": True, **configs}
    return getattr(cluster, f"{prefix}consumer")(topic.name, **options)


def work(cluster: sl.Cluster, topic: sl.Topic, kind: str, handler: Any, count: int, **options: Any) -> Any:
    """Process `count` messages in a group named after the topic, in batches if `max_records` is given."""
    prefix = "async_" * kind.startswith("async")
    if kind.endswith("queue"):
        client = getattr(cluster, f"{prefix}queue")(topic.name, group_id=topic.name, idle_timeout=WAIT)
        options["progress"] = lambda done, failed: done + failed == count and client.stop()
    else:
        client = reader(cluster, topic, prefix)
    method = "process_batches" if "max_records" in options else "process"

    async def main() -> Any:
        async with client:
            return await getattr(client, method)(handler, **options)

    if prefix:
        return asyncio.run(main())
    with client:
        return getattr(client, method)(handler, **options)


def letters(cluster: sl.Cluster, topic: str) -> list[sl.Message]:
    """Return all records of a topic."""
    with cluster.consumer(topic, auto_offset_reset="earliest", stop_at_end=True) as consumer:
        return list(consumer)


def queue_of(cluster: sl.Cluster, topic: sl.Topic, count: int, prefix: str = "") -> Any:
    """Send `count` jobs, and return a queue whose group is named after the topic."""
    fill(cluster, topic, count)
    return getattr(cluster, f"{prefix}queue")(topic.name, group_id=topic.name, idle_timeout=WAIT)


def fail(_message: object) -> None:
    """Raise `LookupError` for every message."""
    raise LookupError
