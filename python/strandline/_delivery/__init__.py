"""What exports and sinks share: one loop that delivers a topic, view or captured table to a target.

Each module depends only on the modules listed above it.

| module | what it does |
|---|---|
| `target` | the interface that a destination implements, and its checkpoint |
| `loop` | decides when to write a micro-batch, and what it contains |
| `runner` | resolves the source, and measures the lag of a checkpoint |
| `text_reader` | decodes records into one string per column of a database table |
| `sink` | the rules for writing a topic to a table in any database |
| `replica` | the rules for replicating a view or captured table to any database |
"""
