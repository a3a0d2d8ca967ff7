"""Programs with their own timers, locks, threads and child processes. All take seconds or depend on timers."""

import asyncio
import fcntl
import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from aiokafka import AIOKafkaConsumer
from confluent_kafka import Consumer

import shop
import strandline as sl
from strandline.explore import ExplorationError, Run, explore, replay

pytestmark = pytest.mark.long
OPTIONS = {"seed": shop.three_orders, "outcome": shop.saved, "repeats": 1, "timeout": 60}


def at(kind: str, comment: str) -> str:
    """Return the schedule with a fault at the first pass of the line that has this comment."""
    lines = Path(__file__).read_text().splitlines()
    [number] = [number for number, line in enumerate(lines, 1) if line.endswith(f"# {comment}")]
    return f"{kind}:{Path(__file__).name}:{number}#1"


async def in_thread(path: Path) -> None:
    await asyncio.to_thread(path.touch)  # dispatches


async def at_once(path: Path) -> None:
    path.touch()


async def auto_commits(run: Run, save) -> None:
    async with AIOKafkaConsumer("orders", group_id="billing", **run.consumer_config("aiokafka")) as consumer:
        async for message in consumer:
            await save(run.folder / message.value.decode())  # saves


@pytest.mark.parametrize(
    ("save", "line", "verdict"),
    [(in_thread, "dispatches", "lost"), (in_thread, "saves", "lost"), (at_once, "saves", "clean")],
)
def test_a_task_stalls_before_its_work_if_it_can_be_suspended(save: object, line: str, verdict: str) -> None:
    [result] = explore(partial(auto_commits, save=save), schedule=at("stall", line), **OPTIONS).results
    assert (result.verdict, result.lost) == (verdict, ["order 0"] if verdict == "lost" else [])


def has_its_own_interval(run: Run) -> None:
    consumer = Consumer({**run.config, "group.id": "billing", "auto.commit.interval.ms": 2000})
    # In runs without faults the timer is then due soon after the records, so that no pause shows its interval.
    if not (run.folder.parent.parent / "is fast").exists():
        consumer.poll(1.5)
    consumer.subscribe(["orders"])
    while not run.stopping:
        if message := consumer.poll(0.05):
            shop.save(run, message.value())  # waits for the timer
    consumer.close()


def test_a_stall_lasts_a_whole_interval_of_the_commit_timer() -> None:
    runs = []

    def reset(run: Run) -> None:
        runs.append(run)
        if len(runs) > 3:
            (run.folder.parent.parent / "is fast").touch()

    report = explore(
        has_its_own_interval, schedule=at("stall", "waits for the timer"), reset=reset, workers=3, **OPTIONS
    )
    assert report.results[0].lost == ["order 0"]


def locks(run: Run, for_life: bool) -> None:
    with (run.folder / "lock").open("w") as lock, closing(sqlite3.connect(run.folder / "shop.db", timeout=0.1)) as db:
        if for_life:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        db.execute("CREATE TABLE IF NOT EXISTS bills (name PRIMARY KEY)")
        consumer = Consumer({**run.config, "group.id": "billing", "enable.auto.offset.store": False})
        consumer.subscribe(["orders"])
        while not run.stopping:
            if message := consumer.poll(0.05):
                db.execute("INSERT OR IGNORE INTO bills VALUES (?)", [message.value().decode()])
                db.commit()  # holds the lock
                consumer.store_offsets(message)
        consumer.close()


@pytest.mark.parametrize("for_life", [False, True])
def test_a_lock_of_the_zombie_does_not_make_a_program_stuck(for_life: bool) -> None:
    options = {**OPTIONS, "outcome": shop.bills, "expect": "exactly_once", "schedule": at("zombie", "holds the lock")}
    [result] = explore(partial(locks, for_life=for_life), **options).results
    assert result.verdict == "clean", result
    assert any(step.startswith("the second instance fails") for step in result.story)


def commits_first(run: Run) -> None:
    config = {**run.consumer_config("strandline"), "enable_auto_commit": False, "stop_at_end": True}
    with sl.Consumer(config.pop("bootstrap_servers"), "orders", group_id="billing", **config) as consumer:
        for message in consumer:
            consumer.commit(message)
            shop.save(run, message.value)


def test_an_outcome_that_raises_after_a_fault_has_the_story() -> None:
    options = {**OPTIONS, "outcome": lambda run: [(run.folder / "order 0").read_text()]}
    with pytest.raises(ExplorationError, match=r'(?s)"kill-after:Offset.*FileNotFoundError.*starts again at offset 1'):
        explore(commits_first, schedule="kill-after:OffsetCommit:orders[0]@1", **options)


def starts_a_daemon(run: Run, pids: Path) -> None:
    subprocess.run(["sh", "-c", f"tail -f /dev/null & echo $! >> {pids}"], start_new_session=True, check=True)
    commits_first(run)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets a process adopt orphans")
def test_a_process_in_its_own_session_ends_with_the_program(tmp_path: Path) -> None:
    program = partial(starts_a_daemon, pids=tmp_path / "pids")
    explore(program, schedule="hold:OffsetCommit:orders[0]@1", **OPTIONS)
    pids = (tmp_path / "pids").read_text().split()
    assert len(pids) == 5
    assert [pid for pid in pids if os.path.exists(f"/proc/{pid}")] == []


def spreads(run: Run, shift: int, last: int) -> None:
    with sl.Producer(run.bootstrap_servers) as producer:
        for number in range(6):
            value = {"id": last if number == 5 else number, "pid": os.getpid()}
            producer.send("invoices", value, partition=(number + shift) % 3, headers=[("from", b"billing")])


def test_a_replay_matches_records_without_a_key_in_any_order() -> None:
    old = partial(spreads, shift=0, last=5)
    with sl.Cluster() as cluster:
        cluster.create_topic("invoices", partitions=3, retention_ms=-1)
        assert not replay(cluster, old, partial(spreads, shift=1, last=5), ignore=["pid"])
        [row] = replay(cluster, old, partial(spreads, shift=1, last=7), ignore=["pid"]).to_pyarrow().to_pylist()
    assert (row["partition"], row["offset"], row["name"]) == (0, 1, "value")
