"""A subprocess that opens a shared data directory and evaluates one Python expression per input line."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

_PROGRAM = """
import json, os, sys
import strandline as sl

client = sl.open_cluster(sys.argv[1])
producer = client.producer()
deliveries = []

def send(*values):
    deliveries.extend(producer.send("events", value) for value in values)

def flush():
    while deliveries:
        deliveries.pop().result()

def read():
    consumer = client.consumer("events", start="earliest", stop_at_end=True)
    with consumer:
        return [message.value.decode() for message in consumer]

def fork(value=None):
    # The child optionally sends a record, and then idles until the test closes the lifeline.
    ready, signal_ready = os.pipe()
    if os.fork() == 0:
        try:
            if value is not None:
                with sl.open_cluster(directory) as own:
                    own.producer().send("events", value).result()
            os.write(signal_ready, b"!")
            os.read(int(sys.argv[2]), 1)
        finally:
            os._exit(0)
    os.close(signal_ready)
    assert os.read(ready, 1) == b"!"

directory = os.path.abspath(sys.argv[1])
for line in sys.stdin:
    try:
        result = eval(line)
    except sl.errors.ClusterFailedError as error:
        result = {"failed": str(error)}
    print(json.dumps(result, default=repr), flush=True)
"""


class Sharer:
    """A process that opens a cluster directory by relative path. Its forked children outlive it until `close`."""

    def __init__(self, directory: Path) -> None:
        lifeline, self._lifeline = os.pipe()
        self.process = subprocess.Popen(
            [sys.executable, "-W", "ignore::DeprecationWarning", "-c", _PROGRAM, directory.name, str(lifeline)],
            cwd=directory.parent,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            pass_fds=[lifeline],
        )
        os.close(lifeline)
        self.run("None")

    def run(self, expression: str) -> Any:
        """Evaluate an expression in the process, and return its value."""
        assert self.process.stdout is not None
        print(expression, file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def exit(self, *, may_lose_records: bool = False) -> None:
        """Let the process exit normally without closing its clients. Lost records make its exit status 1."""
        assert self.process.stdin is not None
        self.process.stdin.close()
        assert self.process.wait(60) in ((0, 1) if may_lose_records else (0,))

    def kill(self) -> None:
        """Kill the process, but not its children."""
        self.process.kill()
        self.process.wait()

    def close(self) -> None:
        """Terminate the process and its children."""
        with self.process:
            self.kill()
        os.close(self._lifeline)
