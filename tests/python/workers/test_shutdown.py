"""Workers stopped by a signal or by `close` commit completed work and do not increase delivery counts."""

import asyncio
import inspect
import multiprocessing
import multiprocessing.pool
import signal
import subprocess
import sys
import threading
from typing import Any

import pytest

import strandline as sl
from strandline._workers.control import CURRENT, DEADLINE
from support.soak import TIMES
from support.waiting import until

from .helpers import WAIT, fill, letters, queue_of, reader, work

ROUNDS = 30 * TIMES**2


@pytest.mark.parametrize("stop", [KeyboardInterrupt, SystemExit])
def test_interrupted_loop_does_not_increase_the_delivery_count(
    cluster: sl.Cluster, topic: sl.Topic, stop: type[Exception]
) -> None:
    fill(cluster, topic, 2)
    seen = []

    def loop() -> None:
        with cluster.queue(topic.name, group_id=topic.name, idle_timeout=WAIT) as queue:
            for job in queue:
                seen.append((job.offset, job.deliveries))
                raise stop

    for _ in range(7):
        with pytest.raises(stop):
            loop()
    assert seen == [(0, 1)] * 7


@pytest.mark.soak
def test_job_accepted_before_close_is_not_redelivered(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, ROUNDS)
    for offset in range(ROUNDS):
        with cluster.queue(topic.name, group_id=topic.name) as queue:
            job = queue.next(WAIT)
            assert job is not None
            assert (job.offset, job.deliveries, job.accept()) == (offset, 1, True)
        assert queue.counts == (1, 0, 0, 0)


def test_completed_offsets_survive_a_stop_before_the_first_message(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 5)
    partition = sl.TopicPartition(topic.name, 0)
    cluster.admin().alter_offsets(topic.name, {partition: sl.types.CommittedOffset(1, "done:1-2")})

    def stop(_partitions: object) -> None:
        consumer.position(partition)
        consumer.pause([partition])
        consumer.close()

    with reader(cluster, topic) as consumer:
        consumer.subscribe([topic.name], on_assign=stop)
        assert consumer.process(print) == (0, 0)
    seen: list[int] = []
    work(cluster, topic, "process", lambda message: seen.append(message.offset), 2)
    assert seen == [1, 4]


SIGNALLED = """
import asyncio, sys, strandline as sl
client, topic, kind = sl.connect(sys.argv[1]), sys.argv[2], sys.argv[3]
def handle(message):
    print(message.offset, flush=True)
    sys.stdin.readline()
async def later(message):
    await asyncio.to_thread(handle, message)
options = {"group_id": topic, "auto_offset_reset": "earliest"}
if kind == "process":
    client.consumer(topic, **options).process(handle)
elif kind == "process in a thread":
    import threading
    is_waiting = threading.Event()
    threading.Thread(target=lambda: (is_waiting.wait(), client.consumer(topic, **options).process(handle))).start()
    client.consumer(topic, group_id=topic + ".main", start="earliest").process(lambda _: is_waiting.set())
elif kind == "async process":
    asyncio.run(client.async_consumer(topic, **options).process(later))
else:
    asyncio.run(client.async_queue(topic, **options).run(later))
"""


@pytest.mark.parametrize("kind", ["process", "process in a thread", "async process", "async run"])
def test_sigterm_commits_completed_messages(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 3)
    command = [sys.executable, "-c", SIGNALLED, cluster.bootstrap_servers, topic.name, kind]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "0\n"
        process.send_signal(signal.SIGTERM)
        rest, _ = process.communicate("", timeout=WAIT)
    assert process.returncode == -signal.SIGTERM
    assert cluster.group(topic.name).lag()[sl.TopicPartition(topic.name, 0)].committed == 1 + len(rest.split())


@pytest.mark.parametrize("kind", ["process", "async process", "async run"])
def test_sigterm_deadline_is_enforced_when_the_broker_is_unresponsive(kind: str) -> None:
    shortened = "from strandline._workers import control; control.DEADLINE, control.GRACE = 0.4, 0.2"
    with sl.Cluster() as cluster:
        fill(cluster, cluster.create_topic("jobs"), 3)
        command = [sys.executable, "-c", shortened + SIGNALLED, cluster.bootstrap_servers, "jobs", kind]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout is not None
            assert process.stdout.readline() == "0\n"
            cluster.brokers[0].pause()
            process.send_signal(signal.SIGTERM)
            # Without the deadline, the last commit takes a minute or more.
            process.communicate("", timeout=25)
        assert process.returncode in (-signal.SIGTERM, 128 + signal.SIGTERM)


@pytest.mark.parametrize("method", ["run", "process"])
def test_closing_the_client_lets_running_handlers_finish(cluster: sl.Cluster, topic: sl.Topic, method: str) -> None:
    fill(cluster, topic, 3)
    client: Any = sl.connect(cluster.bootstrap_servers)
    closing = threading.Thread(target=client.close)

    def handle(_message: object) -> None:
        closing.start()
        control: Any = CURRENT.get()
        until("the loop stops", lambda: control.is_stopping)

    worker = client.queue(topic.name, group_id=topic.name) if method == "run" else reader(client, topic)
    assert getattr(worker, method)(handle) == (1, 0)
    closing.join()
    assert [lag.committed for lag in cluster.group(topic.name).lag().values()] == [1]
    if method == "run":
        with cluster.queue(topic.name, group_id=topic.name) as queue:
            job = next(iter(queue))
            assert (job.offset, job.deliveries) == (1, 1)


TERMINATED = """
import os, signal, sys, threading, strandline as sl
from strandline._workers.control import CURRENT
client = sl.connect(sys.argv[1])
def handle(job):
    producer.send(sys.argv[2] + ".out", job.value)
    os.kill(os.getpid(), signal.SIGTERM)
    while not CURRENT.get().is_stopping:
        threading.Event().wait(0.01)
with client.producer(linger_ms=60_000) as producer:
    client.queue(sys.argv[2], group_id=sys.argv[2]).run(handle)
"""


def test_sigterm_sends_the_records_of_finished_jobs(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 2)
    out = cluster.create_topic(f"{topic.name}.out")
    command = [sys.executable, "-c", TERMINATED, cluster.bootstrap_servers, topic.name]
    assert subprocess.run(command, timeout=WAIT, check=False).returncode == -signal.SIGTERM
    assert [message.value for message in letters(cluster, out.name)] == [b"0"]


EXIT_HOOKS = """
import atexit, os, signal, sys, threading, strandline as sl
from strandline._workers import sigterm_exit
sigterm_exit.HOOKS_TIMEOUT = 1 if sys.argv[3] == "hangs" else 60
if sys.argv[3] == "hangs":
    atexit.register(threading.Event().wait)
atexit.register(print, "flushed", flush=sys.argv[3] == "hangs")
def handle(message):
    os.kill(os.getpid(), signal.SIGTERM)
    raise ConnectionError
sl.connect(sys.argv[1]).consumer(sys.argv[2], start="earliest").process(handle, pause_on=ConnectionError)
"""


@pytest.mark.parametrize("last_hook", ["returns", "hangs"])
def test_sigterm_stops_a_paused_worker_and_runs_exit_hooks(
    cluster: sl.Cluster, topic: sl.Topic, last_hook: str
) -> None:
    fill(cluster, topic, 1)
    command = [sys.executable, "-c", EXIT_HOOKS, cluster.bootstrap_servers, topic.name, last_hook]
    worker = subprocess.run(command, capture_output=True, text=True, timeout=WAIT, check=False)
    assert worker.returncode == -signal.SIGTERM
    assert worker.stdout == "flushed\n"
    assert ("atexit hooks have not finished" in worker.stderr) == (last_hook == "hangs")


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_sigterm_terminates_a_process_forked_by_a_handler(cluster: sl.Cluster, topic: sl.Topic) -> None:
    forking, codes = multiprocessing.get_context("fork"), []
    has_begun = forking.Event()

    def handle(_: sl.QueueMessage) -> None:
        child = forking.Process(target=lambda: (has_begun.set(), threading.Event().wait(120)))
        child.start()
        has_begun.wait(60)
        child.terminate()
        child.join()
        codes.append(child.exitcode)
        queue.stop()

    queue = queue_of(cluster, topic, 1)
    queue.process(handle)
    assert codes == [-signal.SIGTERM]


@pytest.mark.parametrize("kind", [sl.Consumer, sl.AsyncConsumer])
def test_the_default_close_timeout_fits_the_sigterm_deadline(kind: type[sl.Consumer]) -> None:
    assert inspect.signature(kind.close).parameters["timeout"].default <= DEADLINE


@pytest.mark.parametrize("prefix", ["", "async_"])
def test_close_gives_up_on_an_unresponsive_broker(prefix: str, caplog: pytest.LogCaptureFixture) -> None:
    async def result(returned: Any) -> Any:
        return await returned if prefix else returned

    async def main(cluster: sl.Cluster) -> None:
        topic = cluster.create_topic("orders")
        fill(cluster, topic, 1)
        # Every other timeout is longer than the test may run.
        consumer = reader(cluster, topic, prefix, request_timeout_ms=3_600_000, default_api_timeout_ms=3_600_000)
        assert await result(consumer.poll(timeout=WAIT))
        cluster.brokers[0].pause()
        await result(consumer.close(timeout=0.5))
        until("the lost commit is logged", lambda: "the final offset commit timed out" in caplog.text)
        cluster.brokers[0].resume()

    with sl.Cluster() as cluster:
        asyncio.run(main(cluster))
