"""Rewrites README.md as the PyPI project page, and adds the project's URLs to pyproject.toml.

The Release workflow runs this script before each build. It edits the files in the current directory, and reads the
repository's address and the tag from the GitHub Actions environment.
"""

import os
import re
import sys
from pathlib import Path

RELATIVE_LINK = re.compile(r"\]\((?!https?:|#)([^)]+)\)")
RELATIVE_IMAGE = re.compile(r"(!\[[^]]*\]\((?!https?:)[^)]+)\)")
INSTALL_FROM_CHECKOUT = "pip install '.["
# PyPI users install a wheel, so the build time does not apply to them.
BUILD_TIME = re.compile(r"The build takes [^.]+\.\s")


def project_page(readme: str, files_url: str) -> str:
    """Return the README with absolute links, and with a command that installs from PyPI."""
    if INSTALL_FROM_CHECKOUT not in readme:
        sys.exit(f'README.md does not contain "{INSTALL_FROM_CHECKOUT}": update packaging/pypi_page.py to match it')
    page = readme.replace(INSTALL_FROM_CHECKOUT, "pip install 'strandline[")
    page = BUILD_TIME.sub("", page)
    # Without `raw`, GitHub serves an HTML page instead of the image.
    page = RELATIVE_IMAGE.sub(r"\1?raw=true)", page)
    return RELATIVE_LINK.sub(lambda link: f"]({files_url}/{link[1]})", page)


def main() -> None:
    """Edit README.md and pyproject.toml in place."""
    repository_url = f"{os.environ['GITHUB_SERVER_URL']}/{os.environ['GITHUB_REPOSITORY']}"
    files_url = f"{repository_url}/blob/{os.environ['GITHUB_REF_NAME']}"

    readme = Path("README.md")
    readme.write_text(project_page(readme.read_text("utf-8"), files_url), "utf-8", newline="\n")

    with Path("pyproject.toml").open("a", encoding="utf-8", newline="\n") as project:
        project.write(
            "\n[project.urls]\n"
            f'Documentation = "{files_url}/docs/index.md"\n'
            f'Repository = "{repository_url}"\n'
            f'Issues = "{repository_url}/issues"\n'
            f'Changelog = "{repository_url}/releases"\n'
        )


if __name__ == "__main__":
    main()
