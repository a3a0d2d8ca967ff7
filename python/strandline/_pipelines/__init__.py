"""The parts of `strandline.pipeline`. A module uses only those above it.

| module | what it does |
|---|---|
| `specs` | the description of a pipeline and its inputs, checked |
| `windows` | decides which rows go into which call: a state machine without I/O |
| `columns` | gives an input its time, key and `columns=`, for topics and frames alike |
| `duck` | checks the types that go into DuckDB and come out of it |
| `query` | calls the user's SQL or function |
| `inputs` | reads topics by offsets, and keeps tables |
| `starts` | fixes where a first run or a preview begins |
| `store` | writes output, rejected rows and the state in one transaction |
| `runner` | the loop of steps |
| `preview` | runs the query without writing, and checks that slices do not change its result |
| `live` | a pipeline in a thread, and its display |
| `service` | `strandline run` |
"""
