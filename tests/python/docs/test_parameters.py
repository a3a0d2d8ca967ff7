"""Every public parameter has its own docstring entry, with a type and a description."""

import inspect
import re
from collections.abc import Iterator

import griffe
import pytest

import strandline
import strandline.explore
import strandline.testing
import strandline.typing
from support import ROOT

SECTION = re.compile(r"(?ms)^Parameters\n-+\n(.*?)(?=^[\w ]+\n-+$|\Z)")
ENTRY = re.compile(r"(?m)^(\S.*)((?:\n .*|\n$)*)")
CROSS_REFERENCE = re.compile(r"(As (in|for)|See|Like) `")
# Only the library constructs these classes.
INTERNAL_CONSTRUCTORS = {
    f"strandline.{name}"
    for name in [
        "AsyncQueue",
        "AsyncTopicMapping",
        "Differences",
        "Group",
        "Hits",
        "Jobs",
        "Metrics",
        "Queue",
        "QueueMessage",
        "Requests",
        "Run",
        "Scan",
        "Stream",
        "TopicMapping",
        "ViewRun",
    ]
}


def problems(docstring: str, required: set[str], allowed: set[str]) -> list[str]:
    """Return a docstring's problems. It must describe every `required` parameter, and may describe `allowed` ones."""
    found = []
    documented = set()
    for heading, description in ENTRY.findall("".join(SECTION.findall(docstring))):
        name, _, annotation = heading.lstrip("*").partition(" : ")
        documented.add(name)
        if name not in required | allowed:
            found.append(f"{name} is not a parameter")
        elif not annotation:
            found.append(f"{name} has no type")
        elif not description.strip() or CROSS_REFERENCE.match(description.strip()):
            found.append(f"{name} has no description")
    return found + [f"{name} is missing" for name in sorted(required - documented)]


def public_callables() -> Iterator[tuple[str, str, griffe.Parameters]]:
    """Yield the path, docstring and declared parameters of each public function, constructor and method."""
    package = griffe.load("strandline", search_paths=[ROOT / "python"], allow_inspection=False)
    for module in (strandline, strandline.explore, strandline.testing):
        for name in module.__all__:
            path = f"{module.__name__}.{name}"
            value = getattr(module, name)
            declared = package.modules_collection[path]
            if declared.is_function:
                yield path, inspect.getdoc(value) or "", declared.parameters
            elif declared.is_class:
                yield from methods(path, value, declared)


def methods(path: str, cls: type, declared: griffe.Class) -> Iterator[tuple[str, str, griffe.Parameters]]:
    for name, member in declared.all_members.items():
        # The generated constructor of a dataclass has no line number. Its fields are documented as attributes.
        if not member.is_function or not member.lineno:
            continue
        if name in ("__init__", "__new__") and path not in INTERNAL_CONSTRUCTORS:
            yield path, inspect.getdoc(cls) or "", member.parameters
        elif name == "__call__" or not name.startswith("_"):
            yield f"{path}.{name}", inspect.getdoc(getattr(cls, name)) or "", member.parameters


def expected_names(docstring: str, parameters: griffe.Parameters) -> tuple[set[str], set[str]]:
    """Return the required and allowed entry names. `**options: Unpack[...]` may be documented whole or per key."""
    required = {parameter.name for parameter in parameters} - {"self", "cls"}
    for parameter in parameters:
        if unpacked := re.fullmatch(r"Unpack\[(\w+)\]", str(parameter.annotation)):
            keys = set(getattr(strandline.typing, unpacked[1]).__annotations__)
            if f"\n**{parameter.name}" in docstring:
                return required, keys
            return (required - {parameter.name}) | keys, set()
    return required, set()


def test_every_public_parameter_is_documented() -> None:
    checked = set()
    found = []
    for path, docstring, parameters in public_callables():
        checked.add(path)
        required, allowed = expected_names(docstring, parameters)
        found += [f"{path}: {problem}" for problem in problems(docstring, required, allowed)]
    assert {"strandline.connect", "strandline.Cluster", "strandline.Topic.head", "strandline.Scan.limit"} <= checked
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ("rows : int\n    Row count.\n\n    Second paragraph.", []),
        ("rows : int", ["rows has no description"]),
        ("rows : int\n    As in `scan`.", ["rows has no description"]),
        ("rows\n    Row count.", ["rows has no type"]),
        ("rows, limit : int\n    Row counts.", ["rows, limit is not a parameter", "rows is missing"]),
    ],
)
def test_incomplete_entries_are_reported(entry: str, expected: list[str]) -> None:
    docstring = f"Summary.\n\nParameters\n----------\n{entry}\n\nReturns\n-------\nint\n    The result."
    assert problems(docstring, {"rows"}, set()) == expected
