"""Implements the `keys` argument of `Topic.scan`: encodes keys, or compares them with a topic's decoded keys."""

from __future__ import annotations

import math
import struct
import uuid
from collections.abc import Hashable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from strandline._base.optional import needs

if TYPE_CHECKING:
    import pyarrow as pa

    from strandline._strandline import NativeBatch

# The `struct` format of each numeric key format.
_NUMBERS = {"int16": ">h", "int32": ">i", "int64": ">q", "float32": ">f", "float64": ">d"}
_BYTES = (bytes, bytearray, memoryview)


def encode(keys: object, key_format: str) -> list[bytes | None]:
    """Return the stored keys that a binary, text or numeric `key_format` decodes to any of `keys`."""
    stored: list[bytes | None] = []
    for key in _as_list(keys):
        if key is None:
            stored.append(None)
        elif isinstance(key, _BYTES):
            stored.append(bytes(key))
        elif key_format in _NUMBERS:
            stored += _encode_number(key, key_format)
        elif isinstance(key, str | uuid.UUID):
            stored.append(str(key).encode())
        else:
            raise TypeError(
                f"keys contains {key!r}, but key_format is {key_format!r}: pass str or bytes, or the key_format that "
                "the topic was written with, such as 'int64' or 'json'"
            )
    return stored


def _encode_number(key: object, key_format: str) -> list[bytes]:
    is_float = key_format.startswith("float")
    if isinstance(key, bool) or not isinstance(key, int | float) or not (is_float or isinstance(key, int)):
        expected = "a number" if is_float else "an int"
        raise TypeError(f"keys contains {key!r}, but key_format is {key_format!r}: each key must be {expected}")

    # Zero has two encodings as a float.
    equal_numbers = [0.0, -0.0] if is_float and key == 0 else [key]
    try:
        return [struct.pack(_NUMBERS[key_format], number) for number in equal_numbers]
    except struct.error, OverflowError:
        # No record has a key that is out of the format's range.
        return []


class KeyMatcher:
    """Compares JSON or schema-encoded keys by their decoded values."""

    def __init__(self, keys: object) -> None:
        """Initialize with the `keys` argument."""
        listed = _as_list(keys)
        self.matches_null = any(key is None for key in listed)
        self._keys = [key for key in listed if key is not None]
        self._comparable_keys = {_comparable(key) for key in self._keys}
        self._checked_types: set[pa.DataType] = set()

    def mask(self, batch: NativeBatch) -> list[bool]:
        """Return whether each key in a batch with a single column is wanted."""
        decoded = needs("pyarrow", "keys= with JSON or schema-encoded keys").record_batch(batch).column(0)
        if decoded.type not in self._checked_types:
            self._check_type(decoded.type)
            self._checked_types.add(decoded.type)
        return [_comparable(key) in self._comparable_keys for key in decoded.to_pylist()]

    def _check_type(self, key_type: pa.DataType) -> None:
        """Raise if a key cannot match because it has the wrong kind of value."""
        import pyarrow as pa

        expected: type
        if pa.types.is_struct(key_type):
            expected = Mapping
        elif pa.types.is_string(key_type) or pa.types.is_large_string(key_type):
            expected = str
        elif pa.types.is_integer(key_type):
            expected = int
        else:
            return

        for key in self._keys:
            if not isinstance(str(key) if isinstance(key, uuid.UUID) else key, expected):
                name = "dict" if expected is Mapping else expected.__name__
                raise TypeError(f"keys contains {key!r}, but the key column is {key_type}: pass {name} keys")


def _as_list(keys: object) -> list[Any]:
    """Convert a collection of keys, or a single key, to a list of plain Python values."""
    if isinstance(keys, (str, Mapping, *_BYTES)) or not isinstance(keys, Iterable):
        return [_plain(keys)]
    return [_plain(key) for key in keys]


def _plain(value: Any) -> Any:
    """Convert a pyarrow or NumPy scalar to a Python value."""
    if hasattr(value, "as_py"):
        return value.as_py()
    return value.item() if type(value).__module__ == "numpy" else value


def _comparable(value: Any) -> Hashable:
    """Return a hashable form of a key. A null field equals a missing one, because both decode to null."""
    value = _plain(value)
    if isinstance(value, Mapping):
        return frozenset((name, _comparable(item)) for name, item in value.items() if item is not None)
    if isinstance(value, list | tuple):
        return tuple(map(_comparable, value))
    if isinstance(value, _BYTES):
        return bytes(value)
    if isinstance(value, uuid.UUID):
        return str(value)
    if isinstance(value, float) and math.isnan(value):
        # A set finds NaN only by identity.
        return math.nan
    comparable: Hashable = value
    return comparable
