"""The metrics of a cluster as a table: the result of `Cluster.metrics`.

>>> import strandline as sl
>>> with sl.Cluster() as cluster:
...     with cluster.producer() as producer:
...         for number in range(3):
...             _ = producer.send("numbers", value=str(number))
...     frame = cluster.metrics().to_polars()
>>> frame.filter(name="kafka_server_brokertopicmetrics_messagesin_total", topic="numbers")["value"].to_list()
[3.0]
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._optional import needs

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

    from strandline._strandline import NativeBatch

__all__ = ["Metrics"]


class Metrics:
    """The values of all metrics at one moment: a table with one row for each value of each broker.

    The columns are `name`, `value`, `broker` (its node id), `type` ("counter", "gauge", "summary" or "histogram"), and
    one for each label, such as `topic`, `partition` and `consumergroup`. A label is text, or null if the metric lacks
    it. Libraries with Arrow's PyCapsule interface accept the table directly: ``polars.DataFrame(metrics)``,
    ``pyarrow.table(metrics)``, ``duckdb.sql("select * from metrics")``. A method that needs a library raises
    `ImportError` if it is not installed.
    """

    __slots__ = ("_native",)

    def __init__(self, native: NativeBatch) -> None:
        """Wrap the result of `Cluster.metrics`."""
        self._native = native

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Return the table as an Arrow stream in a capsule."""
        return self._native.__arrow_c_stream__(requested_schema)

    def to_pyarrow(self) -> pyarrow.Table:
        """Return the table as a `pyarrow.Table`."""
        table: pyarrow.Table = needs("pyarrow", "Metrics.to_pyarrow").table(self)
        return table

    def to_pandas(self) -> pandas.DataFrame:
        """Return the table as a `pandas.DataFrame`."""
        needs("pandas", "Metrics.to_pandas")
        frame: pandas.DataFrame = needs("pyarrow", "Metrics.to_pandas").table(self).to_pandas()
        return frame

    def to_polars(self) -> polars.DataFrame:
        """Return the table as a `polars.DataFrame`."""
        frame: polars.DataFrame = needs("polars", "Metrics.to_polars").DataFrame(self)
        return frame

    def __len__(self) -> int:
        """Return the number of rows."""
        return len(self._native)

    def __repr__(self) -> str:
        """Show the number of values."""
        return f"<Metrics: {len(self):,} values>"
