"""A job loads only the libraries that it uses. `strandline._base.arrow` keeps pyarrow from loading pandas."""

import subprocess
import sys
from pathlib import Path

# The jobs run in one process, starting with those that need the fewest libraries. Each output line lists the libraries
# that its job newly imported.
PROGRAM = """
import sys, traceback
import strandline as sl

LIBRARIES = {"pyarrow", "pyarrow.parquet", "pyarrow.dataset", "duckdb", "pandas", "polars", "psycopg", "deltalake"}

def show_pandas(event, arguments):
    if event == "import" and arguments[0] == "pandas":
        traceback.print_stack()

def run(job):
    for first in (0, 20):
        with cluster.producer(linger_ms=0) as producer:
            for n in range(first, first + 20):
                row = {"n": n, "ts": 1_700_000_000_000 + 1_000 * (n % 30), "user": f"u{n % 5}"}
                producer.send("events", row, key=row["user"])
        job.run(until="latest")
    print(job._kind if job._kind == "mirror" else job.name, *sorted(LIBRARIES & sys.modules.keys()))
    LIBRARIES.difference_update(sys.modules)

def pipeline(name, query, inputs={}, **options):
    inputs = {"events": sl.rows("events", time="ts"), **inputs}
    return cluster.pipeline(name, query, inputs=inputs, output=name, **options)

sys.addaudithook(show_pandas)
with sl.Cluster() as cluster, sl.Cluster() as other:
    cluster.create_topic("events")
    schema = {"user": "string", "n": "int64"}
    run(other.mirror(cluster.bootstrap_servers))
    run(pipeline("function", lambda events: events.select(["n"])))
    run(cluster.export("export", "events", sys.argv[1], schema=schema))
    run(pipeline("filter", "SELECT n / 2 AS half FROM events WHERE n > 3"))
    sums = "SELECT window_start, user, sum(n) AS n FROM events GROUP BY ALL"
    run(pipeline("window", sums, window="5s", lateness="0s", key="user"))
    users = {"users": sl.table("events", key="user")}
    run(pipeline("join", "SELECT events.n, users.n AS last FROM events JOIN users USING (user)", users))
    added = "SELECT user, sum(n) AS n FROM (FROM totals UNION ALL SELECT user, n FROM events) GROUP BY ALL"
    run(pipeline("totals", added, {"totals": sl.state(key="user", schema=schema)}))
    run(cluster.view("view", "SELECT user, sum(n) AS n FROM latest.events GROUP BY ALL", key="user", by="user"))
"""


def test_a_job_loads_only_the_libraries_that_it_uses(tmp_path: Path) -> None:
    ended = subprocess.run([sys.executable, "-c", PROGRAM, tmp_path], capture_output=True, text=True, check=False)
    assert ended.stdout.splitlines() == [
        "mirror",
        "function pyarrow",
        "export pyarrow.parquet",
        "filter duckdb",
        "window",
        "join",
        "totals",
        "view",
    ], ended.stderr


def test_importing_a_job_type_does_not_load_its_runtime() -> None:
    program = "import sys, strandline.pipeline, strandline.view; print(*sys.modules)"
    loaded = set(subprocess.check_output([sys.executable, "-c", program], text=True).split())
    assert not loaded & {"strandline._jobs.runner", "strandline._jobs.registry", "strandline._sql.query"}
