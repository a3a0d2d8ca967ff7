"""An export stops instead of merging two paths, or mistaking another file for its own."""

import os
from pathlib import Path

import duckdb
import pytest

from strandline.export._files import LocalFiles

PARQUET = b"PAR1 parquet-cpp-arrow PAR1"


@pytest.mark.parametrize(("first", "second"), [("state=CO/a", "state=Co/b"), ("n=1/Sales", "n=1/sales")])
def test_names_that_differ_only_in_case_are_not_merged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first: str, second: str
) -> None:
    LocalFiles(tmp_path).put(first, PARQUET)
    # Imitate a volume that ignores case.
    known = {str(path).lower() for path in tmp_path.rglob("*")}
    monkeypatch.setattr(Path, "exists", lambda path: str(path).lower() in known)

    files = LocalFiles(tmp_path)
    files.put(first, PARQUET)
    with pytest.raises(ValueError, match="this volume ignores case"):
        files.put(second, PARQUET)
    assert files.names() == [first]


def test_foreign_file_with_the_next_name_is_an_error(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("mine")
    os.symlink(tmp_path / "missing", tmp_path / "link")
    duckdb.sql("SELECT 1").write_parquet(str(tmp_path / "parquet"))
    for name in ("text", "link", "parquet"):
        with pytest.raises(ValueError, match=f"needs the name .*{name}"):
            LocalFiles(tmp_path).put(name, PARQUET)
    assert (tmp_path / "text").read_text() == "mine"
