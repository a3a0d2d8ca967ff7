"""Runs a PostgreSQL server in a temporary directory, using `PG_BIN` or the newest Debian installation.

The server uses the German date style and a +05:45 time zone, and the role `app` is not a superuser. A transaction that
enables `synchronous_commit` blocks on commit, waiting for a standby that never connects.
"""

import itertools
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import psycopg

from support.brokers import Missing, free_port
from support.peers import guard
from support.waiting import until

PASSWORD = "s3cret"
_NUMBERS = itertools.count()


def _programs() -> Path:
    installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/pg_ctl"), key=lambda path: float(path.parts[-3]))
    if not (directory := os.environ.get("PG_BIN") or (installed and installed[-1].parent)):
        raise Missing("PostgreSQL is not installed: `make setup` installs it")
    return Path(directory)


class Database:
    """A database owned by the role `app`. Its name is unique, so tests can also use it as a job name."""

    def __init__(self, server: Postgres, name: str) -> None:
        self.server, self.name = server, name
        self.url = f"postgresql://app:{PASSWORD}@127.0.0.1:{server.port}/{name}"

    def connect(self, **options: Any) -> psycopg.Connection[Any]:
        return psycopg.connect(self.url, options="-c datestyle=ISO -c timezone=UTC", **options)

    def __call__(self, statements: str) -> list[tuple[Any, ...]]:
        """Run statements in one transaction, and return the rows of the first."""
        with self.connect(autocommit=True) as db:
            cursor = db.execute(statements)
            return cursor.fetchall() if cursor.description else []

    @property
    def version(self) -> int:
        return int(self("SHOW server_version_num")[0][0]) // 10000

    def restored(self) -> Database:
        """Dump this database, restore the dump into a new database, and return the new database."""
        other = self.server.database()
        dump = subprocess.check_output([_programs() / "pg_dump", self.url])
        subprocess.run([_programs() / "psql", "-q", other.url], input=dump, stdout=subprocess.DEVNULL, check=True)
        return other

    def table(self, name: str, columns: str) -> None:
        """Create a table that can be captured."""
        self(f"CREATE TABLE {name} ({columns}); ALTER TABLE {name} REPLICA IDENTITY FULL")


class Invisible:
    """A transaction whose commit is in the WAL, but which stays invisible and holds its locks until `close`."""

    def __init__(self, db: Database, statements: str) -> None:
        self._connection = db.connect()
        self.pid = self._connection.info.backend_pid
        try:
            self._connection.execute(f"SET synchronous_commit = on; {statements}")
        except psycopg.Error:
            self._connection.close()
            raise
        self._connection.pgconn.send_query(b"COMMIT")
        query = f"SELECT 1 FROM pg_stat_activity WHERE pid = {self.pid} AND wait_event = 'SyncRep'"
        until("the commit waits for the standby", lambda: db(query))

    def close(self) -> None:
        if not self._connection.closed:
            self._connection.cancel_safe()
            while self._connection.pgconn.get_result() is not None:
                pass
            self._connection.close()

    def __enter__(self) -> Invisible:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Postgres:
    """A PostgreSQL server, controlled through `pg_ctl`."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.port = directory, free_port()

    def control(self, *arguments: str) -> None:
        """Run `pg_ctl`, as `nobody` if the tests run as root, which PostgreSQL does not allow."""
        command = [_programs() / "pg_ctl", "-D", self.directory / "data", "-l", self.directory / "log", *arguments]
        user = "nobody" if os.geteuid() == 0 else None
        subprocess.run(command, stdout=subprocess.DEVNULL, check=True, user=user, cwd="/")

    def crash(self) -> None:
        """Simulate a crash with an immediate shutdown, then restart the server."""
        self.control("restart", "-m", "immediate")

    def admin(self, *statements: str, database: str = "postgres") -> None:
        """Run statements as the superuser."""
        with psycopg.connect(f"postgresql://boss:{PASSWORD}@127.0.0.1:{self.port}/{database}", autocommit=True) as db:
            for statement in statements:
                db.execute(statement)

    def database(self, name: str | None = None) -> Database:
        name = name or f"db{os.getpid()}_{next(_NUMBERS)}"
        self.admin(f"CREATE DATABASE {name} OWNER app")
        return Database(self, name)


@contextmanager
def postgres() -> Iterator[Postgres]:
    """Run a server."""
    _programs()
    server = Postgres(Path(tempfile.mkdtemp()))
    try:
        (server.directory / "password").write_text(PASSWORD)
        if os.geteuid() == 0:
            shutil.chown(server.directory, "nobody")
        server.control(
            "init", "-o", f"-N -A scram-sha-256 -U boss --pwfile {server.directory}/password -E UTF8 --no-locale"
        )
        settings = "wal_level=logical fsync=off timezone=Asia/Kathmandu datestyle=German max_replication_slots=50"
        settings += " synchronous_standby_names=missing synchronous_commit=local max_prepared_transactions=2"
        server.control("start", "-o", f"-k '' -h 127.0.0.1 -p {server.port} -c {' -c '.join(settings.split())}")
        try:
            server.admin(f"CREATE ROLE app LOGIN REPLICATION PASSWORD '{PASSWORD}'")
            yield server
        finally:
            # A session fixture is torn down during the last test, which may not have the `peer` marker.
            with guard(is_peer=True):
                server.control("stop", "-m", "immediate")
    finally:
        shutil.rmtree(server.directory)


@contextmanager
def for_examples(code: str) -> Iterator[None]:
    """Run the server at `postgresql://app@127.0.0.1/shop` if this manual or notebook example needs it."""
    if "import psycopg" not in code:
        yield
        return
    with postgres() as server, mock.patch.dict(os.environ, PGPORT=str(server.port), PGPASSWORD=PASSWORD):
        server.database("shop")
        yield
