"""The parts of `strandline.pipeline`. A module uses only those above it, and `_jobs`.

| module | what it does |
|---|---|
| `grid` | the boundaries of windows |
| `sql` | what DuckDB's parser says about a query |
| `specs` | the description of a pipeline and its inputs, checked |
| `times` | converts a time column to milliseconds |
| `fields` | joins the columns of rows that were read at different times |
| `lanes` | the clock of one partition, and which of its rows are late |
| `keyed` | keeps rows by key, and their changes |
| `merge` | merges partitions by time, if there is no window |
| `windows` | decides which rows go into which call |
| `sessions` | does the same for sessions |
| `memory` | gives a call its `state` inputs, and applies its results to them |
| `watermarks` | hands progress in time to the pipelines that read an output |
| `idle` | advances the clocks of partitions that get no rows |
| `waits` | says what keeps windows open |
| `columns` | gives an input its time, key and `columns=`, for topics and frames alike |
| `duck` | checks the types that go into DuckDB and come out of it |
| `query` | calls the user's SQL or function |
| `checks` | checks that slices do not change the result of a query |
| `inputs` | reads topics and their watermarks by offsets |
| `tables` | keeps the last row of each key |
| `failovers` | sets the positions of a saved state back to where a failover happened |
| `starts` | decides whether a state is continued, and where a first run or a preview begins |
| `outputs` | marks the columns of a result for the schema of its topic |
| `writer` | writes output, rejected rows, watermarks and the state in one transaction |
| `changelogs` | stores rows by key in compacted topics |
| `topics` | tries the permissions and configs of the topics |
| `steps` | reads, closes windows, calls the query and commits |
| `runner` | the loop of steps |
| `preview` | runs the query without writing |

The modules from `lanes` to `waits` are state machines without I/O.
"""
