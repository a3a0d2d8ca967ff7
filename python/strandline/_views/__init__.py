"""The parts of `strandline.view`. A module uses only those above it, and `_jobs`.

DuckDB runs the query again, on all rows or on those of the touched groups, and the view writes the differences. So no
operator is ours, and `client.sql` of the same query is the oracle.

| module | what it does |
|---|---|
| `specs` | the description of a view, checked |
| `carriers` | the types in which the columns of a result are stored |
| `stored` | the state of a view, and its result as the table `views.NAME` |
| `database` | DuckDB on one thread, with its tables in a temporary file |
| `sources` | where the records of an input come from, and how they become rows |
| `inputs` | keeps an input as a table of DuckDB |
| `live_query` | resolves the names of a query, keeps its inputs up to date, and runs it |
| `results` | encodes a result, and finds its differences from the last one. It has no I/O |
| `pace` | decides when a step or a check is due. It has no I/O |
| `runner` | the loop of steps |
| `watch` | `strandline sql --watch` |
"""
