"""An export reads a backlog of large records in micro-batches of bounded size."""

import json
from typing import Any

import pyarrow as pa
import pytest

from strandline._input import declared
from strandline._input.batch import Batch
from strandline.export import _reader, _topic_target
from support.lakes import Lake

RECORD_BYTES = 1_000_000
BUDGET = 4 << 20
BACKLOG = 10 * BUDGET // RECORD_BYTES + 1
IMAGES = {"n": pa.int64(), "image": pa.string()}


def send_images(lake: Lake) -> None:
    lake.send({"n": number, "image": "x" * RECORD_BYTES} for number in range(BACKLOG))


@pytest.mark.parametrize("budget", [BUDGET, RECORD_BYTES // 2], ids=["several-records", "less-than-a-record"])
def test_micro_batches_stay_within_the_budget(files: Lake, monkeypatch: pytest.MonkeyPatch, budget: int) -> None:
    monkeypatch.setattr(declared, "MICRO_BATCH_BYTES", budget)
    sizes = []
    read = _reader.Reader.read

    def measured(self: _reader.Reader, *arguments: Any) -> Batch:
        batch = read(self, *arguments)
        sizes.append(batch.rows.nbytes)
        return batch

    monkeypatch.setattr(_reader.Reader, "read", measured)
    send_images(files)

    files.run(schema=IMAGES)

    assert files.column() == list(range(BACKLOG))
    # A micro-batch ends with the decoded batch that crosses the budget.
    assert max(sizes) <= budget + 3.1 * RECORD_BYTES


def test_large_rejected_records_are_read_in_batches(files: Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    counts = []

    def measured(*arguments: Any) -> Any:
        for rejected in declared.with_originals(*arguments):
            counts.append(len(rejected))
            yield rejected

    monkeypatch.setattr(_topic_target, "with_originals", measured)
    send_images(files)
    files.send([{"n": -1}], partition=1)
    schema = pa.schema([pa.field("id", pa.int64(), nullable=False)])

    assert files.run(schema=schema, errors="reject").rejected == BACKLOG + 1

    assert max(counts) < BACKLOG
    values = files.cluster.topic(f"{files.name}-rejected").scan().to_pyarrow()["value"].to_pylist()
    rejected = [json.loads(value) for value in values]
    assert len({(record["partition"], record["offset"]) for record in rejected}) == BACKLOG + 1
    [small] = [record for record in rejected if record.get("value")]
    assert (small["partition"], small["offset"]) == (1, BACKLOG // 2)
