"""Run the notebooks and save their cell outputs: `make notebooks`.

Outputs are committed because most people read notebooks on the repository's web page, where nothing runs.
"""

import json
import re
import sys
import tempfile
from pathlib import Path
from typing import Any

import nbformat
from nbclient import NotebookClient

from support.postgres import for_examples

NOTEBOOKS = Path(__file__).parents[2] / "notebooks"


class SnapshotClient(NotebookClient):
    """Keeps each live display as its cell first showed it. Otherwise, every job would be saved as stopped."""

    def process_message(self, msg: dict[str, Any], cell: Any, cell_index: int) -> Any:
        if msg["msg_type"] == "update_display_data":
            return None
        return super().process_message(msg, cell, cell_index)


def cleaned(output: dict[str, Any]) -> dict[str, Any]:
    """Return the output with run-specific details (memory addresses and temporary paths) normalized."""
    text = json.dumps(output, ensure_ascii=False)
    text = re.sub(r"0x[0-9a-f]{8,}", "0x...", text)
    text = re.sub(re.escape(tempfile.gettempdir()) + r"/[\w.-]+", "/tmp/data", text)
    result: dict[str, Any] = json.loads(text)
    return result


def write(path: Path) -> None:
    """Run a notebook in an empty directory, and save it with its outputs."""
    book = nbformat.read(path, as_version=4)
    with tempfile.TemporaryDirectory() as directory, for_examples(path.read_text()):
        client = SnapshotClient(book, timeout=120, record_timing=False, resources={"metadata": {"path": directory}})
        client.execute()
    book = json.loads(nbformat.writes(book))
    for cell in book["cells"]:
        if cell["cell_type"] == "code":
            cell["outputs"] = [cleaned(output) for output in cell["outputs"] if output.get("name") != "stderr"]
    book["metadata"] = {
        "kernelspec": {"display_name": "Python 3", "language": "python", "name": "python3"},
        "language_info": {"name": "python"},
    }
    path.write_text(json.dumps(book, indent=1, ensure_ascii=False) + "\n")


if __name__ == "__main__":
    for notebook in [*map(Path, sys.argv[1:])] or sorted(NOTEBOOKS.glob("*.ipynb")):
        print(notebook.name, file=sys.stderr)
        write(notebook)
