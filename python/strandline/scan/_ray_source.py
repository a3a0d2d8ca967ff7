"""Exposes a scan's splits as Ray Data read tasks."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import pyarrow as pa
from ray.data import Datasource, ReadTask
from ray.data.block import BlockMetadata

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline.scan import Scan

# The number of rows sampled to estimate the row size.
_SAMPLE = 1_000


class ScanDatasource(Datasource):  # type: ignore[misc]
    """A Ray data source with one read task per split."""

    def __init__(self, parts: list[Scan]) -> None:
        """Store the splits, and estimate the average row size."""
        super().__init__()
        self._parts = parts
        sample = parts[0].limit(_SAMPLE).to_pyarrow()
        self._row_bytes: float = sample.nbytes / max(1, sample.num_rows)

    def _size(self, part: Scan) -> int:
        return round(self._row_bytes * sum(end - start for start, end in part._ranges.values()))

    def estimate_inmemory_data_size(self) -> int:
        """Return the estimated in-memory size of all rows, in bytes."""
        return sum(map(self._size, self._parts))

    def get_read_tasks(self, parallelism: int, *_others: Any, **_named: Any) -> list[Any]:
        """Return one read task per split. Row counts are unknown, because not every offset holds a row."""

        def task(part: Scan) -> Any:
            metadata = BlockMetadata(num_rows=None, size_bytes=self._size(part), input_files=None, exec_stats=None)
            return ReadTask(partial(_blocks, part), metadata, schema=part.schema)

        return [task(part) for part in self._parts]


def _blocks(part: Scan) -> Iterator[pa.Table]:
    for batch in part.to_batches():
        yield pa.Table.from_batches([batch])
