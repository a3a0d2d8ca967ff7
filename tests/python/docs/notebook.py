"""Run a notebook without a Jupyter kernel: `python notebook.py NOTEBOOK`.

Cells run in order in a shared namespace. The value of a cell's last expression is displayed unless the cell ends with a
semicolon. IPython extensions (magics, shell escapes, top-level await) are not supported and raise an error. Each code
cell prints one line of JSON with its index and output.
"""

import ast
import contextlib
import faulthandler
import io
import json
import sys
from pathlib import Path
from typing import Any


def run(source: str, name: str, namespace: dict[str, Any]) -> str:
    """Run a cell, and return its printed output and the value of its last expression."""
    tree = ast.parse(source, name)
    last = tree.body.pop() if tree.body and isinstance(tree.body[-1], ast.Expr) else None
    printed = io.StringIO()
    with contextlib.redirect_stdout(printed):
        exec(compile(tree, name, "exec"), namespace)
        if isinstance(last, ast.Expr):
            value = eval(compile(ast.Expression(last.value), name, "eval"), namespace)
            if value is not None and not source.rstrip().endswith(";"):
                print(repr(value))
    return printed.getvalue()


def main(path: Path) -> None:
    """Run all cells."""
    namespace: dict[str, Any] = {"__name__": "__main__"}
    cells = json.loads(path.read_text())["cells"]
    for index, cell in enumerate(cells):
        if cell["cell_type"] == "code":
            shown = run("".join(cell["source"]), f"{path.name}, cell {index}", namespace)
            print(json.dumps({"cell": index, "shown": shown}), flush=True)


if __name__ == "__main__":
    # If a cell hangs, dump the stack traces and exit.
    faulthandler.dump_traceback_later(240, exit=True)
    main(Path(sys.argv[1]))
