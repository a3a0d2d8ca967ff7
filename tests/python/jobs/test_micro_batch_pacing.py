"""Micro-batch pacing: a job reacts immediately to an occasional record, but pauses under sustained load."""

import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from unittest import mock

import pytest

import strandline as sl
from strandline._jobs.arrivals import Arrivals
from strandline._jobs.cursor import InputCursor
from strandline._jobs.pace import MicroBatchPace
from strandline.pipeline._runner import Runner
from strandline.pipeline._writer import MicroBatchWriter
from support import pipelines

# Longer than the test timeout, so a wait this long must be woken up in order for the test to pass.
FOR_EVER = 1000.0


def rests(duration: float, gap: float, count: int) -> list[float]:
    """Return the pause after each micro-batch, when the next record arrives `gap` seconds after each one ends."""
    pace = MicroBatchPace()
    now = 0.0
    pauses = []
    for _ in range(count):
        pace.note_micro_batch(now, now + duration)
        pauses.append(pace.rest(now + duration))
        now += duration + max(gap, pauses[-1])
    return pauses


def test_infrequent_records_are_processed_without_pause() -> None:
    assert set(rests(duration=0.01, gap=0.11, count=1000)) == {0}


@pytest.mark.parametrize(("duration", "rest"), [(0.002, 0.04), (0.01, 0.1), (5.0, 0.1)])
def test_steady_stream_is_paced_by_micro_batch_duration(duration: float, rest: float) -> None:
    pauses = rests(duration, gap=0, count=100)
    assert pauses[:10] == [0] * 10
    assert pauses[-1] == pytest.approx(rest)


def test_long_backlog_does_not_lengthen_next_pause() -> None:
    pace = MicroBatchPace()
    for second in range(100):
        pace.note_micro_batch(second, second + 1)
    assert pace.rest(100) == pytest.approx(0.1)


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        cluster.create_topic("in", num_partitions=2)
        yield cluster


def test_committed_record_wakes_waiter(cluster: sl.Cluster) -> None:
    is_waiting = threading.Event()
    with (
        closing(Arrivals(cluster, lambda _: is_waiting.set())) as arrivals,
        cluster.producer(transactional_id="writer") as producer,
    ):
        waiter = threading.Thread(target=arrivals.wait, args=({("in", 0): 0, ("in", 1): 0}, FOR_EVER), daemon=True)
        waiter.start()
        is_waiting.wait()
        with producer.transaction():
            producer.send("in", "a", partition=1).result()
            assert waiter.is_alive()
        waiter.join()


def test_already_read_records_do_not_wake_waiter(cluster: sl.Cluster) -> None:
    checks = []

    def send_at_the_third_check(_: float) -> None:
        checks.append(None)
        if len(checks) == 3:
            producer.send("in", "new", partition=0)

    with cluster.producer(linger_ms=0) as producer, closing(Arrivals(cluster, send_at_the_third_check)) as arrivals:
        arrivals.wait({("in", 0): 0}, 0)
        for _ in range(5):
            producer.send("in", "read", partition=0).result()
        arrivals.wait({("in", 0): 5}, FOR_EVER)
        assert len(checks) >= 3


def test_stop_wakes_waiter_without_polling(cluster: sl.Cluster) -> None:
    stopped: Future[bool] = Future()
    is_waiting = threading.Event()

    def pause(_: float) -> None:
        if stopped.done():
            raise InterruptedError
        is_waiting.set()

    with ThreadPoolExecutor() as pool, closing(Arrivals(cluster, pause, stopped)) as arrivals:
        waiter = pool.submit(arrivals.wait, {("in", 0): 0}, FOR_EVER)
        is_waiting.wait()
        stopped.set_result(True)
        assert isinstance(waiter.exception(), InterruptedError)


@pytest.mark.parametrize("is_dormant", [False, True])
def test_a_dormant_pipeline_sees_the_same_changes(cluster: sl.Cluster, is_dormant: bool) -> None:
    pipeline = pipelines.pipeline(cluster, idle="30s")
    now = 0.0
    runner = Runner(pipeline._spec, pipeline._query(), cluster, now=lambda: now)

    def advance(seconds: int) -> None:
        nonlocal now
        for _ in range(seconds // 3):
            now += 3
            steps.take(is_dormant=is_dormant)

    with closing(MicroBatchWriter(pipeline._spec, cluster)) as writer:
        steps = runner.begin(writer)
        advance(6)
        pipelines.send(cluster, [100])
        with cluster.producer(transactional_id="writer") as producer, producer.transaction():
            producer.send("in", {"ts": 200}, partition=1).result()
            advance(60)
            assert (runner.status.read, runner.status.written) == (1, 0)
        pipelines.settle(cluster, "writer")
        cluster.admin().create_partitions("in", 3)
        pipelines.send(cluster, [300], partition=2)
        advance(30)
        assert (runner.status.read, runner.status.written) == (3, 0)
        advance(3)
        assert runner.status.written == 3
        cluster.topic("p-state").delete()
        with pytest.raises(sl.PipelineError, match="p-state was deleted"):
            advance(9)


def test_a_wait_uses_no_group_and_creates_no_topic(cluster: sl.Cluster) -> None:
    with (
        sl.connect(cluster.bootstrap_servers, group_id="of-the-client") as client,
        closing(Arrivals(client, lambda _: None)) as arrivals,
    ):
        cluster.producer().send("in", "a", partition=0).result()
        arrivals.wait({("in", 0): 0, ("deleted", 0): 0}, FOR_EVER)
    assert cluster.topics() == ["in"]
    assert not cluster.admin().committed_offsets("of-the-client")


@pytest.mark.parametrize("kind", ["pipeline", "view"])
def test_a_record_wakes_a_job(cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    is_waiting = threading.Event()
    wait = Arrivals.wait

    def wait_without_looking(self: Arrivals, ends: dict[tuple[str, int], int], _: float) -> None:
        is_waiting.set()
        wait(self, ends, FOR_EVER)

    monkeypatch.setattr(Arrivals, "wait", wait_without_looking)
    pipeline = cluster.pipeline("job", "SELECT n FROM numbers", inputs={"numbers": "in"}, output="job")
    view = cluster.view("job", 'SELECT n FROM "in"', key="n")
    with cluster.producer(linger_ms=0) as producer:
        producer.send("in", {"n": 0}).result()
        with (pipeline if kind == "pipeline" else view).start():
            is_waiting.wait()
            with cluster.topic("job").stream("earliest", max_wait=0) as output:
                for number in range(3):
                    assert next(output)["value"].to_pylist() == [b'{"n":%d}' % number]
                    producer.send("in", {"n": number + 1}, partition=number % 2)


def test_a_micro_batch_looks_up_its_bounds_once(cluster: sl.Cluster) -> None:
    pipeline = pipelines.pipeline(cluster, idle="30s")
    with sl.connect(cluster.bootstrap_servers) as client, closing(MicroBatchWriter(pipeline._spec, client)) as writer:
        runner = Runner(pipeline._spec, pipeline._query(), client, now=lambda: 0.0)
        steps = runner.begin(writer)
        pipelines.send(cluster, [100])
        steps.take()

        pipelines.send(cluster, [200])
        with mock.patch.object(InputCursor, "log", autospec=True, side_effect=InputCursor.log) as lookups:
            steps.take()
            steps.take()
        assert runner.status.read == 2
        assert lookups.call_count == 2
