"""Resolves the private module names that existing pickles contain, such as `strandline._pipelines.specs`."""

from __future__ import annotations

import sys
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

# Maps old package names to current ones: `OLD.name` resolves to `CURRENT._name`.
_PACKAGES = {
    "strandline._explore": "strandline.explore",
    "strandline._exports": "strandline.export",
    "strandline._pipelines": "strandline.pipeline",
    "strandline._postgres": "strandline.postgres",
    "strandline._scans": "strandline.scan",
    "strandline._testing": "strandline.testing",
    "strandline._views": "strandline.view",
}
_MODULES = {"strandline._arguments": "strandline._base.arguments", **_PACKAGES}


def _target_of(name: str) -> str | None:
    package, _, module = name.rpartition(".")
    if package in _PACKAGES:
        return f"{_PACKAGES[package]}._{module}"
    return _MODULES.get(name)


class _AliasImporter:
    """Imports an alias as an empty module that forwards attribute lookups to its target."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if _target_of(name) is None:
            return None
        # Inheriting from `importlib.abc.Loader` would slow down `import strandline`.
        return ModuleSpec(name, self, is_package=name in _PACKAGES)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        target = import_module(str(_target_of(module.__name__)))
        vars(module)["__getattr__"] = partial(getattr, target)


def install() -> None:
    """Register the aliases. Python consults them only for names that no other finder can resolve."""
    sys.meta_path.append(_AliasImporter())
