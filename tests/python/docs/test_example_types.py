"""The Python examples in README and `docs/` are accepted by type checkers in strict mode."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from support import ROOT
from support.manual import PAGES, blocks, name_of

# These pages call libraries whose types are incomplete, such as Dask, scikit-learn and other Kafka clients.
WITH_UNTYPED_LIBRARIES = {
    "python-client/dask-ray-spark",
    "python-client/formats",
    "python-client/scheduled-jobs",
    "python-client/serving-a-model",
    "testing/existing-test-suites",
    "stream-processing/stateful-pipelines",
    "stream-processing/iceberg-tables",
    "python-client/switching-clients",
    "stream-processing/sql",
}
# Type stubs for a package that only one example imports, and that only Amazon MSK users need.
SIGNER = """class MSKAuthTokenProvider:
    @staticmethod
    def generate_auth_token(region: str) -> tuple[str, int]: ...
"""
# Type stubs for Dagster, which is installed only for `make soak`.
DAGSTER = """from collections.abc import Callable
from typing import overload
@overload
def asset(function: Callable[..., object], /) -> object: ...
@overload
def asset(*, io_manager_key: str = ..., deps: list[object] = ...) -> Callable[[Callable[..., object]], object]: ...
"""
PYARROW = """from typing import Any
class ChunkedArray:
    type: DataType
class Table:
    column_names: list[str]
    def __getitem__(self, name: str) -> ChunkedArray: ...
    def to_pylist(self) -> list[dict[str, Any]]: ...
def table(data: object) -> Table: ...
class RecordBatch:
    num_rows: int
    def to_pydict(self) -> dict[str, list[object]]: ...
    def to_pylist(self) -> list[dict[str, Any]]: ...
    def to_pandas(self) -> Any: ...
class DataType: ...
class Schema:
    def __arrow_c_schema__(self) -> object: ...
def schema(fields: dict[str, DataType]) -> Schema: ...
def bool_() -> DataType: ...
def int64() -> DataType: ...
def float64() -> DataType: ...
def string() -> DataType: ...
def timestamp(unit: str, tz: str | None = None) -> DataType: ...
def list_(item: DataType) -> DataType: ...
"""


def checked(tmp_path: Path) -> Path:
    """Write each page's examples as a module, and return the directory that contains the modules."""
    (tmp_path / "aws_msk_iam_sasl_signer.pyi").write_text(SIGNER)
    (tmp_path / "dagster.pyi").write_text(DAGSTER)
    for page in PAGES:
        if code := "\n\n".join(block.text for block in blocks(page) if block.language == "python"):
            if name_of(page) in WITH_UNTYPED_LIBRARIES:
                code = f"# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false\n{code}"
            module = re.sub(r"\W", "_", name_of(page).lower())
            (tmp_path / f"page_{module}.py").write_text(code)
    return tmp_path


def run(*command: str | Path, directory: Path) -> str:
    """Run a type checker, and return its errors."""
    # Otherwise pyright would ask PyPI for a newer version.
    environment = {**os.environ, "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}
    done = subprocess.run(
        [sys.executable, "-m", *command], cwd=directory, env=environment, capture_output=True, text=True, check=False
    )
    return "" if done.returncode == 0 else done.stdout + done.stderr


def test_examples_pass_mypy_strict(tmp_path: Path) -> None:
    # Share the mypy cache with `make verify`, which checks the same libraries.
    options = ["--strict", "--config-file", ROOT / "pyproject.toml", "--cache-dir", ROOT / ".mypy_cache"]
    reported = run("mypy", *options, ".", directory=checked(tmp_path))
    assert reported == ""


@pytest.mark.long
def test_examples_pass_pyright_strict(tmp_path: Path) -> None:
    config = {"typeCheckingMode": "strict", "reportMissingTypeStubs": False, "reportMissingModuleSource": False}
    (checked(tmp_path) / "pyrightconfig.json").write_text(json.dumps(config))
    # pyarrow ships without type hints, and pyright reports unknown types as errors. These stubs cover only what the
    # examples use. Complete stubs are available on PyPI as `pyarrow-stubs`.
    (tmp_path / "typings" / "pyarrow").mkdir(parents=True)
    (tmp_path / "typings" / "pyarrow" / "__init__.pyi").write_text(PYARROW)
    assert run("pyright", "--pythonpath", sys.executable, directory=tmp_path) == ""
    # Verify that pyright does report type errors with this setup.
    (tmp_path / "wrong.py").write_text("import strandline as sl\n\nsl.Cluster().topic(3).scan(start=object())\n")
    reported = run("pyright", "--pythonpath", sys.executable, directory=tmp_path)
    assert {"3:20", "3:34"} <= set(re.findall(r"wrong\.py:(\d+:\d+) - error", reported)), reported
