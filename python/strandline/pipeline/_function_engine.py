"""Calls a pipeline's Python function with the DataFrame types that it expects."""

from __future__ import annotations

import inspect
from contextlib import suppress
from typing import TYPE_CHECKING, Any, get_type_hints

import pyarrow as pa

from strandline.pipeline._copying import with_marks
from strandline.pipeline._frames import to_frame

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline.pipeline._specs import Spec

_PREFIXES = {"pl": "polars", "polars": "polars", "pd": "pandas", "pandas": "pandas"}


def _kinds(function: Callable[..., Any]) -> dict[str, str]:
    """Return the DataFrame type that each parameter expects, based on its annotation."""
    hints: dict[str, Any] = {}
    # If an annotation cannot be resolved at run time, fall back to its source text.
    with suppress(NameError, TypeError):
        hints = get_type_hints(function)
    kinds = {}
    for name, parameter in inspect.signature(function).parameters.items():
        hint = hints.get(name, parameter.annotation)
        text = f"{hint.__module__}.{hint.__name__}" if isinstance(hint, type) else str(hint)
        kinds[name] = "lazy" if text.endswith("LazyFrame") else _PREFIXES.get(text.partition(".")[0], "pyarrow")
    return kinds


class FunctionEngine:
    """Runs a query that is a function."""

    def __init__(self, spec: Spec, function: Callable[..., Any], names: list[str]) -> None:
        """Check that the function has a parameter for each of these inputs."""
        self.spec = spec
        self._function = function
        kinds = _kinds(function)
        if inspect.iscoroutinefunction(function):
            raise TypeError(f"the function of pipeline {spec.name!r} is async: it must be a regular function")

        positional = self._positional_input = self._check_parameters(function, names, "windows" in kinds)
        # The DataFrame type that the function expects for each input.
        self.frame_kinds = kinds
        if positional is not None:
            first, *others = kinds
            self.frame_kinds = {positional: kinds[first]} | {name: kinds[name] for name in others if name != positional}

    def _check_parameters(self, function: Callable[..., Any], names: list[str], takes_windows: bool) -> str | None:
        """Check the function's parameters. Return the name of the only input if it must be passed by position."""
        signature = inspect.signature(function)
        windows = {"windows": None} if takes_windows else {}
        try:
            signature.bind(**dict.fromkeys(names) | windows)
        except TypeError as error:
            if len(names) == 1:
                with suppress(TypeError):
                    signature.bind(None, **windows)
                    return names[0]
            message = f"the function of pipeline {self.spec.name!r} needs a parameter for each of {names}: {error}"
            advice = "; to choose the names, pass inputs={'parameter': 'topic', ...}" if len(names) > 1 else ""
            raise TypeError(message + advice) from None
        return None

    def run(self, inputs: dict[str, pa.Table]) -> Any:
        """Return the function's result."""
        frames = {}
        for name, table in inputs.items():
            # A mark that travelled with a selected record column would keep it out of the record value.
            frames[name] = to_frame(with_marks(table, []), self.frame_kinds.get(name, "pyarrow"))
        positional = [] if self._positional_input is None else [frames.pop(self._positional_input)]
        return self._function(*positional, **frames)
