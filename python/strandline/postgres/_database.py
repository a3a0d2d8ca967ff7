"""PostgreSQL connections, and the classification of transient errors."""

from __future__ import annotations

import socket
from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING, Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

from strandline._base.clock import monotonic
from strandline._jobs.description import Description
from strandline._jobs.runner import LOG, BaseRunner
from strandline._jobs.status import PipelineStatus
from strandline._sql.tables import quoted
from strandline.errors import PipelineError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.clients import Connected
    from strandline._jobs.identity import JobId

type Connection = psycopg.Connection[tuple[Any, ...]]

# Without these, a connection to an unreachable host would hang for hours. The URL can override them.
_NETWORK = {"connect_timeout": "10", "keepalives_idle": "30", "keepalives_interval": "10", "keepalives_count": "3"}
# Keepalives cover only idle connections. This limits the wait for data to be acknowledged, in milliseconds.
_TCP_USER_TIMEOUT = "30000"
# The minimum time between liveness probes of the server while a job is blocked, in seconds.
_PROBE_INTERVAL = 10.0
# Value formatting must not depend on server defaults, and application timeouts must not abort a long micro-batch.
_SETTINGS = {
    "timezone": "UTC",
    "datestyle": "ISO, YMD",
    "intervalstyle": "iso_8601",
    "bytea_output": "hex",
    "extra_float_digits": "3",
    "default_transaction_isolation": "read committed",
    "statement_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
}
# Timeouts that exist only in newer PostgreSQL versions, and the version that introduced each.
_LATER_TIMEOUTS = {"idle_session_timeout": 140000, "transaction_timeout": 170000}
# SQLSTATE prefixes of transient errors: a lost connection, a deadlock, insufficient resources, a shutdown, a disk
# failure, a lock or slot held by another backend, and a standby that has not been promoted yet.
_TRANSIENT_SQLSTATES = ("08", "40", "53", "57", "58", "55P03", "55006", "25006")
SCHEMA_OF = "SELECT nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = to_regclass($1)"


def table_name(given: str) -> str:
    """Return the quoted identifier for `table` or `schema.table`."""
    return quoted(*given.split(".", 1))


def one(db: Connection, query: str, *values: object) -> Any:
    """Return the first column of a query's first row, or `None` if there are no rows."""
    row = db.execute(query, values or None).fetchone()
    return None if row is None else row[0]


def results(db: Connection, *statements: str) -> list[list[Any]]:
    """Run statements in a single message and transaction, and return the rows of each one that is a query."""
    cursor = db.execute("; ".join(statements))
    return [result.fetchall() for result in cursor.results() if result.description is not None]


def reason(error: psycopg.Error) -> str:
    """Return the server's message and its detail, without the statement."""
    parts = [error.diag.message_primary or str(error), error.diag.message_detail]
    return " ".join(": ".join(filter(None, parts)).split())


def end_other_backends(db: Connection, pid: int | None = None) -> None:
    """Terminate this job's other backends, or only `pid`, because a frozen process keeps holding its locks."""
    query = """
        SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE pid <> pg_backend_pid() AND pid = coalesce($1::integer, pid) AND usename = session_user
            AND datname = current_database() AND application_name = current_setting('application_name')"""
    db.execute(query, [pid])


def _parse_url(url: str) -> dict[str, Any] | None:
    """Return the parts of a URL, or `None` if it is malformed. libpq's own message may quote the password."""
    with suppress(psycopg.Error):
        url_parts = conninfo_to_dict(url)
        hosts = str(url_parts.get("host", ""))
        ports = str(url_parts.get("port", ""))
        if "@" not in hosts[1:] and not ports.strip("0123456789,"):
            return url_parts
    return None


def _sets_timeouts(url_parts: dict[str, Any]) -> bool:
    """Return whether a URL sets its own keepalive or TCP timeout options."""
    return any(name == "tcp_user_timeout" or name.startswith("keepalives") for name in url_parts)


def connection_options(job: JobId, url: str) -> dict[str, Any]:
    """Return the keywords for `psycopg.connect`. Statements use the placeholders `$1`, `$2` and so on."""
    url_parts = _parse_url(url)
    if url_parts is None:
        advice = "expected postgresql://user:password@host:5432/database, with %40 for @ and %2F for /"
        raise PipelineError(f"the URL of {job.title} is malformed: {advice}")

    defaults = dict(_NETWORK)
    if not _sets_timeouts(url_parts):
        defaults["tcp_user_timeout"] = _TCP_USER_TIMEOUT

    return {
        **{name: value for name, value in defaults.items() if name not in url_parts},
        # PostgreSQL truncates names to 63 bytes.
        "application_name": f"strandline {job.kind} {job.name}"[:63],
        "client_encoding": "UTF8",
        "autocommit": True,
        "prepare_threshold": None,
        "cursor_factory": psycopg.RawCursor,
    }


def _apply_settings(db: Connection) -> None:
    """Override the server's defaults for this session."""
    version = db.info.server_version
    timeouts = {name: "0" for name, min_version in _LATER_TIMEOUTS.items() if version >= min_version}
    statements = [f"SET {name} = '{value}'" for name, value in (timeouts | _SETTINGS).items()]
    results(db, *statements)


class DatabaseRunner(BaseRunner[PipelineStatus]):
    """A run of a job that uses a database."""

    def __init__(self, name: str, url: str, client: Connected, until: str | None, start: object = None) -> None:
        """Create the runner without sending a request."""
        super().__init__(name, client, until, PipelineStatus(), start)
        self._url = url
        self._url_parts = _parse_url(url) or {}
        self._connections: list[Connection] = []
        self.has_default_timeouts = not _sets_timeouts(self._url_parts)
        self._next_probe_at = 0.0

    def table_label(self, table: str) -> str:
        """Return the name under which a table appears among the job's inputs or outputs."""
        return f"postgres:{self._url_parts.get('dbname', '')}/{table}"

    def description(self, inputs: list[str], outputs: list[str], **details: str) -> Description:
        """Return a description that names the database and hides its password."""
        if "dbname" in self._url_parts:
            details["database"] = self._url_parts["dbname"]
        secrets = [value for part, value in self._url_parts.items() if "password" in part]
        return Description(inputs, outputs, details=details, secrets=secrets)

    @contextmanager
    def connect(self, **options: Any) -> Iterator[Connection]:
        """Open a connection whose statements use the placeholders `$1`, `$2` and so on."""
        with closing(psycopg.connect(self._url, **connection_options(self.job, self._url), **options)) as db:
            self._connections.append(db)
            try:
                _apply_settings(db)
                yield db
            finally:
                self._connections.remove(db)

    def interrupt(self) -> None:
        """Cancel any running statements, such as one that is waiting for a lock."""
        for db in list(self._connections):
            with suppress(psycopg.Error):
                db.cancel_safe(timeout=2)

    def drop_dead_connections(self) -> None:
        """Close the connections if a new one times out. TCP cannot detect a frozen server or proxy."""
        connections = list(self._connections)
        if not connections or not self.has_default_timeouts or monotonic() < self._next_probe_at:
            return

        self._next_probe_at = monotonic() + _PROBE_INTERVAL
        try:
            psycopg.connect(self._url, **connection_options(self.job, self._url)).close()
        except psycopg.errors.ConnectionTimeout:
            LOG.warning("%s is closing its connections, because PostgreSQL does not respond", self.title)
            for db in connections:
                # Shutting down the socket wakes a thread that is blocked on it. The duplicate descriptor leaves the
                # original for libpq to close.
                with suppress(psycopg.Error, OSError), socket.socket(fileno=socket.dup(db.fileno())) as duplicate:
                    duplicate.shutdown(socket.SHUT_RDWR)
        except psycopg.Error as error:
            # A rejection, such as for too many connections, does not mean that the existing ones are dead.
            LOG.debug("%s could not probe its database: %s", self.title, error)

    def is_retriable(self, error: Exception) -> bool:
        """Return whether another attempt may succeed after this error."""
        if not isinstance(error, psycopg.Error):
            return super().is_retriable(error)
        if error.sqlstate:
            return error.sqlstate.startswith(_TRANSIENT_SQLSTATES)
        return isinstance(error, psycopg.OperationalError)

    @contextmanager
    def explained(self) -> Iterator[None]:
        """Translate database errors into job errors."""
        try:
            yield
        except psycopg.Error as error:
            raise PipelineError(f"{self.title} cannot use its database: {reason(error)}") from error

    def run_attempts(self) -> None:
        """Run the job, and raise database errors as job errors."""
        with self.explained():
            super().run_attempts()
