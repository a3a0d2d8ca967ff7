"""Reads and writes float32 vectors, compared with `np.load` and with raw records. Prints a table.

    embeddings.py [--write]

Times cover the whole process, including the broker.
"""

import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
from report import publish, table
from turns import HEADS, row

import strandline as sl

ROWS = 30_000
DIMENSIONS = 768


def main() -> None:
    """Print the table."""
    vectors = np.random.default_rng(0).random((ROWS, DIMENSIONS), dtype=np.float32)
    frames = {"polars": pl.DataFrame({"vector": vectors}), "pandas": pd.DataFrame({"vector": list(vectors)})}
    with (
        sl.Cluster(schema_registry=True, log_column_cache_bytes=0) as cluster,
        tempfile.TemporaryDirectory() as directory,
    ):

        def send(topic: str, data: Any, **options: Any) -> int:
            with cluster.producer() as producer:
                return producer.send_table(topic, data, **options).rows

        path = Path(directory, "vectors.npy")
        np.save(path, vectors)
        send("vectors", vectors)
        topic = cluster.topic("vectors")
        assert np.array_equal(topic.scan().to_numpy("float32"), vectors)

        label = f"Read {ROWS:,} vectors of {DIMENSIONS} float32 values into an ndarray"
        rows = [
            row(label, lambda: topic.scan().to_numpy("float32").shape, **{"`np.load`": lambda: np.load(path).shape})
        ]
        for library, frame in frames.items():
            label = f"Write a {library} DataFrame with that column as Avro"
            send_avro = partial(send, library, frame, value_format="avro")
            rows.append(row(label, send_avro, **{"raw records": partial(send, "raw", vectors)}))
    publish("embeddings", table(HEADS, rows), write="--write" in sys.argv)


if __name__ == "__main__":
    main()
