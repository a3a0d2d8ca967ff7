"""Makes a view's `now()` follow the clock of a `Cluster(clock="manual")`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._sql.tables import quoted
from strandline._strandline import Cluster

if TYPE_CHECKING:
    from strandline._base.clients import Connected
    from strandline._strandline import Clock
    from strandline.view._database import Database

_VARIABLE = "strandline now"
_NOW = f"getvariable('{_VARIABLE}')"
# Temporary macros take precedence over DuckDB's functions. Keywords such as `current_timestamp`, and built-in macros
# such as `ago`, resolve to these names too.
_MACROS = {
    "now": f"() AS {_NOW}",
    "get_current_timestamp": f"() AS {_NOW}",
    "transaction_timestamp": f"() AS {_NOW}",
    "current_localtimestamp": f"() AS {_NOW}::TIMESTAMP",
    "current_localtime": f"() AS {_NOW}::TIMESTAMP::TIME",
    "get_current_time": f"() AS {_NOW}::TIMETZ",
    "current_date": f"() AS {_NOW}::DATE",
    "today": f"() AS {_NOW}::DATE",
    "age": f"(since) AS system.main.age({_NOW}::DATE::TIMESTAMP, since), (a, b) AS system.main.age(a, b)",
}


class ManualClock:
    """Supplies the current time to the queries of one database."""

    def __init__(self, clock: Clock, database: Database) -> None:
        """Replace DuckDB's clock functions."""
        self._clock = clock
        self._database = database
        self._timestamp: int | None = None

        self.sync()
        for name, definition in _MACROS.items():
            database.execute(f"CREATE OR REPLACE TEMPORARY MACRO {quoted(name)}{definition}")

    def sync(self) -> bool:
        """Set the database's time to the cluster's, and return whether it has changed."""
        timestamp = self._clock.timestamp
        if timestamp == self._timestamp:
            return False

        self._database.execute(f"SET VARIABLE {quoted(_VARIABLE)} = epoch_ms({timestamp})::TIMESTAMPTZ")
        self._timestamp = timestamp
        return True


def follow_manual_clock(client: Connected, database: Database) -> ManualClock | None:
    """Make the database use the cluster's clock if that is manual. Otherwise, change nothing and return `None`."""
    if not isinstance(client, Cluster):
        return None

    clock = client.clock
    try:
        # Only a manual clock can be advanced.
        clock.advance(0)
    except RuntimeError:
        return None
    return ManualClock(clock, database)
