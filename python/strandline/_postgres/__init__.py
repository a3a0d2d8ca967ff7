"""The parts of `strandline.postgres`. A module uses only those above it.

| module | what it does |
|---|---|
| `specs` | the descriptions of a sink and a capture, checked |
| `database` | connects, and decides which errors of the database may pass |
| `state` | the state of a capture, which needs no psycopg |
| `stored` | the tables of a capture in SQL |
| `upstream` | the columns of the captured table whose topic a sink reads |
| `target` | the table of a sink: its columns, and the statements that write rows |
| `cautions` | what a sink cannot do with its table or its role |
| `rows` | reads records as one text for each column |
| `sink` | the state and the steps of a sink |
| `catalog` | the tables of a capture, and their shapes |
| `source` | the server, the publication and the slot of a capture |
| `replication` | the replication protocol, and the messages of pgoutput |
| `events` | converts PostgreSQL's texts to Debezium's events |
| `pieces` | reads a table in short transactions |
| `rowfile` | the temporary file in which a table is compared with its topic |
| `steps` | writes events and the state in Kafka transactions |
| `reads` | reads a table beside the stream, and writes the differences |
| `decoder` | turns the stream into events, and notices migrations in it |
| `session` | one attempt of a capture: the turns of the stream and of the reads |
| `capture` | the checks, the attempts and the reset of a capture |
"""
