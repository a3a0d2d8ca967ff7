"""Sinks for any transactional SQL database, through SQLAlchemy. Importing this package does not import SQLAlchemy.

Each module depends only on the modules listed above it.

| module | what it does |
|---|---|
| `database` | opens connections, and classifies errors |
| `values` | converts text to a column's type, exactly or not at all |
| `ddl` | creates a missing table |
| `table` | inspects the target table, and writes rows |
| `state` | the checkpoint, and the table of rejected records |
| `topic_target` | writes a topic, one micro-batch per transaction |
| `table_target` | replicates a view or captured table |
| `runner` | opens the target, and resets or deletes its checkpoint |
"""

import re

from strandline._base.optional import needs


def uses_sqlalchemy(url: object) -> bool:
    """Return whether a sink's `url` is meant for SQLAlchemy rather than libpq. If so, require its libraries."""
    if isinstance(url, str) and not re.match(r"(?!postgres(ql)?:)[\w+]+://", url):
        return False
    needs("sqlalchemy", "a sink with a SQLAlchemy URL or engine")
    needs("pyarrow", "a sink")
    return True
