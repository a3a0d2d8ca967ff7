"""The Python side of ``strandline sql``."""

from __future__ import annotations

import json
import sys
import warnings
from typing import TYPE_CHECKING, Any

from strandline._base.optional import needs
from strandline._schemas.plain import PlainFormat
from strandline._sql.query import sql
from strandline._strandline import DataDir, connect, open_log

if TYPE_CHECKING:
    from collections.abc import Iterator


def of_command(
    query: str, keywords: str, data_dir: str | None, options: list[tuple[str, str]], limit: int | None
) -> Iterator[Any]:
    """Yield the result of ``strandline sql`` once, or after each change with ``--watch``. `keywords` is JSON."""
    warnings.showwarning = lambda message, *_details, **_more: print(f"strandline: {message}", file=sys.stderr)
    client = connect(config=dict(options)) if data_dir is None else open_log(data_dir, **dict(options))

    arguments = json.loads(keywords)
    start = arguments.pop("start")
    end = arguments.pop("end")
    for part in ("key", "value"):
        if (declared := arguments.pop(f"{part}_declaration")) is not None:
            text, form, message, imports, defaults, model = declared
            arguments[f"{part}_format"] = PlainFormat.of((text, form, message, [*map(tuple, imports)], defaults, model))

    if arguments.pop("watch"):
        needs("duckdb", "sql", refuses_older=True)
        needs("pyarrow", "sql")
        from strandline.view._specs import QuerySpec
        from strandline.view._watch import results_of

        assert not isinstance(client, DataDir), "the parser rejects --watch with --data-dir"
        params = arguments.pop("params")
        yield from results_of(client, QuerySpec(query, start, arguments, params=params), limit)
    elif (relation := sql(client, query, start, end, arguments, limit)) is None:
        # A statement such as COPY has no rows.
        yield needs("pyarrow", "sql").table({})
    else:
        yield relation if limit is None else relation.limit(limit)
