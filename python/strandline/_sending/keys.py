"""Detects keys whose serialized bytes, and therefore partition, would differ from what the sender intended."""

from __future__ import annotations

import math
import warnings
from typing import TYPE_CHECKING, Any

from strandline._sending.objects import groups_of, has_inner_nanos, single
from strandline._strandline import _json_texts

if TYPE_CHECKING:
    import pandas
    import pyarrow


def check_widened_keys(cells: list[Any], column: pyarrow.Array, name: str) -> None:
    """Raise if the column's type changes a key, which would then not match the same key in another table."""
    import pyarrow as pa

    has_widened_integers = pa.types.is_floating(column.type) and int in groups_of(cells)
    if not (has_widened_integers or pa.types.is_decimal(column.type) or pa.types.is_nested(column.type)):
        return

    converted = column.to_pylist()
    given_texts = _json_texts(cells, "value", allow_nan=False)
    sent_texts = _json_texts(converted, "value", allow_nan=False)
    for cell, given, sent in zip(cells, given_texts, sent_texts, strict=True):
        if given != sent and has_inner_nanos(cell):
            problem = f"key: {given} in field {name!r} would be sent without its nanoseconds"
            raise ValueError(f"{problem}: round the time, or convert it to text")
        if given == sent:
            continue
        # Convert the key by itself, to tell whether the other rows caused the change.
        converted_alone = single([cell], nan_is_null=True).to_pylist()
        if [sent] != _json_texts(converted_alone, "value", allow_nan=False):
            problem = f"key: {given} in field {name!r} would be sent as {sent}, because other rows need that type"
            raise ValueError(
                f"{problem}: use the same type, precision and fields for all keys, or convert them to text"
            )


def check_key_cells(cells: list[object], name: str) -> None:
    """Reject whole-number floats mixed with NaN, which pandas `to_dict` produces from integers with nulls."""
    floats = [cell for cell in cells if isinstance(cell, float)]
    present = [number for number in floats if not math.isnan(number)]
    if not present or any(number % 1 for number in present):
        return

    advice = "so pandas probably converted integers to floats: convert them with int()"
    if len(present) < len(floats):
        raise ValueError(
            f"key: field {name!r} contains whole-number floats and NaN, {advice}, and replace NaN with None"
        )
    warnings.warn(f"key: field {name!r} contains whole-number floats, {advice}", stacklevel=4)


def check_key(series: pandas.Series, name: str) -> None:
    """Reject integer keys that pandas converted to floats because of a null.

    Other clients would send different bytes for the same key. After `dropna` or `fillna`, such keys are
    indistinguishable from real floats, so only warn.
    """
    import numpy as np

    if series.dtype.name == "category" and series.dtype.categories.dtype.kind == "f":
        series = series.astype(series.dtype.categories.dtype)
    if series.dtype == object:
        check_key_cells(series.dropna().tolist(), name)
    if not isinstance(series.dtype, np.dtype) or series.dtype.kind != "f":
        return

    present = series.dropna()
    if not len(present) or not (present % 1 == 0).all():
        return

    problem = f"key: column {name!r} is {series.dtype} with whole numbers"
    advice = (
        f"so pandas probably converted integers to floats: use frame.astype({{{name!r}: 'Int64'}}) for integer "
        "keys, or 'Float64' for float keys"
    )
    if len(present) < len(series):
        raise ValueError(f"{problem} and a null, {advice}")
    warnings.warn(f"{problem}, {advice}", stacklevel=4)


def warn_of_whole_floats(present: list[float], name: str) -> None:
    """Warn about float keys with nulls, which pandas may have converted. They may be real floats, so do not raise."""
    if present and all(number % 1 == 0 for number in present):
        message = (
            f"key: column {name!r} contains whole-number floats and a null, so pandas may have converted integers to "
            "floats"
        )
        warnings.warn(f"{message}: cast it to integers for integer keys", stacklevel=4)
