"""SIGTERM flushes buffered records and then kills the process, unless the application handles it."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

import strandline as sl

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="Windows has no SIGTERM")

# The records stay buffered until something flushes them.
PRELUDE = """
import asyncio, itertools, multiprocessing, os, signal, sys, threading
import strandline as sl

address, topic = sys.argv[1:]

def send(kind=sl.Producer):
    global producer
    producer = kind(address, linger_ms=600_000, delivery_timeout_ms=3_600_000)
    for number in range(10):
        producer.send(topic, str(number))

def terminate():
    os.kill(os.getpid(), signal.SIGTERM)
    threading.Event().wait()

def process():
    tasks = topic + "-tasks"
    sl.Producer(address).send(tasks, "task").result()
    sl.Consumer(address, tasks, group_id=tasks, start="earliest", stop_at_end=True).process(print)

def send_in_task(_number):
    send()

async def send_async():
    send(sl.AsyncProducer)
    os.kill(os.getpid(), signal.SIGTERM)
    await asyncio.Event().wait()

if __name__ == "__main__":
"""
PROGRAMS = {
    "main thread": "send(); terminate()",
    "other thread": "thread = threading.Thread(target=send); thread.start(); thread.join(); terminate()",
    "asyncio": "asyncio.run(send_async())",
    "GIL is never released": "send(); os.kill(os.getpid(), signal.SIGTERM); sum(itertools.repeat(0))",
    "program ends": "send(); os.kill(os.getpid(), signal.SIGTERM)",
    "after process": "send(); process(); terminate()",
}


def run(
    cluster: sl.Cluster, topic: sl.Topic, directory: Path, main: str, *launcher: str
) -> subprocess.CompletedProcess[str]:
    program = directory / "program.py"
    program.write_text(f"{PRELUDE}    {main}\n")
    command = [*launcher, sys.executable, str(program), cluster.bootstrap_servers, topic.name]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


@pytest.mark.parametrize("name", PROGRAMS)
def test_sigterm_flushes_and_then_kills(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path, name: str) -> None:
    ended = run(cluster, topic, tmp_path, PROGRAMS[name])
    assert (ended.returncode, ended.stderr) == (-signal.SIGTERM, "")
    assert topic.record_count == 10


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_pool_workers_flush(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path, method: str) -> None:
    main = f"pool = multiprocessing.get_context({method!r}).Pool(1); pool.map(send_in_task, [0]); pool.terminate()"
    assert run(cluster, topic, tmp_path, main).returncode == 0
    assert topic.record_count == 10


def test_every_accepted_record_of_a_busy_sender_arrives(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path) -> None:
    loop = "any(producer.send(topic, 'more') and os.write(1, b'.') < 0 for _ in itertools.count())"
    ended = run(cluster, topic, tmp_path, f"send(); threading.Thread(target=terminate).start(); {loop}")
    assert ended.returncode == -signal.SIGTERM
    assert topic.record_count >= 10 + len(ended.stdout)


@pytest.mark.parametrize("steps", ["{install}; send()", "send(); {install}"])
def test_a_handler_is_never_replaced(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path, steps: str) -> None:
    install = "assert signal.signal(signal.SIGTERM, lambda *_: os._exit(7)) is signal.SIG_DFL"
    main = steps.format(install=install) + "; signal.raise_signal(signal.SIGTERM)"
    assert run(cluster, topic, tmp_path, main).returncode == 7
    assert topic.record_count == 0


def test_a_forked_child_dies_without_affecting_its_parent(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path) -> None:
    main = "send(); os.fork() or terminate(); print(os.waitstatus_to_exitcode(os.wait()[1]))"
    ended = run(cluster, topic, tmp_path, main)
    assert (ended.returncode, int(ended.stdout)) == (0, -signal.SIGTERM)
    assert topic.record_count == 10


def test_records_that_remain_are_logged(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path) -> None:
    fault = cluster.brokers[0].fail_requests("Produce", "NOT_ENOUGH_REPLICAS", topic=topic.name)
    ended = run(cluster, topic, tmp_path, "send(); terminate()")
    fault.end()
    assert ended.returncode == -signal.SIGTERM
    assert "not written" in ended.stderr


@pytest.mark.peer
@pytest.mark.skipif(sys.platform != "linux", reason="needs a PID namespace")
def test_pid_1_flushes_and_exits(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path) -> None:
    launcher = ("unshare", "--pid", "--fork", "--kill-child")
    if subprocess.run([*launcher, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this user cannot create a PID namespace")

    ended = run(cluster, topic, tmp_path, "assert os.getpid() == 1; send(); terminate()", *launcher)
    assert ended.returncode == 128 + signal.SIGTERM
    assert topic.record_count == 10
