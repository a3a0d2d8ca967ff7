"""What the two formats of an export have in common."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

from strandline.export._specs import OWN

if TYPE_CHECKING:
    from collections.abc import Callable

    import pyarrow as pa

    from strandline._jobs.origins import Lineage
    from strandline.export._specs import ExportSpec, ExportState


class Overtaken(Exception):
    """Another process has written to the target since this one read it, so the step was not written."""


class Target(ABC):
    """Where an export writes. A step first commits the state, and then calls `write`."""

    def __init__(self, spec: ExportSpec, pause: Callable[[float], object]) -> None:
        """Create it; sends no request. `pause` is called between files, and may raise to end a step."""
        self.spec = spec
        self.pause = pause

    @abstractmethod
    def check_access(self) -> None:
        """Send a first request."""

    @abstractmethod
    def positions(self, state: ExportState, lineage: Lineage, partitions: list[int]) -> dict[int, int]:
        """Return the offsets before which the target has all rows. This changes nothing."""

    @abstractmethod
    def resume(self, state: ExportState, lineage: Lineage, partitions: list[int]) -> dict[int, int]:
        """Return the offsets at which a run continues. Refuse a target that does not belong to the state.

        It may change the state, which the run commits next. That state still has its saved id and offsets.
        """

    @abstractmethod
    def prepared(self, rows: pa.Table, state: ExportState) -> pa.Table:
        """Return rows in the types that are written. Raises `ValueError` for a type that the target cannot keep."""

    @abstractmethod
    def write(self, rows: pa.Table | None, state: ExportState, ends: dict[int, int]) -> None:
        """Write the rows of the state's last step, which has read up to these offsets."""

    @abstractmethod
    def clear(self, lineage: Lineage | None, partitions: list[int]) -> None:
        """Delete what the export has written."""


def visible(rows: pa.Table) -> pa.Table:
    """Return rows without the columns that only the export uses."""
    return rows.select([name for name in rows.column_names if not name.startswith(OWN)])
