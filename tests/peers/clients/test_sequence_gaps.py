"""Retriable errors for sequence gaps must not exhaust a Java producer's retries."""

import os
import subprocess
from pathlib import Path

import pytest

import strandline as sl
from support.brokers import JAVA, java_command, read_line


@pytest.mark.peer
def test_java_with_three_retries_recovers_from_a_permanent_gap(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, isolation="process", log_write_caching=True) as cluster:
        cluster.create_topic("known")
        cluster.create_topic("unknown")
        command = [*java_command(str(JAVA / "FewRetries.java")), cluster.bootstrap_servers]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as java:

            def send(topic: str) -> int:
                java.stdin.write(f"{topic}\n".encode())
                return int(read_line(java, 120))

            assert [send("known"), send("known"), send("unknown")] == [0, 1, 0]

            # Simulate a power loss that drops the producer's last batch from one log and its only batch from the other.
            [broker] = cluster.brokers
            broker.kill()
            for topic in ("known", "unknown"):
                [segment] = tmp_path.glob(f"**/{topic}-0/*.log")
                os.truncate(segment, segment.stat().st_size - 1)
            broker.start()

            broker.record_requests()
            send("unknown")
            assert send("known") == 1

        errors = [row.error for row in broker.requests() if row.api == "Produce"]
        retries = ["NOT_ENOUGH_REPLICAS"] * 2
        assert errors == [*retries, None, *retries, "OUT_OF_ORDER_SEQUENCE_NUMBER", None]
