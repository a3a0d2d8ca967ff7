"""Loads and queries `Topic.mapping`, compared with a consumer loop that fills a dict. Prints three tables.

    mappings.py [KEYS] [--write]

The broker runs in its own process, so times cover only the client. `--write` publishes the memory table.
"""

import json
import random
import sys
import time
import tracemalloc
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Literal

import polars as pl
from report import cell, publish, shown, table
from turns import HEADS, TURNS, row

import strandline as sl

KEYS = 1_000_000
PARTITIONS = 4
LOOKUPS = 100_000
ValueFormat = Literal["binary", "json"]
FORMATS: list[ValueFormat] = ["binary", "json"]


def key_of(number: int) -> str:
    """Return a key of 12 bytes."""
    return f"user-{number:07}"


def fill_dict(cluster: sl.Cluster, value_format: ValueFormat) -> dict[Any, Any]:
    """Read the topic with a consumer loop."""
    features: dict[Any, Any] = {}
    with cluster.consumer("features", start="earliest", stop_at_end=True) as consumer:
        if value_format == "json":
            for message in consumer:
                features[message.key] = message.json()
        else:
            for message in consumer:
                features[message.key] = message.value
    return features


def count_by_loop(cluster: sl.Cluster, value_format: ValueFormat) -> int:
    """Load a dict, and return its size."""
    return len(fill_dict(cluster, value_format))


def count_by_mapping(cluster: sl.Cluster, value_format: ValueFormat) -> int:
    """Load a mapping, and return its size."""
    with cluster.topic("features").mapping(value_format=value_format) as features:
        return len(features)


def lookup_micros(features: Mapping[Any, Any], keys: list[str]) -> float:
    """Return the CPU time of one lookup, in microseconds."""
    started_at = time.thread_time()
    for key in keys:
        features[key]
    return (time.thread_time() - started_at) / len(keys) * 1e6


def bytes_per_key(load: Callable[[], Mapping[Any, Any]]) -> str:
    """Return the memory that Python has allocated for each key."""
    tracemalloc.clear_traces()
    features = load()
    allocated, _ = tracemalloc.get_traced_memory()
    return shown(allocated / len(features))


def main() -> None:
    """Print the tables."""
    count = next((int(argument) for argument in sys.argv[1:] if argument.isdigit()), KEYS)
    values = {"visits": 1234, "basket": 56.75, "returns": 0.125, "country": "DE", "is_member": True}
    columns = {name: pl.lit(value) for name, value in values.items()}
    frame = pl.DataFrame({"user": map(key_of, range(count))}).with_columns(**columns)
    keys = [key_of(number) for number in random.Random(0).choices(range(count), k=LOOKUPS)]
    value_bytes = len(json.dumps(values, separators=(",", ":")))

    loads = []
    lookups = []
    memory = []
    with sl.Cluster(isolation="process") as cluster:
        topic = cluster.create_topic("features", num_partitions=PARTITIONS)
        with cluster.producer() as producer:
            producer.send_table(topic, frame, key="user", keep=False)
        for value_format in FORMATS:
            label = f'`value_format="{value_format}"`'
            loop = {"consumer loop": partial(count_by_loop, cluster, value_format)}
            loads.append(row(f"Load {count:,} keys, {label}", partial(count_by_mapping, cluster, value_format), **loop))
            with topic.mapping(value_format=value_format) as features:
                lookups.append([label, cell([lookup_micros(features, keys) for _ in range(TURNS)])])

        # Tracing stays on, because some versions of CPython crash if it stops while a native thread awaits the GIL.
        tracemalloc.start()
        for value_format in FORMATS:
            loaders = [partial(topic.mapping, value_format=value_format), partial(fill_dict, cluster, value_format)]
            memory.append([f'`value_format="{value_format}"`', *map(bytes_per_key, loaders)])

    print(table(HEADS, loads), table(["Lookup of a random key", "CPU (µs)"], lookups), sep="\n\n", end="\n\n")
    title = f"Bytes per key ({count:,} keys of 12 bytes, values of {value_bytes} bytes)"
    publish("mappings", table([title, "Mapping", "Dict from a consumer loop"], memory), write="--write" in sys.argv)


if __name__ == "__main__":
    main()
