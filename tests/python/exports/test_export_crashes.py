"""Each record is exported exactly once, regardless of where a micro-batch fails."""

import random
from contextlib import suppress
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline._jobs.log import StateLog
from strandline.export._delta import DeltaTarget
from strandline.export._files import LocalFiles
from strandline.export._parquet import ParquetTarget
from support.lakes import Lake
from support.pipelines import CrashError
from support.soak import TIMES

BY_SHOP: dict[str, Any] = {"schema": {"n": pa.int64(), "shop": pa.int64()}, "partition_by": "shop"}


def sales(numbers: range) -> list[dict[str, int]]:
    return [{"n": number, "shop": number % 3} for number in numbers]


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(TIMES))
def test_export_is_exactly_once_despite_crashes_around_commits_and_writes(
    lake: Lake, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng = random.Random(seed)
    crashes = []

    def crash_around(owner: type, name: str) -> None:
        original = getattr(owner, name)

        def maybe_crash() -> None:
            if rng.random() < 0.08:
                crashes.append(name)
                raise CrashError

        def crashing(*arguments: Any) -> None:
            maybe_crash()
            original(*arguments)
            maybe_crash()

        monkeypatch.setattr(owner, name, crashing)

    for owner, name in [(StateLog, "commit"), (LocalFiles, "put"), (DeltaTarget, "write")]:
        crash_around(owner, name)
    monkeypatch.setattr("strandline.export._reader.Reader.batch_rows", 3)
    for turn in range(12):
        lake.send([*sales(range(6 * turn, 6 * turn + 6)), {"n": f"misfit {turn}"}])
        monkeypatch.setattr("strandline._input.declared.MICRO_BATCH_BYTES", rng.choice([1, 1 << 20]))
        with suppress(CrashError):
            lake.run(**BY_SHOP, errors="reject")
    monkeypatch.undo()
    lake.run(**BY_SHOP, errors="reject")
    assert len(set(crashes)) == 2
    assert lake.column() == list(range(72))
    assert lake.cluster.topic(f"{lake.name}-rejected").record_count == 12


@pytest.mark.parametrize("has_rows", [False, True])
def test_export_fenced_during_micro_batch_writes_no_duplicates(
    lake: Lake, monkeypatch: pytest.MonkeyPatch, has_rows: bool
) -> None:
    target = DeltaTarget if lake.format == "delta" else ParquetTarget
    write = target.write

    def overtaken(*arguments: Any) -> None:
        monkeypatch.undo()
        lake.send(sales(range(6, 9)))
        lake.run(**BY_SHOP)
        write(*arguments)

    lake.send(sales(range(3)))
    if has_rows:
        lake.run(**BY_SHOP)
    lake.send(sales(range(3, 6)))
    monkeypatch.setattr(target, "write", overtaken)
    with pytest.raises(sl.JobError, match="was started or reset elsewhere"):
        lake.run(**BY_SHOP)
    assert lake.column() == list(range(9))


def test_reset_causes_no_duplicates(lake: Lake) -> None:
    lake.send(sales(range(4)))
    lake.run(**BY_SHOP)
    lake.export(**BY_SHOP).reset()
    lake.send(sales(range(4, 6)))
    if lake.format == "delta":
        assert lake.run(**BY_SHOP).written == 2
    else:
        with pytest.raises(sl.JobError, match=r"file shop=.*, but it has no checkpoint.*reset\(clear=True\)"):
            lake.run(**BY_SHOP)
    lake.export(**BY_SHOP).reset(clear=True)
    assert lake.run(**BY_SHOP).written == 6
    assert lake.column() == list(range(6))


def test_clear_deletes_only_files_written_by_this_export(files: Lake) -> None:
    files.send(sales(range(3)))
    files.run(**BY_SHOP)
    others = [files.target / "shop=0" / f"{files.name}-2-0000000001.parquet", files.target / "mine.parquet"]
    for path in others:
        path.write_text("")
    files.export(**BY_SHOP).reset(clear=True)
    assert sorted(files.target.rglob("*")) == sorted([*others, others[0].parent])


def test_checkpoint_restored_from_backup_causes_no_duplicates(tmp_path: Path, lake: Lake) -> None:
    with sl.Cluster() as cluster:
        lake = Lake(cluster, lake.target, lake.format)
        lake.send([0])
        lake.run()
        lake.send([1])
        cluster.snapshot(tmp_path / "backup")
        lake.send([2])
        lake.run()
    message = r"its checkpoint ends at micro-batch 1|up to offset 3, and that log ends at 2"
    with sl.Cluster(from_snapshot=tmp_path / "backup") as lake.cluster, pytest.raises(sl.JobError, match=message):
        lake.run()
    assert lake.column() == [0, 1, 2]


def test_changing_partitioning_or_target_is_rejected_without_reset(files: Lake, tmp_path: Path) -> None:
    files.send(sales(range(3)))
    files.run(**BY_SHOP)
    with pytest.raises(sl.JobError, match=r"its partition_by changed from \['shop'\] to \[\]"):
        files.run()
    old, files.target = files.target, tmp_path / "other"
    with pytest.raises(sl.JobError, match="has none of its files: move the files there"):
        files.run(**BY_SHOP)
    old.rename(files.target)
    assert files.run(**BY_SHOP).written == 0
    assert files.column() == [0, 1, 2]
