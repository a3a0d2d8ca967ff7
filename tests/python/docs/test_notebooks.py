"""The notebooks run to completion, and are committed with their cell outputs."""

import datetime as dt
import functools
import json
import os
import re
import subprocess
import sys
import zipfile
from collections import Counter
from pathlib import Path

import polars as pl
import pytest
from kafka.partitioner import murmur2

from strandline import demo
from support import ROOT
from support.postgres import for_examples

NOTEBOOKS = sorted((ROOT / "notebooks").glob("*.ipynb"))
RUNNER = Path(__file__).with_name("notebook.py")


def partition_of(key: str, count: int) -> int:
    """Return the partition that kafka-python's default partitioner assigns to a key."""
    return int(murmur2(key.encode()) & 0x7FFFFFFF) % count


def ranges_of(partitions: list[int]) -> dict[int, tuple[int, int]]:
    return {partition: (0, count) for partition, count in sorted(Counter(partitions).items())}


def tour_outputs() -> list[object]:
    """Compute the tour notebook's expected outputs directly from the flights file, without a broker."""
    with zipfile.ZipFile(demo.source()) as archive:
        source = pl.read_csv(archive.read("flights.csv"), null_values="NA", n_rows=80_000)
    hour = pl.col("time_hour").str.to_datetime("%Y-%m-%dT%H:%M:%SZ", time_unit="ms", time_zone="UTC")
    partitions = {carrier: partition_of(carrier, 4) for carrier in source["carrier"].unique()}
    flights = source.with_columns(
        partition=pl.col("carrier").replace_strict(partitions, return_dtype=pl.Int32),
        timestamp=hour + pl.duration(minutes="minute", time_unit="ms"),
    )
    flights = flights.with_columns(offset=pl.int_range(pl.len()).over("partition")).sort("partition", "offset")
    columns = ["partition", "offset", "timestamp", "carrier", "flight", "origin", "dest", "dep_delay", "arr_delay"]
    delays = flights.group_by("carrier").agg(flights=pl.len(), delay=pl.col("dep_delay").mean().round(1))
    delays = delays.sort("delay", descending=True)
    assert source["month"].unique(maintain_order=True).to_list() == [1, 10, 11]
    day = flights.filter(month=1, day=15)
    return [
        "Topic 'flights': 4 partitions, 0 records, SIZE, replication 1, in sync",
        f"Topic 'flights': 4 partitions, {flights.height:,} records, SIZE, replication 1, in sync",
        f"<Scan of 'flights': {flights.height:,} offsets in 4 partitions; {', '.join(columns)}>",
        (flights.height, ranges_of(flights["partition"].to_list())),
        flights.select(columns).head(3),
        delays.head(5),
        f"Topic 'flights': 4 partitions, {flights.height:,} records, SIZE and SIZE of cached columns, "
        "replication 1, in sync",
        day.height,
        flights.filter(pl.col("partition") == 0, pl.col("offset") < 1000)["dep_delay"].max(),
        Counter(flights["origin"]).most_common(),
        dict(Counter(flights["carrier"][:1000]).most_common(3)),
        (True, ["offset", "key"]),
        f"first {flights.height}\nsecond 0",
        "Group 'nightly': Empty, 0 members, 4 partitions, 0 records behind",
        delays.cast({"flights": pl.Int64}).head(3),
        (day.height, (day["dep_delay"] > 15).sum()),
        (True, 10_000),
        (day.height, day["dep_delay"].max()),
        flights.height,
    ]


def data_dir_outputs() -> list[object]:
    """Compute the data directory notebook's expected outputs from the formula that generates its readings."""
    readings = pl.DataFrame(
        {
            "timestamp": [dt.datetime.fromtimestamp(1_700_000_000 + n, dt.UTC) for n in range(10_000)],
            "sensor": [n % 7 for n in range(10_000)],
            "celsius": [18 + n % 7 + n % 13 / 4 for n in range(10_000)],
        },
        schema_overrides={"timestamp": pl.Datetime("ms", "UTC")},
    )
    late = readings.filter(pl.col("timestamp") >= dt.datetime(2023, 11, 14, 23, tzinfo=dt.UTC))
    sensors = readings.group_by("sensor").agg(readings=pl.len().cast(pl.Int64), warmest=pl.col("celsius").max())
    ranges = ranges_of([partition_of(f"sensor {n % 7}", 2) for n in range(10_000)])
    return [
        ["__cluster_metadata", "readings"],
        "Topic 'readings' in a data dir: 2 partitions, 10,000 records, SIZE",
        ranges,
        late.head(3),
        sensors.sort("sensor"),
        f"readings-0: SEGMENT, offset {ranges[0][1]}: the batch is incomplete: it needs SIZE and there are 70; "
        "the rest and 0 later segments are skipped",
        10_000,
    ]


def container_notebook_outputs() -> list[object]:
    return [
        "running",
        "'1 passed'",
        "what    topic   partition  offset  name          here   there\n"
        "config  orders                     retention.ms  1000\n"
        "record  orders  0          1                     99.00",
        "order 0 is lost",
        "no reproducible violation of exactly_once",
    ]


def pipeline_outputs() -> list[object]:
    """Compute the pipeline notebook's expected outputs using only polars."""
    with zipfile.ZipFile(demo.source()) as archive:
        flights = pl.read_csv(archive.read("flights.csv"), null_values="NA", n_rows=7_000)
    flights = flights.filter(pl.col("day") <= 7)
    local = pl.col("time_hour").str.to_datetime(time_zone="UTC").dt.convert_time_zone("America/New_York")
    days = flights.group_by("origin", day=local.dt.date())
    days = days.agg(flights=pl.len().cast(pl.Int64), delay=pl.col("dep_delay").mean().round(1)).sort("day", "origin")
    first = days.select("day", "origin", "flights", "delay").head(6)
    return [flights.height, first, first, "Pipeline 'delays': COUNTS", (days.height, flights.height, 0)]


def time_series_outputs() -> list[object]:
    """Compute the time series notebook's expected outputs using only polars."""
    hour = pl.col("time_hour").str.to_datetime(time_zone="UTC")
    weather = pl.read_csv(demo.source().with_name("weather.csv"), null_values="NA", infer_schema_length=None)
    weather = weather.filter(month=1).select("origin", "temp", "visib", ts=hour).sort("ts", "origin")
    with zipfile.ZipFile(demo.source()) as archive:
        flights = pl.read_csv(archive.read("flights.csv"), null_values="NA", n_rows=27_004)
    flights = flights.with_columns(ts=hour + pl.duration(minutes="minute")).sort("ts", maintain_order=True)
    joined = flights.join_asof(weather, on="ts", by="origin", check_sortedness=False)

    is_history = pl.col("ts") < dt.datetime(2013, 1, 21, tzinfo=dt.UTC)
    is_foggy = pl.col("visib") < 1
    temp = pl.col("temp")
    day = weather.filter(pl.col("ts").dt.date() == dt.date(2013, 1, 13))
    bars = day.group_by("origin").agg(open=temp.first(), high=temp.max(), low=temp.min(), close=temp.last())
    delays = joined.filter(is_history).group_by(fog=is_foggy).agg(delay=pl.col("dep_delay").mean().round(1))
    warmest = temp.rolling_mean(24, min_samples=1).max().round(1)
    return [
        (weather.height, flights.height),
        day.head(3),
        bars.sort("origin"),
        delays.sort("fog"),
        weather.filter(is_history).group_by("origin").agg(warmest=warmest).sort("origin"),
        joined.filter(is_history, is_foggy).height,
        joined.filter(~is_history, is_foggy).select("origin", "flight").head(3).rows(),
    ]


def postgres_outputs() -> list[object]:
    first = {"Ada": 100, "Grace": 50, "Linus": 70}
    return [
        "Capture 'shop': COUNTS",
        "View 'revenue': COUNTS",
        first,
        first | {"Grace": 110},
        {"Ada": 100, "Grace": 110},
        [],
    ]


# Expected cell outputs for each notebook, because a notebook can run without errors and still show wrong results.
SHOWN = {
    "tour": tour_outputs,
    "replace_your_kafka_container": container_notebook_outputs,
    "explore_a_data_dir": data_dir_outputs,
}
SHOWN["pipeline"] = pipeline_outputs
SHOWN["time_series"] = time_series_outputs
SHOWN["postgres"] = postgres_outputs


@functools.cache
def expected(path: Path) -> list[str]:
    return list(map(str, SHOWN[path.stem]()))


def comparable(outputs: list[str]) -> list[str]:
    """Normalize outputs by dropping figures and masking disk sizes, which depend on how records were batched."""
    texts = [text.strip() for text in outputs if text.strip() and not text.startswith(("<Figure", "Figure("))]
    texts = [re.sub(r"\S+\.log is valid up to byte \d+ of \d+", "SEGMENT", text) for text in texts]
    # A running job's counts depend on when it is displayed.
    texts = [re.sub(r"^((?:Pipeline|View|Capture) '\w+': )(?!failed|stopped).*", r"\1COUNTS", text) for text in texts]
    return [re.sub(r"[\d.]+ (bytes|kB|MB)\b", "SIZE", text) for text in texts]


def test_all_notebooks_are_known() -> None:
    assert {path.stem for path in NOTEBOOKS} == SHOWN.keys()


@pytest.mark.parametrize(
    "path",
    [pytest.param(path, id=path.stem, marks=[pytest.mark.peer] * (path.stem == "postgres")) for path in NOTEBOOKS],
)
def test_a_notebook_runs_and_keeps_its_outputs_small(path: Path, tmp_path: Path) -> None:
    with for_examples(path.read_text()):
        # Set `FORCE_COLOR`, because programs print colored output under a Jupyter kernel.
        environment = {**os.environ, "FORCE_COLOR": "1", "MPLBACKEND": "Agg", "MPLCONFIGDIR": str(tmp_path)}
        done = subprocess.run(
            [sys.executable, RUNNER, path],
            capture_output=True,
            text=True,
            timeout=280,
            check=False,
            cwd=tmp_path,
            env=environment,
        )
    assert done.returncode == 0, done.stdout + done.stderr
    cells = [json.loads(line) for line in done.stdout.splitlines()]
    book = json.loads(path.read_text())
    assert [cell["cell"] for cell in cells] == [n for n, c in enumerate(book["cells"]) if c["cell_type"] == "code"]
    assert all(len(cell["shown"]) < 3_000 for cell in cells), "a cell shows too much"
    assert comparable([cell["shown"] for cell in cells]) == expected(path)


@pytest.mark.parametrize("path", NOTEBOOKS, ids=lambda path: path.stem)
def test_a_notebook_is_committed_with_its_outputs(path: Path) -> None:
    text = path.read_text()
    book = json.loads(text)
    assert (book["nbformat"], book["nbformat_minor"]) == (4, 5)
    # The metadata must be short, without details of the machine that ran the notebook.
    assert book["metadata"] == {
        "kernelspec": {"display_name": "Python 3", "language": "python", "name": "python3"},
        "language_info": {"name": "python"},
    }
    assert all(cell["metadata"] == {} for cell in book["cells"])
    code = [cell for cell in book["cells"] if cell["cell_type"] == "code"]
    assert [cell["execution_count"] for cell in code] == list(range(1, len(code) + 1)), "make notebooks"
    stored = [output.get("text") or output["data"]["text/plain"] for cell in code for output in cell["outputs"]]
    assert comparable(["".join(lines) for lines in stored]) == expected(path), "make notebooks"
    assert "error" not in {output["output_type"] for cell in code for output in cell["outputs"]}
    assert str(Path.home()) not in text
    assert len({cell["id"] for cell in book["cells"]}) == len(book["cells"])
    assert text == json.dumps(book, indent=1, ensure_ascii=False) + "\n", "written in Jupyter's own form"
