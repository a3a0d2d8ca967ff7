"""Renders a view's result for notebooks. Rows are read on demand, so a view that nobody displays pays nothing."""

from __future__ import annotations

import html
import math
from typing import TYPE_CHECKING, NamedTuple

import duckdb
import pyarrow as pa

from strandline import errors
from strandline._base.arrow import as_table
from strandline._base.clock import monotonic
from strandline._jobs.display import SHOWN_ROWS, html_table
from strandline._sql import job_tables, view_tables
from strandline._sql.storage_types import carried

if TYPE_CHECKING:
    from strandline._base.clients import Connected
    from strandline._sql.view_tables import ViewState

# For a result with more rows than this, a display spends at most a tenth of its time reading.
_LARGE_RESULT = 10_000
_REST_FACTOR = 9


class _ResultVersion(NamedTuple):
    topic_id: str
    ends: dict[str, int]


class _ShownRows(NamedTuple):
    rows: pa.Table
    total_count: int


class ResultDisplay:
    """The first rows of a result and its row count, as HTML."""

    def __init__(self, client: Connected, name: str) -> None:
        """Create a display without reading anything."""
        self._client = client
        self._name = name
        self._shown_version: _ResultVersion | None = None
        self._page = ""
        self._next_read_at = -math.inf

    def html(self, checkpoint: ViewState, *, is_final: bool) -> str:
        """Render the result as of a checkpoint. A large result may lag behind until the checkpoint `is_final`."""
        started_at = monotonic()
        version = _ResultVersion(checkpoint["id"], checkpoint["ends"])
        if version == self._shown_version or (started_at < self._next_read_at and not is_final):
            return self._page

        try:
            rows, count = self._read(checkpoint)
        except (errors.KafkaError, errors.JobError, errors.ClosedError) as error:
            return f"{self._page}<p>Could not read the latest result: {html.escape(str(error))}</p>"

        total = "1 row" if count == 1 else f"{count:,} rows"
        caption = total if count == rows.num_rows else f"First {rows.num_rows} of {total}"
        self._page = f"{html_table(_with_readable_floats(rows))}<p>{caption}</p>"
        self._shown_version = version

        # Throttle rereads of a large result in proportion to the time that this one took.
        if count > _LARGE_RESULT:
            self._next_read_at = monotonic() + _REST_FACTOR * (monotonic() - started_at)
        return self._page

    def _read(self, checkpoint: ViewState) -> _ShownRows:
        table = view_tables.table_of(self._name, checkpoint, ())
        assert table is not None
        location = job_tables.locate(self._client, ("views", self._name), table)

        with duckdb.connect(config={"threads": 1}) as connection:
            connection.execute("SET TimeZone = 'UTC'")
            relation = job_tables.relation(connection, self._client, location, None)
            return _ShownRows(as_table(carried(relation.limit(SHOWN_ROWS))), len(relation))


def _with_readable_floats(rows: pa.Table) -> pa.Table:
    for position, field in enumerate(rows.schema):
        if pa.types.is_floating(field.type):
            texts = [None if value is None else _readable(value) for value in rows[position].to_pylist()]
            rows = rows.set_column(position, field.name, pa.array(texts, pa.string()))
    return rows


def _readable(value: float) -> str:
    """Round to six significant digits, but keep two decimals so that amounts of money stay exact."""
    return repr(round(value, 2) if 1e4 <= abs(value) < 1e16 else float(f"{value:.6g}"))
