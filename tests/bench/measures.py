"""Runs the commands of `load.py` in subprocesses."""

import json
import subprocess
import sys
from pathlib import Path

from report import Figures

LOAD = Path(__file__).with_name("load.py")
#: The sizes of a record and of a large batch, in bytes.
RECORD, BATCH = 1024, 1_000_000


def load(command: str, bootstrap: str, topic: str, *numbers: int) -> Figures:
    """Run a `load.py` command, and return its measurements."""
    arguments = [sys.executable, str(LOAD), command, bootstrap, topic, *map(str, numbers)]
    ran = subprocess.run(arguments, capture_output=True, text=True, check=False)
    if ran.returncode:
        raise RuntimeError(f"load.py {command}: {ran.stderr.strip() or ran.stdout}")
    figures: Figures = json.loads(ran.stdout)
    return figures


def records_in(gigabytes: float) -> int:
    """Return the number of records that add up to `gigabytes`."""
    return int(gigabytes * 1e9 / RECORD)


def latency(bootstrap: str, topic: str, seconds: int, rate: int = 1_000) -> Figures:
    """Return the latency from a producer in one process to a consumer in another, for `seconds` after a warm-up."""
    warm_up = seconds * rate // 4
    count = warm_up + seconds * rate
    arguments = [sys.executable, str(LOAD), "listen", bootstrap, topic, str(count), str(warm_up)]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as listener:
        assert listener.stdout is not None
        assert listener.stdout.readline() == "ready\n"
        load("tick", bootstrap, topic, count, rate, RECORD)
        last, _ = listener.communicate(timeout=60)
    figures: Figures = json.loads(last)
    return figures
