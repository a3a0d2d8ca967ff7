"""A job modifies and deletes only what it owns."""

import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline.view._output import ResultTopic
from support.brokers import strandline_binary
from support.jobs import listed

COUNT = "SELECT count(*) AS n FROM orders"


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        with cluster.producer() as producer:
            producer.send_table("orders", [{"n": 1}, {"n": 2}, {"n": 3}])
        yield cluster


def job(cluster: sl.Cluster, kind: str, directory: Path, **options: Any) -> Any:
    if kind == "view":
        return cluster.view("billing", COUNT, **options)
    if kind == "export":
        return cluster.export("billing", "orders", directory, schema={"n": pa.int64()}, **options)
    return cluster.pipeline("billing", "SELECT n FROM orders", inputs="orders", output="out", **options)


def committed(cluster: sl.Cluster) -> list[int]:
    return [commit.offset for commit in cluster.admin().committed_offsets("billing").values()]


@pytest.mark.parametrize("kind", ["view", "export", "pipeline"])
def test_an_existing_group_keeps_its_offsets(
    cluster: sl.Cluster, tmp_path: Path, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.admin().alter_offsets("billing", {("orders", 0): 1})
    for _ in range(2):
        job(cluster, kind, tmp_path).run(until="latest")
    assert caplog.text.count("does not commit offsets to consumer group 'billing'") == 2
    assert listed(cluster)["billing"]["lag"] == 0
    cluster.delete_job("billing")
    assert committed(cluster) == [1]


def test_a_job_that_starts_from_its_group_advances_it(cluster: sl.Cluster, tmp_path: Path) -> None:
    cluster.admin().alter_offsets("billing", {("orders", 0): 1})
    assert job(cluster, "pipeline", tmp_path, start=sl.committed("billing")).run(until="latest").written == 2
    cluster.delete_job("billing")
    assert committed(cluster) == [3]


@pytest.mark.parametrize("kind", ["export", "pipeline"])
def test_job_of_another_kind_is_rejected_before_fencing_running_job(
    cluster: sl.Cluster, tmp_path: Path, kind: str
) -> None:
    other = job(cluster, kind, tmp_path)
    with job(cluster, "view", tmp_path).start() as run:
        for call in (other.run, other.reset):
            with pytest.raises(sl.JobError, match="another kind of job"):
                call()
        with pytest.raises(sl.JobError, match="while it is running"):
            cluster.delete_job("billing")
        cluster.producer().send("orders", {"n": 4}).result()
        run.catch_up(timeout=60)
        assert run._runner.health.error_count == 0
    with pytest.raises(sl.JobError, match="the name belongs to view"):
        other.delete()
    cluster.delete_job("billing")
    assert other.run(until="latest").written == 4


@pytest.mark.parametrize(("value", "policy"), [("open", "delete"), ({"open": True}, "compact"), (None, "compact")])
def test_a_users_state_topic_is_not_a_job(cluster: sl.Cluster, tmp_path: Path, value: Any, policy: str) -> None:
    topic = cluster.create_topic("billing-state", cleanup_policy=policy)
    cluster.producer().send("billing-state", value, key="billing").result()
    assert not cluster.jobs()
    with pytest.raises(sl.JobError, match="not found"):
        cluster.delete_job("billing")
    with pytest.raises(sl.JobError, match="records that were not written by a job"):
        job(cluster, "pipeline", tmp_path).run()
    assert topic.latest_offsets() == [1]


def test_group_offsets_do_not_make_view_the_owner_of_a_topic(cluster: sl.Cluster) -> None:
    cluster.create_topic("billing", cleanup_policy="compact")
    cluster.producer().send("billing", {"due": 5}, key={"id": 1}).result()
    cluster.admin().alter_offsets("billing", {("billing", 0): 1})
    with pytest.raises(sl.JobError, match="no view has written"):
        cluster.view("billing", COUNT).run()
    assert cluster.topics() == ["billing", "orders"]


def test_a_view_rejects_a_topic_that_was_filled_while_it_waited_for_an_input(cluster: sl.Cluster) -> None:
    run = cluster.view("billing", "SELECT count(*) AS n FROM invoices").start()
    cluster.create_topic("billing", cleanup_policy="compact")
    with cluster.producer() as producer:
        producer.send("billing", {"due": 5}, key="ada").result()
        producer.send("invoices", {"due": 5}).result()
    with pytest.raises(sl.JobError, match="no view has written"):
        run.catch_up(timeout=60)
    assert cluster.topic("billing").record_count == 1


def test_rejected_run_or_reset_does_not_make_view_the_owner_of_a_topic(cluster: sl.Cluster) -> None:
    cluster.create_topic("billing")
    view = cluster.view("billing", COUNT)
    with pytest.raises(sl.JobError, match="it must be compact"):
        view.run(until="latest")
    view.reset()
    with cluster.producer() as producer:
        producer.send("billing", {"due": 5})
    view.delete(outputs=True)
    assert cluster.topics() == ["billing", "orders"]


@pytest.mark.parametrize(
    ("kind", "output", "runs_again"),
    [("view", "billing", False), ("pipeline", "out", False), ("pipeline", "out", True)],
)
def test_an_output_that_was_recreated_for_other_data_is_not_deleted(
    cluster: sl.Cluster, tmp_path: Path, kind: str, output: str, runs_again: bool
) -> None:
    billing = job(cluster, kind, tmp_path)
    billing.run(until="latest")
    cluster.topic(output).delete()
    recreated = cluster.create_topic(output)
    with cluster.producer() as producer:
        producer.send(recreated, {"due": 5})
    if runs_again:
        job(cluster, kind, tmp_path, start="latest").run(until="latest")
    billing.delete(outputs=True)
    assert set(cluster.topics()) == {"orders", output}


def test_output_is_not_deleted_while_another_job_reads_it(cluster: sl.Cluster) -> None:
    cluster.view("count", COUNT).run(until="latest")
    with cluster.view("copy", "FROM views.count").start(), pytest.raises(sl.JobError, match='job "copy" is reading'):
        cluster.delete_job("count", outputs=True)


def test_job_deletion_keeps_output_with_preexisting_records(cluster: sl.Cluster) -> None:
    cluster.producer().send("alerts", {"n": 0}).result()
    queries = dict.fromkeys(["alerts", "own"], "SELECT n FROM orders")
    pipeline = cluster.pipeline("p", queries, inputs="orders", start="earliest")
    pipeline.run(until="latest")
    pipeline.reset()
    pipeline.run(until="latest")
    command = [strandline_binary(), "jobs", "delete", "p", "--outputs", "-b", cluster.bootstrap_servers]
    assert b"keeping topic alerts" in subprocess.run(command, capture_output=True, check=True).stderr
    assert cluster.topics() == ["alerts", "orders"]


def test_a_shared_output_survives_and_its_readers_stop_waiting(cluster: sl.Cluster) -> None:
    for name in ("a", "b"):
        pipeline = cluster.pipeline(name, "SELECT n FROM orders", inputs="orders", output="out", start="earliest")
        pipeline.run(until="latest")
    with pytest.raises(sl.JobError, match='job "b" also writes topic "out"'):
        cluster.delete_job("a", outputs=True)
    cluster.delete_job("a")
    assert cluster.topic("out-watermarks").to_pyarrow()["value"][-1].as_py() == b'{"format":1,"pipeline":"a"}'
    cluster.delete_job("b")
    assert cluster.topics() == ["orders", "out"]


def replace_with_other_data(cluster: sl.Cluster, name: str) -> None:
    cluster.topic(name).delete()
    cluster.create_topic(name, cleanup_policy="compact")
    with cluster.producer() as producer:
        producer.send(name, {"due": 5}, key={"id": 1})


def test_a_view_does_not_overwrite_a_topic_that_was_recreated_for_other_data(cluster: sl.Cluster) -> None:
    view = cluster.view("billing", COUNT)
    view.run(until="latest")
    replace_with_other_data(cluster, "billing")
    with pytest.raises(sl.JobError, match="no view has written"):
        view.run(until="latest")
    with pytest.raises(sl.JobError, match="no view has written"):
        view.reset(clear=True)
    assert cluster.topic("billing").latest_offsets() == [1]
    cluster.topic("billing").delete()
    view.run(until="latest")
    assert cluster.sql("FROM views.billing").fetchall() == [(3,)]


def test_a_running_view_stops_if_its_topic_is_recreated_for_other_data(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    was_deleted = ResultTopic.was_deleted

    def replace_before_the_check(output: ResultTopic) -> bool:
        monkeypatch.undo()
        replace_with_other_data(cluster, "billing")
        return was_deleted(output)

    run = cluster.view("billing", COUNT).start()
    run.catch_up(timeout=60)
    monkeypatch.setattr(ResultTopic, "was_deleted", replace_before_the_check)
    with cluster.producer() as producer:
        producer.send("orders", {"n": 4})
    with pytest.raises(sl.JobError, match="no view has written"):
        run.catch_up(timeout=60)
    assert cluster.topic("billing").latest_offsets() == [1]


def test_a_migrated_view_runs_without_permission_to_read_configs(cluster: sl.Cluster) -> None:
    cluster.view("billing", COUNT).run(until="latest")
    with sl.Cluster() as target:
        target.mirror(cluster).run(until="latest")
        target.mirror(cluster).failover()
        with target.producer() as producer:
            producer.send("orders", {"n": 4})
        target.brokers[0].fail_requests("DescribeConfigs", error="TOPIC_AUTHORIZATION_FAILED", times=1000)
        target.view("billing", COUNT).run(until="latest")
        assert target.sql("FROM views.billing").fetchall() == [(4,)]
