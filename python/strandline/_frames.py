"""Frames of pandas and polars, and lists of dicts, as Arrow data, for `Producer.send_table`.

Their own export to Arrow adds the row numbers of pandas, writes a period as a number and an object as its address, and
refuses some types. Here each column keeps what it shows, or an error names it.
"""

from __future__ import annotations

import dataclasses
import datetime as dt
import enum
import json
import math
import numbers
import sys
import warnings
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import TYPE_CHECKING, Any
from uuid import UUID

from strandline._names import check_names
from strandline._optional import needs

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

_MISSING = ("NoneType", "NAType", "NaTType")


def exported(
    data: object, whole: list[str], timestamp: str | None, keys: list[str], values: list[str], is_json: bool
) -> tuple[object, list[str]]:
    """Return an object that exports Arrow data, and the names of its columns whose text is JSON.

    Parameters
    ----------
    data : object
        What the user passed.
    whole : list of str
        The columns whose cells are keys, values, partitions or headers, rather than fields of a JSON object.
    timestamp : str, optional
        The column of timestamps.
    keys, values : list of str
        The columns that are named for the key and for the value.
    is_json : bool
        Whether the value is JSON, rather than Avro or Protobuf.
    """
    table: Any
    if isinstance(data, list | tuple) and all(isinstance(row, Mapping) for row in data):
        named = [*whole, *filter(None, [timestamp])]
        table, json_columns = _of_rows(data, named, [*named, *keys, *values], is_json, [*keys, timestamp])
        for name in keys:
            _check_key_cells([row.get(name) for row in data], name)
    else:
        table, json_columns = _of_frame(data, whole, timestamp, keys, is_json)
    check_names(table, {*keys, *values} if values else None)
    if is_json:
        return table, json_columns
    for name in json_columns:
        if name not in keys:
            table = _without_quotes(table, name)
    return table, [name for name in json_columns if name in keys]


def _without_quotes(table: Any, name: str) -> object:
    """Replace the JSON strings in a column with their text: Avro and Protobuf write the cells as they are."""
    of_polars = hasattr(table, "with_columns")
    cells = table[name].to_list() if of_polars else table[name].to_pylist()
    texts = [json.loads(cell) if cell is not None and cell.startswith('"') else cell for cell in cells]
    if of_polars:
        return table.with_columns(sys.modules["polars"].Series(name, texts, table[name].dtype))
    return table.set_column(table.column_names.index(name), name, sys.modules["pyarrow"].array(texts, "string"))


def _of_rows(
    rows: Sequence[Mapping[Any, object]], whole: list[str], named: list[str], is_json: bool, no_nan: list[Any]
) -> tuple[pyarrow.Table, list[str]]:
    """Convert dicts, whose fields may differ, to a table. In the fields `no_nan`, NaN is a missing value."""
    pa = needs("pyarrow", "send_table of a list")
    if not rows:
        return pa.table({name: pa.nulls(0) for name in [*named, "value"]}), []
    columns, json_columns = {}, []
    for field in dict.fromkeys(field for row in rows for field in row):
        name, cells = _name(field), [_unwrapped(row.get(field), field in whole) for row in rows]
        if name in columns:
            raise ValueError(f"two fields are named {name!r} as text: rename one of them")
        kinds = {_group(type(cell)) for cell in cells if cell is not None}
        # pyarrow adds fields to nested dicts, and converts integers beside floats.
        is_exact = len(kinds) <= 1 and not any(issubclass(kind, Mapping | list | tuple | set) for kind in kinds)
        if is_json and name not in whole and _loses_time(cells):
            is_exact = False
        are_numbers = kinds <= {numbers.Integral, numbers.Real}
        # Only a column of floats can keep NaN and infinity.
        is_exact |= are_numbers and any(isinstance(cell, float) and not math.isfinite(cell) for cell in cells)
        if is_exact or (not is_json and (are_numbers or (len(kinds) == 1 and not _is_mixed_inside(cells, is_json)))):
            with suppress(pa.ArrowException, TypeError, ValueError, OverflowError):
                columns[name] = pa.array(cells, from_pandas=not are_numbers or name in no_nan)
                continue
        if name in whole:
            columns[name] = _whole_cells(cells, name)
            continue
        columns[name] = pa.array(_texts(cells, (cell is None for cell in cells), name), pa.string())
        json_columns.append(name)
    if not columns:
        # A table without columns keeps its number of rows.
        return pa.table({"row": pa.nulls(len(rows))}).select([]), []
    return pa.table(columns), json_columns


def _unwrapped(cell: Any, is_whole: bool) -> Any:
    """Convert what pyarrow would misread or refuse: a masked array of numpy, and a day of numpy as a timestamp."""
    kind = type(cell).__name__
    if is_whole and kind == "datetime64":
        return cell.astype("datetime64[ms]")
    return cell.tolist() if kind == "MaskedArray" else None if kind == "MaskedConstant" else cell


def _loses_time(cells: Iterable[object]) -> bool:
    """Return whether pyarrow would drop nanoseconds or a zone of these objects, or add a zone."""
    times = dt.datetime | dt.time | dt.timedelta
    have_zone = set()
    for cell in cells:
        if not isinstance(cell, times):
            # Cells of several kinds do not go through pyarrow.
            if isinstance(cell, str | int):
                return False
        elif type(cell).__name__ != "NaTType":
            has_zone = getattr(cell, "tzinfo", None) is not None
            have_zone.add(has_zone)
            nanos = getattr(cell, "nanosecond", 0) or getattr(cell, "nanoseconds", 0)
            if nanos or (has_zone and isinstance(cell, dt.time)):
                return True
    return len(have_zone) > 1


def _is_mixed_inside(cells: Iterable[object], is_json: bool) -> bool:
    """Return whether pyarrow would convert values within dicts and lists, to give each field one type."""
    fields: dict[object, list[object]] = {}
    for cell in cells:
        if isinstance(cell, Mapping):
            for name, part in cell.items():
                fields.setdefault(name, []).append(part)
        elif isinstance(cell, list | tuple):
            fields.setdefault(None, []).extend(cell)
    for parts in fields.values():
        kinds = {_group(kind) for kind in set(map(type, parts)) if kind.__name__ not in _MISSING}
        if any(issubclass(kind, Mapping | list | tuple) for kind in kinds):
            if _is_mixed_inside(parts, is_json):
                return True
        elif len(kinds - {numbers.Integral} if numbers.Real in kinds else kinds) > 1:
            # In pandas, NaN is a missing value of any type.
            present = (it for it in parts if not (isinstance(it, float) and math.isnan(it)))
            if len({_group(type(it)) for it in present if type(it).__name__ not in _MISSING}) > 1:
                return True
        elif is_json and _loses_time(parts):
            return True
    return False


def _whole_cells(cells: list[object], name: str) -> pyarrow.Array:
    """Convert cells of several kinds that are keys, values or headers by themselves."""
    import pyarrow as pa

    if all(isinstance(cell, Mapping | None) for cell in cells):
        with suppress(pa.ArrowException, TypeError):
            return pa.array(cells, pa.map_(pa.string(), pa.binary()))
    elif all(isinstance(cell, str | bytes | None) for cell in cells):
        return pa.array(cells, pa.binary())
    kinds = ", ".join(sorted({type(cell).__name__ for cell in cells if cell is not None}))
    raise ValueError(f"column {name!r} has values of type {kinds}: convert them to text, bytes or numbers")


def _check_key_cells(cells: list[object], name: str) -> None:
    """Refuse whole floats beside NaN, which `to_dict` of pandas makes of integers with a null."""
    floats = [cell for cell in cells if isinstance(cell, float)]
    present = [number for number in floats if not math.isnan(number)]
    if not present or any(number % 1 for number in present):
        return
    advice = "so pandas probably made floats of integers: convert them with int()"
    if len(present) < len(floats):
        raise ValueError(f"key: field {name!r} has whole floats and NaN, {advice}, and write None for NaN")
    warnings.warn(f"key: field {name!r} has whole floats, {advice}", stacklevel=4)


def _check_key(series: pandas.Series, name: str) -> None:
    """Refuse integers that pandas has converted to floats because one is missing: other clients send other bytes.

    After `dropna` or `fillna` they cannot be told from real floats, so that is a warning.
    """
    import numpy as np

    if series.dtype.name == "category" and series.dtype.categories.dtype.kind == "f":
        series = series.astype(series.dtype.categories.dtype)
    if series.dtype == object:
        _check_key_cells(series.dropna().tolist(), name)
    if not isinstance(series.dtype, np.dtype) or series.dtype.kind != "f":
        return
    present = series.dropna()
    if not len(present) or not (present % 1 == 0).all():
        return
    found = f"key: column {name!r} is {series.dtype} with whole numbers"
    advice = (
        f"so pandas probably made floats of integers: write frame.astype({{{name!r}: 'Int64'}}) for integer keys, or "
        "'Float64' for float keys"
    )
    if len(present) < len(series):
        raise ValueError(f"{found} and a null, {advice}")
    warnings.warn(f"{found}, {advice}", stacklevel=4)


def _warn_of_whole_floats(present: list[float], name: str) -> None:
    """Warn of a float key with nulls, which may have come from pandas. It is sent, because it may be meant as float."""
    if present and all(number % 1 == 0 for number in present):
        sentence = f"key: column {name!r} has whole floats and a null, so pandas may have made floats of integers"
        warnings.warn(f"{sentence}: cast it to integers for integer keys", stacklevel=4)


def _of_frame(
    data: object, whole: list[str], timestamp: str | None, keys: list[str], is_json: bool
) -> tuple[object, list[str]]:
    pandas, polars = sys.modules.get("pandas"), sys.modules.get("polars")
    if pandas is not None and isinstance(data, pandas.DataFrame):
        for at, name in enumerate(data.columns):
            if str(name) in keys:
                _check_key(data.iloc[:, at], str(name))
        for at, name in enumerate(data.index.names):
            if str(name) in keys:
                _check_key(data.index.get_level_values(at).to_series(), str(name))
        # A subclass may have an export of its own.
        if type(data).__arrow_c_stream__ is pandas.DataFrame.__arrow_c_stream__:
            return _of_pandas(data, whole, timestamp, is_json)
    elif (pyarrow := sys.modules.get("pyarrow")) is not None and isinstance(data, pyarrow.Table):
        for name, column in zip(data.column_names, data.columns, strict=True):
            if name in keys and column.null_count and pyarrow.types.is_floating(column.type):
                _warn_of_whole_floats(column.drop_null()[:1000].to_pylist(), name)
    elif polars is not None and isinstance(data, polars.DataFrame):
        for name in {*keys} & {*data.columns}:
            if data[name].null_count() and data[name].dtype.is_float():
                _warn_of_whole_floats(data[name].drop_nulls()[:1000].to_list(), name)
        return _of_polars(data, whole)
    elif polars is not None and isinstance(data, polars.LazyFrame):
        raise TypeError("data is a LazyFrame, which has no rows yet: send the result of its method collect()")
    elif isinstance(data, dict):
        raise TypeError("data is dict: write [data] for one row, or pyarrow.table(data) for a dict of columns")
    return data, []


def _of_pandas(
    frame: pandas.DataFrame, whole: list[str], timestamp: str | None, for_json: bool
) -> tuple[pyarrow.Table, list[str]]:
    import pyarrow as pa

    names = [str(name) for name in frame.columns]
    levels = _levels(frame, names)
    names += levels
    if len(set(names)) < len(names):
        twice = next(name for at, name in enumerate(names) if name in names[:at])
        raise ValueError(f"two columns are named {twice!r}: rename one of them")
    dtypes = enumerate(frame.dtypes)
    special = {at: frame.iloc[:, at] for at, dtype in dtypes if _is_special(dtype)}
    others = [at for at in range(frame.shape[1]) if at not in special]
    try:
        table = pa.Table.from_pandas(frame.iloc[:, others] if special else frame, preserve_index=False)
    except (pa.ArrowException, TypeError, ValueError) as error:
        reason = ". ".join(map(str, error.args))
        raise ValueError(f"{reason}: convert this column to text or numbers") from error
    columns = dict(zip(others, table.columns, strict=True))
    special |= {frame.shape[1] + at: values for at, values in enumerate(levels.values())}
    json_columns = []
    for at, series in special.items():
        name = names[at]
        is_field = series.dtype == object and name not in (*whole, timestamp)
        if is_field and ((for_json and _loses_time(series)) or _is_mixed_inside(series, for_json)):
            columns[at], is_json = pa.array(_texts(series, series.isna(), name), pa.string()), True
        else:
            columns[at], is_json = _column(series, name, name in whole, name == timestamp)
        json_columns += [name] if is_json else []
    return pa.table([columns[at] for at in range(len(names))], names), json_columns


def _levels(frame: pandas.DataFrame, names: list[str]) -> dict[str, pandas.Series]:
    """Return the columns of the index, named as by `reset_index`; none if it has only row numbers."""
    import pandas as pd

    index = frame.index
    if index.nlevels == 1 and index.name is None and (pd.api.types.is_integer_dtype(index.dtype) or not len(index)):
        return {}
    levels = {}
    for at, known in enumerate(index.names):
        name = str(known) if known is not None else "index" if index.nlevels == 1 else f"level_{at}"
        values = index.get_level_values(at)
        if name in names:
            # It may be the same column, after `set_index(..., drop=False)`.
            if not pd.Index(frame.iloc[:, names.index(name)]).equals(values):
                raise ValueError(f"a column and the index are both named {name!r}: rename one of them")
            continue
        levels[name] = values.to_series(index=range(len(index)))
    return levels


def _is_special(dtype: Any) -> bool:
    """Return whether pyarrow converts a column of this type to something else, or not at all."""
    import numpy as np
    import pandas as pd

    if isinstance(dtype, pd.CategoricalDtype):
        return _is_special(dtype.categories.dtype)
    if isinstance(dtype, pd.PeriodDtype | pd.IntervalDtype | pd.SparseDtype):
        return True
    return isinstance(dtype, np.dtype) and (dtype.kind in "cO" or (dtype.kind == "f" and dtype.itemsize > 8))


def _column(series: pandas.Series, name: str, is_whole: bool, is_timestamp: bool) -> tuple[pyarrow.Array, bool]:
    """Convert a column; return whether its text is JSON."""
    import pandas as pd
    import pyarrow as pa

    dtype: Any = series.dtype
    if not _is_special(dtype):
        return _plain(series), False
    if isinstance(dtype, pd.CategoricalDtype):
        values, is_json = _column(pd.Series(dtype.categories), name, is_whole, is_timestamp)
        codes = series.cat.codes.to_numpy()
        return values.take(pa.array(codes, mask=codes < 0)), is_json
    if isinstance(dtype, pd.SparseDtype):
        return _column(series.sparse.to_dense(), name, is_whole, is_timestamp)
    missing = series.isna().to_numpy()
    if isinstance(dtype, pd.PeriodDtype):
        if is_timestamp:
            return _plain(series.dt.to_timestamp()), False
        return pa.array(series.astype(str).to_numpy(object), pa.string(), mask=missing), False
    if isinstance(dtype, pd.IntervalDtype):
        ends = [pa.array(end, from_pandas=True) for end in (series.array.left, series.array.right)]
        closed = pa.array([dtype.closed] * len(series), pa.string())
        return pa.StructArray.from_arrays([*ends, closed], ["left", "right", "closed"], mask=pa.array(missing)), False
    if dtype.kind == "c":
        raise ValueError(f"column {name!r} has complex numbers, which JSON lacks: send their real and imaginary parts")
    if dtype.kind == "f":
        double = series.astype("float64")
        if not ((double == series) | missing).all():
            raise ValueError(f"column {name!r} is {dtype}, and has a number that float64 would round: convert it first")
        return _plain(double), False
    return _objects(series, missing, name, is_whole or is_timestamp)


def _plain(series: pandas.Series) -> pyarrow.Array:
    import pyarrow as pa

    array = pa.array(series, from_pandas=True)
    return array.combine_chunks() if isinstance(array, pa.ChunkedArray) else array


def _objects(series: pandas.Series, missing: Any, name: str, is_whole: bool) -> tuple[pyarrow.Array, bool]:
    """Convert a column of Python objects: to an Arrow type if all are of one kind, and to JSON otherwise."""
    import pyarrow as pa

    kinds = {type(value) for value in series[~missing]}
    if any(kind.__name__ == "MaskedArray" for kind in kinds):
        return _objects(series.map(lambda cell: _unwrapped(cell, False)), missing, name, is_whole)
    groups = {_group(kind) for kind in kinds}
    # pyarrow makes dates of times that come after a date.
    if len(groups) <= 1 or (is_whole and not groups >= {dt.date, dt.datetime}):
        try:
            return _plain(series), False
        except (pa.ArrowException, TypeError, ValueError, OverflowError):
            # For example numbers of more than 64 bits, or lists with values of several kinds.
            pass
    if is_whole:
        names = ", ".join(sorted(kind.__name__ for kind in kinds))
        raise ValueError(f"column {name!r} has values of type {names}: convert them to text, bytes or numbers")
    return pa.array(_texts(series, missing, name), pa.string()), True


def _group(kind: type) -> type:
    """Return a type that represents all types whose values pyarrow converts together without a change."""
    # numpy's booleans have the same name.
    if kind.__name__ in ("bool", "bool_"):
        return bool
    groups = (numbers.Integral, numbers.Real, dt.datetime, dt.timedelta, str)
    return next((group for group in groups if issubclass(kind, group)), kind)


def _texts(values: Iterable[object], missing: Iterable[bool], name: str) -> list[str | None]:
    try:
        return [None if is_missing else written(value) for value, is_missing in zip(values, missing, strict=True)]
    except TypeError as error:
        raise ValueError(f"column {name!r}: {error}") from error


def _of_polars(frame: polars.DataFrame, whole: list[str]) -> tuple[polars.DataFrame, list[str]]:
    import polars as pl

    wide = {getattr(pl, name) for name in ("Int128", "UInt128") if hasattr(pl, name)}

    def is_special(dtype: Any) -> bool:
        inner = [field.dtype for field in getattr(dtype, "fields", ())] + [getattr(dtype, "inner", None)]
        return dtype == pl.Object or dtype in wide or any(is_special(known) for known in inner if known is not None)

    special = [name for name, dtype in frame.schema.items() if is_special(dtype)]
    for name in special:
        column = frame[name]
        if name in whole:
            raise ValueError(
                f"column {name!r} is {column.dtype}: convert it to text, bytes or numbers of up to 64 bits"
            )
        values = column.to_list()
        texts = _texts(values, (value is None for value in values), name)
        frame = frame.with_columns(pl.Series(name, texts, pl.String))
    return frame, special


def written(value: object) -> str:
    """Return a value as JSON, in the forms in which other columns are written.

    Raises
    ------
    TypeError
        If the value has no such form.
    """
    if type(value).__name__ in _MISSING:
        return "null"
    match value:
        case bool():
            return "true" if value else "false"
        case enum.Enum():
            return written(value.value)
        case int():
            return str(int(value))
        case float() | Decimal():
            # Infinities are null too, as everywhere.
            return str(value) if Decimal(value).is_finite() else "null"
        case str():
            try:
                value.encode()
            except UnicodeEncodeError:
                return json.dumps(value)
            return json.dumps(value, ensure_ascii=False)
        case bytes() | bytearray() | memoryview():
            return f'"{value.hex()}"'
        case dt.datetime():
            utc = value if value.tzinfo is None else value.astimezone(dt.timezone.utc)
            return f'"{utc.isoformat().replace("+00:00", "Z")}"'
        case dt.timedelta():
            micros = (value.days * 86_400 + value.seconds) * 10**6 + value.microseconds
            return _duration(micros * 1000 + getattr(value, "nanoseconds", 0))
        case UUID() | dt.date() | dt.time():
            return f'"{value}"' if isinstance(value, UUID) else f'"{value.isoformat()}"'
        case Mapping():
            fields = (f"{json.dumps(_name(key), ensure_ascii=False)}:{written(part)}" for key, part in value.items())
            return f"{{{','.join(fields)}}}"
        case list() | tuple() | set() | frozenset():
            return f"[{','.join(map(written, value))}]"
    return _of_library(value)


def _duration(nanos: int) -> str:
    seconds, rest = divmod(abs(nanos), 10**9)
    digits = f"{seconds}.{rest:09}".rstrip("0").rstrip(".")
    return f'"{"-" if nanos < 0 else ""}PT{digits}S"'


def _name(key: object) -> str:
    return key if isinstance(key, str) else written(key).strip('"')


def _of_library(value: object) -> str:
    """Return a dataclass, a pydantic model, or a value of numpy or pandas as JSON."""
    kind = type(value)
    if (dump := getattr(kind, "model_dump_json", None)) is not None:
        return str(dump(value))
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return written({field.name: getattr(value, field.name) for field in dataclasses.fields(value)})
    if kind.__module__.startswith("numpy"):
        known: Any = value
        if getattr(known, "dtype", None) is not None and known.dtype.kind == "f" and not known.shape:
            # Its own digits: as a double, 1.1 of 32 bits has more.
            return written(Decimal(str(known)))
        if kind.__name__ in ("datetime64", "timedelta64"):
            micros = known.astype(f"{kind.__name__}[us]")
            if micros.item() is None or micros == known:
                return written(micros.item())
            nanos = known.astype(f"{kind.__name__}[ns]")
            return f'"{nanos}"' if kind.__name__ == "datetime64" else _duration(nanos.item())
        if known.dtype.kind in "mM":
            # As a list, nanoseconds would be integers.
            return written(list(known) if known.shape else known[()])
        if known.dtype.kind != "c":
            return written(known.tolist())
    if kind.__module__ == "pyarrow.lib" and hasattr(value, "as_py"):
        return written(value.as_py())
    if kind.__name__ == "Period":
        return f'"{value}"'
    if kind.__name__ == "Interval":
        interval: Any = value
        return written({"left": interval.left, "right": interval.right, "closed": interval.closed})
    raise TypeError(f"{value!r} is {kind.__name__}, which JSON lacks: convert it to text or numbers")
