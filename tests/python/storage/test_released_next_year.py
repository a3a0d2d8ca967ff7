"""The tests of released data still pass when that data is a year older."""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from support import ROOT
from support.hardware import shifted_clock
from support.released import LAST_RELEASE

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="shifts the clock with LD_PRELOAD")

YEAR = 366 * 86_400
TESTS = [
    "tests/python/storage/test_released.py",
    "tests/python/backup/test_released_backups.py",
    "tests/python/storage/test_iceberg_values.py::test_tables_from_a_released_version_can_be_read_and_appended_to",
]
PRINT_BROKER_TIME = """
import strandline as sl
with sl.Cluster(log_message_timestamp_type="LogAppendTime") as cluster, cluster.producer() as producer:
    print(producer.send("now", "").result().timestamp // 1000)
"""


@pytest.mark.parametrize("releases", ["last", pytest.param("all", marks=pytest.mark.long)])
def test_released_data_opens_a_year_from_now(releases: str, tmp_path: Path) -> None:
    environment = {**os.environ, "LD_PRELOAD": str(shifted_clock(tmp_path, YEAR)), "CARGO_TARGET_DIR": str(tmp_path)}

    def python(*arguments: str) -> str:
        result = subprocess.run(
            [sys.executable, *arguments], cwd=ROOT, env=environment, capture_output=True, text=True, check=False
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    next_year = int(time.time()) + YEAR
    assert int(python("-c", PRINT_BROKER_TIME)) >= next_year

    selection = f"test_data_dirs and {LAST_RELEASE}" if releases == "last" else ""
    # With the default base directory, pytest would consider the directories of concurrent runs stale and delete them.
    python("-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path / 'run'}", "-k", selection, *TESTS)
