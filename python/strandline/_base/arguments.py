"""Argument validation: `ArgumentError` and the extension module's converters."""

from strandline._strandline import _Convert

convert = _Convert


class ArgumentError(TypeError, ValueError):
    """An argument has the wrong type or format.

    A string such as "soon" for a duration is arguably either a wrong type or a wrong value, so callers can catch either
    `TypeError` or `ValueError`.
    """
