"""Measures the CPU time that OpenTelemetry tracing adds to each message.

    tracing.py [MESSAGES] [--write]

The broker runs in its own process, so times cover only the client, including its background threads. Every span is
sampled, and none is exported, because the cost of exporting depends on the exporter.
"""

import sys
import time
from collections.abc import Callable

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ALWAYS_ON
from report import RUNS, cell, collected, publish, table

import strandline as sl
from strandline.opentelemetry import StrandlineInstrumentor

MESSAGES = 20_000
VALUE = b"x" * 100
SAMPLERS = {"Tracing off": None, "Not sampled": ALWAYS_OFF, "Sampled": ALWAYS_ON}


def send(cluster: sl.Cluster, topic: str, count: int) -> None:
    """Send the messages, and wait for them."""
    with cluster.producer() as producer:
        for _ in range(count):
            producer.send(topic, VALUE, key=b"user-1")


def loop(cluster: sl.Cluster, topic: str, count: int) -> None:
    """Read the messages in a loop."""
    with cluster.consumer(topic, start="earliest", stop_at_end=True) as consumer:
        assert sum(1 for _ in consumer) == count


def process_batches(cluster: sl.Cluster, topic: str, count: int) -> None:
    """Pass the messages to a batch handler."""
    with cluster.consumer(topic, start="earliest", stop_at_end=True) as consumer:
        assert consumer.process_batches(len, max_records=100).done == count


OPERATIONS: dict[str, Callable[[sl.Cluster, str, int], None]] = {
    "`send`": send,
    "A loop over a consumer": loop,
    "`process_batches`, 100 messages each": process_batches,
}


def measure(cluster: sl.Cluster, count: int) -> dict[str, float]:
    """Return the CPU time per message of each operation with each sampler, in microseconds."""
    figures = {}
    for setting, sampler in SAMPLERS.items():
        topic = cluster.create_topic("events", num_partitions=1)
        if sampler is not None:
            StrandlineInstrumentor().instrument(tracer_provider=TracerProvider(sampler, shutdown_on_exit=False))

        for label, operation in OPERATIONS.items():
            started_at = time.process_time()
            operation(cluster, topic.name, count)
            figures[f"{label}, {setting}"] = (time.process_time() - started_at) / count * 1e6

        StrandlineInstrumentor().uninstrument()
        cluster.admin().delete_topics([topic.name])
    return figures


def main() -> None:
    """Print the table."""
    count = next((int(argument) for argument in sys.argv[1:] if argument.isdigit()), MESSAGES)
    with sl.Cluster(isolation="process") as cluster:
        runs = collected(measure(cluster, count) for _ in range(RUNS))

    rows = [[label, *(cell(runs[f"{label}, {setting}"]) for setting in SAMPLERS)] for label in OPERATIONS]
    publish("tracing", table(["CPU per message (µs)", *SAMPLERS], rows), write="--write" in sys.argv)


if __name__ == "__main__":
    main()
