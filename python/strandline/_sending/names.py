"""Detects column and field names that would not survive export to Arrow."""

import sys
import warnings
from collections.abc import Collection, Iterator
from itertools import chain
from typing import Any

from strandline._base.optional import imported

# The maximum nesting depth that pyarrow imports.
_LEVELS = 64


def with_text_names(cells: list[Any]) -> list[Any]:
    """Decode `bytes` dict keys, as pyarrow does for pandas, provided that all keys in the column become strings."""

    def decoded(cell: Any) -> Any:
        if isinstance(cell, dict):
            return {decoded_names.get(name, name): decoded(part) for name, part in cell.items()}
        return [*map(decoded, cell)] if isinstance(cell, list | tuple) else cell

    # Collect the keys of all nested dicts, one nesting level at a time.
    names: set[object] = set()
    parts = cells
    container_types = (dict, list, tuple)
    for _ in range(_LEVELS):
        # Deduplicate by identity, because an object may contain itself.
        nested = {id(part): part for part in parts if isinstance(part, container_types)}.values()
        names.update(chain.from_iterable(part for part in nested if isinstance(part, dict)))
        parts = [*chain.from_iterable(part.values() if isinstance(part, dict) else part for part in nested)]
        if not parts:
            break

    decoded_names = {name: name.decode(errors="surrogateescape") for name in names if isinstance(name, bytes)}
    are_all_text = all(isinstance(name, str | bytes) for name in names) and all(
        map(str.isprintable, decoded_names.values())
    )
    return (
        [*map(decoded, cells)] if decoded_names and are_all_text and names.isdisjoint(decoded_names.values()) else cells
    )


def check_names(table: object, sent: Collection[str] | None) -> None:
    """Reject U+0000 in the names in the `sent` columns (default: all). pyarrow truncates there, and polars aborts."""
    pyarrow = imported("pyarrow")
    polars = imported("polars")
    names: list[str] = []
    if pyarrow is not None and isinstance(table, pyarrow.Table | pyarrow.RecordBatch | pyarrow.RecordBatchReader):
        names = [name for field in table.schema if sent is None or field.name in sent for name in _pyarrow_names(field)]
    elif polars is not None and isinstance(table, polars.DataFrame):
        names = [*_polars_names(polars.Struct(table.schema))]

    for name in names:
        if "\0" in name:
            raise ValueError(
                f"the name {name!r} contains U+0000, which terminates a name in the Arrow C data interface: rename it"
            )


def warn_of_range_index(table: object) -> None:
    """Warn about an index that pandas stored as a range. It is not sent, because the rows may have been reordered."""
    pyarrow = imported("pyarrow")
    if pyarrow is None or not isinstance(table, pyarrow.Table | pyarrow.RecordBatch | pyarrow.RecordBatchReader):
        return
    for index in (table.schema.pandas_metadata or {}).get("index_columns", ()):
        if isinstance(index, dict) and index.get("name") not in (None, *table.schema.names):
            problem = f"the pandas index {index['name']!r} is not sent, because the table has no column for it"
            warnings.warn(f"{problem}: call to_pandas() and send the DataFrame", stacklevel=3)


def _pyarrow_names(field: Any) -> Iterator[str]:
    yield field.name
    kind = getattr(field.type, "storage_type", field.type)
    if sys.modules["pyarrow"].types.is_dictionary(kind):
        kind = kind.value_type
    for index in range(kind.num_fields):
        yield from _pyarrow_names(kind.field(index))


def _polars_names(dtype: Any) -> Iterator[str]:
    for field in getattr(dtype, "fields", ()):
        yield field.name
        yield from _polars_names(field.dtype)
    if (inner := getattr(dtype, "inner", None)) is not None:
        yield from _polars_names(inner)
