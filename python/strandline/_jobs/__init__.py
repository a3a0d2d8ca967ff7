"""What all jobs share. A job is a pipeline, a view, an export, a sink, a capture or a mirror.

A module uses only those above it.

| module | what it does |
|---|---|
| `identity` | the kind and the name of a job, and the class of its errors |
| `status` | the counts of a job |
| `topics` | asks whether a topic exists, for its configs and its ends, and waits for a new one |
| `origins` | decides whether a topic is the one that a saved position belongs to, also after a move |
| `display` | shows rows in a message or a notebook |
| `pace` | decides how long a job rests after a step |
| `arrivals` | wakes a job when a record arrives |
| `runner` | one run of a job: its attempts, its retries, and whether it still owns the state |
| `log` | the state in the topic `NAME-state`, which is committed with the records of a step |
| `run` | a job in a thread |
| `job` | the description that the user holds: `run`, `start` and `status` |
| `service` | `strandline run` |

A new kind of job is a subclass of `BaseJob` and one of `BaseRunner`, and gets a row in `tests/support/jobs.py`.
"""
