"""Optional dependencies, and the oldest tested version of each."""

from __future__ import annotations

import logging
import re
import sys
from importlib import import_module
from typing import Any

# Keep in sync with `docs/getting-started/installation.md` and the `oldest` dependency group in pyproject.toml.
OLDEST = {"pyarrow": (22, 0), "pandas": (2, 3), "polars": (1, 35), "duckdb": (1, 5)}


def needs(module: str, what: str, *, refuses_older: bool = False) -> Any:
    """Import an optional dependency, or raise an `ImportError` that names the feature `what` and the package.

    An outdated version logs one warning, because most methods may still work. Methods that are known to fail with it
    pass `refuses_older` to raise instead.
    """
    package = module.partition(".")[0]
    try:
        imported_module = import_module(module)
    except ImportError as error:
        raise ImportError(f"{what} needs {package}: pip install {package}") from error

    if problem := _too_old(package, getattr(import_module(package), "__version__", "")):
        if refuses_older:
            raise ImportError(f"{what} {problem}")
        _log_once(problem)
    return imported_module


def imported(package: str) -> Any:
    """Return a library if the application has already imported it, otherwise `None`.

    Blocks while another thread is importing the library, because its `sys.modules` entry is only partially initialized.
    """
    return None if sys.modules.get(package) is None else import_module(package)


def _too_old(package: str, version: str) -> str | None:
    numbers = tuple(map(int, re.findall(r"\d+", version)[:2]))
    if not numbers or numbers >= OLDEST.get(package, ()):
        return None
    oldest = ".".join(map(str, OLDEST[package]))
    return f"needs {package} {oldest} or later, but {version} is installed: pip install --upgrade {package}"


_logged: set[str] = set()


def _log_once(problem: str) -> None:
    if problem not in _logged:
        _logged.add(problem)
        logging.getLogger("strandline").warning("strandline %s", problem)
