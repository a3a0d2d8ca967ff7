"""Reduces Python, NumPy and pandas objects to the few types that the JSON writer supports."""

import dataclasses
import datetime as dt
import enum
import json
import sys
from collections.abc import Mapping, ValuesView
from decimal import Decimal
from typing import Any
from uuid import UUID

MISSING = ("NoneType", "NAType", "NaTType", "MaskedConstant")
_INTERVALS = ("DateOffset", "relativedelta", "MonthDayNano")

# A tag and its payload, as listed in `plain`. This is a plain tuple because one is built per value.
type _TaggedValue = tuple[str, Any]


def plain(value: Any) -> _TaggedValue:
    """Reduce an object for the JSON writer, which supports only exact built-in types.

    Returns
    -------
    tuple
        A tag and a payload: "value" (a simpler object), "json" (serialized JSON), "time" (an ISO 8601 string),
        "nanoseconds" (a duration) or "floats" (packed float32 bytes).

    Raises
    ------
    TypeError
        If the value is not JSON-serializable.
    """
    value_type = type(value)
    match value:
        case _ if value_type.__name__ in MISSING:
            return "value", None
        # These types fill entire columns, so check them before the slower cases.
        case _ if (
            value_type.__name__ in ("ndarray", "int64") and value_type.__module__ == "numpy" and value.dtype.kind != "c"
        ):
            return _reduce_numpy(value)
        case UUID():
            return "value", str(value)
        case dt.datetime():
            return "time", value.isoformat() if value.tzinfo is None else _in_utc(value)
        case enum.Enum():
            return "value", value.value
        case int() | float():
            return "value", int(value) if isinstance(value, int) else float(value)
        case Decimal() if not value.is_finite():
            return "value", float("nan" if value.is_nan() else value)
        case Decimal():
            # Arrow's decimals have no exponent, and at most 76 digits.
            return "json", str(value) if abs(value.adjusted()) > 76 else format(value, "f")
        case str():
            # The writer handles plain strings itself, unless they contain a lone surrogate.
            return ("json", json.dumps(value)) if value_type is str else ("value", str.__str__(value))
        case bytes() | bytearray() | memoryview():
            return "value", bytes(value)
        case dt.date() | dt.time():
            return "time", value.isoformat()
        case dt.timedelta():
            micros = (value.days * 86_400 + value.seconds) * 10**6 + value.microseconds
            return "nanoseconds", micros * 1000 + getattr(value, "nanoseconds", 0)
        case Mapping():
            return "value", dict(value)
        case _ if value_type.__name__ in _INTERVALS:
            return "value", _interval(value)
        case _ if is_list(value):
            return "value", list(value)
        case _ if hasattr(value_type, "model_dump_json"):
            return "json", str(value.model_dump_json())
        case _ if dataclasses.is_dataclass(value_type):
            return "value", {field.name: getattr(value, field.name) for field in dataclasses.fields(value_type)}
        case _ if value_type.__module__.startswith("numpy") and hasattr(value, "dtype") and value.dtype.kind != "c":
            return _reduce_numpy(value)
        case _ if value_type.__module__ == "pyarrow.lib" and hasattr(value, "as_py"):
            return "value", value.as_py()
        case _ if value_type.__name__ == "Period":
            return "value", str(value)
        case _ if value_type.__name__ == "Interval":
            return "value", {"left": value.left, "right": value.right, "closed": value.closed}
    raise TypeError(f"{value!r} is {value_type.__name__}, which JSON does not support: convert it to text or numbers")


def is_list(value: object) -> bool:
    """Return whether a value is serialized as a list. This includes pandas arrays, which `unique` returns."""
    pandas = sys.modules.get("pandas")
    pandas_types = (pandas.api.extensions.ExtensionArray, pandas.Index) if pandas and hasattr(pandas, "api") else ()
    return isinstance(value, (list, tuple, set, frozenset, ValuesView, *pandas_types))


def _reduce_numpy(value: Any) -> _TaggedValue:
    """Reduce a NumPy array or scalar to a tag and a payload, like `plain`.

    The dtype kind "f" is a float, "m" a timedelta and "M" a datetime.
    """
    kind = value.dtype.kind
    is_narrow_float = kind == "f" and value.itemsize < 8

    if value.shape:
        if is_narrow_float and value.ndim == 1 and not hasattr(value, "mask"):
            return "floats", value.astype("<f4").tobytes()
        # `tolist` would turn nanosecond times into integers.
        return "value", list(value) if is_narrow_float or kind in "mM" else value.tolist()

    if kind == "f":
        # Use the shortest float32 representation, because widening 1.1 to a double would add spurious digits.
        return "value", float(str(value.astype("f4")[()])) if is_narrow_float else Decimal(str(value))

    if kind in "mM" and value.dtype != "M8[D]":
        micros = value.astype(f"{kind}8[us]")
        nanos = value.astype(f"{kind}8[ns]")
        # Python's own types suffice for NaT, and for any value without nanoseconds.
        if micros.item() is None or micros == value:
            return "value", micros.item()
        return ("time", str(nanos)) if kind == "M" else ("nanoseconds", nanos.item())
    return "value", value.tolist()


def _in_utc(moment: dt.datetime) -> str:
    """Format an aware datetime as ISO 8601 in UTC, even if the UTC year is outside Python's range."""
    try:
        return moment.astimezone(dt.UTC).isoformat().replace("+00:00", "Z")
    except OverflowError:
        utc = moment.replace(year=2001, tzinfo=None) - (moment.utcoffset() or dt.timedelta())
        return f"{'0000' if moment.year == 1 else '+10000'}{utc.isoformat()[4:]}Z"


def _interval(value: object) -> str:
    """Format a calendar interval the same way as a value in an interval column."""
    import pyarrow as pa

    months, days, nanos = pa.scalar(value).as_py()
    sign = "-" if nanos < 0 else ""
    minutes, minute_nanos = divmod(abs(nanos), 60 * 10**9)

    parts = [f"{count} {unit}" for count, unit in ((months, "mons"), (days, "days")) if count]
    parts += [f"{sign}{count} {unit}" for count, unit in ((minutes // 60, "hours"), (minutes % 60, "mins")) if count]
    if minute_nanos:
        parts.append(f"{sign}{minute_nanos // 10**9}.{minute_nanos % 10**9:09} secs")
    return " ".join(parts) or "0 secs"
