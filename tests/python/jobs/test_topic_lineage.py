"""A job resumes on a mirrored copy of its input topic, and rewinds to the failover offsets if needed."""

from contextlib import ExitStack
from pathlib import Path

import pyarrow as pa
import pytest

import strandline as sl
from strandline._jobs.origins import Lineage
from support import jobs
from support.pipelines import pipeline, run, send, written
from support.waiting import until

# Topic A was failed over to B, which was promoted to C, which was failed over to D.
MOVED = Lineage.parse("D", {"mirror.origin": "A,B,C", "mirror.failovers": "A:10/20,C:50/60/5"})


@pytest.mark.parametrize(
    ("saved_id", "positions"),
    [
        ("A", [10, 20, 0]),
        ("A/B", [50, 60, 5]),
        # The previous release saved a copy's own ID, without the origin prefix.
        ("B", [50, 60, 5]),
        ("A/C", [50, 60, 5]),
        ("A/D", [99, 99, 99]),
        ("A/another copy", [10, 20, 0]),
    ],
)
def test_position_is_rewound_only_by_later_failovers(saved_id: str, positions: list[int]) -> None:
    assert MOVED.continues(saved_id)
    assert [MOVED.rewound(saved_id, partition, 99) for partition in range(3)] == positions
    assert MOVED.rewound(saved_id, 0, 7) == 7


def test_job_does_not_resume_on_topic_with_different_origin() -> None:
    assert not MOVED.continues("X")
    assert not MOVED.continues("X/Y")
    assert not Lineage.parse("E", {}).continues("A/D")


def test_copy_from_previous_release_uses_its_source_as_origin() -> None:
    assert Lineage.parse("B", {"mirror.source": "cluster/A"}).saved_id == "A/B"


def test_an_ordinary_topic_of_the_same_name_on_the_target_stops_a_job() -> None:
    with sl.Cluster() as old, sl.Cluster() as new:
        send(old, [100, 1500])
        assert run(old) == [100]
        send(new, [100, 1500, 2500])
        mirror = new.mirror(old, topics=[topic for topic in old.topics() if topic != "in"])
        mirror.run(until="latest")
        mirror.failover()
        with pytest.raises(sl.PipelineError, match="topic in was deleted and recreated"):
            run(new)


def test_pipeline_reports_permission_needed_to_read_input_origin() -> None:
    with sl.Cluster() as old, sl.Cluster() as new:
        send(old, [100, 1500])
        run(old)
        new.mirror(old).run(until="latest")
        new.mirror(old).promote()
        new.brokers[0].fail_requests("DescribeConfigs", error="TOPIC_AUTHORIZATION_FAILED", times=1000)
        with pytest.raises(sl.PipelineError, match="needs the permission DescribeConfigs on topic in,"):
            run(new)


def test_open_windows_lose_only_the_rows_that_a_failover_has_lost() -> None:
    with sl.Cluster() as old, sl.Cluster() as new:
        send(old, [100, 1100, 1200])
        assert run(old) == [100]
        new.mirror(old).run(until="latest")
        send(old, [1300, 1400])
        run(old)
        new.mirror(old, topics=["p-state", "out", "out-watermarks"]).run(until="latest")
        new.mirror(old).failover()
        send(new, [1500, 2100])
        with pytest.warns(UserWarning, match="continues after a failover of topic in"):
            assert run(new) == [100, 1100, 1200, 1500]


@pytest.mark.filterwarnings("ignore:.*continues after a failover")
@pytest.mark.parametrize("kind", [jobs.ParquetExport, jobs.DeltaExport])
def test_an_export_loses_no_row_if_the_old_site_writes_first(
    kind: type[jobs.Kind], request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    with sl.Cluster() as old, sl.Cluster() as new, ExitStack() as stack:
        export = kind(request, tmp_path, stack)
        export.feed(old, [])
        export.job(old).run(until="latest")
        new.mirror(old).run(until="latest")
        new.mirror(old).failover()
        with export.job(new).start() as running:
            export.feed(old, range(100, 110))
            export.job(old).run(until="latest")
            export.feed(new, range(20))
            until("the new site has written", lambda: running.status().read == 20)
        assert sorted(export.delivered(new)) == [*range(20), *range(100, 110)]


def test_chained_pipelines_keep_watermarks_across_two_migrations() -> None:
    def chain(cluster: sl.Cluster) -> list[int]:
        pipeline(cluster).run(until="latest")
        inputs = {"events": sl.rows("out", time="ts", schema={"ts": pa.int64()})}
        query = "SELECT ts FROM events"
        cluster.pipeline("q", query, inputs=inputs, window="1s", idle=None, output="last").run(until="latest")
        return written(cluster, "last")

    with sl.Cluster() as first, sl.Cluster() as second, sl.Cluster() as third:
        send(first, [100, 1100])
        assert chain(first) == [100]
        for source, target in [(first, second), (second, third)]:
            target.mirror(source).run(until="latest")
            target.mirror(source).promote()
        send(third, [2100])
        # Only the first pipeline's watermark can close the window that contains timestamp 1100.
        assert chain(third) == [100, 1100]


def test_legacy_class_names_remain_available() -> None:
    assert issubclass(sl.PipelineError, sl.JobError)
    assert issubclass(sl.MirrorError, sl.JobError)
    assert not issubclass(sl.MirrorError, sl.PipelineError)
