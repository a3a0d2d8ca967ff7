"""Implements `strandline sql --watch`, which reruns a query after each change without writing anything."""

from __future__ import annotations

import time
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from strandline._base.clock import monotonic
from strandline._sql import stale
from strandline._sql.tables import NotReady
from strandline.view._live_query import LacksRecords, LiveQuery
from strandline.view._pace import Pace
from strandline.view._sources import JobSource
from strandline.view._type_changes import TypeChanges

if TYPE_CHECKING:
    from collections.abc import Iterator

    import pyarrow as pa

    from strandline._base.clients import Connected
    from strandline._sql.job_tables import Found
    from strandline._sql.syntax import Name
    from strandline.view._specs import QuerySpec

# How often to rerun the query without new records, in seconds, so that results that use `now()` stay current.
_EVERY = 1.0
# How often to check the jobs behind the query's tables, in seconds.
_STALE_CHECK = 5.0


def _job_tables(query: LiveQuery) -> dict[Name, Found]:
    return {name: table.source.found for name, table in query.inputs.items() if isinstance(table.source, JobSource)}


def results_of(client: Connected, spec: QuerySpec, limit: int | None) -> Iterator[pa.Table]:
    """Yield the first `limit` rows of the result whenever they have changed."""
    pace = Pace(_EVERY)
    type_changes = TypeChanges({})
    shown = None
    stale_tables: set[Name] = set()
    next_stale_check = monotonic()

    with closing(LiveQuery(client, spec, by=[], pause=time.sleep)) as query:
        while True:
            if monotonic() >= next_stale_check:
                stale_tables = stale.warn(client, _job_tables(query), query.known_topics, stale_tables)
                next_stale_check = monotonic() + _STALE_CHECK

            started_at = monotonic()
            # An input that is not available yet is retried on the next pass.
            with suppress(LacksRecords, NotReady):
                if query.poll() or pace.is_whole_due(started_at):
                    query.update()
                    type_changes.check(query)
                    query_started_at = monotonic()
                    rows = query.whole().rows.slice(0, limit)
                    pace.note_micro_batch(started_at, monotonic(), monotonic() - query_started_at)
                    if shown is None or not rows.equals(shown):
                        shown = rows
                        yield rows

            time.sleep(pace.rest(monotonic()))
