"""`tests/run.sh` splits the tests into tiers without losing or repeating one, and reports every failure.

The Makefile's targets run here with stand-ins for cargo and Python, which record their arguments.
"""

import itertools
import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from support import ROOT

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="the test targets do not support Windows")

# Prints a summary like the real program's, and fails or panics if the variable FAIL or PANIC matches its command line.
STAND_IN = """#!/bin/sh
call="${0##*/} $* seeds=$STRANDLINE_TIMES"
echo "$call" >>"$CALLS"
case $call in
  *--no-run*) ;;
  cargo*) echo "     Running unittests lib.rs"; echo "test result: ok. 100 passed; 0 failed; finished in 61.00s" ;;
  python*) echo "=== 1 passed in 0.1s ==="; echo "=== 23 passed, 4 deselected in 1.0s ===" ;;
esac
case $call in *"${PANIC:-never}"*) echo "a task panicked" >>"$STRANDLINE_PANIC_LOG" ;; esac
case $call in *"${FAIL:-never}"*) exit 1 ;; esac
"""
# The prerequisites of the test targets, which make must not rebuild.
STAMPS = [".dev", ".installed", ".duckdb/.complete", ".oldest-pytest/.complete", ".pytest-asyncio/.complete"]


@dataclass
class Run:
    """The result of a make command."""

    status: int
    output: str
    calls: list[str]

    @property
    def markers(self) -> str:
        [call] = [call for call in self.calls if call.startswith("python")]
        [markers] = re.findall(r"loadfile -m ([a-z ]+) (?:tests/|--color)", call)
        return str(markers)

    @property
    def rust_calls(self) -> list[str]:
        return [call for call in self.calls if call.startswith("cargo") and "--no-run" not in call]


def make(directory: Path, target: str, **variables: str) -> Run:
    for program in ("cargo", "python"):
        (directory / program).write_text(STAND_IN)
        (directory / program).chmod(0o755)
    calls = directory / "calls"
    calls.write_text("")

    command = [str(shutil.which("make")), target, f"VENV={directory}", f"BIN={directory}"]
    command += ["--old-file=prerequisites", *(f"--old-file={directory / stamp}" for stamp in STAMPS)]
    environment = {
        "PATH": f"{directory}{os.pathsep}{os.environ['PATH']}",
        "CARGO_TARGET_DIR": str(directory / "target"),
        "CALLS": str(calls),
        **variables,
    }
    result = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    return Run(result.returncode, result.stdout + result.stderr, calls.read_text().splitlines())


def test_make_test_counts_its_tests_and_names_the_full_suite(tmp_path: Path) -> None:
    run = make(tmp_path, "test")
    assert run.status == 0, run.output
    assert "123 tests passed (23 Python, 100 Rust)" in run.output
    assert "make test-all" in run.output
    assert "Rust test binary over the budget of 60 s: 61.00s  unittests lib.rs" in run.output


def test_each_python_test_runs_in_exactly_one_tier(tmp_path: Path) -> None:
    fast, remainder, everything = (make(tmp_path, target).markers for target in ("test", "test-remainder", "test-all"))
    for values in itertools.product([False, True], repeat=3):
        markers = dict(zip(["fast", "peer", "long"], values, strict=True))
        is_expected = not markers["peer"] and not markers["long"]
        assert eval(everything, {}, markers) == is_expected
        assert eval(fast, {}, markers) + eval(remainder, {}, markers) == is_expected


def test_the_remainder_runs_the_rust_tests_that_make_test_skips(tmp_path: Path) -> None:
    [unit_tests] = make(tmp_path, "test").rust_calls
    remainder = make(tmp_path, "test-remainder").rust_calls
    crates, _, options = unit_tests.partition(" -- ")

    assert crates.endswith("--workspace --exclude strandline --exclude strandline-simulation")
    assert f"{crates} --tests -- {options.replace('--skip=', '')}" in remainder
    assert sum("-p strandline-simulation" in call for call in remainder) == 1
    assert sum("--workspace --test *" in call for call in remainder) == 1
    assert len(remainder) == 3


@pytest.mark.parametrize(("target", "rust_seeds"), [("test", "0.3"), ("test-remainder", "0.3"), ("test-rust", "")])
def test_only_rust_tests_run_fewer_seeds(tmp_path: Path, target: str, rust_seeds: str) -> None:
    run = make(tmp_path, target)
    assert {call.partition("seeds=")[2] for call in run.rust_calls} == {rust_seeds}
    assert all(call.endswith("seeds=") for call in run.calls if call.startswith("python"))


@pytest.mark.parametrize(
    ("target", "variables", "language"),
    [
        ("test", {"FAIL": "-m pytest"}, "Python"),
        ("test", {"FAIL": "--no-run"}, "Rust"),
        ("test", {"FAIL": "--skip"}, "Rust"),
        ("test", {"PANIC": "--skip"}, "Rust"),
        ("test-remainder", {"FAIL": "--tests"}, "Rust"),
        ("test-remainder", {"FAIL": "-p strandline-simulation"}, "Rust"),
        ("test-remainder", {"FAIL": "--test *"}, "Rust"),
        ("test-all", {"FAIL": "--exclude"}, "Rust"),
    ],
)
def test_a_failure_fails_the_target(tmp_path: Path, target: str, variables: dict[str, str], language: str) -> None:
    run = make(tmp_path, target, **variables)
    assert run.status != 0
    assert re.findall(r"The (\w+) tests FAILED", run.output) == [language]
