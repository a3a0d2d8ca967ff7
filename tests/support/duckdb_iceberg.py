"""DuckDB as a reader of Iceberg tables."""

import json
import subprocess
import sys
from pathlib import Path

# DuckDB 2.0 has no packaged Iceberg extension yet, so the last 1.x release is installed in a separate directory.
DUCKDB = Path(sys.prefix) / ".duckdb"


def duckdb(url: str, query: str) -> list[list[object]]:
    """Return the rows of a query. The catalog at `url` is attached as `kafka`."""
    program = f"""
import duckdb, json, pathlib
db = duckdb.connect()
db.execute("SET enable_progress_bar = false")
for name in ("httpfs", "avro", "iceberg"):
    found = next(pathlib.Path({str(DUCKDB)!r}).rglob(f"{{name}}.duckdb_extension"))
    db.execute(f"LOAD '{{found}}'")
db.execute("ATTACH 'topics' AS kafka (TYPE iceberg, ENDPOINT '{url}', AUTHORIZATION_TYPE 'none')")
print(json.dumps(db.execute({query!r}).fetchall(), default=str))
"""
    done = subprocess.run(
        [sys.executable, "-S", "-c", program], env={"PYTHONPATH": str(DUCKDB)}, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)
