"""The cells of the notebook guide are safe to run twice."""

import re
from pathlib import Path
from typing import Any

import pytest

from support.manual import DOCS


def test_rerunning_cells_duplicates_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    cells = re.findall(r"(?s)```python\n(.*?)```", (DOCS / "python-client/notebooks.md").read_text())
    namespace: dict[str, Any] = {}
    for cell in [*cells, *reversed(cells)]:
        exec(cell, namespace)
        exec(cell, namespace)
    with namespace["cluster"]:
        assert namespace["orders"].record_count == 2
