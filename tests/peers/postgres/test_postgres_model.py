"""Kill each component during random writes and migrations, then check that source, topics and copy agree."""

import random
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

import psycopg
import pytest

import strandline as sl
from strandline._jobs import service
from support import soak
from support.brokers import Broker
from support.captures import Replay
from support.postgres import Database
from support.waiting import until

ROWS = 3000


def change(db: Database, seed: int, done: threading.Event) -> None:
    """Run random transactions concurrently with other threads. Each transaction also inserts a row into `log`."""
    rng = random.Random(seed)
    while not done.is_set():
        with suppress(psycopg.Error), db.connect(autocommit=True) as connection:
            while not done.wait(0.05):
                with connection.transaction(force_rollback=rng.random() < 0.2):
                    connection.execute("INSERT INTO log DEFAULT VALUES")
                    for key in rng.sample(range(50), 3):
                        statements = [
                            f"INSERT INTO t VALUES ({key}, 0) ON CONFLICT DO NOTHING",
                            f"UPDATE t SET v = v + 1 WHERE id IN ({key}, {rng.randrange(ROWS)})",
                            f"UPDATE t SET id = nextval('ids') WHERE id = {key}",
                            f"DELETE FROM t WHERE id = {key}",
                        ]
                        connection.execute(rng.choice(statements))


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(soak.TIMES))
def test_source_topics_and_copy_agree_after_kills(db: Database, tmp_path: Path, seed: int) -> None:
    db.table("t", "id bigint PRIMARY KEY, v int")
    db.table("log", "id bigserial PRIMARY KEY")
    db(f"CREATE SEQUENCE ids START {ROWS}; INSERT INTO t SELECT generate_series(0, {ROWS - 1}), 0")
    db("CREATE TABLE t_copy (LIKE t INCLUDING ALL); CREATE TABLE log_copy (id bigint)")
    with sl.Cluster(isolation="process") as cluster, ExitStack() as stack:
        start = f"import strandline as sl\nclient, url = sl.connect({cluster.bootstrap_servers!r}), {db.url!r}\n"
        jobs = {
            "capture": f"job = client.capture({db.name!r}, url, tables=['t', 'log'])",
            "sinks": f"jobs = [client.sink(it, '{db.name}.public.' + it, url, table=it + '_copy', key=key, "
            "value_format='debezium') for it, key in [('t', 'id'), ('log', None)]]",
        }
        processes: dict[str, subprocess.Popen[bytes]] = {}

        def spawn(part: str) -> None:
            (tmp_path / f"{part}.py").write_text(start + jobs[part])
            command = [sys.executable, "-m", "strandline", "run", tmp_path / f"{part}.py"]
            processes[part] = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
            stack.callback(processes[part].kill)

        def kill(part: str) -> None:
            if part == "server":
                db.server.crash()
            elif part == "broker":
                cluster.brokers[0].kill()
                cluster.brokers[0].start()
            else:
                processes[part].kill()
                processes[part].wait()
                spawn(part)

        def advances() -> None:
            [(last,)] = db("SELECT last_value FROM log_id_seq")
            has_ended = lambda: [part for part, process in processes.items() if process.poll() is not None]  # noqa: E731
            until("a new row is in the copy", lambda: has_ended() or db(f"SELECT 1 FROM log_copy WHERE id > {last}"))
            assert not has_ended()

        done = threading.Event()
        writers = [threading.Thread(target=change, args=(db, 3 * seed + index, done)) for index in range(3)]
        stack.callback(done.set)
        for writer in writers:
            writer.start()
        spawn("capture")
        first = f"{db.name}.public.t"
        until(
            "the first read has begun", lambda: first in cluster.topics() and cluster.topic(first).latest_offsets()[0]
        )
        kill("capture")
        spawn("sinks")
        for part in random.Random(seed).sample(["capture", "sinks", "server", "broker"], 4):
            advances()
            # Rewrite the table, so that the kill may land in the middle of a table read.
            db("ALTER TABLE t ALTER v TYPE int USING v + (id % 10 = 0)::int")
            kill(part)
        advances()
        done.set()
        for writer in writers:
            writer.join()
        for process in processes.values():
            process.terminate()
            assert process.wait(60) == 0
        (tmp_path / "all.py").write_text(f"{start}{jobs['sinks']}\n{jobs['capture']}")
        assert service.main([str(tmp_path / "all.py"), "--until", "latest"]) == 0
        for table in ("t", "log"):
            source = db(f"SELECT id, to_json(t) FROM {table} t ORDER BY id")
            replay = Replay(cluster.topic(f"{db.name}.public.{table}"))
            replay.advance()
            assert {row["id"]: row for row in replay.rows.values()} == dict(source)
            assert db(f"SELECT id, to_json(t) FROM {table}_copy t ORDER BY id") == source


def test_both_jobs_work_against_apache_kafka(db: Database, kafka: Broker) -> None:
    db.table("t", "id int PRIMARY KEY, v int")
    db("CREATE TABLE copy (LIKE t INCLUDING ALL)")
    with sl.connect(kafka.bootstrap) as client:
        capture = client.capture(db.name, db.url, tables=["t"])
        sink = client.sink("out", f"{db.name}.public.t", db.url, table="copy", key="id", value_format="debezium")
        for statements in [
            "INSERT INTO t SELECT generate_series(1, 100), 0",
            "UPDATE t SET v = 1; DELETE FROM t WHERE id > 50",
            "INSERT INTO t VALUES (200); TRUNCATE t; INSERT INTO t VALUES (7, 7)",
        ]:
            db(statements)
            capture.run(until="latest")
            sink.run(until="latest")
            assert db("SELECT * FROM copy ORDER BY id") == db("SELECT * FROM t ORDER BY id")
        capture.reset()
