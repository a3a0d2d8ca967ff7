"""The error for an argument of the wrong kind, and the converters of the extension module."""

from collections.abc import Callable
from functools import wraps
from typing import Any, ParamSpec, TypeVar

from strandline._strandline import _Convert

convert = _Convert
_Parameters = ParamSpec("_Parameters")
_Result = TypeVar("_Result")


class ArgumentError(TypeError, ValueError):
    """An argument is not of the kind that its parameter takes.

    Text such as "soon" for a duration can be seen as a wrong type or as a wrong value, so programs catch either.
    """


def older_names(**names: str) -> Callable[[Callable[_Parameters, _Result]], Callable[_Parameters, _Result]]:
    """Let a function also take keywords that its signature does not show: `value="value_format"`."""

    def decorate(function: Callable[_Parameters, _Result]) -> Callable[_Parameters, _Result]:
        @wraps(function)
        def renaming(*arguments: Any, **keywords: Any) -> _Result:
            for older, name in names.items():
                if (value := keywords.pop(older, None)) is not None:
                    keywords[name] = convert.either(**{name: keywords.get(name), older: value})
            return function(*arguments, **keywords)

        return renaming

    return decorate
