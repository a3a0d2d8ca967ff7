"""Creates a missing table, with column types that store the source's values exactly."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pyarrow as pa
import sqlalchemy as sa
from sqlalchemy.dialects import mysql

from strandline._sql_sink.database import MYSQL

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline._sql_sink.values import ColumnType

# The characters available to the text columns of a primary key. InnoDB limits an index to 3072 bytes.
_KEY_LENGTH = 700
TEXT = sa.Text().with_variant(mysql.LONGTEXT(), *MYSQL)
BYTES = sa.LargeBinary().with_variant(mysql.LONGBLOB(), *MYSQL)


def column_type(data_type: pa.DataType, dialect: sa.Dialect, key_length: int | None = None) -> ColumnType:
    """Return the SQL type for an Arrow type. Nested values are stored as JSON text."""
    types = pa.types
    if data_type == pa.uint64():
        data_type = pa.decimal128(20, 0)

    if types.is_boolean(data_type):
        return sa.Boolean()
    if types.is_integer(data_type):
        return sa.BigInteger()
    if types.is_floating(data_type):
        return sa.Double()
    if types.is_decimal(data_type):
        return sa.Numeric(data_type.precision, data_type.scale)
    if types.is_date(data_type):
        return sa.Date()
    if types.is_timestamp(data_type) and data_type.unit != "ns":
        return sa.DateTime(timezone=data_type.tz is not None).with_variant(mysql.DATETIME(fsp=6), *MYSQL)
    if types.is_time(data_type) and data_type.unit != "ns":
        return sa.Time().with_variant(mysql.TIME(fsp=6), *MYSQL)

    is_bytes = not types.is_nested(data_type) and "binary" in str(data_type)
    if key_length is None or dialect.name in ("sqlite", "postgresql"):
        return BYTES if is_bytes else TEXT
    return sa.VARBINARY(key_length) if is_bytes else sa.String(key_length)


def create(db: sa.Connection, name: str, schema: str | None, columns: Iterable[sa.schema.SchemaItem]) -> None:
    """Create a table unless it exists. Its keys are case-sensitive, as they are in a topic."""
    options: dict[str, Any] = {}
    if db.dialect.name in MYSQL:
        collation = "utf8mb4_nopad_bin" if getattr(db.dialect, "is_mariadb", False) else "utf8mb4_0900_bin"
        values = {"engine": "InnoDB", "charset": "utf8mb4", "collate": collation}
        options = {f"{db.dialect.name}_{option}": value for option, value in values.items()}

    try:
        with db.begin():
            sa.Table(name, sa.MetaData(), *columns, schema=schema, **options).create(db, checkfirst=True)
    except sa.exc.DBAPIError as error:
        if error.connection_invalidated:
            raise
        # Another sink may have created it after the check.
        with db.begin():
            if not sa.inspect(db).has_table(name, schema):
                raise


def columns_for(
    fields: pa.Schema, key: list[str], dialect: sa.Dialect, *, allows_null_keys: bool = False
) -> list[sa.schema.SchemaItem]:
    """Return the columns and the key constraint of a table. A primary key cannot contain nulls."""
    columns: list[sa.schema.SchemaItem] = []
    for field in fields:
        sql_type = column_type(field.type, dialect, _KEY_LENGTH // len(key) if field.name in key else None)
        columns.append(sa.Column(field.name, sql_type, autoincrement=False))
    if key:
        columns.append(sa.UniqueConstraint(*key) if allows_null_keys else sa.PrimaryKeyConstraint(*key))
    return columns
