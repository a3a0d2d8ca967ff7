"""A sink's target table: its columns, and the statements that write rows to it.

SQLAlchemy quotes every name, and every value is a parameter. The rows go directly to the driver's `executemany`.
"""

from __future__ import annotations

import re
from itertools import groupby, islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any, NamedTuple

import sqlalchemy as sa
from sqlalchemy.dialects import mysql, postgresql, sqlite

from strandline._sql_sink.database import MYSQL, quote
from strandline._sql_sink.values import parse_column
from strandline.errors import PipelineError

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    import pyarrow as pa

    from strandline._input.specs import SinkSpec

type Row = tuple[object, ...]

_MYSQL_ENGINE = sa.text("""
SELECT t.engine, e.transactions FROM information_schema.tables t JOIN information_schema.engines e USING (engine)
WHERE t.table_schema = coalesce(:schema, database()) AND t.table_name = :name""")


class TableName(NamedTuple):
    """A table's name and schema."""

    name: str
    schema: str | None

    @classmethod
    def parse(cls, given: str) -> TableName:
        """Split `table` or `schema.table`."""
        schema, dot, name = given.partition(".")
        return cls(name, schema) if dot else cls(given, None)

    def exists(self, db: sa.Connection) -> bool:
        """Return whether the table exists."""
        return sa.inspect(db).has_table(*self)

    def is_empty(self, db: sa.Connection) -> bool:
        """Return whether the table has no rows."""
        table = sa.table(self.name, schema=self.schema)
        return db.execute(sa.select(sa.literal_column("1")).select_from(table).limit(1)).first() is None

    def delete_rows(self, db: sa.Connection) -> int:
        """Delete all rows, and return their number."""
        return db.execute(sa.table(self.name, schema=self.schema).delete()).rowcount

    def quoted(self, db: sa.Connection) -> str:
        """Return the name for a statement that an error message suggests."""
        return ".".join(quote(db.dialect, part) for part in (self.schema, self.name) if part)

    def check_transactional(self, db: sa.Connection, title: str) -> None:
        """Reject a table that ignores a rollback, because a crash would duplicate its rows."""
        if db.dialect.name not in MYSQL:
            return
        found = db.execute(_MYSQL_ENGINE, self._asdict()).first()
        if found is not None and found[1] != "YES":
            problem = f"table {self.name} uses the engine {found[0]}, which does not support transactions"
            advice = f"run ALTER TABLE {self.quoted(db)} ENGINE=InnoDB"
            raise PipelineError(f"{title} cannot write exactly once, because {problem}: {advice}")


class Table:
    """A target table as the catalog currently describes it."""

    def __init__(self, db: sa.Connection, spec: SinkSpec, key: list[str]) -> None:
        """Inspect the table, and reject one that is not transactional or lacks a unique index on the key."""
        self._db = db
        self._key = key
        self._title = f"sink {spec.name!r}"
        self.name = TableName.parse(spec.table)
        self.name.check_transactional(db, self._title)

        inspector = sa.inspect(db)
        columns = inspector.get_columns(*self.name)
        self.generated = [self._unescaped(column["name"]) for column in columns if column.get("computed")]
        writable = [column for column in columns if not column.get("computed")]
        self.types = {self._unescaped(column["name"]): column["type"] for column in writable}
        # A NOT NULL column can have an implicit default, such as the next number of a sequence.
        self.with_defaults = [
            self._unescaped(column["name"])
            for column in writable
            if column.get("default") is not None or not column["nullable"]
        ]
        self._has_other_unique_keys = False
        if key and self.types.keys() >= set(key):
            self._check_key(inspector, spec)

    def _unescaped(self, name: str) -> str:
        """Return a column's real name. SQLAlchemy reflects the quotes in a MySQL name doubled."""
        mark = self._db.dialect.identifier_preparer.final_quote
        return name.replace(2 * mark, mark) if self._db.dialect.name in MYSQL else name

    def _check_key(self, inspector: sa.Inspector, spec: SinkSpec) -> None:
        primary_key = inspector.get_pk_constraint(*self.name)["constrained_columns"]
        unique_keys: list[set[str]] = [{*map(self._unescaped, primary_key)}] if primary_key else []
        for index in inspector.get_indexes(*self.name, include_auto_indexes=True):
            is_partial = any(option.endswith(("_where", "_length")) for option in index.get("dialect_options", {}))
            if index["unique"]:
                unique_keys.append(
                    set() if is_partial else {self._unescaped(name or "") for name in index["column_names"]}
                )

        key = {*self._key}
        self._has_other_unique_keys = any(columns != key for columns in unique_keys)
        if key not in unique_keys:
            dialect = self._db.dialect
            index_name = quote(dialect, f"{self.name.name}_key")
            statement = f"CREATE UNIQUE INDEX {index_name} ON {self.name.quoted(self._db)}"
            problem = f"sink {spec.name!r} cannot write table {spec.table}, because its key must match a unique index"
            raise PipelineError(f"{problem}: run {statement} ({', '.join(quote(dialect, name) for name in self._key)})")

    def parse(self, texts: pa.Table) -> tuple[list[Row], dict[int, str]]:
        """Return the rows for the driver, and by index, why a row is invalid."""
        dialect = self._db.dialect
        columns = []
        problems: dict[int, str] = {}
        for name in texts.column_names:
            if dialect.name == "sqlite" and isinstance(self.types[name], sa.types.NullType):
                problem = f"column {name} of table {self.name.name} has no type, so SQLite would store numbers as text"
                raise PipelineError(f"{self._title} cannot run, because {problem}: recreate the table with types")

            values, column_problems = parse_column(texts[name], self.types[name], dialect)
            columns.append(values)
            for index, problem in column_problems.items():
                problems.setdefault(index, f"column {name} {problem}")
        return list(zip(*columns, strict=True)) if columns else [()] * texts.num_rows, problems

    def write(self, names: list[str], rows: list[Row], is_deleted: Iterable[bool]) -> None:
        """Insert rows or, with a key, upsert and delete them in order. `names` are the rows' columns."""
        if not self._key:
            self.insert(names, rows)
            return

        statements = _Statements(self._db, self.name, names, self._key)
        upsert = statements.upsert(has_other_unique_keys=self._has_other_unique_keys)
        key_columns = [map(itemgetter(names.index(name)), rows) for name in self._key]
        has_null_key = (None in key for key in zip(*key_columns, strict=True))
        remaining = iter(rows)
        for (is_deletion, is_null), run in groupby(zip(is_deleted, has_null_key, strict=True)):
            run_rows = list(islice(remaining, len(list(run))))
            if is_null:
                statements.write_null_keys(run_rows, is_deletion=is_deletion)
            elif is_deletion:
                statements.delete.run(run_rows)
            elif upsert is not None:
                upsert.run(run_rows)
            else:
                for row in run_rows:
                    if not statements.update.run([row]):
                        statements.insert.run([row])

    def insert(self, names: list[str], rows: list[Row]) -> None:
        """Insert rows."""
        if rows:
            _Statements(self._db, self.name, names, []).insert.run(rows)


class _Statement:
    """A compiled statement whose parameter `vN` is item N of a row."""

    def __init__(self, db: sa.Connection, statement: sa.ClauseElement, width: int) -> None:
        self._db = db
        compiled: Any = statement.compile(dialect=db.dialect)
        self._sql = str(compiled)
        self._is_positional = compiled.positional
        self._names = list(compiled.positiontup if compiled.positional else compiled.params)
        self._indexes = [int(name[1:]) for name in self._names]
        self._is_whole_row = self._indexes == list(range(width))

    def run(self, rows: list[Row]) -> int:
        """Execute the statement for each row, and return the number of rows that it matched."""
        if not self._is_whole_row:
            rows = [tuple(row[index] for index in self._indexes) for row in rows]
        parameters: Sequence[Any] = rows
        if not self._is_positional:
            parameters = [dict(zip(self._names, row, strict=True)) for row in rows]
        return self._db.exec_driver_sql(self._sql, parameters).rowcount


class _Statements:
    """The statements that write rows with these columns."""

    def __init__(self, db: sa.Connection, table: TableName, names: list[str], key: list[str]) -> None:
        self._db = db
        # Without types, SQLAlchemy adds no casts. The keys keep column names out of the names of parameters.
        columns: list[sa.Column[Any]] = [sa.Column(name, key=f"c{index}") for index, name in enumerate(names)]
        self._table = sa.Table(table.name, sa.MetaData(), *columns, schema=table.schema)
        self._values: dict[str, Any] = {column.key: sa.bindparam(f"v{index}") for index, column in enumerate(columns)}
        self._key = [column for column in columns if column.name in key]
        # Assigning the key to itself makes a valid statement for a table that has no other columns.
        self._assigned = [column.key for column in columns if column.name not in key] or list(self._values)

        self.insert = self._compile(self._table.insert().values(self._values))
        if key:
            matches_key = [column == self._values[column.key] for column in self._key]
            assignments = {name: self._values[name] for name in self._assigned}
            self.delete = self._compile(self._table.delete().where(*matches_key))
            self.update = self._compile(self._table.update().where(*matches_key).values(assignments))

    def _compile(self, statement: sa.ClauseElement) -> _Statement:
        return _Statement(self._db, statement, len(self._values))

    def write_null_keys(self, rows: list[Row], *, is_deletion: bool) -> None:
        """Upsert or delete rows whose key contains a null, which neither `=` nor a unique index matches."""
        matches_key = [column.is_not_distinct_from(self._values[column.key]) for column in self._key]
        if is_deletion:
            self._compile(self._table.delete().where(*matches_key)).run(rows)
            return

        assignments = {name: self._values[name] for name in self._assigned}
        update = self._compile(self._table.update().where(*matches_key).values(assignments))
        for row in rows:
            if update.run([row]):
                continue
            self.insert.run([row])
            if not update.run([row]):
                raise ValueError("the table replaces a null key with a generated value")

    def upsert(self, *, has_other_unique_keys: bool) -> _Statement | None:
        """Return a single statement that upserts by key, if the database has one."""
        dialect = self._db.dialect.name
        insert: Any
        if dialect in ("sqlite", "postgresql"):
            insert = (sqlite if dialect == "sqlite" else postgresql).insert(self._table).values(self._values)
            assignments = {name: insert.excluded[name] for name in self._assigned}
            return self._compile(insert.on_conflict_do_update(index_elements=self._key, set_=assignments))

        # MySQL would overwrite a row that matches any unique index. Its drivers batch rows by parsing the statement,
        # which fails for unusual names.
        has_plain_names = all(re.fullmatch(r"[\w .-]+", column.name) for column in self._table.columns)
        if dialect in MYSQL and has_plain_names and not has_other_unique_keys:
            insert = mysql.insert(self._table).values(self._values)
            return self._compile(
                insert.on_duplicate_key_update({name: insert.inserted[name] for name in self._assigned})
            )
        return None
