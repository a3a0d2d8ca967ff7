"""Tests for progress reporting during long reads, through a callback or a tqdm bar."""

import io
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
import tqdm

import strandline as sl


@pytest.fixture(scope="module")
def numbers(cluster: sl.Cluster) -> sl.Topic:
    """Return a topic with two partitions of 50 records each, and one batch per record."""
    topic = cluster.create_topic("progress", num_partitions=2)
    with cluster.producer(batch_size=0) as producer:
        for n in range(100):
            producer.send("progress", str(n), partition=n % 2)
            if n % 10 == 9:
                producer.flush()
    return topic


READS: dict[str, Callable[..., Any]] = {
    "to_pyarrow": lambda scan, path, **progress: scan.to_pyarrow(**progress).num_rows,
    "to_polars": lambda scan, path, **progress: scan.to_polars(**progress).height,
    "to_pandas": lambda scan, path, **progress: len(scan.to_pandas(**progress)),
    "to_batches": lambda scan, path, **progress: sum(batch.num_rows for batch in scan.to_batches(**progress)),
    "write_parquet": lambda scan, path, **progress: scan.write_parquet(path / "numbers.parquet", **progress),
}


@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_progress_callback_is_called_for_each_batch(
    numbers: sl.Topic, tmp_path: Path, read: Callable[..., Any]
) -> None:
    calls: list[tuple[int, int]] = []
    scan = numbers.scan(batch_rows=25)
    assert read(scan, tmp_path, progress=lambda *progress: calls.append(progress)) == 100
    assert len(calls) == 4
    assert calls == sorted(calls)
    assert calls[-1] == (100, 100)
    assert {total for _, total in calls} == {100}
    assert read(scan, tmp_path, progress=False) == read(scan, tmp_path) == 100


def test_progress_totals_for_empty_and_limited_scans(numbers: sl.Topic) -> None:
    calls: list[tuple[int, int]] = []
    for scan in (numbers.scan(start="latest"), numbers.scan(limit=7, batch_rows=5)):
        scan.to_polars(progress=lambda *progress: calls.append(progress))
    assert calls == [(0, 0), (7, 7), (7, 7)]


def test_exception_in_progress_callback_aborts_read(numbers: sl.Topic) -> None:
    def stop(_read: int, _total: int) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        numbers.scan().to_pyarrow(progress=stop)


@pytest.fixture
def bar(monkeypatch: pytest.MonkeyPatch) -> io.StringIO:
    """Capture the text of a progress bar in a terminal."""
    shown = io.StringIO()
    automatic = ModuleType("tqdm.auto")
    automatic.tqdm = lambda **options: tqdm.tqdm(file=shown, mininterval=0, **options)  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "tqdm.auto", automatic)
    return shown


def test_progress_bar_reaches_100_percent(numbers: sl.Topic, bar: io.StringIO) -> None:
    assert numbers.scan(batch_rows=25).to_polars(progress=True).height == 100
    shown = bar.getvalue().split("\r")
    assert "progress:   0%" in shown[1]
    assert "progress: 100%" in shown[-1]
    assert "100/100" in shown[-1]


def test_progress_bar_requires_tqdm(numbers: sl.Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "tqdm.auto", None)
    with pytest.raises(
        ImportError, match=r"progress=True \(but not a progress callback\) needs tqdm: pip install tqdm"
    ):
        numbers.scan().to_pyarrow(progress=True)


@pytest.mark.parametrize("is_terminal", [True, False])
def test_long_reads_show_a_status_line_in_terminals(
    cluster: sl.Cluster,
    numbers: sl.Topic,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    is_terminal: bool,
) -> None:
    monkeypatch.delitem(sys.modules, "ipykernel", raising=False)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    monkeypatch.setattr("strandline._base.progress._QUIET", 0)
    reads: list[Callable[[], object]] = [
        numbers.to_pyarrow,
        numbers.scan().to_polars,
        lambda: numbers.latest(errors="null"),
        lambda: numbers.write_parquet(tmp_path / "numbers.parquet"),
        lambda: cluster.sql("SELECT count(*) FROM progress"),
    ]
    for read in reads:
        read()
        output = capsys.readouterr()
        assert not output.out
        assert ("of 100 offsets" in output.err) == is_terminal

    numbers.to_pyarrow(progress=False)
    assert not capsys.readouterr().err
