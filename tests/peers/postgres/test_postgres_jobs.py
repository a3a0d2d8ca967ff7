"""Tests of listing, status reporting and deletion for captures and sinks."""

import subprocess

import pytest
from psycopg.conninfo import make_conninfo

import strandline as sl
from support.brokers import Broker, strandline_binary
from support.captures import Case
from support.jobs import listed
from support.postgres import Database


def slots(db: Database) -> list[tuple[str]]:
    return db("SELECT slot_name FROM pg_replication_slots WHERE database = current_database()")


def test_jobs_are_listed_and_deleted_on_apache_kafka(db: Database, kafka: Broker) -> None:
    db.table("t", "id int PRIMARY KEY")
    db("CREATE TABLE copy (LIKE t INCLUDING ALL)")
    names = [db.name, f"{db.name}_sink", f"{db.name}_view"]
    with sl.connect(kafka.bootstrap) as client:
        sink = client.sink(names[1], f"{db.name}.public.t", db.url, table="copy", key="id", value_format="debezium")
        with (
            sink.start() as sinking,
            client.view(names[2], f"SELECT count(*) AS n FROM {db.name}.t").start() as counting,
            client.capture(db.name, db.url, tables=["t"]).start(),
        ):
            db("INSERT INTO t VALUES (1), (2)")
            sinking.catch_up(timeout=60)
            counting.catch_up(timeout=60)
            assert db("SELECT count(*) FROM copy") == counting.to_polars().rows() == [(2,)]
            jobs = listed(client)
            assert [jobs[name]["state"] for name in names] == ["running"] * 3
            assert [jobs[name]["lag"] for name in names[1:]] == [0, 0]
        with pytest.raises(sl.JobError, match="url="):
            client.delete_job(names[1])
        with pytest.raises(sl.JobError, match="uses database"):
            client.delete_job(names[1], url=db.server.database().url)
        client.delete_job(names[1], url=db.url)
        client.delete_job(names[2], outputs=True)
        command = [strandline_binary(), "jobs", "delete", db.name, "-b", kafka.bootstrap]
        assert b"--url" in subprocess.run(command, capture_output=True, check=False).stderr
        subprocess.run([*command, "--url", db.url], check=True)
        assert listed(client).keys().isdisjoint(names)
        assert {group.group_id for group in client.admin().list_groups()}.isdisjoint(names)
    assert slots(db) == db("SELECT name FROM strandline_state") == []
    assert db("SELECT count(*) FROM copy") == [(2,)]


def test_deleting_a_job_in_a_fork_does_not_affect_the_original(db: Database) -> None:
    db.table("t", "id int PRIMARY KEY")
    db("CREATE TABLE copy (id int)")
    with sl.Cluster() as cluster:
        capture = cluster.capture(db.name, db.url, tables=["t"])
        sink = cluster.sink("out", f"{db.name}.public.t", db.url, table="copy", value_format="debezium")

        def deliver(row: int) -> None:
            db(f"INSERT INTO t VALUES ({row})")
            capture.run(until="latest")
            sink.run(until="latest")

        deliver(1)
        with cluster.fork() as fork:
            deliver(2)
            for name in (db.name, "out"):
                fork.delete_job(name, url=db.url)
        deliver(3)
        assert db("SELECT id FROM copy ORDER BY id") == [(1,), (2,), (3,)]
        capture.delete()


def test_sql_warns_of_stale_tables_when_capture_cannot_connect(small: Case, caplog: pytest.LogCaptureFixture) -> None:
    wrong_url = make_conninfo(small.db.url, password="hunter2")
    with pytest.raises(sl.JobError, match="authentication failed"):
        small.cluster.capture(small.name, wrong_url, tables=["t"]).run()
    small.cluster.sql(f"FROM {small.name}.t")
    assert f"may be stale: capture {small.name!r} has failed" in caplog.text
    assert not small.cluster.find("hunter2", topics=f"{small.name}-state")


@pytest.mark.parametrize("obstacle", ["permission", "topic", "view"])
def test_sink_warns_once_when_it_cannot_publish_its_status(
    db: Database, obstacle: str, caplog: pytest.LogCaptureFixture
) -> None:
    db("CREATE TABLE copy (id int)")
    with sl.Cluster() as cluster:
        cluster.producer().send("events", {"id": 1}).result()
        if obstacle == "permission":
            cluster.brokers[0].fail_requests("CreateTopics", error="TOPIC_AUTHORIZATION_FAILED", times=100)
        elif obstacle == "topic":
            cluster.create_topic("out-state")
        else:
            cluster.view("out", "SELECT count(*) AS n FROM events").run(until="latest")
        sink = cluster.sink("out", "events", db.url, table="copy")
        assert sink.run(until="latest").written == 1
        assert caplog.text.count("cannot publish its status") == 1
        assert [job["kind"] for job in cluster.jobs()] == (["view"] if obstacle == "view" else [])
