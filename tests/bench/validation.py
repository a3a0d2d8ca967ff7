"""Measures the broker's CPU time per produced record, with and without schema validation.

    validation.py [RECORDS] [--write]

The broker runs in its own process. `--write` publishes the table.
"""

import sys

import polars as pl
from process import cpu_seconds
from report import cell, publish, table, times

import strandline as sl

RECORDS = 1_000_000
TURNS = 5
TOPIC_CONFIGS = {"unvalidated": {}, "validated": {"confluent.value.schema.validation": "true"}}
# The compression type and batch size of each workload.
WORKLOADS = {
    "Uncompressed, 16 KiB batches": ("none", 16 << 10),
    "Uncompressed, 1 KiB batches": ("none", 1 << 10),
    "zstd, 16 KiB batches": ("zstd", 16 << 10),
}


def nanos_per_record(cluster: sl.Cluster, producer: sl.Producer, topic: str, frame: pl.DataFrame) -> float:
    """Send the rows as Avro, and return the broker's CPU time per record."""
    pid = cluster.brokers[0].pid
    assert pid is not None

    started_at = cpu_seconds(pid)
    sent = producer.send_table(topic, frame, value_format="avro")
    assert sent.failed == []
    return (cpu_seconds(pid) - started_at) / len(frame) * 1e9


def measure(frame: pl.DataFrame, compression: str, batch_size: int) -> list[str]:
    """Return the cells for one workload. The two topics take turns."""
    runs: dict[str, list[float]] = {topic: [] for topic in TOPIC_CONFIGS}
    with (
        sl.Cluster(isolation="process", schema_registry=True) as cluster,
        cluster.producer(config={"compression.type": compression, "batch.size": batch_size}) as producer,
    ):
        for topic, config in TOPIC_CONFIGS.items():
            cluster.create_topic(topic, config=config)
            nanos_per_record(cluster, producer, topic, frame.head(1000))
        for topic in [*TOPIC_CONFIGS] * TURNS:
            runs[topic].append(nanos_per_record(cluster, producer, topic, frame))

    return [cell(runs["unvalidated"]), cell(runs["validated"]), times(runs["validated"], runs["unvalidated"])]


def main() -> None:
    """Print the table."""
    count = next((int(argument) for argument in sys.argv[1:] if argument.isdigit()), RECORDS)
    frame = pl.select(id=pl.int_range(count), note=pl.lit("x" * 90))

    rows = [[label, *measure(frame, *settings)] for label, settings in WORKLOADS.items()]
    heads = ["Broker CPU per 100-byte record (ns)", "Without validation", "With validation", "Ratio"]
    publish("validation", table(heads, rows), write="--write" in sys.argv)


if __name__ == "__main__":
    main()
