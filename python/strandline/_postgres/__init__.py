"""The parts of `strandline.postgres`. A module uses only those above it.

| module | what it does |
|---|---|
| `specs` | the descriptions of a sink and a capture, checked |
| `database` | connects, and decides which errors of the database may pass |
| `target` | the table of a sink: its columns, and the statements that write rows |
| `rows` | reads records as one text for each column |
| `sink` | the state and the steps of a sink |
| `source` | the tables, the publication and the slot of a capture |
| `replication` | the replication protocol, and the messages of pgoutput |
| `events` | converts PostgreSQL's texts to Debezium's events |
| `journal` | writes events and the state in Kafka transactions |
| `capture` | the snapshots and the stream of a capture |
"""
