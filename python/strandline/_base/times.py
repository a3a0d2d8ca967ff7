"""Converts time columns to epoch milliseconds."""

from __future__ import annotations

from contextlib import suppress
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arguments import convert
from strandline._base.arrow import combined, integer, null
from strandline.errors import PipelineError

# The valid range of times: the years 1 to 9999. Times outside it become null.
_FIRST = -62_135_596_800_000
_LAST = 253_402_300_799_999
NANOS = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
_PARSED = pa.timestamp("us", "UTC")
_PARSED_NANOS = pa.timestamp("ns", "UTC")
_TIMESTAMP_TYPES = [pa.timestamp(unit, zone) for unit in ("us", "ns") for zone in (None, "UTC")]
# The lengths at which a digit string must be epoch milliseconds, plus `None` for nulls. Eight digits could be a date.
_MILLIS_LENGTHS = {*range(9, 16), None}
# Numbers that look like Unix timestamps in seconds (2001 to 2103). `Producer.send` uses the same range.
_SECONDS = range(1_000_000_001, 4_200_000_000)


def is_text(kind: pa.DataType) -> bool:
    """Return whether a type is a string type, in any Arrow layout."""
    if pa.types.is_dictionary(kind):
        return is_text(kind.value_type)
    return kind in (pa.string(), pa.large_string(), pa.string_view())


def cast(cells: Any, kind: pa.DataType) -> Any:
    """Cast a column. Raise if integers cast to a timestamp type appear to be in a different unit."""
    if pa.types.is_timestamp(kind) and pa.types.is_integer(cells.type):
        for number in pc.min_max(cells).as_py().values():
            if (likely := convert.likely_unit(number or 0)) and likely[1] * NANOS[kind.unit] != 10**9:
                problem = f"numbers that look like timestamps in {likely[0]} would be read as {kind}"
                raise PipelineError(f"{problem}: convert their column to timestamps, or declare it in that unit")
    return cells.cast(kind)


def as_dates(cells: Any) -> Any:
    """Parse ISO 8601 strings as dates or timestamps, like `parse_dates`. Return `None` for any other column."""
    if not is_text(cells.type) or cells.null_count == len(cells):
        return None
    return _cast_to_first(cells.cast(pa.large_string()), [pa.date32(), *_TIMESTAMP_TYPES])


def _cast_to_first(cells: Any, kinds: list[pa.DataType]) -> Any:
    """Cast a column to the first of these types that represents all of its values. Return `None` if there is none."""
    first = cells.drop_null()[:1]
    for kind in kinds:
        # Try one value first, because a cast that fails for every value is slow.
        with suppress(pa.ArrowInvalid):
            first.cast(kind)
            return cells.cast(kind)
    return None


def is_time(kind: pa.DataType) -> bool:
    """Return whether a type is a non-string type that `millis_of` accepts."""
    kinds = (pa.types.is_timestamp, pa.types.is_date, pa.types.is_integer, pa.types.is_floating, pa.types.is_null)
    return any(is_kind(kind) for is_kind in kinds)


def looks_like_seconds(times: Any, millis: Any) -> bool:
    """Return whether a time column, which `millis_of` converted to `millis`, contains numbers of seconds instead."""
    if (pc.max(millis).as_py() or 0) not in _SECONDS:
        return False
    if is_text(times.type):
        return bool(pc.any(pc.match_substring_regex(times.cast(pa.large_string()), r"^[\d.]{10,}$")).as_py())
    return not pa.types.is_temporal(times.type)


def parse_times(texts: Any, unit: str | None = None) -> Any:
    """Parse ISO 8601 strings, or numeric strings in `unit`. The default zone is UTC. Invalid strings become null.

    The result is in microseconds, unless a time requires nanoseconds.
    """
    texts = combined(texts.cast(pa.large_string()))
    if unit is not None:
        is_number = pc.match_substring_regex(texts, r"^-?\d{1,20}(\.\d{1,18})?$")
        numbers = _parse_numbers(pc.if_else(is_number, texts, None), unit)
        others = parse_times(pa.chunked_array([pc.if_else(is_number, None, texts)]))
        if numbers.type != others.type:
            numbers = _with_nanos(numbers, integer(0))
            others = _with_nanos(others, integer(0))
        return pc.if_else(is_number, numbers, others)

    # Fast paths: Arrow casts the common formats without creating Python objects.
    is_numeric = pc.all(pc.ascii_is_decimal(texts)).as_py()
    if is_numeric and {*pc.unique(pc.binary_length(texts)).to_pylist()} <= _MILLIS_LENGTHS:
        return pc.multiply(texts.cast(pa.int64()), integer(1000)).cast(_PARSED)
    if (parsed := _cast_to_first(texts, _TIMESTAMP_TYPES)) is not None:
        # Use microseconds, unless that would change a time.
        return _cast_to_first(parsed, [_PARSED, _PARSED_NANOS])

    times = pa.array(convert.micros(texts.fill_null("").to_pylist()), pa.int64()).cast(_PARSED)
    digits = pc.struct_field(pc.extract_regex(texts, r"\d\d:?\d\d:?\d\d[.,]\d{6}(?P<nanos>\d{1,3})"), "nanos")
    nanos = pc.utf8_rpad(digits.fill_null("0"), 3, "0").cast(pa.int64())
    return _with_nanos(times, nanos) if pc.max(nanos).as_py() else times


def is_local(texts: Any) -> Any:
    """Return whether each string is an ISO 8601 date or time without an offset."""
    return pc.match_substring_regex(texts.cast(pa.large_string()), r"^(\d{4}-\d\d-\d\d|\d{8}[Tt ])[Tt ]?[\d:.,]*\s*$")


def in_zone(times: Any, zone: str, texts: Any = None) -> Any:
    """Interpret naive times in a zone. If they were parsed from `texts`, those with an offset stay unchanged.

    A local time that occurs twice means its first occurrence.
    """
    unit = times.type.unit if pa.types.is_timestamp(times.type) else "ms"
    instants = pc.assume_timezone(times.cast(pa.timestamp(unit)), zone, ambiguous="earliest", nonexistent="latest")
    instants = instants.cast(pa.timestamp(unit, "UTC"))
    return instants if texts is None else pc.if_else(is_local(texts), instants, times)


def _with_nanos(times: Any, nanos: Any) -> Any:
    """Convert timestamps to nanoseconds, and add `nanos` to them."""
    try:
        return pc.add_checked(times.cast(_PARSED_NANOS), nanos.cast(pa.duration("ns")))
    except pa.ArrowInvalid:
        problem = "a time column has nanoseconds, which require all of its times to be within the years 1678 to 2261"
        raise PipelineError(f"{problem}: give the input a schema that declares the column as a timestamp") from None


def _parse_numbers(texts: Any, unit: str) -> Any:
    """Parse decimal numbers in `unit` as timestamps, without the rounding errors of floats."""
    numbers = texts.cast(pa.decimal128(38, 18)).cast(pa.decimal256(38, 18))
    micros_per_unit = pa.scalar(Decimal(NANOS[unit]) / 1000, pa.decimal256(10, 3))
    exact_micros = pc.multiply(numbers, micros_per_unit)
    micros = pc.floor(exact_micros)
    is_valid = millis_of(micros.cast(pa.float64()), "us").is_valid()
    times = pc.if_else(is_valid, micros, None).cast(pa.int64()).cast(_PARSED)

    thousand = pa.scalar(Decimal(1000), pa.decimal256(4, 0))
    nanos = pc.floor(pc.multiply(pc.subtract(exact_micros, micros), thousand)).cast(pa.int64())
    return _with_nanos(times, nanos) if pc.max(nanos).as_py() else times


def millis_of(times: Any, unit: str | None = None) -> Any:
    """Convert timestamps, dates, strings or numbers in `unit` to epoch milliseconds, rounding down.

    Times outside the supported range become null.
    """
    if is_text(times.type):
        times = parse_times(times, unit)
    elif unit in ("us", "ns") and pa.types.is_integer(times.type):
        times = times.cast(pa.int64(), safe=False).cast(pa.timestamp(unit))
    elif unit not in (None, "ms") and not pa.types.is_temporal(times.type):
        # As a float, 0.123 s is slightly less than 123 ms, so round to microseconds before flooring.
        times = pc.multiply(times.cast(pa.float64(), safe=False), NANOS[str(unit)] / 1000)
        times = pc.divide(pc.round(times) if unit == "s" else times, 1000.0)

    if pa.types.is_date(times.type):
        times = times.cast(pa.timestamp("ms"))
    if pa.types.is_timestamp(times.type):
        if times.type.unit in ("us", "ns"):
            times = pc.floor_temporal(times.cast(pa.timestamp(times.type.unit)), unit="millisecond")
        times = times.cast(pa.timestamp("ms"), safe=False).cast(pa.int64())

    # Fast path: integers that are all in range need no further conversion.
    if times.type == pa.int64():
        bounds = pc.min_max(times).as_py()
        if bounds["min"] is None or (bounds["min"] >= _FIRST and bounds["max"] <= _LAST):
            return times

    times = pc.floor(times.cast(pa.float64(), safe=False))
    is_valid = pc.and_(pc.greater_equal(times, integer(_FIRST)), pc.less_equal(times, integer(_LAST)))
    return pc.if_else(is_valid, times, null(times.type)).cast(pa.int64())
