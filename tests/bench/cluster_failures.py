"""Measures three brokers during failures (kill -9, SIGSTOP): the interruption, and the time until all are in sync."""

import itertools
import json
import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

from cluster_load import PATIENCE, QUIET, Three, create, leader, parts
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from measures import LOAD, Sizes, measured
from process import give_room, raise_file_limit
from report import Figures

import strandline as sl
from support.nodes import Nodes

KILLED = Path(__file__).with_name("cluster_killed.py")


def longest_gap(three: Three, topic: str, signal: str, seconds: float) -> float:
    """Return the longest time without an acknowledgement, in seconds, while the leader gets a signal."""
    settings = {
        **QUIET,
        "bootstrap.servers": three.bootstrap,
        "acks": "all",
        "enable.idempotence": True,
        "linger.ms": 0,
    }
    if signal == "STOP":
        # By default a client waits a minute for a silent broker, and only then asks for the new leader.
        settings["socket.timeout.ms"] = 1000
        settings["topic.metadata.refresh.interval.ms"] = 500
    producer = Producer(settings)
    moments: list[float] = []
    # The producer has found the leader and got its id before the measurement begins.
    producer.produce(topic, b"v", partition=0)
    if producer.flush(PATIENCE):
        raise TimeoutError("nothing is acknowledged")
    victim = leader(three, topic)
    hurt = threading.Timer(1.0, three.signal, (victim, signal))
    hurt.start()
    started = time.monotonic()
    acknowledged_since = 0
    while time.monotonic() - started < seconds and acknowledged_since < 500:
        producer.produce(
            topic,
            b"v",
            partition=0,
            on_delivery=lambda error, _: moments.append(time.monotonic()) if not error else None,
        )
        producer.poll(0.002)
        acknowledged_since = sum(1 for moment in moments[-500:] if moment - started > 3)
    hurt.join()
    producer.flush(PATIENCE)
    if signal == "STOP":
        three.signal(victim, "CONT")
    return max(later - earlier for earlier, later in itertools.pairwise([started, *moments]))


def hung(three: Three) -> Figures:
    """Suspend the leader, and wait until it is in sync again."""
    create(three, "hung")
    figures = {"three hung": longest_gap(three, "hung", "STOP", 60)}
    until(lambda: all(len(part.isrs) == 3 for part in parts(three.bootstrap, "hung").values()))
    return figures


def killed(three: Three) -> Figures:
    """Kill the leader, so that two brokers are left."""
    create(three, "gap")
    return {"three killed": longest_gap(three, "gap", "KILL", 60)}


def until(done: Callable[[], bool]) -> float:
    """Wait until a condition is true, and return the seconds."""
    started = time.monotonic()
    while not done():
        if time.monotonic() - started > PATIENCE:
            raise TimeoutError("it did not come to be so")
        time.sleep(0.01)
    return time.monotonic() - started


def controller(bootstrap: str) -> int:
    """Return the id of the active controller."""
    command = [sys.executable, "-m", "strandline", "cluster", "status", "--json", "-b", bootstrap]
    status = json.loads(subprocess.run(command, capture_output=True, text=True, check=True).stdout)
    return int(status["controller"])


def controller_failover(folder: Path) -> Figures:
    """Return the time from the kill of the active controller until another one has created a topic."""
    nodes = Nodes(folder)
    try:
        victim = nodes.all[controller(nodes.bootstrap)]
        others = ",".join(node.place.address for node in nodes.all if node is not victim)
        # librdkafka waits for the controller that it knows.
        with sl.connect(others) as client:
            client.create_topic("before", replication_factor=2)
            victim.kill()
            started = time.monotonic()
            client.create_topic("after", replication_factor=2)
            return {"three controller": time.monotonic() - started}
    finally:
        nodes.kill()


def many_partitions(folder: Path, sizes: Sizes) -> Figures:
    """Return the times until many partitions on three brokers have a leader, at first and after a kill."""
    raise_file_limit()
    nodes = Nodes(folder)
    try:
        admin = AdminClient({**QUIET, "bootstrap.servers": nodes.bootstrap})
        topics = [f"many-{number}" for number in range(10)]
        started = time.monotonic()
        new_topics = [NewTopic(topic, sizes.partitions // len(topics), 3) for topic in topics]
        for future in admin.create_topics(new_topics, operation_timeout=PATIENCE, request_timeout=PATIENCE).values():
            future.result(PATIENCE)

        def led(bootstrap: str, without: int | None = None) -> bool:
            found = [part for topic in topics for part in parts(bootstrap, topic).values()]
            return len(found) == sizes.partitions and all(part.leader not in (-1, without) for part in found)

        until(lambda: led(nodes.bootstrap))
        figures = {"three create": time.monotonic() - started}
        # All replicas must be in sync before one is killed.
        until(lambda: all(len(part.isrs) == 3 for topic in topics for part in parts(nodes.bootstrap, topic).values()))
        victim = nodes.all[0]
        others = ",".join(node.place.address for node in nodes.all[1:])
        victim.kill()
        return figures | {"three led again": until(lambda: led(others, victim.number))}
    finally:
        nodes.kill()


def catching_up(folder: Path, sizes: Sizes) -> Figures:
    """Return how fast a follower catches up by itself, and how much a load slows down at the same time."""
    nodes = Nodes(folder)
    try:
        three = Three(nodes.bootstrap, dict, lambda *_: None)
        for topic in ("missed", "live"):
            create(three, topic)
        late = nodes.all[2]

        def behind(count: int) -> None:
            # A clean stop, because recovery after a kill is measured separately.
            late.stop()
            measured(LOAD, "produce", nodes.bootstrap, "missed", count, 1024, 1_000_000)

        def caught_up() -> bool:
            return all(len(parts(nodes.bootstrap, topic)[0].isrs) == 3 for topic in ("missed", "live"))

        def load(until_then: Callable[[], object], *most: int) -> float:
            return flooded(nodes.bootstrap, "live", until_then, *most)

        behind(sizes.log)
        copied = copy_rate(nodes.all[0].data_dir / "missed-0", folder / "copy")
        late.spawn()
        figures = {"three plain copy": copied, "three catch up": sizes.log * 1024 / 1e6 / until(caught_up)}
        took: list[float] = []

        def beside(count: int, *most: int) -> float:
            behind(count)
            # Neither load should wait for earlier writes to the disk.
            os.sync()
            late.spawn()
            return load(lambda: took.append(until(caught_up)), *most)

        # The disk must have space for three copies, besides the existing data.
        rate = beside(sizes.log // 2)
        os.sync()
        alone = load(lambda: time.sleep(took[0]))
        half = int(alone / 2)
        half_rate = beside(sizes.log // 4, half)
        return figures | {
            "three live alone": alone,
            "three live cost": (1 - rate / alone) * 100,
            "three catch up beside": sizes.log // 2 * 1024 / 1e6 / took[0],
            "three half cost": (1 - half_rate / half) * 100,
            "three catch up beside half": sizes.log // 4 * 1024 / 1e6 / took[1],
        }
    finally:
        nodes.kill()


def flooded(bootstrap: str, topic: str, until_then: Callable[[], object], *most: int) -> float:
    """Produce as fast as possible, or at a limited rate, until a condition is true. Return the rate in MB/s."""
    command = [sys.executable, str(LOAD), "flood", bootstrap, topic, "1024", "1000000", *map(str, most)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as client:
        assert client.stderr is not None
        assert client.stderr.readline() == "begins\n"
        until_then()
        found, errors = client.communicate(timeout=PATIENCE)
    if client.returncode:
        raise RuntimeError(errors)
    rate: float = json.loads(found)["mb_per_second"]
    return rate


def copy_rate(log: Path, copy: Path) -> float:
    """Return how fast the system copies a folder on this disk, in MB/s, for comparison."""
    size = sum(file.stat().st_size for file in log.iterdir())
    started = time.monotonic()
    subprocess.run(["cp", "-r", str(log), str(copy)], check=True)
    seconds = time.monotonic() - started
    shutil.rmtree(copy)
    return size / 1e6 / seconds


def by_itself(folder: Path, sizes: Sizes) -> Figures:
    """Return the figures that are only measured for our brokers."""
    figures = measured(KILLED)
    figures |= controller_failover(folder / "controller")
    figures |= many_partitions(folder / "many", sizes)
    give_room(folder)
    return figures | catching_up(folder / "catch-up", sizes)
