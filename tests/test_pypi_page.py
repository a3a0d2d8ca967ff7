"""The Release workflow generates a PyPI project page that works without a checkout."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import yaml

from support import ROOT

SCRIPT = "packaging/pypi_page.py"
REPOSITORY_URL = "https://github.example/owner/name"
GITHUB = {"GITHUB_SERVER_URL": "https://github.example", "GITHUB_REPOSITORY": "owner/name", "GITHUB_REF_NAME": "v1.2.3"}


def test_page_has_absolute_links_an_install_command_and_project_urls(tmp_path: Path) -> None:
    for name in ("README.md", "pyproject.toml"):
        shutil.copy(ROOT / name, tmp_path)
    subprocess.run([sys.executable, ROOT / SCRIPT], cwd=tmp_path, env=os.environ | GITHUB, check=True)

    page = (tmp_path / "README.md").read_text("utf-8")
    assert re.findall(r"\]\((?!https?:|#)[^)]+\)", page) == []
    assert f"]({REPOSITORY_URL}/blob/v1.2.3/docs/index.md)" in page
    assert f"]({REPOSITORY_URL}/blob/v1.2.3/docs/pictures/records.png?raw=true)" in page
    assert "pip install 'strandline[frames,sql]'" in page
    assert "The build takes" not in page

    project = (tmp_path / "pyproject.toml").read_text("utf-8")
    # TOML rejects a table that is defined twice.
    [_, urls] = project.split("\n[project.urls]\n")
    assert f'Repository = "{REPOSITORY_URL}"' in urls.splitlines()


def test_release_jobs_generate_the_page_before_they_build() -> None:
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text("utf-8"))["jobs"]
    building_jobs = set()
    for name, job in jobs.items():
        commands = "\n".join(step.get("run", "") for step in job.get("steps", ()))
        if build := re.search(r"\bmake (wheel|sdist)", commands):
            assert SCRIPT in commands[: build.start()], f"job {name} must run {SCRIPT} before it builds"
            building_jobs.add(name)
    assert building_jobs >= {"sdist", "native", "windows", "musl"}
