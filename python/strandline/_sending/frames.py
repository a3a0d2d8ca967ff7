"""Converts pandas and polars DataFrames, and lists of dicts, to Arrow data for `Producer.send_table`.

The libraries' own Arrow export adds pandas row numbers, writes periods as integers and objects as memory addresses, and
rejects some types. This module either preserves each column's values or raises an error that names the column.
"""

from __future__ import annotations

import datetime as dt
import json
import math
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from decimal import Decimal
from itertools import chain
from typing import TYPE_CHECKING, Any

from strandline._base.optional import imported, needs
from strandline._sending.arrays import as_vectors
from strandline._sending.declared import suggestion
from strandline._sending.duck import wrong_exports
from strandline._sending.keys import check_key, check_key_cells, check_widened_keys, warn_of_whole_floats
from strandline._sending.names import check_names, warn_of_range_index, with_text_names
from strandline._sending.objects import (
    NUMBERS,
    Absent,
    Typed,
    any_size,
    groups_of,
    has_foreign_nulls,
    has_foreign_parts,
    has_inexact_integers,
    has_inner_nanos,
    has_one_type,
    in_one_unit,
    single,
    with_more_digits,
)
from strandline._sending.timestamps import check_iso_strings
from strandline._strandline import _json_texts
from strandline.scan import Scan, _query_results as query_results, _reading as reading

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

# The field metadata key that records what a column was converted from. Read by `src/formats/codecs/given.rs`.
_CELLS = "strandline.cells"
OBJECT_METADATA = {_CELLS: "objects"}
_MAY_BE_TEXT = "objects or text"
_RECORD_PARTS = ("partition", "offset", "timestamp", "key", "headers")
_DICT_METADATA = {"strandline.dicts": ""}


@dataclass
class _Columns:
    """The role of each column (see `exported`), and metadata collected while converting the columns."""

    record_part_columns: list[str]
    timestamp: str | None
    keys: list[str]
    is_json: bool
    value_format: str | None
    allow_nan: bool
    headers: str | None
    is_for_query: bool
    json_columns: list[str] = field(default_factory=list)
    cell_notes: dict[str, str] = field(default_factory=dict)

    def is_field(self, name: str) -> bool:
        """Return whether a column is only a field of the value."""
        return name not in (*self.record_part_columns, self.timestamp, *self.keys)

    def table(self, columns: Sequence[Any], names: Sequence[str], of_dicts: bool = False) -> pyarrow.Table:
        """Build a table from these columns. `of_dicts` means that the rows were passed as dicts."""
        import pyarrow as pa

        origin = _DICT_METADATA if of_dicts else {}
        notes = [{_CELLS: self.cell_notes[name]} | origin if name in self.cell_notes else None for name in names]
        fields = [
            pa.field(name, column.type, metadata=note) for name, column, note in zip(names, columns, notes, strict=True)
        ]
        return pa.Table.from_arrays(columns, schema=pa.schema(fields))

    def of_objects(self, cells: list[Any], name: str, of_pandas: bool) -> pyarrow.Array:
        """Convert a column of Python objects."""
        column = self._convert_cells(cells, name, of_pandas)
        if name in self.keys:
            check_widened_keys(cells, column, name)
        return column

    def _convert_cells(self, cells: list[Any], name: str, of_pandas: bool) -> pyarrow.Array:
        """Convert a column of Python objects to Arrow, according to its role in the record and the value format."""
        import pyarrow as pa

        if name == self.headers:
            return _headers(cells, name)
        if name in (*self.record_part_columns, self.timestamp):
            return _convert_record_part(
                cells, name, of_pandas, is_key=name in self.keys, is_timestamp=name == self.timestamp
            )

        if of_pandas and self.is_json and self.is_field(name):
            cells = with_text_names(cells)

        # A column that is not a value field, or that a query reads, needs one Arrow type for all of its cells.
        needs_single_type = not self.is_field(name) or self.is_for_query
        if (
            needs_single_type
            and self.is_field(name)
            and self.value_format == "avro"
            and groups_of(cells) == {Decimal, int}
        ):
            # In pandas, the sum of no decimals is the integer 0.
            self.cell_notes[name] = _MAY_BE_TEXT
            return Typed(is_json=False, nan_is_null=of_pandas).column(cells)
        if needs_single_type and self.is_field(name) and self.value_format is not None:
            # A struct would merge the keys of different dicts, so each dict would be written with the others' keys.
            has_same_fields = has_one_type(cells, merges_numbers=True, merges_names=False)
            needs_single_type = has_same_fields or not has_one_type(cells, merges_numbers=True)
            needs_single_type = needs_single_type and (self.is_json or not _has_mixed_precision(cells))

        if needs_single_type:
            # pyarrow ignores NumPy masks.
            cells = [cell.tolist() if type(cell).__name__ == "MaskedArray" else cell for cell in cells]
            if (column := self._as_one_array(cells, name, of_pandas)) is not None:
                return column
            if not self.is_json and self.is_field(name):
                problem = f"column {name!r} contains objects of mixed types, so they are written as JSON strings"
                warnings.warn(f"{problem}: convert it to an Arrow type", stacklevel=1)
        elif self.value_format != "json":
            return self._with_cell_types(cells, name, of_pandas)
        return pa.array(self.texts(cells, name), pa.large_string())

    def _as_one_array(self, cells: list[Any], name: str, of_pandas: bool) -> pyarrow.Array | None:
        """Convert the cells to a single Arrow type, or return `None` if they have none."""
        import pyarrow as pa

        if not self._is_one_array(cells, name in self.keys, of_pandas):
            return None

        with suppress(pa.ArrowException, TypeError, ValueError, OverflowError):
            column = single(cells, nan_is_null=True)
            if not self.is_json and column.type.num_fields:
                self.cell_notes.setdefault(name, "objects")
            return _with_wider_decimals(column) if self.is_for_query and not self.is_json else column
        return None

    def _with_cell_types(self, cells: list[Any], name: str, of_pandas: bool) -> pyarrow.Array:
        """Convert a field for a writer with a schema, preserving each cell's own type."""
        import pyarrow as pa

        if name not in self.cell_notes and (vectors := as_vectors(cells)) is not None:
            self.cell_notes[name] = "objects"
            return vectors
        if any(issubclass(kind, pa.Scalar) for kind in set(map(type, cells))):
            cells = [cell.as_py() if isinstance(cell, pa.Scalar) else cell for cell in cells]

        try:
            # At this point, only special polars columns already have a note.
            is_mixed = not self.is_json and (
                name in self.cell_notes or not has_one_type(cells, merges_numbers=True, wider=any_size)
            )
            column = Typed(self.is_json, of_pandas).column(cells, is_mixed or has_inexact_integers(cells))
        except (pa.ArrowException, TypeError, ValueError) as error:
            if not (isinstance(error, UnicodeEncodeError) and groups_of(cells) <= {dict, list}):
                raise ValueError(f"column {name!r}: {error}") from error
            problem = f"column {name!r} is sent as JSON, because UTF-8 cannot encode {error.object[error.start]!r}"
            warnings.warn(f"{problem}: remove this lone surrogate to keep the column's type", stacklevel=6)
            return pa.array(self.texts(cells, name), pa.large_string())

        has_foreign_values = has_foreign_nulls(cells) or has_foreign_parts(cells)
        self.cell_notes.setdefault(name, _MAY_BE_TEXT if has_foreign_values else "objects")
        return column

    def _is_one_array(self, cells: list[Any], is_key: bool, of_pandas: bool) -> bool:
        """Return whether the cells of a key column or query column are converted to a single Arrow type.

        A key's bytes, and therefore its partition, depend on the result, so the result for keys must never change.
        """
        nested = (cell for cell in cells if isinstance(cell, Mapping | list | tuple | set))
        if self.is_json and any(not of_pandas or has_inner_nanos(cell) for cell in nested):
            return False
        if not is_key:
            return has_one_type(cells, not self.is_json)

        def wider(group: object) -> object:
            if isinstance(group, tuple) and not self.is_json:
                return group[:2]
            return float if group in NUMBERS - {int} else group

        merges = not self.is_json or any(isinstance(cell, float) and not math.isfinite(cell) for cell in cells)
        return has_one_type(cells, merges and not of_pandas, wider=wider) and not has_foreign_nulls(cells)

    def texts(self, cells: list[Any], name: str) -> list[str | None]:
        """Serialize objects as JSON. For Avro and Protobuf, strings are returned unquoted."""
        try:
            texts = _json_texts(cells, "key" if name in self.keys else "value", self.allow_nan and self.is_field(name))
        except (TypeError, ValueError) as error:
            raise ValueError(f"column {name!r}: {error}") from error

        if self.is_json or name in self.keys:
            self.json_columns.append(name)
            return texts
        return [json.loads(text) if text is not None and text.startswith('"') else text for text in texts]


def checked(data: object) -> object:
    """Give a scan column types that cover all its values, as for a query. Return other tables unchanged."""
    return reading.Exported(reading.for_queries(data._native), views=True) if isinstance(data, Scan) else data


def record_columns(data: object) -> tuple[list[str], str | None]:
    """Return the record columns of a scan or query, and its undecoded value if that is the only other column."""
    contents = query_results.contents_of(data)
    if isinstance(data, Scan | reading.Exported):
        contents = dict((data._native if isinstance(data, Scan) else data.scan).columns)
    names = [name for name in contents if name.removeprefix("record:") == contents[name] in _RECORD_PARTS]
    others = [name for name in contents if name not in names]
    if not others:
        return [], None
    return names, others[0] if names and [contents[name] for name in others] == ["value"] else None


def exported(
    data: object,
    whole: list[str],
    timestamp: str | None,
    keys: list[str],
    values: list[str],
    is_json: bool,
    value_format: str | None = None,
    allow_nan: bool = False,
    headers: str | None = None,
    is_for_query: bool = False,
) -> tuple[object, list[str]]:
    """Return an object that exports Arrow data, and the names of its columns that contain JSON strings.

    Parameters
    ----------
    data : object
        The table that the user passed.
    whole : list of str
        The columns whose cells are keys, values, partitions or headers, rather than fields of a JSON object.
    timestamp : str, optional
        The column of timestamps.
    keys, values : list of str
        The columns selected for the key and for the value.
    is_json : bool
        Whether the value is JSON, rather than Avro or Protobuf.
    value_format : str, optional
        The serialization format, if the table is being sent.
    allow_nan : bool
        Whether NaN and infinity are allowed in JSON.
    headers : str, optional
        The column of headers.
    is_for_query : bool
        Whether to give each object column a single type, unless that would change the keys of the dicts being sent.
    """
    columns = _Columns(whole, timestamp, keys, is_json, value_format, allow_nan, headers, is_for_query)
    table: object
    if isinstance(data, list | tuple) and all(isinstance(row, Mapping) for row in data):
        table = _of_rows(data, columns, values)
        for name in keys:
            check_key_cells([row.get(name) for row in data], name)
    else:
        table = _convert_frame(data, columns)

    if timestamp is not None and value_format is not None and not is_for_query:
        check_iso_strings(table, timestamp)
    if not values:
        warn_of_range_index(table)
    check_names(table, {*keys, *values} if values else None)
    return table, columns.json_columns


def written(value: object) -> str:
    """Serialize a value as JSON, the same way that `Producer.send` serializes a key.

    Raises
    ------
    TypeError
        If the value is not JSON-serializable.
    """
    return _json_texts([value], "key", allow_nan=False)[0] or "null"


def _of_rows(rows: Sequence[Mapping[Any, object]], columns: _Columns, values: list[str]) -> pyarrow.Table:
    """Convert dicts, whose fields may differ, to a table."""
    pa = needs("pyarrow", "send_table of a list")
    if not rows:
        names = [*columns.record_part_columns, *filter(None, [columns.timestamp]), *columns.keys, *values, "value"]
        return pa.table({name: pa.nulls(0) for name in names})

    arrays = {}
    for key in dict.fromkeys(chain.from_iterable(rows)):
        name = key if isinstance(key, str) else written(key).strip('"')
        if name in arrays:
            raise ValueError(f"two fields are named {name!r} as text: rename one of them")
        # With a schema, a missing field differs from a null one.
        absent = Absent() if not columns.is_json and columns.is_field(name) else None
        try:
            arrays[name] = columns.of_objects([row.get(key, absent) for row in rows], name, of_pandas=False)
        except ValueError as error:
            if columns.value_format not in (None, "json") and columns.is_field(name) and type(error) is ValueError:
                advice = suggestion(_sample_fields(rows, columns))
                error.args = (f"{error}. Or declare the types explicitly: {advice}",)
            raise

    if not arrays:
        # Preserve the row count even though the table has no columns.
        return pa.table({"row": pa.nulls(len(rows))}).select([])
    return columns.table([*arrays.values()], [*arrays], of_dicts=True)


def _sample_fields(rows: Sequence[Mapping[Any, object]], columns: _Columns) -> dict[Any, object]:
    """Return the last non-null cell of each value field."""
    sample = {}
    for row in rows:
        for name, cell in row.items():
            if cell is not None and columns.is_field(name):
                sample[name] = cell
    return sample


def _has_mixed_precision(cells: list[Any]) -> bool:
    """Return whether cells of one kind contain floats or times whose precision a single array would not preserve."""
    if has_one_type(cells, merges_numbers=True):
        return bool(groups_of(cells) & {dict, list}) and any(map(has_inner_nanos, cells))
    return has_one_type(cells, merges_numbers=True, wider=any_size)


def _with_wider_decimals(column: pyarrow.Array) -> pyarrow.Array:
    """Apply `with_more_digits` at any depth."""
    import pyarrow as pa

    from strandline.scan._arrays import replaced

    return replaced(pa.table({"": column}), pa.types.is_decimal128, with_more_digits)[0].combine_chunks()


def _convert_record_part(
    cells: list[Any], name: str, of_pandas: bool, is_key: bool, is_timestamp: bool
) -> pyarrow.Array:
    """Convert cells that each form an entire key, value, timestamp or partition."""
    import pyarrow as pa

    cells = in_one_unit(cells)
    groups = groups_of(cells)
    # pyarrow converts datetimes that follow a date to dates, and integers among floats to floats, which changes key
    # bytes.
    mixes_key_numbers = is_key and not of_pandas and groups == {int, float} and all(cell == cell for cell in cells)
    mixes_dates = dt.date in groups and len(groups) > 1
    if not mixes_dates and not mixes_key_numbers:
        with suppress(pa.ArrowException, TypeError, ValueError, OverflowError):
            nan_is_null = of_pandas or is_timestamp or not groups <= {int, float}
            return pa.array(cells, from_pandas=True) if is_key else single(cells, nan_is_null)

    if groups == {int}:
        # The integers overflowed int64, but may still fit in uint64.
        with suppress(pa.ArrowException, OverflowError):
            return pa.array(cells, pa.uint64(), from_pandas=True)
        raise ValueError(f"column {name!r} has integers that do not fit in 64 bits: convert them to text")

    kinds = ", ".join(sorted({type(cell).__name__ for cell in cells if cell is not None}))
    raise ValueError(f"column {name!r} has values of type {kinds}: convert them to text, bytes or numbers")


def _headers(cells: list[Any], name: str) -> pyarrow.Array:
    """Convert each row's headers, given as a dict, as pairs, or as the `key`/`value` dicts that a scan returns."""
    import pyarrow as pa

    def pairs(cell: Any) -> list[object] | None:
        if not groups_of([cell]) or isinstance(cell, float):
            return None
        if isinstance(cell, Mapping):
            return [*cell.items()]
        return [(header["key"], header["value"]) if isinstance(header, Mapping) else (*header,) for header in cell]

    try:
        return pa.array(map(pairs, cells), pa.map_(pa.string(), pa.binary()))
    except (pa.ArrowException, TypeError, KeyError) as error:
        raise ValueError(f"headers: column {name!r} must contain dicts or (str, bytes) pairs: {error}") from error


def _convert_frame(data: object, columns: _Columns) -> object:
    """Check a DataFrame's key columns, and convert the DataFrame if its own Arrow export is unsuitable."""
    pandas = imported("pandas")
    polars = imported("polars")
    keys = columns.keys

    if pandas is not None and isinstance(data, pandas.DataFrame):
        for position, name in enumerate(data.columns):
            if str(name) in keys:
                check_key(data.iloc[:, position], str(name))
        for position, name in enumerate(data.index.names):
            if str(name) in keys:
                check_key(data.index.get_level_values(position).to_series(), str(name))
        # A subclass may override the Arrow export.
        if type(data).__arrow_c_stream__ is pandas.DataFrame.__arrow_c_stream__:
            return _convert_pandas(data, columns)
    elif (pyarrow := imported("pyarrow")) is not None and isinstance(data, pyarrow.Table):
        for name, column in zip(data.column_names, data.columns, strict=True):
            if name in keys and column.null_count and pyarrow.types.is_floating(column.type):
                warn_of_whole_floats(column.drop_null()[:1000].to_pylist(), name)
    elif polars is not None and isinstance(data, polars.DataFrame):
        for name in {*keys} & {*data.columns}:
            if data[name].null_count() and data[name].dtype.is_float():
                warn_of_whole_floats(data[name].drop_nulls()[:1000].to_list(), name)
        return _convert_polars(data, columns)
    elif polars is not None and isinstance(data, polars.LazyFrame):
        return _stream_lazy_frame(data)
    elif (datasets := imported("pyarrow.dataset")) is not None and isinstance(data, datasets.Dataset):
        return _stream_dataset(data)
    elif (duckdb := imported("duckdb")) is not None and isinstance(data, duckdb.DuckDBPyRelation):
        for message in chain.from_iterable(map(wrong_exports, data.columns, data.types, strict=True)):
            warnings.warn(message, stacklevel=3)
    elif isinstance(data, dict):
        raise TypeError("data is dict: write [data] for one row, or pyarrow.table(data) for a dict of columns")
    return data


def _convert_pandas(frame: pandas.DataFrame, columns: _Columns) -> pyarrow.Table:
    """Convert a pandas DataFrame and its index. "Special" columns, which pyarrow mishandles, are converted apart."""
    import pyarrow as pa

    names = [str(name) for name in frame.columns]
    index_columns = _index_columns(frame, names)
    names += index_columns
    if len(set(names)) < len(names):
        duplicate = next(name for position, name in enumerate(names) if name in names[:position])
        raise ValueError(f"two columns are named {duplicate!r}: rename one of them")

    dtypes = enumerate(frame.dtypes)
    special = {position: frame.iloc[:, position] for position, dtype in dtypes if _is_special(dtype)}
    plain_positions = [position for position in range(frame.shape[1]) if position not in special]
    try:
        table = pa.Table.from_pandas(frame.iloc[:, plain_positions] if special else frame, preserve_index=False)
    except (pa.ArrowException, TypeError, ValueError) as error:
        reason = ". ".join(map(str, error.args))
        raise ValueError(f"{reason}: convert this column to text or numbers") from error

    arrays = dict(zip(plain_positions, table.columns, strict=True))
    for position, dtype in enumerate(frame.dtypes):
        # NumPy floats are the only dtypes for which NaN is the sole way to represent a missing value.
        has_nan = dtype in ("float32", "float64") and position in arrays and arrays[position].null_count
        if has_nan and columns.is_field(names[position]):
            columns.cell_notes[names[position]] = "nan"
            if columns.allow_nan:
                arrays[position] = arrays[position].fill_null(math.nan)

    special |= {frame.shape[1] + position: values for position, values in enumerate(index_columns.values())}
    arrays |= {position: _column(series, names[position], columns) for position, series in special.items()}
    return columns.table([arrays[position] for position in range(len(names))], names)


def _index_columns(frame: pandas.DataFrame, names: list[str]) -> dict[str, pandas.Series]:
    """Return the index levels as columns named as in `reset_index`, or nothing if the index is just row numbers."""
    import pandas as pd

    index = frame.index
    if index.nlevels == 1 and index.name is None and (pd.api.types.is_integer_dtype(index.dtype) or not len(index)):
        return {}

    levels = {}
    for level, level_name in enumerate(index.names):
        default_name = "index" if index.nlevels == 1 else f"level_{level}"
        name = default_name if level_name is None else str(level_name)
        values = index.get_level_values(level)
        if name in names:
            # It may be the same column, after `set_index(..., drop=False)`.
            if not pd.Index(frame.iloc[:, names.index(name)]).equals(values):
                raise ValueError(f"a column and the index are both named {name!r}: rename one of them")
            continue
        levels[name] = values.to_series(index=range(len(index)))
    return levels


def _is_special(dtype: Any) -> bool:
    """Return whether pyarrow converts this dtype incorrectly or not at all."""
    import numpy as np
    import pandas as pd

    if isinstance(dtype, pd.CategoricalDtype):
        return _is_special(dtype.categories.dtype)
    if isinstance(dtype, pd.PeriodDtype | pd.IntervalDtype | pd.SparseDtype):
        return True
    return isinstance(dtype, np.dtype) and (dtype.kind in "cO" or (dtype.kind == "f" and dtype.itemsize > 8))


def _column(series: pandas.Series, name: str, columns: _Columns) -> pyarrow.Array:
    """Convert a pandas column, including the dtypes that pyarrow converts incorrectly or not at all."""
    import pandas as pd
    import pyarrow as pa

    dtype: Any = series.dtype
    if not _is_special(dtype):
        return _plain(series)
    if isinstance(dtype, pd.CategoricalDtype):
        codes = series.cat.codes.to_numpy()
        return _column(pd.Series(dtype.categories), name, columns).take(pa.array(codes, mask=codes < 0))
    if isinstance(dtype, pd.SparseDtype):
        return _column(series.sparse.to_dense(), name, columns)

    missing = series.isna().to_numpy()
    if isinstance(dtype, pd.PeriodDtype):
        if name == columns.timestamp:
            return _plain(series.dt.to_timestamp())
        return pa.array(series.astype(str).to_numpy(object), pa.string(), mask=missing)
    if isinstance(dtype, pd.IntervalDtype):
        bounds = [pa.array(end, from_pandas=True) for end in (series.array.left, series.array.right)]
        closed = pa.array([dtype.closed] * len(series), pa.string())
        return pa.StructArray.from_arrays([*bounds, closed], ["left", "right", "closed"], mask=pa.array(missing))
    if dtype.kind == "c":
        raise ValueError(
            f"column {name!r} has complex numbers, which JSON does not support: send their real and imaginary parts"
        )
    if dtype.kind == "f":
        # This float type has no Arrow equivalent, so it is accepted only if float64 represents every value.
        double = series.astype("float64")
        if not ((double == series) | missing).all():
            raise ValueError(f"column {name!r} is {dtype}, and has a number that float64 would round: convert it first")
        return _plain(double)

    cells = [None if is_missing else cell for cell, is_missing in zip(series.tolist(), missing, strict=True)]
    return columns.of_objects(cells, name, of_pandas=True)


def _plain(series: pandas.Series) -> pyarrow.Array:
    import pyarrow as pa

    array = pa.array(series, from_pandas=True)
    return array.combine_chunks() if isinstance(array, pa.ChunkedArray) else array


def _stream_dataset(dataset: pyarrow.dataset.Dataset) -> pyarrow.RecordBatchReader:
    """Stream a dataset. With threads, readahead or pre-buffering, pyarrow loads whole files ahead of a slow reader."""
    import pyarrow as pa
    import pyarrow.dataset as ds

    def batches() -> Iterator[pyarrow.RecordBatch]:
        with ExitStack() as restore:
            if isinstance(getattr(dataset, "format", None), ds.ParquetFileFormat):
                # New options would lose the dataset's other settings, such as its decryption keys.
                options = dataset.format.default_fragment_scan_options
                restore.callback(setattr, options, "pre_buffer", options.pre_buffer)
                options.pre_buffer = False
            yield from dataset.to_batches(use_threads=False, batch_readahead=0, fragment_readahead=1)

    return pa.RecordBatchReader.from_batches(dataset.schema, batches())


def _stream_lazy_frame(query: polars.LazyFrame) -> pyarrow.RecordBatchReader:
    """Stream the result of a query, which starts when the first batch is requested."""
    import polars as pl

    # Earlier versions end the stream silently if the query fails.
    if tuple(map(int, pl.__version__.split(".")[:2])) < (1, 37):
        raise TypeError("streaming a LazyFrame needs polars 1.37: upgrade, or call collect() and send the result")

    pa = needs("pyarrow", "send_table of a LazyFrame")
    empty = pl.DataFrame(schema=query.collect_schema())
    check_names(empty, None)
    for name in _special_columns(empty.schema):
        problem = f"column {name!r} is {empty.schema[name]}, which cannot be streamed"
        raise TypeError(f"{problem}: cast it, or call collect() and send the result")

    def batches() -> Iterator[pyarrow.RecordBatch]:
        for frame in query.collect_batches():
            yield from frame.to_arrow().to_batches()

    return pa.RecordBatchReader.from_batches(empty.to_arrow().schema, batches())


def _special_columns(schema: polars.Schema) -> list[str]:
    """Return the columns whose polars types have no Arrow equivalent."""
    import polars as pl

    wide_integers = {getattr(pl, name) for name in ("Int128", "UInt128") if hasattr(pl, name)}

    def is_special(dtype: Any) -> bool:
        inner = [field.dtype for field in getattr(dtype, "fields", ())] + [getattr(dtype, "inner", None)]
        return (
            dtype == pl.Object
            or dtype in wide_integers
            or any(is_special(inner_type) for inner_type in inner if inner_type is not None)
        )

    return [name for name, dtype in schema.items() if is_special(dtype)]


def _convert_polars(frame: polars.DataFrame, columns: _Columns) -> object:
    """Convert the "special" polars columns, which cannot be sent as they are, to typed arrays or JSON strings."""
    import polars as pl

    special = _special_columns(frame.schema)
    for name in {*special} & {*columns.record_part_columns}:
        raise ValueError(
            f"column {name!r} is {frame[name].dtype}: convert it to text, bytes or numbers of up to 64 bits"
        )
    if not special:
        return frame

    if columns.value_format != "json" and not columns.is_for_query:
        columns.cell_notes |= dict.fromkeys(filter(columns.is_field, special), _MAY_BE_TEXT)
        # polars has no unions.
        arrays = [
            columns.of_objects(series.to_list(), series.name, of_pandas=False)
            if series.name in special
            else series.to_arrow()
            for series in frame
        ]
        return columns.table(arrays, frame.columns)

    texts = (pl.Series(name, columns.texts(frame[name].to_list(), name), pl.String) for name in special)
    return frame.with_columns(texts)
