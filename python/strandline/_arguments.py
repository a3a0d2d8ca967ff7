"""The error for an argument of the wrong kind, and the converters of the extension module."""

from strandline._strandline import _Convert

convert = _Convert


class ArgumentError(TypeError, ValueError):
    """An argument is not of the kind that its parameter takes.

    Text such as "soon" for a duration can be seen as a wrong type or as a wrong value, so programs catch either.
    """
