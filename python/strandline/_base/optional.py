"""Libraries that only some methods need, and the oldest version of each that the tests run."""

from __future__ import annotations

import logging
import re
import sys
from importlib import import_module
from typing import Any

# `docs/getting-started/installation.md` and the dependency group `oldest` in pyproject.toml have the same versions.
OLDEST = {"pyarrow": (18, 0), "pandas": (2, 2), "polars": (1, 35), "duckdb": (1, 5)}


def needs(module: str, what: str, *, refuses_older: bool = False) -> Any:
    """Import a library; the error names the method `what` and the package to install.

    A version that is too old is logged once, because most methods may still work with it. For those that are known not
    to, `refuses_older` makes it an error.
    """
    package = module.partition(".")[0]
    try:
        found = import_module(module)
    except ImportError as error:
        raise ImportError(f"{what} needs {package}: pip install {package}") from error
    if problem := _too_old(package, getattr(import_module(package), "__version__", "")):
        if refuses_older:
            raise ImportError(f"{what} {problem}")
        _log_once(problem)
    return found


def imported(package: str) -> Any:
    """Return a library if the program has imported it, otherwise `None`.

    It waits if another thread is still importing the library, whose module in `sys.modules` lacks names until then.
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
