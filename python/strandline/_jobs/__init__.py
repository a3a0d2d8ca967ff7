"""The runtime shared by all jobs: pipelines, views, exports, sinks, captures and mirrors.

Each module depends only on the modules listed above it.

| module | what it does |
|---|---|
| `identity` | a job's kind, name and error class |
| `status` | a job's counters |
| `description` | what a job publishes about its definition, without credentials |
| `health` | successes, errors and backoff |
| `watchdog` | detects a job that is blocked or stalled |
| `registry` | reads, publishes and deletes job status in a cluster |
| `group` | the consumer group that shows a job's lag |
| `topics` | looks up topic existence and end offsets, and waits for new topics |
| `topic_configs` | creates topics with required and optional configs, and reads configs for safety checks |
| `origins` | checks that a saved position belongs to a topic, even after a migration |
| `epochs` | detects a log that has lost records, even if their offsets were reused |
| `cursor` | a position in an input; detects recreated topics, failovers, and lost offsets or tombstones |
| `key_order` | finds records that a newer record of another partition has replaced |
| `display` | formats rows for error messages and notebooks |
| `pace` | decides how long a job pauses between micro-batches |
| `arrivals` | wakes a job when a record arrives |
| `publisher` | status updates and heartbeats |
| `catch_up` | waits for a job to reach the end offsets of its inputs |
| `runner` | one run of a job: its attempts, its retries, and whether it still owns the state |
| `log` | state stored in the `NAME-state` topic, committed with each micro-batch's output |
| `run` | runs a job in a background thread |
| `job` | the user-facing job definition: `run`, `start`, `status` and `delete` |
| `supervisor` | restarts failed jobs, and reclaims jobs that no other process is running |
| `monitoring` | `/metrics` and `/healthz` |
| `service` | `strandline run` |

To add a kind of job, subclass `BaseJob` and `BaseRunner`, and add a row to `tests/support/jobs.py`.
"""
