"""Converts text to the values that a column stores.

Databases round or truncate many values without an error, even in strict mode. So each parser raises `ValueError` unless
the column would store the same value.
"""

from __future__ import annotations

import json
import math
import re
import struct
from contextlib import suppress
from datetime import UTC, date, datetime, time
from decimal import Decimal
from functools import partial
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc
import sqlalchemy as sa
from sqlalchemy.dialects import mysql

from strandline._base.arrow import integer
from strandline._sql_sink.database import MYSQL

if TYPE_CHECKING:
    from collections.abc import Callable

type ColumnType = sa.types.TypeEngine[Any]

_BOOLEANS = {"true": True, "t": True, "1": True, "false": False, "f": False, "0": False}
_NUMBER = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d{1,4})?", re.ASCII)
_FRACTION = re.compile(r"[.,](\d+)")
_INT64 = range(-(2**63), 2**63)
# Arrow converts a whole column if its numbers are so short that an int64 or a double always preserves them.
_SHORT_INTEGER = r"^-?\d{1,18}$"
_PLAIN_NUMBER = r"^-?\d+(\.\d+)?$"
_DOUBLE_DIGITS = 15
# The capacity of MySQL's small text types, in bytes. It removes trailing spaces to make a value fit.
_TEXT_BYTES = {mysql.TINYTEXT: 255, mysql.TEXT: 65_535, mysql.MEDIUMTEXT: 16_777_215}


def _number(text: str) -> Decimal:
    if not _NUMBER.fullmatch(text):
        raise ValueError("it is not a number")
    return Decimal(text)


def _check_scale(number: Decimal, scale: int) -> None:
    numerator, denominator = number.as_integer_ratio()
    if numerator * 10 ** max(scale, 0) % (denominator * 10 ** max(-scale, 0)):
        raise ValueError("it would be rounded")


def _boolean(text: str) -> bool:
    if text not in _BOOLEANS:
        raise ValueError("it is not a boolean")
    return _BOOLEANS[text]


def _integer(text: str, *, dialect: str) -> int:
    # MySQL's BOOLEAN is an integer type.
    if text in _BOOLEANS:
        return int(_BOOLEANS[text])
    number = _number(text)
    _check_scale(number, 0)
    if number.adjusted() > 40 or (dialect == "sqlite" and int(number) not in _INT64):
        raise ValueError("it is out of range")
    return int(number)


def _decimal(text: str, *, column: sa.Numeric[Any], dialect: str) -> object:
    number = _number(text)
    if dialect != "sqlite":
        if column.precision is not None:
            _check_scale(number, column.scale or 0)
        return number

    # SQLite ignores the declared scale, and stores an integer or a double.
    if number == number.to_integral_value() and number.adjusted() < 19 and int(number) in _INT64:
        return int(number)
    if Decimal(repr(float(number))) != number:
        raise ValueError("it would be rounded")
    return float(number)


def _is_single(column: ColumnType, dialect: str) -> bool:
    return isinstance(column, mysql.FLOAT) or (dialect != "sqlite" and isinstance(column, sa.REAL))


def _float(text: str, *, column: ColumnType, dialect: str) -> float:
    if text.lower().lstrip("-") in ("nan", "inf", "infinity"):
        # SQLite stores NaN as null.
        if dialect in MYSQL or (dialect == "sqlite" and math.isnan(float(text))):
            raise ValueError("it is not finite")
        return float(text)

    number = _number(text)
    if (scale := getattr(column, "scale", None)) is not None:
        _check_scale(number, scale)
    stored = float(text)
    if _is_single(column, dialect):
        [stored] = struct.unpack("<f", struct.pack("<f", stored))

    # A decimal fraction rarely has an exact binary form. It is preserved if the stored value prints the same digits.
    digits = len(bytes(number.as_tuple().digits).rstrip(b"\0")) or 1
    is_integer = text.lstrip("+-").isdigit()
    printed = [Decimal(stored)] if is_integer else [Decimal(repr(stored)), Decimal(f"{stored:.{digits - 1}e}")]
    if number not in printed:
        raise ValueError("it would be rounded")
    return stored


def _string(text: str, *, column: sa.String, dialect: str) -> str:
    if isinstance(column, sa.Enum) and text not in column.enums:
        raise ValueError("it is not one of the column's values")
    is_too_long = column.length is not None and len(text) > column.length
    if is_too_long or len(text.encode()) > _TEXT_BYTES.get(type(column), math.inf):
        raise ValueError("it would be truncated")
    if dialect in MYSQL and isinstance(column, sa.CHAR) and text.endswith(" "):
        raise ValueError("its trailing spaces would be removed")
    return text


def _bytes(text: str, *, column: ColumnType, dialect: str) -> bytes:
    value = bytes.fromhex(text.removeprefix("\\x"))
    if dialect != "sqlite" and isinstance(column, sa.BINARY) and len(value) != column.length:
        raise ValueError("it would be padded or truncated")
    return value


def _json(text: str) -> str:
    json.loads(text)
    return text


def _precision(column: ColumnType, dialect: str) -> int:
    """Return how many digits of a second's fraction reach the column. Drivers support at most six."""
    if dialect in MYSQL:
        return getattr(column, "fsp", None) or 0
    precision: int | None = getattr(column, "precision", None)
    return 6 if precision is None else min(precision, 6)


def _temporal(text: str, *, column: ColumnType, dialect: str) -> date | time:
    if text.isdigit():
        raise ValueError("a time must be ISO 8601")
    fraction = _FRACTION.search(text)
    if fraction is not None and len(fraction[1].rstrip("0")) > _precision(column, dialect):
        raise ValueError("its fraction of a second would be rounded")

    # MySQL and SQLite store no UTC offset, whatever the column's type.
    has_zone = getattr(column, "timezone", False) and dialect not in (*MYSQL, "sqlite")
    if isinstance(column, sa.Time):
        time_of_day = time.fromisoformat(text)
        if time_of_day.tzinfo is not None and not has_zone:
            raise ValueError("its UTC offset would be lost")
        return time_of_day
    if not isinstance(column, sa.DateTime):
        return date.fromisoformat(text)

    moment = datetime.fromisoformat(text)
    moment = moment if moment.tzinfo is None else moment.astimezone(UTC)
    return moment.replace(tzinfo=UTC if has_zone else None)


def _parser(column: ColumnType, dialect: sa.Dialect) -> Callable[[str], object] | None:
    """Return the parser for a column, or `None` if the database receives the text."""
    name = dialect.name
    match column:
        case sa.Boolean():
            return _boolean
        case sa.Integer():
            return partial(_integer, dialect=name)
        case sa.Float():
            return partial(_float, column=column, dialect=name)
        case sa.Numeric():
            return partial(_decimal, column=column, dialect=name)
        case sa.JSON():
            return _json
        case sa.String() if name != "sqlite" and (column.length is not None or type(column) in _TEXT_BYTES):
            return partial(_string, column=column, dialect=name)
        case sa.LargeBinary() | sa.BINARY() | sa.VARBINARY() | mysql.TINYBLOB() | mysql.MEDIUMBLOB() | mysql.LONGBLOB():
            return partial(_bytes, column=column, dialect=name)
        case mysql.BIT():
            return partial(_integer, dialect=name)
        case sa.Date() | sa.DateTime() | sa.Time():
            parse = partial(_temporal, column=column, dialect=name)
            # SQLite has no such types, so use the text form that SQLAlchemy reads.
            to_driver = column.dialect_impl(dialect).bind_processor(dialect)
            return parse if to_driver is None else lambda text: to_driver(parse(text))
    return None


def _all_match(texts: pa.ChunkedArray, pattern: str) -> bool:
    return bool(pc.all(pc.match_substring_regex(texts, pattern), min_count=0).as_py())


def _parse_doubles(texts: pa.ChunkedArray) -> pa.ChunkedArray | None:
    if not _all_match(texts, _PLAIN_NUMBER):
        return None
    doubles = texts.cast(pa.float64())
    is_short = pc.less_equal(pc.binary_length(texts), integer(_DOUBLE_DIGITS))
    # Serializers write the shortest text that identifies a double.
    is_shortest_form = pc.and_(pc.equal(doubles.cast(pa.string()), texts), pc.match_substring(texts, "."))
    return doubles if pc.all(pc.or_(is_short, is_shortest_form), min_count=0).as_py() else None


def _parse_timestamps(texts: pa.ChunkedArray, precision: int) -> pa.ChunkedArray | None:
    """Return UTC times in the text form that MySQL parses, and that SQLAlchemy uses for SQLite."""
    pattern = rf"^[1-8]\d{{3}}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d{{0,{precision}}}0*)?"
    for suffix, zone in (("$", None), (r"(Z|[-+]\d\d(:\d\d)?)$", "UTC")):
        if _all_match(texts, pattern + suffix):
            with suppress(pa.ArrowInvalid):
                return texts.cast(pa.timestamp("us", zone)).cast(pa.timestamp("us")).cast(pa.string())
    return None


def _parse_with_arrow(texts: pa.ChunkedArray, column: ColumnType, dialect: str) -> pa.ChunkedArray | None:
    """Convert a whole column if all its values are plainly valid. Otherwise, each value needs its parser."""
    if isinstance(column, sa.Integer) and _all_match(texts, _SHORT_INTEGER):
        return texts.cast(pa.int64())
    if isinstance(column, sa.Float) and not _is_single(column, dialect) and getattr(column, "scale", None) is None:
        return _parse_doubles(texts)
    if isinstance(column, sa.DateTime) and dialect in (*MYSQL, "sqlite"):
        return _parse_timestamps(texts, _precision(column, dialect))
    if isinstance(column, sa.String) and not isinstance(column, sa.Enum | sa.CHAR):
        capacity: float = column.length or _TEXT_BYTES.get(type(column)) or math.inf
        return texts if (pc.max(pc.binary_length(texts)).as_py() or 0) <= capacity else None
    return None


def parse_column(
    texts: pa.ChunkedArray, column: ColumnType, dialect: sa.Dialect
) -> tuple[list[object], dict[int, str]]:
    """Return the values for the driver, and by row index, why the column cannot store a value."""
    if (parsed := _parse_with_arrow(texts, column, dialect.name)) is not None:
        return parsed.to_pylist(), {}

    values: list[Any] = texts.to_pylist()
    problems = {}
    if (parse := _parser(column, dialect)) is not None:
        for index, text in enumerate(values):
            if text is not None:
                try:
                    values[index] = parse(text)
                except (ValueError, OverflowError, RecursionError) as error:
                    problems[index] = f"cannot store {text!r:.100}, because {error}"
    return values, problems
