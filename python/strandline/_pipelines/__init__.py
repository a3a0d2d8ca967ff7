"""The parts of `strandline.pipeline`. A module uses only those above it.

| module | what it does |
|---|---|
| `specs` | the description of a pipeline and its inputs, checked |
| `windows` | decides which rows go into which call: a state machine without I/O |
| `query` | calls the user's SQL or function |
| `inputs` | reads topics by offsets, and keeps tables |
| `store` | writes output, rejected rows and the state in one transaction |
| `runner` | the loop of steps |
| `preview` | runs the query without writing, and checks that slices do not change its result |
| `live` | a pipeline in a thread, and its display |
| `service` | `strandline run` |
"""
