"""`docs/reference.md` has the docstrings of the package.

PYTHONPATH=tests python tests/python/docs/test_reference.py     writes it
"""

import ast
import re
from collections.abc import Iterator
from copy import deepcopy

from support import ROOT

PACKAGE = ROOT / "python" / "strandline"
PAGE = ROOT / "docs" / "reference.md"
# The modules with public classes, and the classes that a user begins with. The others follow in their order.
MODULES = [
    "_strandline.pyi",
    "scan.py",
    "stream.py",
    "pipeline.py",
    "_pipelines/live.py",
    "_pipelines/specs.py",
    "group.py",
    "metrics.py",
    "differences.py",
    "requests.py",
    "types.py",
    "testing.py",
    "explore.py",
    "_explore/run.py",
    "_explore/report.py",
]
FIRST = ["Cluster", "Client", "Producer", "Consumer", "Topic", "Scan", "Stream", "Admin", "Group"]
INTRODUCTION = """# Python reference

The classes and functions of `strandline`, from their docstrings. `help(strandline.Producer.send)` and editors show the
same text. [Python](python.md) is the guide.

"""
Function = ast.FunctionDef | ast.AsyncFunctionDef
Described = tuple[str, ast.ClassDef | Function]


def public_names() -> set[str]:
    tree = ast.parse((PACKAGE / "__init__.py").read_text())
    for node in tree.body:
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "__all__":
            return set(ast.literal_eval(node.value))
    raise AssertionError("strandline/__init__.py has no __all__")


def described(names: set[str]) -> list[Described]:
    """Return the public classes and functions with a docstring, each with its name from outside."""
    found: dict[str, Described] = {}
    for module in MODULES:
        is_own_module = module in ("types.py", "testing.py") or "explore" in module
        prefix = "explore" if "explore" in module else module.removesuffix(".py")
        for node in ast.parse((PACKAGE / module).read_text()).body:
            if (
                not isinstance(node, ast.ClassDef | Function)
                or node.name.startswith("_")
                or not ast.get_docstring(node)
            ):
                continue
            if node.name in names:
                found.setdefault(node.name, (node.name, node))
            elif is_own_module and not node.name.startswith("_"):
                found.setdefault(node.name, (f"{prefix}.{node.name}", node))
    order = {name: place for place, name in enumerate(FIRST)}
    return sorted(found.values(), key=lambda one: order.get(one[1].name, len(FIRST)))


def members(node: ast.ClassDef) -> Iterator[tuple[Function, str]]:
    """Return the public methods of a class with their docstrings, also those from a private class of the stub."""
    classes = {
        one.name: one for one in ast.parse((PACKAGE / MODULES[0]).read_text()).body if isinstance(one, ast.ClassDef)
    }
    bases = [classes[ast.unparse(base)] for base in node.bases if ast.unparse(base) in classes]
    own, shared = (
        [one for source in sources for one in source.body if isinstance(one, Function)] for sources in ([node], bases)
    )
    names = {member.name for member in shared}
    # The methods that only this class has come first, then the others in the order of the stub.
    for name in dict.fromkeys(
        [*(member.name for member in own if member.name not in names), *(member.name for member in shared)]
    ):
        each = [member for member in [*own, *shared] if member.name == name]
        doc = next((doc for member in each if (doc := ast.get_docstring(member))), None)
        if doc is not None and not name.startswith("_"):
            yield each[0], doc


def signature(node: Function) -> str:
    """Return the call without `self` and without types, which the docstring describes."""
    arguments = deepcopy(node.args)
    for argument in [*arguments.posonlyargs, *arguments.args, *arguments.kwonlyargs, arguments.vararg, arguments.kwarg]:
        if argument is not None:
            argument.annotation = None
    return f"{node.name}({re.sub(r'^(self|cls)(, /)?(, )?', '', ast.unparse(arguments))})"


def text_of(doc: str) -> Iterator[str]:
    """Return a docstring in numpy's form as Markdown."""
    lines = doc.splitlines()
    section, at, in_code = "", 0, False
    while at < len(lines):
        line = lines[at]
        if at + 1 < len(lines) and line and set(lines[at + 1]) == {"-"}:
            section = line
            yield f"**{section}**"
            yield ""
            at += 2
            continue
        if line.startswith(">>>") and not in_code:
            in_code = True
            yield "```pycon"
        elif in_code and not line:
            in_code = False
            yield "```"
        if section in ("Parameters", "Returns", "Raises", "Yields", "Attributes") and line and not in_code:
            name, _, kind = line.partition(" : ")
            if line.startswith(" "):
                yield f"  {line.strip()}"
            else:
                yield f"- `{name}`" + (f" ({kind})" if kind else "")
        else:
            yield line
        at += 1
    if in_code:
        yield "```"


def entry(prefix: str, node: Function, doc: str, seen: dict[str, str]) -> Iterator[str]:
    decorators = {ast.unparse(decorator) for decorator in node.decorator_list}
    shown = node.name if "property" in decorators else signature(node)
    yield f"### `{prefix}{shown}`"
    yield ""
    if doc in seen:
        yield f"As `{seen[doc]}`."
    else:
        seen[doc] = f"{prefix}{node.name}"
        yield from text_of(doc)
    yield ""


def page() -> str:
    lines: list[str] = []
    seen: dict[str, str] = {}
    for name, node in described(public_names()):
        if isinstance(node, Function):
            lines += [f"## `{name}`", "", *entry("", node, ast.get_docstring(node) or "", seen)]
            continue
        lines += [f"## {name}", "", *text_of(ast.get_docstring(node) or ""), ""]
        for member, doc in members(node):
            lines += entry(f"{node.name}.", member, doc, seen)
    return INTRODUCTION + "\n".join(lines).rstrip() + "\n"


def test_the_reference_has_the_docstrings_of_the_package() -> None:
    text = page()
    assert "### `Producer.send(topic, value=None" in text
    assert PAGE.read_text() == text, "write it: PYTHONPATH=tests python tests/python/docs/test_reference.py"


if __name__ == "__main__":
    PAGE.write_text(page())
