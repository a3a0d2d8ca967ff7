"""A `process` call that is still running in a daemon thread at exit commits, leaves its group and stays suspended."""

import subprocess
import sys

import pytest

import strandline as sl

PROGRAM = """
import asyncio, atexit, multiprocessing, sys, threading, time, types
import strandline as sl

address, topic, kind, method, scenario = sys.argv[1:]
has_received_last = threading.Event()
is_exiting = threading.Event()
atexit.register(is_exiting.set)


class SlowFinalization:
    # Releases the GIL during finalization for long enough that any thread that still polls wakes up.
    def __del__(self, sleep=time.sleep):
        sleep(0.3)


def handle(received):
    message = received[-1] if isinstance(received, list) else received
    if message.offset == 2:
        has_received_last.set()
        if scenario == "stuck handler":
            threading.Event().wait()
        elif scenario == "running handler":
            is_exiting.wait()
            with sl.Producer(address) as producer:
                producer.send(f"{topic}-results", "done").result()


def work(reader):
    getattr(reader, method)(handle)
    print("returned")


async def work_async(create):
    await getattr(create(), method)(handle)
    print("returned")


def main():
    client = sl.connect(address)
    create = lambda: getattr(client, kind)(topic, group_id=topic, start="earliest")
    if kind.startswith("async"):
        thread = threading.Thread(target=lambda: asyncio.run(work_async(create)), daemon=True)
    else:
        reader = create()
        thread = threading.Thread(target=work, args=(reader,), daemon=True)
    if scenario == "joined":
        atexit.register(lambda: (reader.close(), thread.join()))
    thread.start()
    has_received_last.wait()


if scenario == "child":
    child = multiprocessing.get_context("fork").Process(target=main)
    child.start()
    child.join()
else:
    sys.modules["slow"] = types.ModuleType("slow")
    sys.modules["slow"].finalization = SlowFinalization()
    main()
"""


def run(cluster: sl.Cluster, topic: sl.Topic, kind: str, method: str, scenario: str) -> tuple[str, str]:
    """Run the program on three records, and return its stdout and stderr."""
    with cluster.producer() as producer:
        for number in range(3):
            producer.send(topic.name, str(number), key="ordered")

    command = [sys.executable, "-c", PROGRAM, cluster.bootstrap_servers, topic.name, kind, method, scenario]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout, ended.stderr


def committed(cluster: sl.Cluster, topic: sl.Topic) -> int:
    return sum(offset.offset for offset in cluster.admin().committed_offsets(topic.name).values())


@pytest.mark.parametrize(
    ("kind", "method", "scenario"),
    [
        ("consumer", "process", "idle"),
        ("consumer", "process_batches", "running handler"),
        ("async_consumer", "process", "idle"),
        pytest.param("consumer", "process", "child", marks=pytest.mark.skipif(sys.platform != "linux", reason="forks")),
    ],
)
def test_consumer_commits_and_leaves_its_group(
    cluster: sl.Cluster, topic: sl.Topic, kind: str, method: str, scenario: str
) -> None:
    assert run(cluster, topic, kind, method, scenario) == ("", "")
    assert committed(cluster, topic) == 3
    assert not cluster.admin().describe_groups([topic.name])[0].members


def test_messages_before_a_stuck_handler_are_committed(cluster: sl.Cluster, topic: sl.Topic) -> None:
    _, stderr = run(cluster, topic, "consumer", "process", "stuck handler")
    assert "stopped waiting for the handlers of process()" in stderr
    assert committed(cluster, topic) == 2


def test_exit_hook_of_the_application_can_join_the_thread(cluster: sl.Cluster, topic: sl.Topic) -> None:
    assert run(cluster, topic, "consumer", "process", "joined") == ("returned\n", "")
    assert committed(cluster, topic) == 3


@pytest.mark.parametrize(("kind", "method"), [("queue", "process"), ("async_queue", "process_batches")])
def test_queue_finishes_its_running_handler(cluster: sl.Cluster, topic: sl.Topic, kind: str, method: str) -> None:
    assert run(cluster, topic, kind, method, "running handler") == ("", "")

    with cluster.producer() as producer:
        producer.send(topic.name, "next", key="ordered")
    with cluster.queue(topic.name, group_id=topic.name) as queue:
        assert next(iter(queue)).offset == 3
