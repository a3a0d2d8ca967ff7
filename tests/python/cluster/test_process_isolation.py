"""Tests of `isolation="process"`: starting, pausing and stopping broker processes, and exiting with their parent."""

import contextlib
import errno
import os
import signal
import socket
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

import strandline as sl
from support.waiting import until


def has_exited(pid: int) -> bool:
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except FileNotFoundError, ProcessLookupError:
        return True
    # The main thread becomes a zombie before the other threads have exited.
    return "State:\tZ" in status and "Threads:\t1\n" in status


def wait_gone(pids: list[int]) -> None:
    """Wait until all of these processes have exited."""
    until(f"the processes {pids} have exited", lambda: all(map(has_exited, pids)))


def pids(cluster: sl.Cluster) -> list[int]:
    """Return the process ids of all brokers."""
    found = [broker.pid for broker in cluster.brokers]
    assert None not in found
    return [pid for pid in found if pid is not None]


def test_each_broker_is_a_process() -> None:
    with sl.Cluster(brokers=3, isolation="process") as cluster:
        running = pids(cluster)
        assert len({os.getpid(), *running}) == 4
        assert repr(cluster.brokers[1]) == f"<Broker 1, running in process {running[1]}>"
        data_dir = cluster.data_dir
        assert sorted(path.name for path in data_dir.iterdir()) == ["broker-0", "broker-1", "broker-2"]
        ports = [int(server.rsplit(":")[1]) for server in cluster.bootstrap_servers.split(",")]
    # All broker processes have exited after `close`.
    for pid in running:
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)
    assert not data_dir.exists()
    for port in ports:
        with socket.socket() as taken:
            taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            taken.bind(("127.0.0.1", port))
    assert [broker.pid for broker in cluster.brokers] == [None] * 3
    assert [broker.exit_code for broker in cluster.brokers] == [0] * 3


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_pause_and_resume_stop_and_continue_the_process() -> None:
    with sl.Cluster(isolation="process") as cluster:
        [broker] = cluster.brokers
        [pid] = pids(cluster)
        broker.pause()
        assert state_of(pid) == "T"
        broker.resume()
        cluster.create_topic("t")
        assert state_of(pid) != "T"


def state_of(pid: int) -> str:
    """Return the one-letter process state from `/proc/PID/stat`."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]


def test_restarted_broker_is_a_new_process_on_the_same_port() -> None:
    with sl.Cluster(isolation="process") as cluster:
        [broker] = cluster.brokers
        before, servers = broker.pid, cluster.bootstrap_servers
        broker.stop()
        assert (broker.state, broker.pid, broker.exit_code, broker.reason) == ("stopped", None, 0, None)
        broker.start()
        assert broker.pid != before
        assert cluster.bootstrap_servers == servers
        cluster.create_topic("t")


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_an_unexpected_exit_of_a_broker_is_reported() -> None:
    with sl.Cluster(
        brokers=3, isolation="process", broker_session_timeout_ms=2000, broker_heartbeat_interval_ms=500
    ) as cluster:
        cluster.create_topic("t", replication_factor=3)
        victim = cluster.brokers[1]
        pid = victim.pid
        assert pid is not None
        os.kill(pid, signal.SIGKILL)
        # The `acks=all` write below completes only after the other brokers remove the dead broker from the ISR.
        wait_gone([pid])
        with cluster.producer(acks="all") as producer:
            producer.send("t", "0").result()
        assert (victim.state, victim.is_running, victim.pid, victim.exit_code) == ("died", False, None, -9)
        assert "its process was terminated by signal 9; the last lines of its log:" in (victim.reason or "")
        assert victim.log
        with pytest.raises(RuntimeError, match="is not running"):
            victim.kill()
        victim.start()
        cluster.wait_healthy()
        assert victim.state == "running"


PARENT = """
    import os, signal, sys
    import strandline as sl

    cluster = sl.Cluster(brokers=3, isolation="process")
    cluster.brokers[2].pause()
    print(*[broker.pid for broker in cluster.brokers], flush=True)
"""


FROM_A_THREAD = """
    import threading
    making = threading.Thread(target=lambda: globals().update(other=sl.Cluster(isolation="process")))
    making.start()
    making.join()
    print(other.brokers[0].pid, flush=True)
    other.create_topic("t")
    os.kill(os.getpid(), signal.SIGKILL)
"""

ENDS = {
    "killed": ("os.kill(os.getpid(), signal.SIGKILL)", -9),
    "terminated": ("os.kill(os.getpid(), signal.SIGTERM)", -15),
    "without a word": ("os._exit(3)", 3),
    "at its end": ("sys.exit(4)", 4),
    # The forked child keeps the brokers' stdin open, and outlives its parent.
    "forked": ("os.fork() and os.kill(os.getpid(), signal.SIGKILL); signal.pause()", -9),
    "from a thread that has ended": (textwrap.dedent(FROM_A_THREAD), -9),
}


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.parametrize(("end", "code"), ENDS.values(), ids=ENDS.keys())
def test_brokers_exit_with_their_parent(end: str, code: int) -> None:
    script = textwrap.dedent(PARENT) + end
    # Run the parent in its own session, so that the cleanup can also kill its forked child.
    parent = subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE, text=True, start_new_session=True)
    try:
        assert parent.stdout is not None
        running = [int(pid) for pid in parent.stdout.readline().split()]
        assert len(running) == 3
        if "threading" in end:
            running.append(int(parent.stdout.readline()))
        assert parent.wait(60) == code
        wait_gone(running)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(parent.pid, signal.SIGKILL)


def test_a_failed_start_is_reported(tmp_path: Path) -> None:
    with pytest.raises(sl.errors.InvalidConfigError, match="must be at least"):
        sl.Cluster(isolation="process", num_partitions=-5)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(OSError, match=f"cannot listen on .*{port}") as refused:
            sl.Cluster(isolation="process", listen=f"127.0.0.1:{port}")
        assert refused.value.errno == errno.EADDRINUSE
    file = tmp_path / "file"
    file.write_text("this is no folder")
    with pytest.raises(sl.errors.KafkaStorageError, match="file"):
        sl.Cluster(file, isolation="process")
    with pytest.raises(sl.KafkaError, match="clock='manual' does not work with isolation='process'"):
        sl.Cluster(isolation="process", clock="manual")


def test_ctrl_c_does_not_stop_broker_processes() -> None:
    script = """
    import os, signal
    import strandline as sl
    with sl.Cluster(brokers=3, isolation="process") as cluster:
        try:
            os.killpg(0, signal.SIGINT)
            signal.pause()
        except KeyboardInterrupt:
            pass
        print([broker.state for broker in cluster.brokers])
    """
    done = subprocess.run(
        [sys.executable, "-c", textwrap.dedent(script)],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        start_new_session=True,
    )
    assert done.stdout == "['running', 'running', 'running']\n", done.stderr
