"""Times without an offset are read in the input's zone."""

import datetime as dt
from collections.abc import Iterator
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl

ZONE = "America/New_York"
HOURS = [dt.datetime(2020, 7, 1) + dt.timedelta(hours=hours) for hours in range(48)]
READINGS = pa.table({"at": [hour.isoformat() for hour in HOURS], "day": [str(hour.date()) for hour in HOURS]})


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        with cluster.producer() as producer:
            producer.send_table("readings", READINGS)
        yield cluster


def daily(cluster: sl.Cluster, **options: Any) -> sl.Pipeline:
    query = "SELECT window_start, count(*) AS n FROM readings GROUP BY ALL"
    return cluster.pipeline("p", query, inputs=sl.rows("readings", **options), window="1d", zone=ZONE, output="out")


@pytest.mark.parametrize(
    "options",
    [
        {"time": "at", "zone": ZONE},
        {"time": "at", "zone": ZONE, "parse_dates": True},
        {"time": "at", "zone": ZONE, "schema": {"at": pa.timestamp("us", "UTC")}},
        {"time": "at", "schema": {"at": pa.timestamp("us", ZONE)}},
        {"time": "day"},
        {"time": "day", "parse_dates": True},
    ],
)
def test_local_times_fall_into_their_local_day(cluster: sl.Cluster, options: Any) -> None:
    pipeline = daily(cluster, **options)
    assert pipeline.preview(frame="pyarrow")["n"].to_pylist() == [24, 24]
    assert pipeline.apply({"readings": READINGS}, frame="pyarrow")["n"].to_pylist() == [24, 24]


@pytest.mark.parametrize("parse_dates", [False, True])
def test_local_days_require_a_zone(cluster: sl.Cluster, parse_dates: bool) -> None:
    with pytest.raises(sl.PipelineError, match=f'pass zone="{ZONE}" to sl.rows'):
        daily(cluster, time="at", parse_dates=parse_dates).run(until="end")
    assert daily(cluster, time="at", parse_dates=parse_dates, zone=ZONE).run(until="end").written == 2


def test_a_new_zone_requires_a_reset(cluster: sl.Cluster) -> None:
    daily(cluster, time="at", zone="UTC").run(until="latest")
    with pytest.raises(sl.PipelineError, match="time columns changed"):
        daily(cluster, time="at", zone=ZONE).run(until="latest")
