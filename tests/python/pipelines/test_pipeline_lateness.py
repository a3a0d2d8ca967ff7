"""Without `lateness`, a windowed pipeline counts every row or raises. Changing `lateness` needs no reset."""

import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from support.pipelines import TIMES, copy, send, written

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

SESSIONS = sl.sessions("1s", by="partition")


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        cluster.create_topic("in")
        yield cluster


def pipeline(cluster: sl.Cluster, query: Any = copy, **options: Any) -> sl.Pipeline:
    defaults: dict[str, Any] = {"inputs": {"events": sl.rows("in", time="ts", schema=TIMES)}, "window": "1s"}
    return cluster.pipeline("p", query, output="out", idle=None, **defaults | options)


def run(cluster: sl.Cluster, **options: Any) -> list[int]:
    pipeline(cluster, **options).run(until="latest")
    return written(cluster)


def rejected_offsets(cluster: sl.Cluster) -> list[int]:
    return written(cluster, "p-rejected", "offset")


@pytest.mark.parametrize("window", ["1s", SESSIONS], ids=["tumbling", "sessions"])
def test_a_bounded_run_counts_rows_in_any_order(cluster: sl.Cluster, window: Any) -> None:
    times = random.Random(0).sample(range(100_000), 60)
    send(cluster, times)
    job = pipeline(cluster, window=window, batch_rows=7)

    assert job.preview(frame="pyarrow").num_rows == 60
    assert job.run(until="latest").waiting > 0
    assert job.run(until="end").rejected == 0
    assert written(cluster) == sorted(times)


@pytest.mark.parametrize("window", ["1s", "1mo"])
def test_a_large_backfill_is_split_into_calls(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch, window: str
) -> None:
    monkeypatch.setattr("strandline.pipeline._windows.MAX_COPIES", 1)
    times = [day * 86_400_000 for day in random.Random(0).sample(range(0, 3000, 50), 30)]
    send(cluster, times)
    call_sizes = []

    def note_size(events: pa.Table) -> pa.Table:
        call_sizes.append(events.num_rows)
        return events.select(["ts"])

    pipeline(cluster, note_size, window=window, batch_rows=10).run(until="end", check=False)

    assert max(call_sizes) == 10
    assert written(cluster) == sorted(times)


def test_a_row_from_the_future_is_counted_but_closes_no_window(cluster: sl.Cluster) -> None:
    year_9000 = 221_845_392_000_000
    send(cluster, [year_9000, 100])
    assert run(cluster) == []

    send(cluster, [200])
    pipeline(cluster).run(until="end")
    assert written(cluster) == [100, 200, year_9000]


def test_a_row_for_a_closed_window_raises_before_any_commit(cluster: sl.Cluster) -> None:
    send(cluster, [100, 1100])
    assert run(cluster) == [100]
    send(cluster, [2100, 3100, 200])

    with pytest.raises(sl.PipelineError, match=r"offset 4 of in-0, because it is late .* reset\(clear.* lateness="):
        run(cluster, batch_rows=1)
    assert written(cluster) == [100]
    assert pipeline(cluster).status().lag == 3

    assert run(cluster, lateness="0s") == [100, 1100, 2100]
    assert rejected_offsets(cluster) == [4]

    pipeline(cluster).reset(clear=True)
    assert run(cluster) == [100, 200, 1100, 2100]


def test_a_row_for_the_margin_of_a_closed_window_raises(cluster: sl.Cluster) -> None:
    inputs = {"events": sl.rows("in", time="ts", schema=TIMES, after="1s")}
    send(cluster, [100, 2100])
    run(cluster, inputs=inputs)
    send(cluster, [1500])

    with pytest.raises(sl.PipelineError, match="late"):
        run(cluster, inputs=inputs)


def test_a_row_without_a_time_raises_unless_the_input_rejects_it(cluster: sl.Cluster) -> None:
    send(cluster, [100, None, 1100])
    with pytest.raises(sl.PipelineError, match=r'offset 1 of in-0, because it has no event time .* errors="reject"'):
        run(cluster)

    inputs = {"events": sl.rows("in", time="ts", schema=TIMES, errors="reject")}
    assert run(cluster, inputs=inputs, batch_rows=1) == [100]
    assert rejected_offsets(cluster) == [1]


def test_the_memory_error_advises_a_lateness_that_works(cluster: sl.Cluster) -> None:
    send(cluster, [0, 1000])
    run(cluster)
    send(cluster, range(2000, 202_000, 100))
    options: dict[str, Any] = {"batch_rows": 200, "memory": 100_000}

    with pytest.raises(sl.PipelineError, match=r"memory limit .* set lateness="):
        run(cluster, **options)
    assert len(run(cluster, lateness="0s", **options)) == 1992


def test_a_continuous_run_requires_lateness(cluster: sl.Cluster, tmp_path: Path) -> None:
    job = pipeline(cluster)
    for begin in (job.run, job.start):
        with pytest.raises(sl.PipelineError, match="has a window but no lateness"):
            begin()

    file = tmp_path / "windows.py"
    file.write_text(
        f"import strandline as sl\nclient = sl.connect({cluster.bootstrap_servers!r})\n"
        "job = client.pipeline('p', 'FROM events', inputs={'events': 'in'}, window='1s', output='out')\n"
    )
    command = [sys.executable, "-m", "strandline", "run", str(file), "--keep-going"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert result.returncode == 1
    assert "has a window but no lateness" in result.stderr
    assert cluster.topics() == ["in"]


def test_a_higher_lateness_does_not_reopen_windows(cluster: sl.Cluster) -> None:
    send(cluster, [100, 5100])
    assert run(cluster, lateness="0s") == [100]

    send(cluster, [4900, 7100, 5200])
    pipeline(cluster, lateness="1m").run(until="end")

    assert written(cluster) == [100, 5100, 5200, 7100]
    assert rejected_offsets(cluster) == [2]


@pytest.mark.parametrize("window", ["1s", sl.sessions("300ms", by="partition")], ids=["tumbling", "sessions"])
@pytest.mark.parametrize("seed", range(2))
def test_each_row_is_written_or_rejected_once_while_lateness_changes(seed: int, window: Any) -> None:
    rng = random.Random(seed)
    with sl.Cluster() as cluster:
        cluster.create_topic("in", num_partitions=2)
        for partition in range(2):
            send(cluster, [partition, 2000 + partition], partition)
        run(cluster, window=window)
        sent = [0, 1, 2000, 2001]

        for step in range(1, 9):
            # Partition 1 lags, so partition 0 keeps rows that were checked with earlier limits.
            for partition, speed in enumerate((3000, 1000)):
                times = [2000 + step * speed + rng.randrange(3000) for _ in range(6)]
                send(cluster, times, partition)
                sent += times
            options = {"window": window, "batch_rows": rng.choice([5, 1000])}
            try:
                run(cluster, lateness=rng.choice([None, "0s", "1s", "4s"]), **options)
            except sl.PipelineError as error:
                if "an earlier run has closed" not in str(error):
                    raise
                run(cluster, lateness="0s", **options)
        pipeline(cluster, window=window).run(until="end")

        rejected = [row["ts"] for row in written(cluster, "p-rejected", "row")]
        assert rejected
        assert sorted(written(cluster) + rejected) == sorted(sent)
