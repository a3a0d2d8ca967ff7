"""A local export fsyncs what it has written before it continues."""

import os
import re
from pathlib import Path
from typing import Any

import deltalake
import pyarrow as pa
import pytest

from strandline.export import _durable
from support.advice import failure
from support.lakes import Lake


@pytest.mark.parametrize("options", [{}, {"key": "n"}, {"partition_by": "city"}])
def test_every_delta_file_is_fsynced(table: Lake, monkeypatch: pytest.MonkeyPatch, options: Any) -> None:
    synced_inodes = set()
    monkeypatch.setattr(_durable, "sync_descriptor", lambda descriptor: synced_inodes.add(os.fstat(descriptor).st_ino))

    for number in (1, 2):
        table.send([{"n": number, "city": "São Paulo 100%"}])
        table.run(schema={"n": pa.int64(), "city": pa.string()}, **options)
        paths = [path for path in table.target.rglob("*") if path.is_file() or os.name != "nt"]
        assert [path for path in paths if path.stat().st_ino not in synced_inodes] == []


def follow_power_loss_advice(table: Lake) -> None:
    message = failure(table.export(), "power loss")
    advice = re.search(r"delete the files in (.+) whose names start with (\d+)", message)
    assert advice is not None
    for path in Path(advice[1]).glob(f"{advice[2]}*"):
        path.unlink()
    table.run()


def test_a_delta_commit_that_lost_its_data_stops_the_export(table: Lake) -> None:
    table.send([1])
    table.run()
    durable_paths = table.paths()
    table.send([2])
    table.run()
    for path in set(table.paths()).difference(durable_paths):
        os.truncate(path, 0)

    table.send([3])
    follow_power_loss_advice(table)
    assert table.column() == [1, 2, 3]


@pytest.mark.parametrize(
    ("version", "suffix", "size"), [(0, "json", 0), (1, "json", 20), (1, "checkpoint.parquet", 20)]
)
def test_a_torn_delta_log_entry_stops_the_export(table: Lake, version: int, suffix: str, size: int) -> None:
    for number in range(version + 1):
        table.send([number])
        table.run()
    if suffix != "json":
        deltalake.DeltaTable(table.target).create_checkpoint()
        (table.target / "_delta_log" / "_last_checkpoint").unlink()
    os.truncate(table.target / "_delta_log" / f"{version:020}.{suffix}", size)

    follow_power_loss_advice(table)
    assert table.column() == list(range(version + 1))
