"""Each view test gets its own cluster, because the queries use fixed topic names."""

from collections.abc import Iterator

import pytest

import strandline as sl
from strandline.scan import _row_store
from strandline.view import _streamed_rows, _table_rows


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


@pytest.fixture(params=["table", "streamed"])
def each_storage(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test twice. The second run treats all rows as large, and fills and compacts chunks after a few rows."""
    if request.param == "streamed":
        monkeypatch.setattr(_table_rows, "_LARGE_ROW_BYTES", 0)
        monkeypatch.setattr(_table_rows, "_MAX_LARGE_BYTES", 0)
        monkeypatch.setattr(_streamed_rows, "_TOLERATED_BYTES", 0)
        monkeypatch.setattr(_row_store, "_CHUNK_BYTES", 200)
