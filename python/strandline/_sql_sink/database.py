"""SQLAlchemy connections, and the classification of database errors."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

import sqlalchemy as sa

from strandline.errors import PipelineError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._jobs.identity import JobId

MYSQL = ("mysql", "mariadb")
# Without strict mode, MySQL alters an invalid value. A lock timeout lets a blocked job notice that it was stopped.
_MYSQL_SETTINGS = (
    "SET time_zone = '+00:00', innodb_lock_wait_timeout = 5, lock_wait_timeout = 5, "
    "sql_mode = CONCAT_WS(',', NULLIF(@@sql_mode, ''), 'STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO')"
)
_SETTINGS = {**dict.fromkeys(MYSQL, _MYSQL_SETTINGS), "postgresql": "SET lock_timeout = '5s'"}
# A full disk, too many connections, a shutdown, a lock timeout, a deadlock, a read-only server, and lost connections.
_MYSQL_TRANSIENT = {1021, 1114, 1040, 1053, 1205, 1213, 1290, 1836, 1927, 2002, 2003, 2006, 2013}
# Drivers raise these as `OperationalError`: an invalid value, a missing value, and a failed check constraint.
_MYSQL_ROW_ERRORS = {1265, 1292, 1364, 1366, 3819, 4025}
# SQLITE_BUSY, SQLITE_LOCKED, SQLITE_IOERR and SQLITE_FULL.
_SQLITE_TRANSIENT = {5, 6, 10, 13}


class TransientError(PipelineError):
    """A database error after which another attempt may succeed."""


def reason(error: sa.exc.SQLAlchemyError) -> str:
    """Return the driver's message, without the statement and its parameters."""
    if isinstance(error, sa.exc.NoSuchTableError):
        return f"table {error} does not exist"
    return " ".join(str(getattr(error, "orig", None) or error).split())


def quote(dialect: sa.Dialect, name: str) -> str:
    """Return an identifier for a statement that an error message suggests."""
    quoted = dialect.identifier_preparer.quote(name)
    # SQLAlchemy escapes percent signs for some drivers.
    return quoted if quoted.count("%") == name.count("%") else quoted.replace("%%", "%")


def _mysql_code(error: sa.exc.DBAPIError) -> object:
    return getattr(error.orig, "errno", None) or next(iter(getattr(error.orig, "args", ())), None)


def is_row_error(dialect: sa.Dialect, error: sa.exc.DBAPIError) -> bool:
    """Return whether the values of a row caused the error."""
    if isinstance(error, sa.exc.IntegrityError | sa.exc.DataError):
        return True
    return dialect.name in MYSQL and _mysql_code(error) in _MYSQL_ROW_ERRORS


def _is_transient(dialect: sa.Dialect, error: sa.exc.SQLAlchemyError) -> bool:
    if not isinstance(error, sa.exc.DBAPIError):
        # The engine's pool has no free connection.
        return isinstance(error, sa.exc.TimeoutError)
    if error.connection_invalidated:
        return True
    if dialect.name in MYSQL:
        return _mysql_code(error) in _MYSQL_TRANSIENT
    if dialect.name == "sqlite":
        return getattr(error.orig, "sqlite_errorcode", 0) & 0xFF in _SQLITE_TRANSIENT
    return isinstance(error, sa.exc.OperationalError)


def engine_for(job: JobId, url: object) -> sa.Engine:
    """Return the given engine, or one for a URL that keeps no connections open. This sends no request."""
    if isinstance(url, sa.Engine):
        return url
    if not isinstance(url, str | sa.URL):
        raise TypeError(f"{job.title}: url is a {type(url).__name__}: expected a URL or a sqlalchemy.Engine")

    try:
        engine = sa.create_engine(url, poolclass=sa.NullPool)
    except sa.exc.NoSuchModuleError as error:
        raise ValueError(f"{job.title}: {error}: check the URL's scheme, or install that dialect") from None
    except sa.exc.ArgumentError, ValueError:
        # SQLAlchemy's message may quote the password.
        advice = "expected dialect+driver://user:password@host:port/database, with %40 for @"
        raise ValueError(f"the URL of {job.title} is malformed: {advice}") from None
    except ImportError as error:
        advice = "install it, or name an installed driver in the URL, as in mariadb+pymysql://"
        raise ImportError(f"{job.title} cannot load its database driver ({error}): {advice}") from error

    if "@" in (engine.url.host or ""):
        raise ValueError(f"the URL of {job.title} is malformed: write %40 for an @ in the password")
    if engine.dialect.name == "sqlite" and engine.url.database in (None, "", ":memory:"):
        raise ValueError(f"{job.title}: an in-memory database would lose its rows: pass a URL like sqlite:///shop.db")
    return engine


@contextmanager
def connect(job: JobId, engine: sa.Engine) -> Iterator[sa.Connection]:
    """Open a connection, and raise database errors as job errors."""
    try:
        with engine.connect() as db:
            if (settings := _SETTINGS.get(db.dialect.name)) is not None:
                # The settings must not reach the application through its engine's pool.
                db.detach()
                db.exec_driver_sql(settings)
                db.commit()
            yield db
    except sa.exc.SQLAlchemyError as error:
        error_class = TransientError if _is_transient(engine.dialect, error) else PipelineError
        # The job publishes its traceback, so omit SQLAlchemy's exception, which lists the values of rows.
        raise error_class(f"{job.title} cannot use its database: {reason(error)}") from getattr(error, "orig", error)
