"""Selects a message in `.proto` source."""

from __future__ import annotations


class ProtobufSchema(str):
    r"""`.proto` source with a selected message. It is a string, so it works wherever `.proto` source does.

    Source that is passed as a plain string must have a single root message.

    Parameters
    ----------
    source : str
        The contents of the `.proto` file.
    message : str
        The message's name, with or without its package. Name a nested message as `"Outer.Inner"`.

    Raises
    ------
    TypeError
        If `source` or `message` is not a string.

    Examples
    --------
    >>> import strandline as sl
    >>> source = 'syntax = "proto3"; message Customer { string name = 1; } message Order { string item = 1; }'
    >>> order = sl.ProtobufSchema(source, message="Order")
    >>> sl.Message("orders", 0, 0, value=b"\x0a\x03tea").decode(schema=order)
    {'item': 'tea'}
    """

    __slots__ = {"message": "The name of the selected message."}

    message: str

    def __new__(cls, source: str, message: str) -> ProtobufSchema:
        """Select a message. The source is parsed on first use."""
        if not isinstance(source, str):
            raise TypeError(f"source is {type(source).__name__}: pass the file's contents, as Path.read_text() does")
        if not isinstance(message, str):
            raise TypeError(f"message is {type(message).__name__}: it must be the name of a message")

        schema = super().__new__(cls, source)
        schema.message = message
        return schema

    def __reduce__(self) -> tuple[type[ProtobufSchema], tuple[str, str]]:
        return ProtobufSchema, (str(self), self.message)

    def __repr__(self) -> str:
        return f"ProtobufSchema({str(self)!r}, message={self.message!r})"

    def __eq__(self, other: object) -> bool:
        """Compare the source and the message."""
        return isinstance(other, ProtobufSchema) and (str(self), self.message) == (str(other), other.message)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash((str(self), self.message))
