"""Every test is run by some Makefile target.

Three rules enforce this. The targets' marker expressions together select every test outside `tests/wheels`. No `skipif`
marker reads an environment variable. With `CI=true` on Linux, a skipped test fails unless the user lacks a permission
(see `conftest.py`), which covers the other ways of skipping.
"""

import ast
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support import ROOT
from support.tiers import FAST_TESTS

TESTS = ROOT / "tests"


def files() -> list[Path]:
    """Return the test files, except those that the wheel scripts run."""
    return [path for path in TESTS.rglob("test_*.py") if not path.is_relative_to(TESTS / "wheels")]


def pytest_in(directory: Path, *args: str, **variables: str) -> str:
    """Run pytest in a directory, and return its output."""
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *args]
    environment = {**os.environ, **variables}
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def run_examples(directory: Path, source: str, *args: str, **variables: str) -> str:
    """Run the tests in `source` with this project's hooks, and return pytest's output."""
    shutil.copy(TESTS / "conftest.py", directory)
    (directory / "test_examples.py").write_text(source)
    options = ["-o", "markers=alone\nfast\nlong\nmatrix\npeer", "-o", f"pythonpath={TESTS}"]
    variables |= {"CARGO_TARGET_DIR": str(directory), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return pytest_in(directory, *options, *args, **variables)


def test_the_targets_select_every_test_of_every_file() -> None:
    selections = re.findall(r"pytest_parallel '([^']*)'", (TESTS / "run.sh").read_text(encoding="utf-8"))
    assert selections, "tests/run.sh has no `pytest_parallel 'MARKERS'`"
    # `make soak` runs these without workers.
    selections.append("alone")
    # Like the Makefile targets, pass no directory, so that `testpaths` has to cover every file.
    output = pytest_in(ROOT, "--collect-only", "-m", " or ".join(f"({markers})" for markers in selections))
    assert re.search(r"^\d+ tests collected in ", output, re.MULTILINE), output[-3000:]
    assert {ROOT / name for name in re.findall(r"^(tests/\S+\.py)::", output, re.MULTILINE)} == set(files())


def test_each_fast_test_exists() -> None:
    """A test that is renamed or moved would silently leave `make test`."""
    missing = []
    for node_id in sorted(FAST_TESTS):
        file, *_, function = node_id.split("::")
        if f"def {function}(" not in (ROOT / file).read_text(encoding="utf-8"):
            missing.append(node_id)
    assert missing == [], "update tests/fast.txt"


def test_a_fast_marker_outside_the_list_is_rejected(tmp_path: Path) -> None:
    output = run_examples(tmp_path, "import pytest\n@pytest.mark.fast\ndef test_example(): pass")
    assert "test_example has the marker `fast`" in output
    assert "passed" not in output


def test_wheel_scripts_run_every_wheel_test_file() -> None:
    scripts = "".join(path.read_text() for path in (TESTS / "wheels").glob("*.sh"))
    assert [path.name for path in (TESTS / "wheels").rglob("test_*.py") if path.name not in scripts] == []


def test_no_test_is_skipped_by_environment_variable() -> None:
    sources = {path: path.read_text(encoding="utf-8") for path in [*files(), *(TESTS / "support").glob("*.py")]}
    sources_with_skips = {path: source for path, source in sources.items() if "mark.skip" in source}
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path, source in sources_with_skips.items()
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and re.search(r"\bmark\.skip(if)?$", ast.unparse(node.func))
        if re.search(r"environ|getenv|IS_SOAK|TIMES", ast.unparse(node))
    ]
    assert found == [], "select these tests with the markers `peer` and `long` instead"


EXAMPLES = """
import subprocess, pytest
from support.brokers import Missing

def test_starts_a_peer_without_the_marker():
    subprocess.run(["/nowhere/java"])

def test_lacks_a_peer_without_the_marker():
    raise Missing("no kcat here")

@pytest.mark.peer
def test_starts_a_peer():
    with pytest.raises(FileNotFoundError):
        subprocess.run(["/nowhere/java"])

@pytest.mark.peer
def test_lacks_a_peer():
    raise Missing("no kcat here")

@pytest.mark.skipif(True, reason="switched off")
def test_is_switched_off():
    pass
"""


@pytest.mark.parametrize("ci", ["", "true"])
def test_peer_tests_require_marker_and_skips_fail_in_ci(tmp_path: Path, ci: str) -> None:
    output = run_examples(tmp_path, EXAMPLES, "-vv", CI=ci)
    is_strict = ci and sys.platform == "linux"
    assert dict(re.findall(r"^test_examples\.py::test_(\w+) ([A-Z]+)", output, re.MULTILINE)) == {
        "starts_a_peer_without_the_marker": "FAILED",
        "lacks_a_peer_without_the_marker": "FAILED",
        "starts_a_peer": "PASSED",
        "lacks_a_peer": "FAILED" if is_strict else "SKIPPED",
        "is_switched_off": "ERROR" if is_strict else "SKIPPED",
    }, output
    assert "a test that starts java must have the marker `peer`" in output


@pytest.mark.parametrize(("budget", "over_budget"), [("0", 1), ("1000", 0)])
def test_a_test_over_the_budget_is_listed_but_passes(tmp_path: Path, budget: str, over_budget: int) -> None:
    output = run_examples(tmp_path, "def test_example(): pass", f"--budget={budget}")
    assert f"tests over the budget of {budget} s: {over_budget}" in output
    assert output.count("s  test_examples.py::test_example") == over_budget
    assert "1 passed" in output


MATRIX = """
import pytest

@pytest.mark.matrix
@pytest.mark.parametrize("letter", ["a", "b"])
@pytest.mark.parametrize("number", [1, 2, 3, 4])
def test_cell(letter, number):
    pass
"""


def test_a_matrix_runs_every_parameter_value_outside_soak(tmp_path: Path) -> None:
    output = run_examples(tmp_path, MATRIX, "--collect-only", "-m", "not long")
    assert re.findall(r"test_cell\[(.*)]", output) == ["1-a", "2-b", "3-a", "4-b"]


def test_a_test_that_needs_an_idle_machine_is_long(tmp_path: Path) -> None:
    source = "import pytest\n@pytest.mark.alone\ndef test_example(): pass"
    assert "1 deselected" in run_examples(tmp_path, source, "-m", "not long")
