"""Decodes values that a capture writes as JSON strings but that the declared schema types as bytes or floats."""

from __future__ import annotations

from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

_HEX = r"^(\\x)?([0-9a-f]{2})*$"
_FLOAT = r"^(NaN|-?Infinity|-?\d+(\.\d+)?([eE][-+]?\d+)?)$"


def is_read_as_text(data_type: pa.DataType) -> bool:
    """Return whether a field with this declared type is scanned as a string and passed to `decode`."""
    return data_type in (pa.binary(), pa.large_binary(), pa.float32(), pa.float64())


class DecodedColumn(NamedTuple):
    """A column's values in their declared type, and a mask of those that do not match it."""

    values: pa.ChunkedArray
    is_invalid: pa.ChunkedArray


def decode(texts: pa.ChunkedArray, data_type: pa.DataType) -> DecodedColumn:
    """Convert the text of floats or bytes to the declared type."""
    is_float = pa.types.is_floating(data_type)
    texts = texts.cast(pa.string())
    is_valid = pc.match_substring_regex(texts, _FLOAT if is_float else _HEX)
    texts = pc.if_else(is_valid, texts, None)

    if is_float:
        values = texts.cast(data_type)
        has_overflowed = pc.and_not(pc.is_inf(values), pc.ends_with(texts, "Infinity"))
        is_valid = pc.and_not_kleene(is_valid, has_overflowed)
    else:
        cells = [None if text is None else bytes.fromhex(text.removeprefix("\\x")) for text in texts.to_pylist()]
        values = pa.chunked_array([pa.array(cells, data_type)])
    return DecodedColumn(values, pc.invert(is_valid).fill_null(False))
