"""A daemon thread that is running Python code under a native method at exit does not crash the process."""

import subprocess
import sys

import pytest

import strandline as sl

PROGRAM = """
import sys, threading, time, types
import strandline as sl

address, name, slow_module, call = sys.argv[1:]
is_importing = threading.Event()


class EndlessImport:
    def find_spec(self, module, path=None, target=None):
        while module == slow_module:
            is_importing.set()
            time.sleep(0.001)


class SlowFinalization:
    # Releases the GIL during finalization for long enough that the daemon thread wakes up.
    def __del__(self, sleep=time.sleep):
        sleep(0.2)


sys.modules["slow_finalization"] = types.ModuleType("slow_finalization")
sys.modules["slow_finalization"].instance = SlowFinalization()
sys.meta_path.insert(0, EndlessImport())

client = sl.connect(address)
topic = client.topic(name)
threading.Thread(target=eval, args=(call, globals()), daemon=True).start()
assert is_importing.wait(60)
"""


@pytest.mark.parametrize(
    ("slow_module", "call"),
    [
        ("pyarrow", "topic.scan().to_pyarrow()"),
        ("pyarrow", "topic.to_pyarrow()"),
        ("polars", "topic.to_polars()"),
        ("duckdb", "client.sql('SELECT 1')"),
        ("strandline.view", "client.view('one', 'SELECT 1')"),
    ],
)
def test_exit_during_an_import_is_quiet(cluster: sl.Cluster, topic: sl.Topic, slow_module: str, call: str) -> None:
    command = [sys.executable, "-c", PROGRAM, cluster.bootstrap_servers, topic.name, slow_module, call]

    finished = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)

    assert (finished.returncode, finished.stderr) == (0, "")
