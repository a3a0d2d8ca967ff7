"""Converts the values of a time column to milliseconds since 1970."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._arguments import convert

# Times beyond the years 1 to 9999 are taken for none.
_FIRST, _LAST = -62_135_596_800_000, 253_402_300_799_999
_PARSED = pa.timestamp("us", "UTC")
# Rewrites what the parser of scans refuses: the basic format of ISO 8601, and digits below nanoseconds.
_REWRITES = [
    (r"^(\d{4})(\d\d)(\d\d)($|[Tt ])", r"\1-\2-\3\4"),
    (r"^(.{10}[Tt ]\d\d)(\d\d)", r"\1:\2"),
    (r"^(.{10}[Tt ]\d\d:\d\d)(\d\d)", r"\1:\2"),
    (r"([.,]\d{9})\d+", r"\1"),
]


def is_text(kind: pa.DataType) -> bool:
    """Return whether a type is text, in any layout."""
    if pa.types.is_dictionary(kind):
        return is_text(kind.value_type)
    return kind in (pa.string(), pa.large_string(), pa.string_view())


def is_time(kind: pa.DataType) -> bool:
    """Return whether `millis_of` takes a column of this type."""
    kinds = (pa.types.is_timestamp, pa.types.is_date, pa.types.is_integer, pa.types.is_floating, pa.types.is_null)
    return any(of(kind) for of in kinds)


def parse_times(texts: Any) -> Any:
    """Parse ISO 8601, or milliseconds. A time without a zone is in UTC, and any other text is null."""
    texts = texts.cast(pa.large_string()).combine_chunks()
    # A column of numbers is text if one of its first values is a text.
    is_date = pc.match_substring_regex(texts, r"^(19|20)\d\d(0[1-9]|1[0-2])(0[1-9]|[12]\d|3[01])$")
    is_number = pc.and_not(pc.match_substring_regex(texts, r"^-?\d{1,15}(\.\d*)?$"), is_date)
    if not pc.any(is_number).as_py():
        return _parse_iso(texts)
    millis = pc.floor(pc.if_else(is_number, texts, None).cast(pa.float64())).cast(pa.int64())
    return pc.coalesce(pc.multiply(millis, 1000).cast(_PARSED), _parse_iso(pc.if_else(is_number, None, texts)))


def _parse_iso(texts: Any) -> Any:
    def parsed(texts: Any) -> Any:
        # The parser would take a fraction of an hour or a minute for one of a second.
        texts = pc.if_else(pc.match_substring_regex(texts, r"^.{11}\d\d(:\d\d)?[.,]"), None, texts)
        return pa.array(convert.micros(texts.fill_null("").to_pylist()), pa.int64()).cast(_PARSED)

    # Arrow reads the usual forms without making Python objects.
    for zone in ("UTC", None):
        # One text shows the form, because a cast that fails for all of them is slow.
        with suppress(pa.ArrowInvalid):
            texts[:1].cast(pa.timestamp("us", zone))
            return texts.cast(pa.timestamp("us", zone)).cast(_PARSED)
    times = parsed(texts)
    if times.null_count == texts.null_count:
        return times
    texts = pc.if_else(times.is_null(), texts, None)
    for pattern, replacement in _REWRITES:
        texts = pc.replace_substring_regex(texts, pattern, replacement)
    return pc.coalesce(times, parsed(texts))


def millis_of(times: Any) -> Any:
    """Return the milliseconds of timestamps, dates or numbers, rounded down."""
    if pa.types.is_date(times.type):
        times = times.cast(pa.timestamp("ms"))
    if pa.types.is_timestamp(times.type):
        if times.type.unit in ("us", "ns"):
            times = pc.floor_temporal(times.cast(pa.timestamp(times.type.unit)), unit="millisecond")
        times = times.cast(pa.timestamp("ms"), safe=False).cast(pa.int64())
    if times.type == pa.int64():
        found = pc.min_max(times).as_py()
        if found["min"] is None or (found["min"] >= _FIRST and found["max"] <= _LAST):
            return times
    times = pc.floor(times.cast(pa.float64(), safe=False))
    is_valid = pc.and_(pc.greater_equal(times, float(_FIRST)), pc.less_equal(times, float(_LAST)))
    return pc.if_else(is_valid, times, None).cast(pa.int64())
