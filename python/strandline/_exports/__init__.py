"""The parts of `strandline.export`. A module uses only those above it, and `_jobs`.

| module | what it does |
|---|---|
| `specs` | the description of an export, checked, and its state |
| `columns` | keeps the types of the columns the same from step to step |
| `folders` | the values of `partition_by`, and the names of their folders |
| `deletions` | the key columns of a tombstone |
| `reader` | reads the records of a step as rows, and finds those that do not fit |
| `files` | a folder on this machine or in a cloud, in which a file appears whole or not at all |
| `target` | what the two formats have in common |
| `parquet` | writes a step as Parquet files |
| `delta` | writes a step to a Delta table |
| `runner` | the loop of steps |
"""
