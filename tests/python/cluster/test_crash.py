"""Broker startup after `kill -9`, after a clean shutdown, and while another broker holds the data directory."""

import random
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.brokers import strandline_binary
from support.crashes import PATIENCE, SEED, Serving, check_kills, create
from support.load import Load, read_all


@pytest.fixture
def brokers(tmp_path: Path) -> Iterator[list[Serving]]:
    """A list of the test's brokers. Any that are still running are killed at teardown."""
    started: list[Serving] = []
    yield started
    for broker in started:
        if broker.process.poll() is None:
            broker.kill()


@pytest.mark.soak
def test_acknowledged_records_survive_kill_9_once_and_in_order(tmp_path: Path) -> None:
    check_kills(tmp_path, 10)


@pytest.mark.soak
def test_acknowledged_records_in_bucket_survive_machine_loss(tmp_path: Path) -> None:
    check_kills(tmp_path, 10, {"log.dirs": (tmp_path / "bucket").as_uri()})


def test_second_broker_on_same_data_dir_fails_with_owner_pid(tmp_path: Path, brokers: list[Serving]) -> None:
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
    # Once the first broker has exited, the data directory can be reused.
    third = Serving(tmp_path)
    brokers.append(third)
    assert third.stop() == 0


def test_a_broker_that_was_stopped_cleanly_starts_without_recovery(tmp_path: Path, brokers: list[Serving]) -> None:
    rng = random.Random(SEED)
    broker = Serving(tmp_path)
    brokers.append(broker)
    create(broker, "tide")
    load = Load(broker.bootstrap, "tide", rng)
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
