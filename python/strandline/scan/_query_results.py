"""Remembers what the columns of the relations that `sql` has returned contain. A relation accepts no attributes."""

from __future__ import annotations

import weakref

# For the ID of each live relation, the content of each column, as in `NativeScan.columns`.
_CONTENTS: dict[int, dict[str, str]] = {}


def note(relation: object, contents: dict[str, str]) -> None:
    """Remember the contents of a relation's columns for as long as the relation exists."""
    _CONTENTS[id(relation)] = contents
    weakref.finalize(relation, _CONTENTS.pop, id(relation))


def contents_of(table: object) -> dict[str, str]:
    """Return the contents of a query result's columns, or an empty dict for any other table."""
    return _CONTENTS.get(id(table), {})
