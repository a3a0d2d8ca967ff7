"""Installs a wheel, an sdist or a `git+file://` URL in a new environment, and runs README's Python examples."""

import re
import subprocess
import sys
import tempfile
import venv
from pathlib import Path

HERE = Path(__file__).resolve().parent


def main(package: str) -> None:
    """Fail unless the examples work, the command starts, and `round.py` and `test_windows.py` pass."""
    readme = (HERE.parents[1] / "README.md").read_text("utf-8")
    dataframe_example, pytest_example = re.findall(r"```python\n(.*?)```", readme, re.DOTALL)
    url = package if "://" in package else Path(package).resolve().as_uri()
    with tempfile.TemporaryDirectory() as directory:
        venv.create(Path(directory, "venv"), with_pip=True)
        python = Path(directory, "venv", "Scripts" if sys.platform == "win32" else "bin", "python")
        subprocess.run([python, "-m", "pip", "install", "-q", url, "pandas", "pyarrow"], check=True)
        shown = subprocess.run(
            [python, "-c", dataframe_example], cwd=directory, stdout=subprocess.PIPE, text=True, check=True
        )
        assert re.search(r"UA +2\.5", shown.stdout), shown.stdout
        subprocess.run([python, HERE / "round.py"], cwd=directory, check=True)
        subprocess.run([python.with_name("strandline"), "--version"], check=True)
        subprocess.run([python, "-m", "pip", "install", "-q", "pytest", "pytest-timeout"], check=True)
        Path(directory, "test_readme.py").write_text(pytest_example, "utf-8")
        subprocess.run([python, "-m", "pytest", "test_readme.py"], cwd=directory, check=True)
        subprocess.run([python, "-m", "pytest", HERE / "test_windows.py"], cwd=directory, check=True)


if __name__ == "__main__":
    main(sys.argv[1])
