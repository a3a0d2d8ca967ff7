"""Libraries that only some methods need."""

from __future__ import annotations

from importlib import import_module
from typing import Any


def needs(module: str, what: str) -> Any:
    """Import a library; the error names the method `what` and the package to install."""
    try:
        return import_module(module)
    except ImportError as error:
        package = module.partition(".")[0]
        raise ImportError(f"{what} needs {package}: pip install {package}") from error
