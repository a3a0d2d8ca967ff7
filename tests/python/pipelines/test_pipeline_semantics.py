"""Pipeline semantics: event time, idle partitions, restarts and fencing."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline.pipeline._writer import MicroBatchWriter
from support.pipelines import TIMES, CrashError, copy, pipeline, run, send, settle, written
from support.waiting import until


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        yield cluster


def reasons(cluster: sl.Cluster) -> list[str]:
    return written(cluster, "p-rejected", "reason")


def test_ordered_backfill_rejects_no_rows_and_uses_bounded_memory(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", num_partitions=2)
    dense, sparse = range(0, 20_001, 20), range(0, 20_001, 200)
    send(cluster, dense)
    send(cluster, sparse, partition=1)
    # Buffering all rows would need about 60,000 bytes. Unless the sparse partition is paused, the first micro-batches
    # read all of it.
    assert run(cluster, batch_rows=100, memory=20_000) == sorted([*dense[:-1], *sparse[:-1]])
    assert reasons(cluster) == []


def test_exceeding_the_memory_limit_raises_with_a_hint(cluster: sl.Cluster) -> None:
    send(cluster, range(900))
    with pytest.raises(sl.PipelineError, match=r"memory limit of 1,000: use shorter windows"):
        run(cluster, memory=1000)


def test_last_window_is_written_when_the_topic_goes_idle(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", num_partitions=2)
    send(cluster, [100, 1950])
    with pipeline(cluster, idle="10ms").start() as live:
        until("the rows are written", lambda: live.status().written == 2)
    send(cluster, [1960], partition=1)
    assert run(cluster) == [100, 1950]
    assert reasons(cluster) == ["late after an idle move"]


def test_a_bounded_run_does_not_wait_for_an_empty_partition(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", num_partitions=2)
    send(cluster, [100, 1500])
    assert run(cluster) == []
    assert run(cluster, idle="1h") == [100]


def test_run_waiting_on_quiet_partition_ends_when_a_row_arrives(
    cluster: sl.Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.create_topic("in", num_partitions=2)
    send(cluster, [50], partition=1)
    assert run(cluster) == []
    send(cluster, [100, 1500])
    with caplog.at_level("INFO", "strandline"), ThreadPoolExecutor(1) as thread:
        running = thread.submit(run, cluster, idle="1h")
        until("it waits", lambda: "keeps windows open" in caplog.text)
        send(cluster, [1600], partition=1)
        assert running.result() == []
    assert run(cluster, idle="1h") == [50, 100]


def test_idle_input_with_margin_does_not_block_other_inputs(cluster: sl.Cluster) -> None:
    cluster.create_topic("views")
    send(cluster, range(0, 20_001, 500))
    inputs = {"events": sl.rows("in", time="ts"), "views": sl.rows("views", time="ts", after="5s", schema=TIMES)}
    found = run(cluster, lambda events, views: copy(events), inputs=inputs, idle="0s", batch_rows=10, memory=6000)
    assert found == list(range(0, 15_000, 500))


def test_a_partition_with_unread_records_is_never_idle(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", num_partitions=2)
    send(cluster, [*range(0, 900, 100), 5000])
    send(cluster, [4000, 5000], partition=1)
    assert run(cluster, idle="0s", batch_rows=4) == [*range(0, 900, 100), 4000]


def test_a_partition_with_an_open_transaction_is_never_idle(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", num_partitions=2)
    send(cluster, [100, 5000])
    send(cluster, [100], partition=1)
    with cluster.producer(transactional_id="slow") as producer, producer.transaction():
        producer.send("in", {"ts": 200}, partition=1).result()
        assert run(cluster, idle="0s") == []
    settle(cluster, "slow")
    assert run(cluster, idle="0s") == [100, 100, 200]


def test_a_partition_that_ends_in_aborted_records_is_read_to_its_end(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", num_partitions=2)
    send(cluster, [100, 5000])
    send(cluster, [200], partition=1)
    with cluster.producer(transactional_id="t") as producer, suppress(CrashError), producer.transaction():
        producer.send("in", {"ts": 300}, partition=1).result()
        raise CrashError
    settle(cluster, "t")
    assert pipeline(cluster).run(until="latest") == sl.PipelineStatus(read=3, lag=0)
    assert run(cluster, idle="0s") == [100, 200]


def test_far_future_row_neither_closes_windows_nor_pins_its_offset(cluster: sl.Cluster) -> None:
    for time, problem in ((4_070_908_800_000, "is more than 5 minutes ahead"), (None, "has no event time")):
        send(cluster, [time])
        with pytest.raises(sl.PipelineError, match=f'{problem}.* pass errors="reject"'):
            run(cluster)

    inputs = {"events": sl.rows("in", time="ts", errors="reject")}
    send(cluster, [100, 1500])
    assert run(cluster, inputs=inputs) == [100]
    assert reasons(cluster) == ["more than 5 minutes ahead of the record's timestamp", "no time"]
    cluster.admin().delete_records({sl.TopicPartition("in", 0): 3})
    send(cluster, [2000])
    assert run(cluster, inputs=inputs) == [100, 1500]


def test_a_late_row_is_still_late_after_a_restart(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", num_partitions=2)
    send(cluster, [5000, 100])
    send(cluster, [200], partition=1)
    assert run(cluster) == []
    send(cluster, [5000], partition=1)
    assert run(cluster) == [200]
    assert reasons(cluster) == ["late"]


def test_deleting_group_offsets_causes_no_duplicates(cluster: sl.Cluster) -> None:
    send(cluster, [100, 1500])
    assert run(cluster) == [100]
    until("the group has the offsets", lambda: cluster.topic("in").scan(sl.committed("p")).count() == 0)
    cluster.admin().delete_groups(["p"])
    send(cluster, [2000])
    assert run(cluster) == [100, 1500]


def test_new_process_fences_old_process_with_a_clear_error(cluster: sl.Cluster) -> None:
    send(cluster, [100, 1500])

    def overtaken(events: Any) -> Any:
        assert run(cluster) == [100]
        return copy(events)

    with pytest.raises(sl.PipelineError, match="was started or reset elsewhere"):
        run(cluster, overtaken)
    assert run(cluster) == [100]


def test_retrying_old_process_does_not_fence_the_new_process(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def overtaken(*_: Any, **__: Any) -> None:
        monkeypatch.undo()
        assert run(cluster) == [100]
        raise sl.errors.NotEnoughReplicasError("for the test")

    send(cluster, [100, 1500])
    monkeypatch.setattr("strandline._jobs.log.StateLog.send", overtaken)
    with pytest.raises(sl.PipelineError, match="was started or reset elsewhere"):
        run(cluster)


def test_pipeline_continues_after_a_transient_error(cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def failing(*_: Any, **__: Any) -> None:
        monkeypatch.undo()
        raise sl.errors.NotEnoughReplicasError("for the test")

    send(cluster, [100, 1500])
    monkeypatch.setattr("strandline._jobs.log.StateLog.send", failing)
    assert run(cluster) == [100]


@pytest.mark.parametrize("change", ["deleted", "created again", "window"])
@pytest.mark.filterwarnings("ignore:pipeline 'p' starts after the first records")
def test_unresumable_state_raises_and_suggests_reset(cluster: sl.Cluster, change: str) -> None:
    send(cluster, [100, 1500])
    assert run(cluster) == [100]
    if change == "deleted":
        cluster.admin().delete_records({sl.TopicPartition("in", 0): 2})
    elif change == "created again":
        cluster.topic("in").delete()
        cluster.create_topic("in")
    send(cluster, [4000, 6000, 6001])
    window = "2s" if change == "window" else "1s"
    with pytest.raises(sl.PipelineError, match=r"reset\(\) to discard its state.*duplicated; reset\(clear=True\)"):
        run(cluster, window=window)
    pipeline(cluster).reset(start="latest")
    send(cluster, [8000, 10_000])
    assert run(cluster, window=window) == [100, 8000]


def test_added_partitions_are_read_from_their_beginning(cluster: sl.Cluster) -> None:
    send(cluster, [1])
    assert run(cluster, window=None, start="latest") == []
    cluster.admin().create_partitions("in", 2)
    send(cluster, [2], partition=1)
    assert run(cluster, window=None, start="latest") == [2]


def test_retention_shorter_than_the_window_is_rejected(cluster: sl.Cluster) -> None:
    cluster.create_topic("in", retention_ms=60_000)
    with pytest.raises(sl.PipelineError, match=r"retention\.ms for topic in is 60000"):
        run(cluster, window="1h")


def test_output_is_sorted_by_window_and_stamped_with_write_time(cluster: sl.Cluster) -> None:
    send(cluster, [2100, 100, 1100, 9000])
    began = cluster.topic("in").scan().to_pyarrow()["timestamp"][0].as_py()
    pipeline(cluster, "SELECT window_start FROM events ORDER BY ts DESC", lateness="5s").run(until="latest")
    assert min(cluster.topic("out").scan().to_pyarrow()["timestamp"].to_pylist()) >= began
    inputs = {"out": sl.rows("out", time="window_start")}
    second = cluster.pipeline("q", "SELECT window_start FROM out", inputs=inputs, window="1s", output="end")
    assert second.run(until="latest") == sl.PipelineStatus(read=3, written=3, closed=4000)


@pytest.mark.parametrize("kind", [CrashError, KeyboardInterrupt])
def test_query_exception_commits_nothing_and_reports_the_offsets(
    cluster: sl.Cluster, kind: type[BaseException]
) -> None:
    def failing(events: pa.Table) -> None:
        raise kind

    send(cluster, [100, 1500, 0])
    with pytest.raises(kind) as raised:
        run(cluster, failing)
    assert "in-0 from 0 to 3" in raised.value.__notes__[0]
    with pytest.raises(kind):
        pipeline(cluster, failing).start().wait(60)
    assert written(cluster) == reasons(cluster) == []
    assert run(cluster) == [100]
    assert reasons(cluster) == ["late"]


def test_second_start_stops_the_first_and_keeps_the_input_schema(cluster: sl.Cluster) -> None:
    types = []

    def noting(events: pa.Table) -> pa.Table:
        types.append(events.schema)
        return copy(events)

    send(cluster, [1])
    again = pipeline(cluster, noting, inputs={"events": "in"}, window=None)
    first = again.start()
    until("the rows are written", lambda: first.status().written == 1)
    assert "<td>1</td>" in first._repr_html_()
    with cluster.producer() as producer, again.start() as second:
        assert not first.running
        producer.send("in", {}, partition=0)
        until("the rows are written", lambda: second.status().written == 1)
    assert types[0] == types[1]
    assert repr(second) == "Pipeline 'p': stopped; 1 read, 1 written, 0 rejected, lag 0"


def test_transaction_timeout_is_not_mistaken_for_fencing(cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    send_table = MicroBatchWriter.send

    def timing_out(store: MicroBatchWriter, *arguments: Any, **options: Any) -> None:
        monkeypatch.undo()
        send_table(store, *arguments, **options)
        assert cluster.admin().abort_transaction("p")

    send(cluster, [100, 1500])
    monkeypatch.setattr(MicroBatchWriter, "send", timing_out)
    assert run(cluster) == [100]


def test_a_reset_stops_a_first_run(cluster: sl.Cluster) -> None:
    def resetting(events: Any) -> Any:
        pipeline(cluster).reset()
        return copy(events)

    send(cluster, [100, 1500])
    with pytest.raises(sl.PipelineError, match="was started or reset elsewhere"):
        run(cluster, resetting)


def test_restart_without_the_rows_of_a_margin_needs_an_explicit_start(
    cluster: sl.Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    inputs = {"events": sl.rows("in", time="ts"), "earlier": sl.rows("in", time="ts", before="5s")}
    send(cluster, [100, 1500])
    assert run(cluster, "SELECT ts FROM events", inputs=inputs) == [100]
    cluster.admin().delete_records({("in", 0): 1})
    send(cluster, [200, 2000])
    with pytest.raises(sl.PipelineError, match=r'has lost rows of a before= margin.* start="earliest"'):
        run(cluster, "SELECT ts FROM events", inputs=inputs)
    assert run(cluster, "SELECT ts FROM events", inputs=inputs, start="earliest") == [100, 1500]
    assert reasons(cluster) == ["late"]
    assert "continues with an incomplete margin" in caplog.text


def test_legacy_state_without_watermarks_resumes_its_open_windows(cluster: sl.Cluster) -> None:
    send(cluster, [100, 1500, 1600, 2000])
    partition_state = {"next": 3, "oldest": 1, "clock": 100, "moves": [], "held": 2}
    state = {
        "format": 1,
        "run": "3d55d03b1468",
        "settings": {"window": 1000, "lateness": 0, "inputs": {"events": ["in", "ts", 0, 0, []]}},
        "times": {"events": "ts"},
        "inputs": {"events": {"topic": "in", "id": None, "value": "json", "fields": None}},
        "windows": {
            "closed": 1000,
            "begin": -(2**62),
            "since": -(2**62),
            "ahead": {},
            "lanes": {"events": {"0": partition_state}},
        },
    }
    cluster.create_topic("p-state", cleanup_policy="compact")
    with cluster.producer() as producer:
        producer.send("p-state", state, key="p")
    with pytest.raises(sl.PipelineError, match=r"its window \(ms\) changed from 1000 to 2000"):
        run(cluster, window="2s")
    assert run(cluster) == [1500, 1600]
