"""Loads the recipes of the event-driven guides, and runs them as worker processes.

Usage: python -m support.recipes timers BOOTSTRAP
       python -m support.recipes appends BOOTSTRAP WRITER OUTCOMES_FILE
"""

import ast
import itertools
import sys
from pathlib import Path
from types import ModuleType
from uuid import uuid4

import strandline as sl
from support.manual import DOCS, blocks

#: The keys that the writers compete for.
ITEMS = (b"tea", b"cake", b"soup")


def load(page: str) -> ModuleType:
    """Return a guide's imports, constants, classes and functions, without running its examples or its test."""
    path = DOCS / "event-driven" / f"{page}.md"
    sources = [block.text for block in blocks(path) if block.language == "python"]
    tree = ast.parse("\n".join(source for source in sources if "import pytest" not in source))
    tree.body = [statement for statement in tree.body if _is_definition(statement)]

    module = ModuleType(f"recipes_{page.replace('-', '_')}")
    # Dataclasses look up their module by name.
    sys.modules[module.__name__] = module
    exec(compile(tree, path.name, "exec"), vars(module))
    return module


def _is_definition(statement: ast.stmt) -> bool:
    if isinstance(statement, ast.Assign):
        return isinstance(statement.value, ast.Constant)
    return isinstance(statement, ast.Import | ast.ImportFrom | ast.ClassDef | ast.FunctionDef)


def run_timers(bootstrap: str) -> None:
    """Run the guide's timer service."""
    load("delayed-messages").run_timers(sl.connect(bootstrap))


def run_appends(bootstrap: str, writer: str, outcomes_file: str) -> None:
    """Append events until killed, and write a line with the outcome of each append."""
    guide = load("event-sourcing")
    store = guide.EventStore(sl.connect(bootstrap), "stock", writer)

    with Path(outcomes_file).open("ab", buffering=0) as outcomes:
        for item in itertools.cycle(ITEMS):
            event_id = uuid4().hex
            version = len(store.history(item))
            try:
                store.append(item, version, {"id": event_id, "version": version})
                outcome = "acknowledged"
            except guide.Conflict:
                outcome = "rejected"
            outcomes.write(f"{outcome} {event_id}\n".encode())


if __name__ == "__main__":
    {"timers": run_timers, "appends": run_appends}[sys.argv[1]](*sys.argv[2:])
