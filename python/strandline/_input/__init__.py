"""How jobs read: the rules that turn the records of a topic into rows.

Each module depends only on the modules listed above it.

| module | what it does |
|---|---|
| `batch` | a micro-batch's rows, their internal columns, and why a record is invalid |
| `column_types` | walks nested types, stores them in checkpoints, and judges their changes |
| `keys` | the keys of rows and tombstones |
| `job_input` | reads offset ranges within a byte budget |
| `specs` | the arguments of exports and sinks |
| `declared` | for exports and sinks: tombstones, change events, required fields and rejected records |
"""
