"""The Python examples in README and `docs/` run, and type checkers accept them in strict mode."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import strandline as sl
from support import ROOT

PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").glob("*.md"))]


def examples(page: Path) -> list[str]:
    """Return the Python blocks of a page."""
    return re.findall(r"```python\n(.*?)```", page.read_text(), re.DOTALL)


# The types of a package that one example uses, and that only users of Amazon MSK need.
SIGNER = """class MSKAuthTokenProvider:
    @staticmethod
    def generate_auth_token(region: str) -> tuple[str, int]: ...
"""


def checked(tmp_path: Path) -> Path:
    """Write the examples of each page as a module, and return the modules."""
    (tmp_path / "aws_msk_iam_sasl_signer.pyi").write_text(SIGNER)
    for page in PAGES:
        blocks = examples(page)
        if not blocks:
            continue
        code = "\n\n".join(blocks)
        if blocks[-1].startswith("@"):
            # The marker needs a test function.
            code += "def test_marked(kafka_topic: KafkaTopic) -> None:\n    assert kafka_topic\n"
        (tmp_path / f"{page.stem.lower().replace('-', '_')}.py").write_text(code)
    return tmp_path


def run(*command: str | Path, folder: Path) -> str:
    """Run a type checker, and return its errors."""
    # Otherwise pyright would ask PyPI for a newer version.
    environment = {**os.environ, "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}
    done = subprocess.run(
        [sys.executable, "-m", *command], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    return "" if done.returncode == 0 else done.stdout + done.stderr


def test_mypy_accepts_them_in_strict_mode(tmp_path: Path) -> None:
    # `make verify` has checked the same libraries, and left what it found.
    options = ["--strict", "--config-file", ROOT / "pyproject.toml", "--cache-dir", ROOT / ".mypy_cache"]
    reported = run("mypy", *options, ".", folder=checked(tmp_path))
    assert reported == ""


@pytest.mark.long
def test_pyright_accepts_them_in_strict_mode(tmp_path: Path) -> None:
    config = {"typeCheckingMode": "strict", "reportMissingTypeStubs": False, "reportMissingModuleSource": False}
    (checked(tmp_path) / "pyrightconfig.json").write_text(json.dumps(config))
    # pyarrow has no types, and pyright reports unknown types as errors. These stubs have only the types that the
    # examples use; the complete ones are on PyPI, as pyarrow-stubs.
    (tmp_path / "typings" / "pyarrow").mkdir(parents=True)
    (tmp_path / "typings" / "pyarrow" / "__init__.pyi").write_text("class RecordBatch: ...\n")
    assert run("pyright", "--pythonpath", sys.executable, folder=tmp_path) == ""
    # Checks that pyright does find a mistake.
    (tmp_path / "wrong.py").write_text("import strandline as sl\n\nsl.Cluster().topic(3).scan(start=object())\n")
    reported = run("pyright", "--pythonpath", sys.executable, folder=tmp_path)
    assert {"3:20", "3:34"} <= set(re.findall(r"wrong\.py:(\d+:\d+) - error", reported)), reported


# The examples on the pages about testing are tests, which `test_pytest_plugin.py` and `test_explore.py` run.
WITH_OUTPUT = [page for page in PAGES if "```output\n" in page.read_text()]
PROGRAMS = [p for p in PAGES if p.stem not in ("testing", "crash-points") and examples(p) and p not in WITH_OUTPUT]


@pytest.mark.parametrize("page", WITH_OUTPUT, ids=lambda page: page.stem)
def test_the_examples_of_a_page_print_what_it_shows(page: Path, tmp_path: Path) -> None:
    """The blocks of a page run as one program, in an empty folder. Its tests run under pytest."""
    code = "\n\n".join(examples(page))
    (tmp_path / "test_page.py").write_text(code)
    runner = ["-m", "pytest", "-q", "-s", "-p", "no:cacheprovider"] if "\ndef test_" in code else []
    ran = subprocess.run(
        [sys.executable, *runner, "test_page.py"], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    shown = "".join(re.findall(r"```output\n(.*?)```", page.read_text(), re.DOTALL))
    assert re.sub(r"\.+\n\d+ passed in .*\n$", "", ran.stdout) == shown


@pytest.mark.parametrize("page", PROGRAMS, ids=lambda page: page.stem)
def test_the_examples_of_a_page_run(page: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The blocks of a page run as one program. A comment after a print is its expected output.

    Blocks that connect to a cluster elsewhere do not run.
    """
    blocks = [block for block in examples(page) if not re.search(r"\.example[.:]", block)]
    with sl.Cluster(tmp_path / "data", num_partitions=2) as cluster, cluster.producer() as producer:
        for number in range(3):
            producer.send("flights", f'{{"delay": {number}}}')
        producer.flush()
        with sl.Cluster(tmp_path / "stopped"):
            pass
        code = "\n\n".join(blocks).replace("/var/lib/kafka/data", str(tmp_path / "stopped"))
        code = re.sub(r'(?<=connect\(")127\.0\.0\.1:9092', cluster.bootstrap_servers, code)
        names: dict[str, object] = {"__name__": "__main__"}
        exec(compile(code, page.name, "exec"), names)
        if page.stem == "python":
            assert names["delays"].get_column("delay").sort().to_list() == [0, 1, 2]  # type: ignore[attr-defined]
            assert [part.count() for part in names["parts"]] == [1, 1, 1]  # type: ignore[attr-defined]
            assert names["batch"].num_rows > 0  # type: ignore[attr-defined]
    printed = capsys.readouterr().out.splitlines()
    expected = re.findall(r"print\(.*\) +# ([\d ]+)$", "\n\n".join(blocks), re.MULTILINE)
    assert printed
    assert [line for line in printed if line in expected] == expected


def test_the_pages_link_to_each_other_and_to_files_that_exist() -> None:
    for page in PAGES:
        for target in re.findall(r"\]\((?!https?:)([^)#]+)\)", page.read_text()):
            assert (page.parent / target).exists(), f"{page.name}: {target}"
    for contents in ("mkdocs.yml", "docs/index.md"):
        listed = set(re.findall(r"[\w-]+\.md", (ROOT / contents).read_text()))
        assert listed | {"index.md"} == {page.name for page in PAGES[1:]}, contents


def test_the_extra_in_readme_has_what_its_example_needs() -> None:
    [extra] = re.findall(r"pip install '\.\[(\w+)\]'", (ROOT / "README.md").read_text())
    [packages] = re.findall(rf"^{extra} = (.*)", (ROOT / "pyproject.toml").read_text(), re.MULTILINE)
    assert {"pandas", "pyarrow"} <= set(re.findall(r'"(\w+)', packages))
