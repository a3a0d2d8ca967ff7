"""An exiting program commits no unprocessed messages.

Unless it is killed, it also flushes its buffered records, and reports any that it cannot deliver.
"""

import asyncio
import contextlib
import functools
import itertools
import os
import pickle
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import strandline as sl
from support.waiting import until

PROGRAMS = Path(__file__).with_name("ending_programs.py")
COMMAND = [sys.executable, "-m", "strandline"]
EARLY = {"auto_offset_reset": "earliest"}

ORDERLY = ["close", "block", "client block", "exit"]
WHILE_PROCESSING = ["exception", "block exception", "client exception", "finally", "Ctrl-C", "block Ctrl-C"]
SIGNALS = ["handler closes", "handler exits", "thread closes"]
IDLE = ["idle handler closes", "idle handler closes client", "idle thread closes", "idle Ctrl-C"]
# Cases of (client, exit mode, expected committed offset). Interruptions happen while offset 3 is being processed. The
# `poll` client reads up to two messages per poll.
READERS = [
    *[("consumer", end, 10) for end in [*ORDERLY, "unsubscribe", *IDLE]],
    *[("consumer", end, 3) for end in WHILE_PROCESSING + SIGNALS],
    ("consumer", "atexit", 10),
    ("consumer", "atexit exception", 3),
    ("consumer", "excepthook", 3),
    *[("poll", end, 10) for end in ["close", "exit", "idle handler closes"]],
    *[("poll", end, 2) for end in ["exception", "block exception", "handler closes"]],
    *[("async consumer", end, 10) for end in ["close", "block", "client block"]],
    *[("async consumer", end, 3) for end in ["exception", "block exception", "cancel", "cancel block"]],
    ("stream", "block", 9),
    ("stream", "exit", 9),
    ("stream", "block exception", 3),
    ("stream", "idle handler closes", 10),
    ("stream", "idle thread closes", 10),
]
CHILDREN = ["fork", "kept in fork", "spawn", "forkserver", "late thread in fork", "late thread in spawn"]
PRODUCERS = [
    *[("producer", end) for end in ["close", "block", "exit", "exception", "block Ctrl-C", *SIGNALS, *CHILDREN]],
    *[("async producer", end) for end in ["block", "exit", "exception", "cancel block"]],
]


@pytest.fixture
def ten(cluster: sl.Cluster, topic: sl.Topic) -> sl.Topic:
    """A topic with ten records."""
    with cluster.producer() as producer:
        for number in range(10):
            producer.send(topic.name, str(number))
    return topic


def run(cluster: sl.Cluster, client: str, end: str, topic: sl.Topic) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, str(PROGRAMS), client, end, cluster.bootstrap_servers, topic.name]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def committed(cluster: sl.Cluster, topic: sl.Topic) -> int:
    """Return the committed offset of the group named after the topic, or 0 if there is none."""
    offsets = cluster.admin().committed_offsets(topic.name)
    return sum(offset.offset for offset in offsets.values())


def members(cluster: sl.Cluster, topic: sl.Topic) -> int:
    return len(cluster.admin().describe_groups([topic.name])[0].members)


@pytest.mark.parametrize(("client", "end", "expected"), READERS)
def test_exiting_reader_calls_on_revoke_commits_and_leaves_group(
    cluster: sl.Cluster, ten: sl.Topic, client: str, end: str, expected: int
) -> None:
    ended = run(cluster, client, end, ten)
    assert committed(cluster, ten) == expected, ended.stderr
    assert set(range(expected)) <= set(map(int, ended.stdout.split())), "on_revoke has stored what is committed"
    assert members(cluster, ten) == 0


def test_a_killed_reader_commits_nothing(cluster: sl.Cluster, ten: sl.Topic) -> None:
    assert run(cluster, "consumer", "SIGTERM", ten).returncode == -signal.SIGTERM
    assert committed(cluster, ten) == 0


@pytest.mark.parametrize(("client", "end"), PRODUCERS)
def test_exiting_producer_sends_all_records(cluster: sl.Cluster, topic: sl.Topic, client: str, end: str) -> None:
    ended = run(cluster, client, end, topic)
    assert topic.record_count == 10, ended.stderr


ENDS_WITHOUT_A_BROKER = {
    "exit": "",
    "dropped": "del producer, sent",
    "Ctrl-C at exit": "signal.signal(signal.SIGALRM, signal.default_int_handler); signal.alarm(1)",
    "closed twice": "threading.Timer(0.3, producer.close, [0]).start(); producer.close()",
    "handler": "signal.signal(signal.SIGALRM, lambda *_: producer.close(0)); signal.alarm(1); producer.close()",
}


@pytest.mark.parametrize("end", ENDS_WITHOUT_A_BROKER)
def test_records_that_cannot_be_sent_at_exit_are_reported(end: str) -> None:
    program = f"""
import signal, threading
import strandline as sl
cluster = sl.Cluster()
producer = cluster.producer(delivery_timeout_ms=3_600_000)
producer.send("orders", "first").result()
cluster.brokers[0].kill()
sent = producer.send("orders", "second")
{ENDS_WITHOUT_A_BROKER[end]}
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120, check=False)
    assert ended.stderr.count("not written") == 1
    # Another thread's `close` may be the one that raises.
    assert ended.returncode == 1 or end == "closed twice"


def test_dropped_consumer_does_not_commit_its_last_message(
    cluster: sl.Cluster, ten: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    consumer = cluster.consumer(ten.name, group_id=ten.name, **EARLY)
    assert [next(consumer).offset for _ in range(4)] == [0, 1, 2, 3]
    del consumer
    until("it has left", lambda: members(cluster, ten) == 0 and "dropped without close()" in caplog.text)
    assert committed(cluster, ten) == 3


@pytest.mark.parametrize(
    ("step", "expected"),
    [
        (lambda consumer, _: consumer.commit(), 4),
        (lambda consumer, messages: consumer.commit(messages[1]), 2),
        (lambda consumer, _: consumer.pause(consumer.assignment()), 0),
        (lambda consumer, _: consumer.seek(consumer.assignment()[0], 7), 7),
    ],
    ids=["commit", "commit one", "pause", "seek"],
)
def test_exception_preserves_explicit_commits_and_seeks(
    cluster: sl.Cluster, ten: sl.Topic, step: Callable[[sl.Consumer, list[sl.Message]], object], expected: int
) -> None:
    def work() -> None:
        with cluster.consumer(ten.name, group_id=ten.name, **EARLY) as consumer:
            step(consumer, consumer.poll(4, timeout=None))
            raise ConnectionError

    with pytest.raises(ConnectionError):
        work()
    assert committed(cluster, ten) == expected


@pytest.mark.parametrize(("last", "expected"), [(1, 0), (3, 0), (4, 4)])
def test_polled_batch_is_committed_only_if_fully_iterated(
    cluster: sl.Cluster, ten: sl.Topic, last: int, expected: int
) -> None:
    with cluster.consumer(ten.name, group_id=ten.name, **EARLY) as consumer:
        messages = consumer.poll(4, timeout=None)
        assert pickle.loads(pickle.dumps(messages)) == messages
        assert sum(message.offset for message in messages) == 6
        assert any(message.offset == last for message in messages) == (last < 4)
    assert committed(cluster, ten) == expected


@pytest.mark.parametrize("error", [ConnectionError, KeyboardInterrupt])
@pytest.mark.parametrize(
    ("messages", "expected"),
    [
        (lambda consumer: consumer, 3),
        (enumerate, 3),
        (lambda consumer: itertools.islice(consumer, 4), 3),
        (lambda consumer: consumer.poll(4, timeout=None), 0),
    ],
    ids=["plain", "enumerate", "islice", "poll"],
)
def test_exception_caught_outside_loop_leaves_message_uncommitted(
    cluster: sl.Cluster, ten: sl.Topic, messages: Callable[..., Iterable[object]], expected: int, error: type[Exception]
) -> None:
    consumer, offsets = cluster.consumer(ten.name, group_id=ten.name, **EARLY), itertools.count()
    with contextlib.suppress(error):
        for _ in messages(consumer):
            if next(offsets) == 3:
                raise error
    consumer.close()
    assert committed(cluster, ten) == expected


@pytest.mark.parametrize("kind", ["consumer", "stream"])
def test_dropped_generator_leaves_current_message_uncommitted(cluster: sl.Cluster, ten: sl.Topic, kind: str) -> None:
    def messages() -> Iterable[object]:
        stream = functools.partial(ten.stream, batch_rows=1)
        create = stream if kind == "stream" else functools.partial(cluster.consumer, ten.name)
        with create(group_id=ten.name, start="earliest") as reader:
            yield from reader

    with contextlib.suppress(ConnectionError):
        for offset, _ in enumerate(messages()):
            if offset == 3:
                raise ConnectionError
    assert (committed(cluster, ten), members(cluster, ten)) == (3, 0)


@pytest.mark.parametrize(("is_one_job", "expected"), [(False, 0), (True, 4)])
def test_close_in_separate_executor_job_leaves_last_poll_uncommitted(
    cluster: sl.Cluster, ten: sl.Topic, is_one_job: bool, expected: int
) -> None:
    consumer = cluster.consumer(ten.name, group_id=ten.name, **EARLY)
    jobs = [functools.partial(consumer.poll, 4, timeout=None), consumer.close]
    with ThreadPoolExecutor(1) as executor:
        for job in [lambda: [step() for step in jobs]] if is_one_job else jobs:
            executor.submit(job).result()
    assert committed(cluster, ten) == expected


def test_caught_exception_leaves_stream_batch_uncommitted(cluster: sl.Cluster, ten: sl.Topic) -> None:
    stream = ten.stream(group_id=ten.name, start="earliest", batch_rows=1)
    with stream, contextlib.suppress(ConnectionError):
        for batch in stream:
            if batch["offset"][0].as_py() == 3:
                raise ConnectionError
    assert committed(cluster, ten) == 3


def test_caught_cancellation_leaves_current_message_uncommitted(cluster: sl.Cluster, ten: sl.Topic) -> None:
    async def work() -> None:
        async with cluster.async_consumer(ten.name, group_id=ten.name, **EARLY) as consumer:
            with contextlib.suppress(asyncio.CancelledError):
                async for message in consumer:
                    if message.offset == 3:
                        asyncio.current_task().cancel()
                        await asyncio.Event().wait()

    asyncio.run(work())
    assert committed(cluster, ten) == 3


def test_commit_in_on_revoke_excludes_message_being_processed(cluster: sl.Cluster, ten: sl.Topic) -> None:
    def work() -> None:
        with cluster.consumer(group_id=ten.name, enable_auto_commit=False, **EARLY) as consumer:
            consumer.subscribe([ten.name], on_revoke=lambda _: consumer.commit())
            assert [next(consumer).offset for _ in range(4)] == [0, 1, 2, 3]
            raise ConnectionError

    with pytest.raises(ConnectionError):
        work()
    assert committed(cluster, ten) == 3


@pytest.mark.parametrize("is_async", [False, True])
def test_nothing_is_committed_if_on_revoke_fails(cluster: sl.Cluster, ten: sl.Topic, is_async: bool) -> None:
    def fail(_partitions: object) -> None:
        raise ConnectionError

    async def fail_later(partitions: object) -> None:
        fail(partitions)

    async def work() -> None:
        async with cluster.async_consumer(group_id=ten.name, stop_at_end=True, **EARLY) as consumer:
            consumer.subscribe([ten.name], on_revoke=fail_later if is_async else fail)
            assert len([message async for message in consumer]) == 10

    with pytest.raises(ConnectionError):
        asyncio.run(work())
    until("it has left", lambda: members(cluster, ten) == 0)
    assert committed(cluster, ten) == 0


def test_a_signal_handler_may_commit_while_the_consumer_waits(cluster: sl.Cluster, ten: sl.Topic) -> None:
    program = """
import signal, sys, strandline as sl
consumer = sl.Consumer(*sys.argv[1:], group_id=sys.argv[2], auto_offset_reset="earliest", enable_auto_commit=False)
signal.signal(signal.SIGALRM, lambda *_: (consumer.commit(), print("committed", flush=True)))
for message in consumer:
    if message.offset == 9:
        signal.setitimer(signal.ITIMER_REAL, 0.3)
    if message.offset == 10:
        break
"""
    command = [sys.executable, "-c", program, cluster.bootstrap_servers, ten.name]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process, cluster.producer() as producer:
        assert process.stdout is not None
        assert process.stdout.readline() == "committed\n"
        producer.send(ten.name, "the wait goes on").result()
    assert (process.returncode, committed(cluster, ten)) == (0, 10)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_produce_and_consume_commands_shut_down_cleanly_on_signal(
    cluster: sl.Cluster, topic: sl.Topic, number: int
) -> None:
    server = ["-b", cluster.bootstrap_servers]
    produce = [*COMMAND, "produce", "-P", "-t", topic.name, *server]
    consume = [*COMMAND, "consume", "-C", "-t", topic.name, "-G", topic.name, "-o", "beginning", "-u", *server]
    with (
        subprocess.Popen(produce, stdin=subprocess.PIPE) as producer,
        subprocess.Popen(consume, stdout=subprocess.PIPE) as consumer,
    ):
        assert producer.stdin is not None
        assert consumer.stdout is not None
        os.write(producer.stdin.fileno(), b"one\ntwo\n")
        assert [consumer.stdout.readline() for _ in range(2)] == [b"one\n", b"two\n"]
        for process in (producer, consumer):
            process.send_signal(number)
            assert process.wait(120) == 0
    assert (committed(cluster, topic), members(cluster, topic)) == (2, 0)


def test_consume_commits_only_what_it_has_written(cluster: sl.Cluster, ten: sl.Topic) -> None:
    command = [*COMMAND, "consume", ten.name, "-G", ten.name, "-o", "beginning", "-e", "-b", cluster.bootstrap_servers]
    reader, writer = os.pipe()
    os.close(reader)
    subprocess.run(command, stdout=writer, timeout=120, check=True)
    os.close(writer)
    assert committed(cluster, ten) == 0
    assert subprocess.run(command, capture_output=True, timeout=120, check=True).stdout.count(b"\n") == 10
    again = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
    assert (again.stdout, "groups reset" in again.stderr) == ("", True)
    assert subprocess.run([*command, "-q"], capture_output=True, timeout=120, check=True).stderr == b""


@pytest.mark.parametrize(
    ("seek", "first"),
    [
        (lambda consumer, _: consumer.seek_to_beginning(), 0),
        (lambda consumer, _: consumer.seek_to_timestamp("2020-01-01"), 0),
        (lambda consumer, name: consumer.seek(name, 7), 7),
        (lambda consumer, name: consumer.seek_to_beginning([name]), 0),
    ],
    ids=["beginning", "timestamp", "offset", "named"],
)
@pytest.mark.parametrize("kind", ["classic", "consumer", "asyncio without a group"])
def test_seek_before_first_assignment_takes_effect_once_assigned(
    cluster: sl.Cluster, ten: sl.Topic, seek: Callable[..., object], first: int, kind: str
) -> None:
    async def read_later() -> list[int]:
        consumer = cluster.async_consumer(ten.name, stop_at_end=True)
        seek(consumer, (ten.name, 0))
        async with consumer:
            return [message.offset async for message in consumer]

    def read() -> list[int]:
        with cluster.consumer(ten.name, group_id=ten.name, group_protocol=kind, stop_at_end=True) as consumer:
            seek(consumer, (ten.name, 0))
            return [message.offset for message in consumer]

    assert (asyncio.run(read_later()) if kind.startswith("asyncio") else read()) == list(range(first, 10))


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ("", "", 1),
        ("", "sys.exit(0)", 0),
        ("", "atexit.register(lambda: sl.connect(sys.argv[1]).close()); sys.exit(0)", 0),
        ("sys.monitoring.use_tool_id(4, 'other')", "", 1),
        ("sys.monitoring.use_tool_id(4, 'other'); sys.monitoring.use_tool_id(3, 'other')", "", 0),
    ],
    ids=["return", "sys.exit", "client in an exit hook", "one tool ID taken", "all tool IDs taken"],
)
def test_exit_commits_the_last_message_only_if_the_script_has_returned(
    cluster: sl.Cluster, ten: sl.Topic, before: str, after: str, expected: int
) -> None:
    lines = [
        "import atexit, sys, strandline as sl",
        before,
        "consumer = sl.connect(sys.argv[1]).consumer(sys.argv[2], group_id=sys.argv[2], auto_offset_reset='earliest')",
        "next(consumer)",
        after,
    ]
    command = [sys.executable, "-c", "\n".join(lines), cluster.bootstrap_servers, ten.name]
    subprocess.run(command, timeout=120, check=True)
    assert committed(cluster, ten) == expected
