"""Repeated kill -9 under load: no acknowledged record is lost, duplicated or reordered.

The load comes from one idempotent librdkafka (confluent-kafka) producer with acks=all. The producer outlives every
crash, and resends its pending batches once the broker restarts on the same port.
"""

import os
import random
import re
import shutil
import signal
import subprocess
from pathlib import Path

from confluent_kafka import admin

from .brokers import read_line, strandline_binary, tail
from .load import PARTITIONS, Load, read_all
from .soak import TIMES

SEED = int(os.environ.get("STRANDLINE_CRASH_SEED", "20"))
PATIENCE = 30.0


class Serving:
    """A `strandline serve` process, with its data under `directory` unless `settings` point to an object store."""

    def __init__(self, directory: Path, port: int = 0, settings: dict[str, str] | None = None) -> None:
        self.data_dir = directory / "data"
        self.cache = directory / "cache"
        self.log = directory / "strandline.log"
        command = [str(strandline_binary()), "serve", "--listen", f"127.0.0.1:{port}"]
        # Use small segments, so that some crashes happen during a segment roll.
        defaults = {"log.segment.bytes": "1048576", "log.dirs": str(self.data_dir), "bucket.cache.dir": str(self.cache)}
        for key, value in {**defaults, **(settings or {})}.items():
            command += ["--override", f"{key}={value}"]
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
        """Return the log output written since this process started."""
        return self.log.read_bytes()[self.logged_before :].decode(errors="replace")

    def kill(self) -> None:
        """Kill the broker with SIGKILL, and delete its local cache of object store data."""
        self.process.kill()
        self.process.wait()
        assert self.process.stdout is not None
        self.process.stdout.close()
        shutil.rmtree(self.cache, ignore_errors=True)

    def stop(self) -> int:
        """Stop the broker with SIGTERM, and return its exit code."""
        self.process.send_signal(signal.SIGTERM)
        try:
            return self.process.wait(PATIENCE)
        finally:
            self.kill()


def create(broker: Serving, topic: str) -> None:
    """Create a topic for a `Load`."""
    client = admin.AdminClient({"bootstrap.servers": broker.bootstrap})
    client.create_topics([admin.NewTopic(topic, PARTITIONS, 1)])[topic].result(PATIENCE)


def check_kills(directory: Path, kills: int, settings: dict[str, str] | None = None) -> None:
    """Repeatedly kill and restart a broker under load, then verify its records."""
    rng = random.Random(SEED)
    broker = Serving(directory, 0, settings)
    try:
        create(broker, "tide")
        load = Load(broker.bootstrap, "tide", rng)
        for _ in range(kills * TIMES):
            load.run_until(load.count + rng.choice([1, 10, 100, 1000, 3000]) + rng.randrange(50))
            broker.kill()
            broker = Serving(directory, broker.port, settings)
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
    finally:
        broker.kill()
