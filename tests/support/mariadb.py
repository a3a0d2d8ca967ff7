"""Runs a MariaDB server in a temporary directory, using `MARIADBD` or the installed `mariadbd`.

The server is lenient on purpose: it is not in strict mode, creates MyISAM tables by default, and is not in UTC.
"""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pymysql

from support.brokers import Missing, free_port
from support.waiting import until

_OPTIONS = (
    "--bind-address=127.0.0.1 --skip-grant-tables --sql-mode= --default-storage-engine=MyISAM"
    " --default-time-zone=+05:45 --innodb-log-file-size=8M --innodb-buffer-pool-size=32M --innodb-use-native-aio=0"
    " --innodb-stats-persistent=0 --innodb-flush-log-at-trx-commit=2"
)


class MariaDb:
    """A MariaDB server without accounts."""

    def __init__(self, directory: Path) -> None:
        program = os.environ.get("MARIADBD") or shutil.which("mariadbd", path=f"{os.environ['PATH']}:/usr/sbin")
        if program is None:
            raise Missing("MariaDB is not installed: `make setup` installs it")

        self.port = free_port()
        self._command = [program, "--no-defaults", f"--datadir={directory}", f"--port={self.port}", *_OPTIONS.split()]
        self._command += [f"--socket={directory}/socket", f"--log-error={directory}/log.err"]
        if os.geteuid() == 0:
            self._command.append("--user=root")
        # InnoDB can recover from a crash only after one clean shutdown has flushed its new files.
        subprocess.run([*self._command, "--bootstrap"], input=b"SET @ready = 1;\n", check=True)

    def start(self) -> None:
        self._process = subprocess.Popen(self._command, stderr=subprocess.DEVNULL)
        until("MariaDB accepts connections", self._is_ready)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def _is_ready(self) -> bool:
        assert self._process.poll() is None, "MariaDB has exited"
        try:
            self._run("SELECT 1")
        except pymysql.OperationalError:
            return False
        return True

    def _run(self, statement: str) -> None:
        with pymysql.connect(host="127.0.0.1", port=self.port, user="app") as connection:
            connection.cursor().execute(statement)

    def database(self, name: str) -> str:
        """Create a database, and return its URL."""
        self._run(f"CREATE DATABASE {name} CHARACTER SET utf8mb4")
        return f"mariadb+pymysql://app@127.0.0.1:{self.port}/{name}"


@contextmanager
def mariadb() -> Iterator[MariaDb]:
    """Run a server."""
    with tempfile.TemporaryDirectory() as directory:
        server = MariaDb(Path(directory))
        try:
            server.start()
            yield server
        finally:
            server.kill()
