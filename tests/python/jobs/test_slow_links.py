"""A download that is slow but advancing counts as a job's progress."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from strandline._jobs.watchdog import Watchdog
from support.link import linked_cluster


@pytest.fixture(scope="module")
def target() -> Iterator[sl.Cluster]:
    """The mirror's target. It starts with the first test, so its monotonic clock is well ahead of the source's."""
    with sl.Cluster() as cluster:
        yield cluster


@pytest.mark.parametrize("kind", ["pipeline", "view", "export", "mirror"])
def test_a_job_reports_progress_during_a_download(
    kind: str, target: sl.Cluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    # The mirror needs one fetch, and the other jobs one micro-batch.
    records = 2000 if kind == "mirror" else 10_000
    halfway = range(records * 300, records * 950)
    progress: list[int] = []

    def throttle() -> None:
        link.rate = records * (100 if link.downloaded in halfway and not progress else 1000)

    def note_progress(_watchdog: Watchdog, _until: float) -> None:
        if link.downloaded in halfway:
            progress.append(link.downloaded)

    with linked_cluster() as (source, link), sl.connect(link.address) as client:
        with source.producer(batch_size=16_384) as producer:
            for number in range(records):
                producer.send("events", {"n": number, "text": "x" * 980})
        jobs: dict[str, Any] = {
            "mirror": target.mirror(client, topics="events"),
            "pipeline": client.pipeline("job", "SELECT n FROM events WHERE n = 0", inputs="events", output="out"),
            "view": client.view("job", "SELECT sum(n) FROM events"),
            "export": client.export("job", "events", tmp_path, schema={"n": "int64"}),
        }
        monkeypatch.setattr(Watchdog, "note_progress", note_progress)
        link.on_download = throttle
        jobs[kind].run(until="latest")
    assert progress
