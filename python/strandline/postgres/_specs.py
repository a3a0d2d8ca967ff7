"""The configuration of a capture."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from strandline._input.specs import raise_first_problem


@dataclass(frozen=True)
class CaptureSpec:
    """The arguments of `Capture`. `tables` maps each table to its selected columns, or `None` for all columns."""

    name: str
    url: str = field(repr=False)
    tables: dict[str, list[str] | None]
    publication: str | None

    @property
    def publication_name(self) -> str:
        """The publication to stream: the user's if one was given, and otherwise the capture's own."""
        return self.publication or self.name

    def __post_init__(self) -> None:
        """Reject invalid arguments."""
        problems = [
            (
                not re.fullmatch(r"[a-z0-9_]{1,63}", self.name),
                "its name is used for a replication slot, so it must consist of 1 to 63 characters from a-z, 0-9 and _",
            ),
            (not self.tables, "tables must name at least one table"),
            (self.publication == "", "publication must be the name of a publication, or None"),
        ]
        raise_first_problem(f"capture {self.name!r}", problems)
