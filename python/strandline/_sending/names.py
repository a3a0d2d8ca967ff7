"""Refuses names with U+0000 before a table is exported: pyarrow would cut them there, and polars would abort."""

import sys
from collections.abc import Collection, Iterator
from typing import Any


def check_names(table: object, sent: Collection[str] | None) -> None:
    """Check the names in the columns that are sent; `None` means all."""
    pyarrow, polars = sys.modules.get("pyarrow"), sys.modules.get("polars")
    names: list[str] = []
    if pyarrow is not None and isinstance(table, pyarrow.Table | pyarrow.RecordBatch | pyarrow.RecordBatchReader):
        names = [name for field in table.schema if sent is None or field.name in sent for name in _of_pyarrow(field)]
    elif polars is not None and isinstance(table, polars.DataFrame):
        names = [*_of_polars(polars.Struct(table.schema))]
    for name in names:
        if "\0" in name:
            raise ValueError(f"the name {name!r} has U+0000, at which Arrow's C interface ends a name: rename it")


def _of_pyarrow(field: Any) -> Iterator[str]:
    yield field.name
    kind = getattr(field.type, "storage_type", field.type)
    if sys.modules["pyarrow"].types.is_dictionary(kind):
        kind = kind.value_type
    for at in range(kind.num_fields):
        yield from _of_pyarrow(kind.field(at))


def _of_polars(dtype: Any) -> Iterator[str]:
    for field in getattr(dtype, "fields", ()):
        yield field.name
        yield from _of_polars(field.dtype)
    if (inner := getattr(dtype, "inner", None)) is not None:
        yield from _of_polars(inner)
