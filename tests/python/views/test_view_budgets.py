"""A view's memory and temporary files stay bounded when its records are large."""

import errno
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NoReturn

import pytest

import strandline as sl
from strandline.view import _table_rows
from strandline.view._chunk_file import ChunkFile
from strandline.view._streamed_rows import StreamedRows
from support.views import Stepped, put, rows, stepped

RECORD_BYTES = 1_000_000
BUDGET = 32 << 20
# The fewest records that a view does not store in a DuckDB table.
BEYOND_BUDGET = BUDGET // RECORD_BYTES + 1
TOTALS = "SELECT key::INTEGER % 2 AS camera, sum(octet_length(value))::BIGINT AS total FROM {} GROUP BY ALL"

# Runs a view over each topic, and prints the peak memory of the process after each.
PEAK_MEMORY = """
import sys, strandline as sl

with sl.connect(sys.argv[1]) as client:
    for topic in ("few", "many"):
        with client.view(f"{topic}_totals", sys.argv[2].format(topic), key="camera").start() as run:
            run.catch_up()
            with client.producer() as producer:
                producer.send(topic, b"\\xff" * 1_000_000, key="999")
            run.catch_up()
        print(int(open("/proc/self/status").read().partition("VmHWM:")[2].split()[0]) << 10)
"""


def send_images(cluster: sl.Cluster, keys: Iterable[int], topic: str = "images", size: int = RECORD_BYTES) -> None:
    with cluster.producer(compression_type="zstd") as producer:
        for key in keys:
            producer.send(topic, b"\xff" * size, key=str(key))


def storage_of(view: Stepped) -> Any:
    [query_input] = view.steps._query.inputs.values()
    return query_input.rows


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.parametrize(
    "source",
    ["{} WHERE value <> ''", "(SELECT key FROM latest.labels) JOIN latest.{} USING (key)"],
    ids=["filter", "join"],
)
def test_peak_memory_does_not_grow_with_the_backlog(cluster: sl.Cluster, source: str) -> None:
    backlog = 12 * BEYOND_BUDGET
    put(cluster, "labels", dict.fromkeys(range(1000), "cat"))
    send_images(cluster, range(2 * BEYOND_BUDGET), "few")
    send_images(cluster, range(backlog), "many")

    command = [sys.executable, "-c", PEAK_MEMORY, cluster.bootstrap_servers, TOTALS.format(source)]
    printed = subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=120).stdout
    small_peak, large_peak = map(int, printed.split())

    half = backlog // 2 * RECORD_BYTES
    assert rows(cluster, "FROM views.many_totals") == [(0, half), (1, half + RECORD_BYTES)]
    assert large_peak - small_peak < 3 * BUDGET


def test_an_unused_large_column_is_not_stored(cluster: sl.Cluster) -> None:
    send_images(cluster, range(BEYOND_BUDGET))

    with stepped(cluster.view("v", "SELECT key, count(*) FROM images GROUP BY ALL", key="key")) as view:
        view.checked_step()
        assert not isinstance(storage_of(view), StreamedRows)


@pytest.mark.parametrize("table", ["images", "latest.images"])
def test_records_can_become_large_while_the_view_runs(cluster: sl.Cluster, table: str) -> None:
    send_images(cluster, range(100), size=1)

    with stepped(cluster.view("v", TOTALS.format(table), key="camera")) as view:
        view.step()
        send_images(cluster, range(BEYOND_BUDGET))
        view.checked_step()
        assert isinstance(storage_of(view), StreamedRows)

        send_images(cluster, [3])
        view.checked_step()
        assert view.status.incremental_refreshes == 1


def test_an_old_duckdb_keeps_large_rows_in_a_table_and_warns(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(_table_rows, "CAN_STREAM", False)
    send_images(cluster, range(BEYOND_BUDGET + 4))

    with stepped(cluster.view("v", TOTALS.format("images"), key="camera")) as view:
        view.checked_step()
        assert not isinstance(storage_of(view), StreamedRows)

    assert caplog.text.count("upgrade to DuckDB 2.0") == 1


def test_replaced_large_rows_do_not_fill_the_disk(cluster: sl.Cluster) -> None:
    send_images(cluster, range(100, 1100), size=1)

    with stepped(cluster.view("v", TOTALS.format("latest.images"), key="camera")) as view:
        for _ in range(20):
            send_images(cluster, range(10))
            view.step()
        view.checked_step()
        files = list(view.steps._query.database._chunk_files)
        assert 0 < sum(file._end for file in files) < 3 * BUDGET

    assert all(file._file.closed for file in files)


@pytest.mark.parametrize("error", [KeyboardInterrupt(), OSError(errno.EIO, "Input/output error")], ids=repr)
def test_an_exception_during_a_stream_keeps_its_type(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch, error: BaseException
) -> None:
    def failing(*_arguments: object) -> NoReturn:
        raise error

    send_images(cluster, range(BEYOND_BUDGET))
    monkeypatch.setattr(ChunkFile, "read", failing)

    with pytest.raises(type(error)):
        cluster.view("v", TOTALS.format("images"), key="camera").run(until="latest")


@pytest.mark.skipif(sys.platform != "linux", reason="writes to /dev/full")
def test_a_full_temporary_directory_is_explained(cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    send_images(cluster, range(BEYOND_BUDGET))
    monkeypatch.setattr(tempfile, "TemporaryFile", lambda **_options: Path("/dev/full").open("wb", buffering=0))  # noqa: SIM115

    with pytest.raises(OSError, match=r"cannot store its input rows in .*No space left on device.* set TMPDIR"):
        cluster.view("v", TOTALS.format("images"), key="camera").run(until="latest")
