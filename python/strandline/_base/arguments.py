"""Argument validation: `ArgumentError` and the extension module's converters."""

from collections.abc import Callable
from functools import wraps
from typing import Any, ParamSpec, TypeVar

from strandline._strandline import _Convert

convert = _Convert
_Parameters = ParamSpec("_Parameters")
_Result = TypeVar("_Result")


class ArgumentError(TypeError, ValueError):
    """An argument has the wrong type or format.

    A string such as "soon" for a duration is arguably either a wrong type or a wrong value, so callers can catch either
    `TypeError` or `ValueError`.
    """


def older_names(**names: str) -> Callable[[Callable[_Parameters, _Result]], Callable[_Parameters, _Result]]:
    """Accept keyword aliases that are not in the function's signature, given as `alias="parameter"`."""

    def decorate(function: Callable[_Parameters, _Result]) -> Callable[_Parameters, _Result]:
        @wraps(function)
        def renaming(*arguments: Any, **keywords: Any) -> _Result:
            for older, name in names.items():
                if (value := keywords.pop(older, None)) is not None:
                    keywords[name] = convert.either(**{name: keywords.get(name), older: value})
            return function(*arguments, **keywords)

        return renaming

    return decorate
