"""Decodes the keys and values of a mapping, and converts the keys of lookups.

Messages are stored as they arrive, and a lookup decodes the value. Two cases are decoded on arrival instead: whatever
needs the schema registry, so that a lookup never waits for it, and JSON keys, whose bytes are not canonical.
"""

from __future__ import annotations

import json
import struct
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline import errors
from strandline._strandline import Message
from strandline.scan._formats import canonical

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

_NUMBERS = {
    "int16": struct.Struct(">h"),
    "int32": struct.Struct(">i"),
    "int64": struct.Struct(">q"),
    "float32": struct.Struct(">f"),
    "float64": struct.Struct(">d"),
}
_STRUCTURED = ("json", "schema")
KEY_FORMAT_ADVICE = (
    'Pass the key_format that the keys were written in: "text" for strings, "json" for numbers written as text, '
    '"int32" or "int64" for big-endian binary numbers, "schema" for a registered schema, or "binary" for any bytes'
)


class DecodedValue(NamedTuple):
    """A value that was decoded on arrival. It can be `None` without being a tombstone."""

    value: object


class DecodedRecord(NamedTuple):
    """A record that was decoded on arrival."""

    key: Hashable
    # The message itself if decoding failed. A lookup then tries again, so that the error affects no other key.
    value: DecodedValue | Message | None
    partition: int
    timestamp: int


class _HashableDict(dict[Any, Any]):
    """A structured key."""

    __slots__ = ()

    def __hash__(self) -> int:  # type: ignore[override]
        return hash(frozenset(self.items()))


class Formats:
    """The key and value formats of one mapping."""

    def __init__(self, key_format: str, value_format: str) -> None:
        """Validate the formats."""
        self._key_format = _checked("key_format", key_format)
        self._value_format = _checked("value_format", value_format)
        self._decode_key = _decoder(self._key_format, "key")
        self._decode_value = _decoder(self._value_format, "value")
        self.decodes_on_arrival = self._key_format in _STRUCTURED or self._value_format == "schema"
        self.value_of: Callable[[Any], Any] = self._decoded_value if self.decodes_on_arrival else self._decode_value

    def key_errors(self, messages: list[Message]) -> dict[bytes, ValueError]:
        """Return the error of each text or numeric key that cannot be decoded. `decode` checks structured keys."""
        if self._key_format == "binary" or self._key_format in _STRUCTURED:
            return {}

        # Decoding every key would slow down the load.
        keys = [key for key in map(attrgetter("key"), messages) if key is not None]
        if self._key_format == "text":
            are_valid = _is_utf8(b"\n".join(keys))
        else:
            are_valid = set(map(len, keys)) <= {_NUMBERS[self._key_format].size}
        if are_valid:
            return {}

        key_errors: dict[bytes, ValueError] = {}
        for message in messages:
            if message.key is None:
                continue
            try:
                self._decode_key(message)
            except ValueError as error:
                key_errors.setdefault(message.key, error)
        return key_errors

    def decode(self, message: Message) -> DecodedRecord:
        """Decode a message on arrival. Raise if its key is invalid, or if the schema registry is unavailable."""
        key = _hashable(self._decode_key(message)) if self._key_format in _STRUCTURED else message.key
        return self.decode_with_key(message, key)

    def decode_with_key(self, message: Message, key: Hashable) -> DecodedRecord:
        """Decode a message's value, and store it under `key`."""
        value = None if message.value is None else self._try_decode_value(message)
        return DecodedRecord(key, value, message.partition, message.timestamp)

    def _try_decode_value(self, message: Message) -> DecodedValue | Message:
        try:
            return DecodedValue(self._decode_value(message))
        except errors.SchemaRegistryError:
            return message
        except errors.KafkaError:
            raise
        except ValueError, RecursionError:
            return message

    def _decoded_value(self, record: DecodedRecord) -> object:
        assert record.value is not None
        return record.value.value if isinstance(record.value, DecodedValue) else self._decode_value(record.value)

    def stored_key(self, key: object) -> Hashable:
        """Convert the key of a lookup to the form in which keys are stored."""
        key_format = self._key_format
        if key_format in _STRUCTURED:
            if key_format == "json" and isinstance(key, bytes):
                # A key that is not JSON is stored as its bytes.
                with suppress(ValueError, RecursionError):
                    key = json.loads(key)
            return _hashable(key)

        if isinstance(key, bytes) or key is None:
            return key
        if key_format in _NUMBERS:
            try:
                return _NUMBERS[key_format].pack(key)
            except struct.error, OverflowError:
                raise TypeError(f"the key is {key!r}: it must be bytes or a number that fits {key_format}") from None
        if isinstance(key, str):
            return key.encode()
        raise TypeError(f"the key is {key!r}: it must be bytes or str. {KEY_FORMAT_ADVICE}")

    def public_key(self, stored: Any) -> Any:
        """Convert a stored key to the form that iteration returns."""
        if self._key_format == "binary" or self._key_format in _STRUCTURED:
            return stored
        try:
            return _decode_scalar(self._key_format, stored)
        except (UnicodeDecodeError, struct.error) as error:
            problem = f"the key {stored[:48]!r} cannot be decoded as {self._key_format} ({error})"
            raise ValueError(f'{problem}: pass key_format="binary"') from None

    def missing_key(self, key: object) -> KeyError | TypeError:
        """Return the error for a key that is not in the mapping."""
        if self._key_format == "schema" and isinstance(key, bytes) and key.startswith(b"\0"):
            return TypeError(f'the key {key[:48]!r} is still encoded: look up message.decode("key") instead')
        return KeyError(key)


def _checked(argument: str, name: str) -> str:
    names = ["binary", "text", *_STRUCTURED, *_NUMBERS]
    if canonical(name) not in names:
        raise ValueError(f"{argument} is {name!r}: it must be one of {', '.join(names)}")
    return canonical(name)


def _decoder(name: str, part: Any) -> Callable[[Message], Any]:
    if name == "binary":
        return attrgetter(part)
    if name in _STRUCTURED:
        method = Message.json if name == "json" else Message.decode
        return method if part == "value" else partial(method, part=part)
    return partial(_decode_scalar_part, name, part)


def _is_utf8(data: bytes) -> bool:
    try:
        data.decode()
    except UnicodeDecodeError:
        return False
    return True


def _decode_scalar(name: str, data: bytes) -> Any:
    return data.decode() if name == "text" else _NUMBERS[name].unpack(data)[0]


def _decode_scalar_part(name: str, part: str, message: Message) -> Any:
    try:
        return _decode_scalar(name, getattr(message, part))
    except (UnicodeDecodeError, struct.error) as error:
        position = f"offset {message.offset} of {message.topic}-{message.partition}"
        raise ValueError(f"the {part} at {position} cannot be decoded as {name}: {error}") from None


def _hashable(key: Any) -> Hashable:
    if isinstance(key, dict):
        return _HashableDict({name: _hashable(value) for name, value in key.items()})
    if isinstance(key, list | tuple):
        return tuple(map(_hashable, key))
    return key  # type: ignore[no-any-return]
