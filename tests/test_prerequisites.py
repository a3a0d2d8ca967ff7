"""`make demo` reports a missing or outdated tool in one line, before it builds anything."""

import shutil
import subprocess
from pathlib import Path

import pytest

from support import ROOT

WORKING_TOOLS = {"cargo": "true", "rustc": "echo rustc 1.100.0", "python3": "echo Python 3.14.2", "cc": "true"}


def make(checkout: Path, target: str, tools: dict[str, str | None]) -> subprocess.CompletedProcess[str]:
    """Run make in a minimal checkout. Each tool is a shell script with the given body, or is absent."""
    for directory in ("bin", "packaging", "python", "src", "tests"):
        (checkout / directory).mkdir()
    for file in ("Makefile", "Cargo.toml", "pyproject.toml", "packaging/release.mk", "packaging/prerequisites.sh"):
        shutil.copy(ROOT / file, checkout / file)
    for program in ("bash", "find", "make", "sed"):
        (checkout / "bin" / program).symlink_to(str(shutil.which(program)))
    for name, body in (WORKING_TOOLS | tools).items():
        if body is not None:
            script = checkout / "bin" / name
            script.write_text(f"#!/bin/sh\n{body}\n")
            script.chmod(0o755)
    environment = {"PATH": str(checkout / "bin")}
    return subprocess.run(["make", target], cwd=checkout, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("tools", "expected"),
    [
        ({"rustc": None, "cargo": None}, "Rust not found: install"),
        ({"rustc": "echo rustc 1.63.0"}, "Rust 1.63.0 is too old"),
        ({"python3": None}, "python3 not found: install"),
        ({"python3": "echo Python 3.9.2"}, "Python 3.9.2 is too old"),
        ({"python3": '[ "$1" = --version ] && echo Python 3.15.1'}, "python3-venv"),
        ({"cc": None}, "build-essential"),
    ],
)
def test_a_missing_tool_is_reported(tmp_path: Path, tools: dict[str, str | None], expected: str) -> None:
    result = make(tmp_path, "demo", tools)
    assert result.returncode != 0
    [message] = [line for line in result.stderr.splitlines() if not line.startswith("make:")]
    assert expected in message


def test_recent_tools_are_accepted(tmp_path: Path) -> None:
    result = make(tmp_path, "prerequisites", {})
    assert result.returncode == 0, result.stderr
