"""Compares the cost of an export with `Scan.write_parquet` and the Quix Streams file sink. Prints a table.

exports.py [--rows COUNT] [--runs COUNT] [--quix PYTHON] [--write]

PYTHON is the interpreter of an environment with `quixstreams` and pyarrow. The rows are the same as in `postgres.py`.
Each job runs in a separate process, and the CPU time of a 1,000-row run is subtracted.
"""

import argparse
import itertools
import sys
import tempfile
from pathlib import Path
from typing import Any

from postgres import FEW, cost, fill

JOBS = {
    "scan": "`scan().write_parquet()`",
    "parquet": "Export to Parquet",
    "delta": "Export to Delta",
    "quix": "Quix Streams export to Parquet",
}


def ours(job: str, bootstrap: str, directory: str, name: str, count: int) -> None:
    import pyarrow as pa

    import strandline as sl

    client = sl.connect(bootstrap)
    kinds = [pa.int64(), pa.timestamp("us"), pa.string(), pa.string(), pa.float64(), pa.int64()]
    schema = pa.schema(zip(["id", "at", "name", "kind", "amount", "n"], kinds, strict=True))
    if job == "scan":
        scan = client.topic(f"rows-{count}").scan(value_format="json", schema=schema, columns=["value"])
        assert scan.write_parquet(Path(directory) / "rows.parquet") == count
        return
    options: dict[str, Any] = {"format": "delta" if job == "delta" else "parquet", "schema": schema}
    export = client.export(name, f"rows-{count}", directory, **options)
    assert export.run(until="latest").written == count


def quix(_job: str, bootstrap: str, directory: str, name: str, count: int) -> None:
    from quixstreams import Application
    from quixstreams.sinks.community.file.local import LocalFileSink

    with tempfile.TemporaryDirectory() as state:
        app = Application(
            bootstrap, consumer_group=name, state_dir=state, auto_offset_reset="earliest", loglevel="ERROR"
        )
        # The sink writes one file per key, so give all rows the same key.
        rows = app.dataframe(app.topic(f"rows-{count}", key_deserializer=same_key()))
        rows.sink(LocalFileSink(directory=directory, format="parquet"))
        app.run(count=count)
    assert any(Path(directory).rglob("*.parquet*"))


def same_key() -> Any:
    """Return a Quix Streams deserializer that returns the same key for every record."""
    from quixstreams.models import Deserializer

    class SameKey(Deserializer):
        def __call__(self, *_arguments: Any, **_options: Any) -> bytes:
            return b"all"

    return SameKey()


def main(count: int, runs: int, peer: str | None, write: bool) -> None:
    """Print the table."""
    from report import cell, publish, table

    import strandline as sl

    names = (f"export{number}" for number in itertools.count())
    lines = []
    with sl.Cluster(isolation="process") as cluster:

        def run(job: str, rows: int) -> tuple[float, float]:
            with tempfile.TemporaryDirectory() as directory:
                python = str(peer) if job == "quix" else sys.executable
                return cost(python, job, cluster.bootstrap_servers, directory, next(names), rows, script=__file__)

        for rows in (FEW, count, 10 * count):
            run("fill", rows)
        for job, title in JOBS.items():
            if job != "quix" or peer:
                # Take the faster of two runs, because the first run compiles the Python modules.
                start = min(run(job, FEW)[0] for _ in range(2))
                cpu, memory = zip(*(run(job, count) for _ in range(1 if job == "quix" else runs)), strict=True)
                larger = [] if job == "quix" else [run(job, 10 * count)[1]]
                lines.append(
                    [
                        title,
                        cell([(seconds - start) * 1e6 / (count - FEW) for seconds in cpu]),
                        cell(memory),
                        cell(larger),
                    ]
                )
                print(*lines[-1], sep=" | ", file=sys.stderr)
    heads = [f"{count:,} rows", "CPU per million rows (s)", "Memory (MB)", "Memory with 10x the rows (MB)"]
    publish("exports", table(heads, lines), write=write)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=500_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--quix")
    parser.add_argument("--write", action="store_true", help="write the table into the benchmarks page")
    parser.add_argument("--job", nargs=5, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.job:
        {"quix": quix, "fill": fill}.get(given.job[0], ours)(*given.job[:4], int(given.job[4]))
    else:
        main(given.rows, given.runs, given.quix, given.write)
