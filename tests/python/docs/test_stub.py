"""The stub's docstrings match the extension module's, so that editors show the same text as `help()`.

To copy them into `python/strandline/_strandline.pyi`, run `PYTHONPATH=tests python tests/python/docs/test_stub.py`.
"""

import ast
import inspect
import subprocess
import sys
from collections.abc import Iterator

from strandline import _strandline
from support import ROOT

STUB = ROOT / "python" / "strandline" / "_strandline.pyi"
Documented = ast.ClassDef | ast.FunctionDef


def documented(tree: ast.Module) -> Iterator[tuple[Documented, str | None]]:
    """Return every public class and function of the stub, with the docstring that it should have.

    Classes that have methods in common, such as `Admin` and `AsyncAdmin`, inherit their docstrings from a private class
    of the stub, and editors show them for both.
    """
    classes = {node.name: node for node in tree.body if isinstance(node, ast.ClassDef)}
    for node in tree.body:
        if not isinstance(node, ast.ClassDef | ast.FunctionDef) or node.name.startswith("_"):
            continue
        owner = getattr(_strandline, node.name)
        yield node, inspect.getdoc(owner)
        members: dict[str, ast.FunctionDef] = {}
        for source in [*shared(node, classes), node] if isinstance(node, ast.ClassDef) else []:
            for member in source.body:
                if isinstance(member, ast.FunctionDef) and not member.name.startswith("_"):
                    # Only the first of several overloads has a docstring.
                    members.setdefault(member.name, member)
        for name, member in members.items():
            found = inspect.getattr_static(owner, name)
            yield member, inspect.getdoc(found.__func__ if isinstance(found, staticmethod) else found)


def shared(node: ast.ClassDef, classes: dict[str, ast.ClassDef]) -> list[ast.ClassDef]:
    """Return a stub class's private base classes."""
    names = [base.id for base in node.bases if isinstance(base, ast.Name)]
    return [classes[name] for name in names if name.startswith("_") and name in classes]


def updated(text: str) -> str:
    """Return the stub source with its docstrings replaced by the extension module's."""
    lines = text.splitlines()
    nodes = {node.lineno: (node, doc) for node, doc in documented(ast.parse(text))}
    for _, (node, doc) in sorted(nodes.items(), reverse=True):
        first = node.body[0]
        has_doc = ast.get_docstring(node) is not None
        if doc is None:
            continue
        indent = " " * (node.col_offset + 4)
        # A multi-line docstring has its closing quotes on a separate line.
        end = "\n" if "\n" in doc else ""
        quotes = 'r"""' if "\\" in doc else '"""'
        quoted = [f"{indent}{line}".rstrip() for line in f'{quotes}{doc}{end}"""'.split("\n")]
        if has_doc:
            lines[first.lineno - 1 : first.end_lineno] = quoted
        elif isinstance(first, ast.Expr):
            # `def name(...) -> Type: ...`
            lines[first.lineno - 1] = lines[first.lineno - 1].rstrip().removesuffix("...").rstrip()
            lines[first.lineno : first.lineno] = quoted
        else:
            start = min([first.lineno, *(item.lineno for item in getattr(first, "decorator_list", []))])
            lines[start - 1 : start - 1] = quoted
    return "\n".join(lines) + "\n"


def test_stub_docstrings_match_extension_module() -> None:
    pairs = list(documented(ast.parse(STUB.read_text())))
    assert len(pairs) > 200
    missing = [node.name for node, doc in pairs if ast.get_docstring(node) != doc]
    assert missing == [], "PYTHONPATH=tests python tests/python/docs/test_stub.py copies them"


if __name__ == "__main__":
    STUB.write_text(updated(STUB.read_text()))
    sys.exit(subprocess.run([sys.executable, "-m", "ruff", "format", STUB], check=False).returncode)
