"""A view reads a backlog of large records in batches of bounded size."""

import pyarrow as pa
import pytest

import strandline as sl
from strandline.view._storage import InputRows

RECORD_BYTES = 1_000_000
BACKLOG = 42


@pytest.mark.parametrize(
    ("total", "expected", "max_bytes"),
    [("sum(strlen(image))", BACKLOG * RECORD_BYTES, 4 << 20), ("sum(n)", BACKLOG, 10_000)],
    ids=["large-column", "small-column"],
)
def test_large_records_are_stored_in_bounded_batches(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch, total: str, expected: int, max_bytes: int
) -> None:
    sizes = []
    append = InputRows.append

    def measured(self: InputRows, rows: pa.Table) -> None:
        sizes.append(rows.nbytes)
        append(self, rows)

    monkeypatch.setattr(InputRows, "append", measured)
    with cluster.producer(compression_type="lz4") as producer:
        for _ in range(BACKLOG):
            producer.send("images", {"n": 1, "image": "x" * RECORD_BYTES})

    cluster.view("totals", f"SELECT n, {total}::BIGINT AS total FROM images GROUP BY n", key="n").run(until="latest")

    assert cluster.sql("SELECT total FROM views.totals").fetchall() == [(expected,)]
    assert max(sizes) <= max_bytes
