"""Repeated kill -9 under load: no acknowledged record is lost, duplicated or reordered.

The load comes from librdkafka (confluent-kafka): one idempotent producer with acks=all. It survives every crash, and
sends its pending batches to the next broker on the same port.
"""

import os
import random
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import admin

from support.brokers import read_line, strandline_binary, tail
from support.load import PARTITIONS, Load, read_all
from support.soak import TIMES

SEED = int(os.environ.get("STRANDLINE_CRASH_SEED", "20"))
ROUNDS = 10 * TIMES
PATIENCE = 30.0


class Serving:
    """A running `strandline serve` with a data dir."""

    def __init__(self, folder: Path, port: int = 0) -> None:
        self.data_dir = folder / "data"
        self.log = folder / "strandline.log"
        command = [str(strandline_binary()), "serve", "--listen", f"127.0.0.1:{port}", "--data-dir", str(self.data_dir)]
        # Small segments, so that some crashes happen while a segment is closed.
        command += ["--override", "log.segment.bytes=1048576"]
        self.logged_before = self.log.stat().st_size if self.log.exists() else 0
        with self.log.open("ab") as errors:
            self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors)
        line = read_line(self.process, PATIENCE).decode(errors="replace")
        address = re.search(r"127\.0\.0\.1:(\d+)", line)
        if address is None:
            self.process.kill()
            self.process.wait()
            raise RuntimeError(f"no address but {line!r}:\n{tail(self.log)}")
        self.port = int(address[1])
        self.bootstrap = f"127.0.0.1:{self.port}"

    def logged(self) -> str:
        """Return the log of this run of the broker."""
        return self.log.read_bytes()[self.logged_before :].decode(errors="replace")

    def kill(self) -> None:
        """Kill the broker with SIGKILL."""
        self.process.kill()
        self.process.wait()
        assert self.process.stdout is not None
        self.process.stdout.close()

    def stop(self) -> int:
        """Stop the broker with SIGTERM, and return its exit code."""
        self.process.send_signal(signal.SIGTERM)
        try:
            return self.process.wait(PATIENCE)
        finally:
            self.kill()


@pytest.fixture
def brokers(tmp_path: Path) -> Iterator[list[Serving]]:
    """The brokers of a test. All of them are killed at its end."""
    started: list[Serving] = []
    yield started
    for broker in started:
        if broker.process.poll() is None:
            broker.kill()


def create(broker: Serving, topic: str) -> None:
    client = admin.AdminClient({"bootstrap.servers": broker.bootstrap})
    client.create_topics([admin.NewTopic(topic, PARTITIONS, 1)])[topic].result(PATIENCE)


@pytest.mark.soak
def test_acknowledged_records_survive_kill_9_once_and_in_order(tmp_path: Path, brokers: list[Serving]) -> None:
    dice = random.Random(SEED)
    broker = Serving(tmp_path)
    brokers.append(broker)
    create(broker, "tide")
    load = Load(broker.bootstrap, "tide", dice)
    for _ in range(ROUNDS):
        load.run_until(load.count + dice.choice([1, 10, 100, 1000, 3000]) + dice.randrange(50))
        broker.kill()
        broker = Serving(tmp_path, broker.port)
        brokers.append(broker)
    assert load.producer.flush(PATIENCE) == 0
    assert not load.failed
    assert load.count == load.sent

    found = read_all(broker.bootstrap, "tide")
    for partition, records in enumerate(found):
        numbers = [number for _, number in records]
        assert len(set(numbers)) == len(numbers), f"partition {partition} has records twice"
        assert numbers == sorted(numbers), f"partition {partition} is out of order"
        assert {number: offset for offset, number in records} == load.acknowledged[partition]
    assert broker.stop() == 0


def test_a_second_broker_on_a_data_dir_is_refused_with_the_first_ones_pid(
    tmp_path: Path, brokers: list[Serving]
) -> None:
    broker = Serving(tmp_path)
    brokers.append(broker)
    command = [str(strandline_binary()), "serve", "--listen", "127.0.0.1:0", "--data-dir", str(broker.data_dir)]
    second = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert second.returncode != 0
    assert not second.stdout
    assert re.search(rf"\b{broker.process.pid}\b", second.stderr), second.stderr
    assert str(broker.data_dir) in second.stderr
    # The first broker still works.
    create(broker, "tide")
    broker.kill()
    # After the first broker has ended, the data dir can be used again.
    third = Serving(tmp_path)
    brokers.append(third)
    assert third.stop() == 0


def test_a_broker_that_was_stopped_cleanly_starts_without_recovery(tmp_path: Path, brokers: list[Serving]) -> None:
    dice = random.Random(SEED)
    broker = Serving(tmp_path)
    brokers.append(broker)
    create(broker, "tide")
    load = Load(broker.bootstrap, "tide", dice)
    load.run_until(2000)
    load.producer.flush(PATIENCE)
    assert broker.stop() == 0
    marker = broker.data_dir / ".kafka_cleanshutdown"
    assert marker.exists()

    again = Serving(tmp_path, broker.port)
    brokers.append(again)
    assert not marker.exists(), "it is only true until the next start"
    assert sum(map(len, read_all(again.bootstrap, "tide"))) == load.sent
    assert "not clean" not in again.logged(), again.logged()

    # For comparison, the next start after a crash does recover the log.
    again.kill()
    crashed = Serving(tmp_path, broker.port)
    brokers.append(crashed)
    assert sum(map(len, read_all(crashed.bootstrap, "tide"))) == load.sent
    assert "not clean: logs are recovered" in crashed.logged()
    assert crashed.stop() == 0
