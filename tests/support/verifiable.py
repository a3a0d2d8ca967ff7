"""A continuous load from Kafka's idempotent Java verifiable producer, which must not see any error."""

import json
import signal
import subprocess
import threading
from pathlib import Path

from .brokers import java_command, properties
from .load import PARTITIONS, PATIENCE, Acknowledged
from .tools import MAINS
from .waiting import until

# By default the tool sets `retries` to 0.
SETTINGS = {
    "enable.idempotence": "true",
    "acks": "all",
    "retries": "2147483647",
    "delivery.timeout.ms": "120000",
    "request.timeout.ms": "4000",
    "reconnect.backoff.max.ms": "100",
    "linger.ms": "2",
}


class Verifiable:
    """The running producer process, which prints a line of JSON for each acknowledged record."""

    def __init__(self, bootstrap: str, topic: str, directory: Path, rate: int = 100) -> None:
        self.topic = topic
        self.acknowledged: Acknowledged = [{} for _ in range(PARTITIONS)]
        self.failed: list[str] = []
        config = directory / "verifiable.properties"
        config.write_text(properties(SETTINGS))
        command = java_command(MAINS["verifiable-producer"], log=directory / "verifiable.log")
        command += ["--bootstrap-server", bootstrap, "--topic", topic, "--throughput", str(rate)]
        # Without keys, the sticky partitioner stays on one partition until it has written 16 KiB.
        command += ["--repeating-keys", "50"]
        self.process = subprocess.Popen([*command, "--command-config", str(config)], stdout=subprocess.PIPE)
        self.reader = threading.Thread(target=self._read, daemon=True)
        self.reader.start()
        try:
            # Wait before the other clients start, because their load would greatly slow down JVM startup.
            until("Java's producer has begun", lambda: any(self.acknowledged) or self.failed)
        except AssertionError:
            self.kill()
            raise

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            event = json.loads(line)
            if event["name"] == "producer_send_success":
                number, offset = int(event["value"]), event["offset"]
                first = self.acknowledged[event["partition"]].setdefault(number, offset)
                if first != offset:
                    self.failed.append(f"{number} was acknowledged at {first} and at {offset}")
            elif event["name"] == "producer_send_error":
                self.failed.append(f"Java's producer was told: {line.decode()}")

    def end(self) -> None:
        """Stop the producer gracefully, letting it flush its pending records, and check that it saw no errors."""
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(PATIENCE)
        self.reader.join(PATIENCE)
        assert not self.failed, self.failed[:3]
        assert any(self.acknowledged), "Java's producer has sent nothing"

    def kill(self) -> None:
        """Kill the producer after a failed test."""
        self.process.kill()
        self.process.wait()
