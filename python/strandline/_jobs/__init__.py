"""What all jobs share. A job is a pipeline, a view, an export, a sink, a capture or a mirror.

A module uses only those above it.

| module | what it does |
|---|---|
| `identity` | the kind and the name of a job, and the class of its errors |
| `status` | the counts of a job |
| `description` | what a job publishes about its definition, without credentials |
| `health` | successes, errors and backoff |
| `watchdog` | detects a job that is blocked or stalled |
| `registry` | reads, publishes and deletes job status in a cluster |
| `group` | the consumer group that shows a job's lag |
| `topics` | asks whether a topic exists and where it ends, and waits for a new one |
| `topic_configs` | creates topics with required and optional configs, and reads configs for safety checks |
| `origins` | decides whether a topic is the one that a saved position belongs to, also after a move |
| `cursor` | a position in an input; detects recreated topics, failovers, and lost offsets or tombstones |
| `display` | shows rows in a message or a notebook |
| `pace` | decides how long a job rests after a step |
| `arrivals` | wakes a job when a record arrives |
| `publisher` | status updates and heartbeats |
| `catch_up` | waits for a job to reach the ends of its inputs |
| `runner` | one run of a job: its attempts, its retries, and whether it still owns the state |
| `log` | the state in the topic `NAME-state`, which is committed with the records of a step |
| `run` | a job in a thread |
| `job` | the description that the user holds: `run`, `start`, `status` and `delete` |
| `supervisor` | restarts a failed job, and takes back one that no other process runs |
| `monitoring` | `/metrics` and `/healthz` |
| `service` | `strandline run` |

A new kind of job is a subclass of `BaseJob` and one of `BaseRunner`, and gets a row in `tests/support/jobs.py`.
"""
