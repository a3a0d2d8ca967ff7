"""Programs with their own timers, locks, threads and child processes.

The tests marked `long` exercise timers that take several seconds.
"""

import asyncio
import fcntl
import os
import sqlite3
import subprocess
import sys
import threading
import time
import uuid
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import pytest
from aiokafka import AIOKafkaConsumer
from confluent_kafka import Consumer, Producer

import shop
import strandline as sl
from strandline.explore import ExplorationError, Run, explore, replay

OPTIONS = {"seed": shop.three_orders, "outcome": shop.saved, "repeats": 1, "timeout": 60}


def at(kind: str, comment: str) -> str:
    """Return a schedule that injects a fault on the first execution of the line ending in `comment`."""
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


def on_uvloop(run: Run, save) -> None:
    import uvloop

    async def main() -> None:
        await (await asyncio.create_subprocess_exec("true")).wait()
        await auto_commits(run, save)

    asyncio.set_event_loop_policy(uvloop.EventLoopPolicy())
    uvloop.run(main())


@pytest.mark.parametrize(
    ("program", "save", "line", "verdict"),
    [
        (on_uvloop, in_thread, "dispatches", "lost"),
        (auto_commits, in_thread, "saves", "lost"),
        (auto_commits, at_once, "saves", "clean"),
    ],
)
def test_async_stall_loses_work_only_if_the_task_can_be_suspended(program, save, line: str, verdict: str) -> None:
    [result] = explore(partial(program, save=save), schedule=at("stall", line), **OPTIONS).results
    assert (result.verdict, result.lost) == (verdict, ["order 0"] if verdict == "lost" else [])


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
def test_lock_held_by_zombie_is_not_reported_as_stuck(for_life: bool) -> None:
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


def test_error_from_outcome_callback_includes_the_fault_story() -> None:
    options = {**OPTIONS, "outcome": lambda run: [(run.folder / "order 0").read_text()]}
    with pytest.raises(ExplorationError, match=r'(?s)"kill-after:Offset.*FileNotFoundError.*starts again at offset 1'):
        explore(commits_first, schedule="kill-after:OffsetCommit:orders[0]@1", **options)


def starts_a_daemon(run: Run, pids: Path) -> None:
    subprocess.run(["sh", "-c", f"tail -f /dev/null & echo $! >> {pids}"], start_new_session=True, check=True)
    commits_first(run)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets a process adopt orphans")
def test_daemonized_child_process_is_killed_with_the_program(tmp_path: Path) -> None:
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
        cluster.create_topic("invoices", num_partitions=3, retention_ms=-1)
        assert not replay(cluster, old, partial(spreads, shift=1, last=5), ignore=["pid"])
        [row] = replay(cluster, old, partial(spreads, shift=1, last=7), ignore=["pid"]).to_pyarrow().to_pylist()
    assert (row["partition"], row["offset"], row["name"]) == (0, 1, "value")


def subscribed(run: Run, config: dict[str, object] | None = None) -> Consumer:
    consumer = Consumer({**run.config, "group.id": "billing", **(config or {})})
    consumer.subscribe(["orders"])
    return consumer


def short_job(run: Run, interval: int) -> None:
    consumer = subscribed(run, {"auto.commit.interval.ms": interval})
    for _ in range(3):
        message = consumer.poll(30)
        shop.save(run, message.value())  # is short
        if message.offset() == 2:
            break
    consumer.close()


def short_job_of_our_client(run: Run, interval: int) -> None:
    config = {**run.consumer_config("strandline"), "auto_commit_interval_ms": interval}
    with sl.Consumer(config.pop("bootstrap_servers"), "orders", group_id="billing", **config) as consumer:
        orders = [next(consumer).value for _ in range(3)]
        # This client commits only while it polls.
        assert not consumer.poll(timeout=0.5)
        for order in orders:
            shop.save(run, order)  # is short too


@pytest.mark.parametrize(("job", "line"), [(short_job, "is short"), (short_job_of_our_client, "is short too")])
def test_long_auto_commit_interval_does_not_hide_a_loss(job, line: str) -> None:
    report = explore(partial(job, interval=600_000), schedule=at("stall", line), **OPTIONS)
    assert "order 0" in report.results[0].lost, report


def batches(run: Run) -> None:
    consumer = subscribed(run)
    while not run.stopping:
        messages = consumer.consume(10, 0.05)
        [shop.save(run, message.value()) for message in messages]
    consumer.close()


def test_batch_line_is_a_crash_point_despite_running_on_idle_polls() -> None:
    [finding] = explore(batches, kinds=["stall"], **OPTIONS).findings
    assert (finding.result.verdict, finding.result.schedule[-2:]) == ("lost", "@1")


def with_refunds(cluster: sl.Cluster) -> None:
    shop.three_orders(cluster)
    with cluster.producer() as producer:
        producer.send("refunds", "order 9")


def reads_refunds_late(run: Run, pause: float) -> None:
    consumers, begin = [subscribed(run)], time.time() + pause
    while not run.stopping:
        if len(consumers) == 1 and time.time() > begin:
            consumers.append(Consumer({**run.config, "group.id": "refunds"}))
            consumers[1].subscribe(["refunds"])
        for consumer in consumers:
            if message := consumer.poll(0.02):
                shop.save(run, message.value())
    for consumer in consumers:
        consumer.close()


@pytest.mark.long
def test_done_callback_makes_explorer_wait_for_late_input() -> None:
    options = {**OPTIONS, "seed": with_refunds, "schedule": "kill-after:OffsetCommit:refunds[0]@1"}
    report = explore(partial(reads_refunds_late, pause=1.5), done=lambda run: len(shop.saved(run)) == 4, **options)
    assert (report.results[0].verdict, report.warnings) == ("clean", [])


def test_inconclusive_pass_warns(kafka_explore) -> None:
    options = {"seed": with_refunds, "outcome": lambda run: set(shop.saved(run)), "expect": "at_most_once"}
    with pytest.warns(UserWarning, match="may have missed a bug") as caught:
        kafka_explore(partial(reads_refunds_late, pause=1000), kinds=["lose"], max_runs=1, **options)
    for reason in ("has not read the records in refunds", "returns a set"):
        assert any(reason in str(warning.message) for warning in caught)


def is_slow_at_the_end(run: Run, last: bytes) -> None:
    consumer, producer = subscribed(run), Producer(run.producer_config("librdkafka"))
    producer.list_topics("invoices")
    while True:
        if message := consumer.poll(0.05):
            time.sleep(2 * (message.offset() == 2))
            producer.produce("invoices", last if message.offset() == 2 else message.value())
            producer.flush()


@pytest.mark.long
def test_a_replay_waits_for_the_work_after_the_last_commit() -> None:
    with sl.Cluster() as cluster:
        shop.three_orders(cluster)
        assert len(replay(cluster, *(partial(is_slow_at_the_end, last=last) for last in (b"a", b"b")))) == 1


def skips_duplicates(run: Run, has_new_group: bool) -> None:
    consumer = subscribed(run, {"group.id": str(has_new_group and uuid.uuid4()), "enable.auto.commit": False})
    while not run.stopping:
        if (message := consumer.poll(0.05)) and (has_new_group or message.value().decode() not in shop.saved(run)):
            shop.save(run, message.value())
            consumer.commit(message, asynchronous=False)
    consumer.close()


@pytest.mark.long
@pytest.mark.parametrize("has_new_group", [True, False])
def test_lagging_committed_offsets_are_not_reported_as_stuck(has_new_group: bool) -> None:
    options = {**OPTIONS, "timeout": 4, "schedule": "hold:OffsetCommit:orders[0]@3"}
    [result] = explore(partial(skips_duplicates, has_new_group=has_new_group), **options).results
    assert result.verdict == "clean", result


def breaks_the_tracer(run: Run) -> None:
    if shop.saved(run):
        sys.modules["strandline.explore._tracer"].MAX_HITS_WITH_RECORD = None
    skips_duplicates(run, True)


def test_internal_explorer_error_is_not_reported_as_a_finding() -> None:
    with pytest.raises(ExplorationError, match=r"(?s)internal error in the explorer.*TypeError"):
        explore(breaks_the_tracer, schedule="hold:OffsetCommit:orders[0]@1", **OPTIONS)


def ignores_the_flush(run: Run) -> None:
    consumer = subscribed(run, {"enable.auto.commit": False})
    producer = Producer(run.producer_config("librdkafka"))
    while not run.stopping:
        if message := consumer.poll(0.05):
            producer.produce("invoices", message.value())
            producer.flush(600)
            consumer.commit(message, asynchronous=False)
    consumer.close()


def test_commit_after_timed_out_flush_is_reported_as_a_loss() -> None:
    report = explore(ignores_the_flush, **{**OPTIONS, "outcome": None, "schedule": "hold:Produce#1"})
    assert [finding.result.verdict for finding in report.findings] == ["lost"], report


def writes_states(run: Run, states: list[str]) -> None:
    with sl.connect(run.bootstrap_servers) as client, client.producer() as producer:
        list(client.consumer("orders", group_id="billing", auto_offset_reset="earliest", stop_at_end=True))
        for state in states:
            producer.send("states", state, key="k", partition=0).result()


def test_replay_detects_reordering_despite_old_record_elsewhere() -> None:
    versions = (partial(writes_states, states=states) for states in (["open", "paid"], ["paid", "open"]))
    with sl.Cluster() as cluster, cluster.producer() as producer:
        shop.three_orders(cluster)
        cluster.create_topic("states", num_partitions=2)
        producer.send("states", "old", key="k", partition=1).result()
        assert len(replay(cluster, *versions)) == 2


def hangs_or_loses(run: Run) -> None:
    consumer = subscribed(run, {"enable.auto.commit": False})
    lock = run.folder / "lock"
    if lock.exists():
        threading.Event().wait()
    while not run.stopping:
        if message := consumer.poll(0.05):
            lock.touch()
            lock.unlink()
            consumer.commit(message, asynchronous=False)
            shop.save(run, message.value())
    consumer.close()


@pytest.mark.long
def test_loss_is_reported_without_waiting_for_stuck_runs() -> None:
    # An exploration that waited for this timeout would outlast the timeout of the test.
    report = explore(hangs_or_loses, **{**OPTIONS, "kinds": ["kill"], "workers": 4, "timeout": 3600})
    assert [finding.result.verdict for finding in report.findings] == ["lost"], report


def saves_outside(run: Run, directory: Path) -> None:
    commits_first(Run(run.bootstrap_servers, directory))


@pytest.mark.parametrize("resets", [False, True])
def test_leftover_work_warns_and_callbacks_run_on_the_test_thread(tmp_path: Path, resets: bool) -> None:
    # A SQLite connection raises if it is used from another thread.
    with closing(sqlite3.connect(":memory:")) as db:

        def outcome(_: Run) -> list[str]:
            return [db.execute("SELECT ?", [path.name]).fetchone()[0] for path in tmp_path.iterdir()]

        def reset(_: Run) -> None:
            for name in outcome(_):
                (tmp_path / name).unlink()

        options = {**OPTIONS, "outcome": outcome, "reset": reset if resets else None}
        report = explore(
            partial(saves_outside, directory=tmp_path), schedule="kill-after:OffsetCommit:orders[0]@1", **options
        )
    assert len(report.findings) == resets
    assert any("before the program has started" in text for text in report.warnings) != resets


def flushes_late(run: Run) -> None:
    consumer, buffer, due = subscribed(run, {"auto.commit.interval.ms": 3000}), [], None
    while True:
        if message := consumer.poll(0.05):
            buffer.append(message.value())
            due = due or time.monotonic() + 1.5
        while buffer and time.monotonic() > due:
            shop.save(run, buffer.pop())  # is late


@pytest.mark.long
def test_shortened_timers_do_not_cut_off_buffered_work() -> None:
    report = explore(flushes_late, schedule=at("kill", "is late"), **OPTIONS)
    assert len(report.results[0].lost) == 3, report


def by_customer(run: Run, order: list[int]) -> None:
    with sl.connect(run.bootstrap_servers) as client, client.producer() as producer:
        messages = sorted(
            client.consumer("orders", auto_offset_reset="earliest", stop_at_end=True), key=lambda m: m.value
        )
        for index in order:
            producer.send("invoices", messages[index].value, key="ada")


@pytest.mark.parametrize(
    ("key", "partitions", "differences"), [(None, (0, 1), 0), (None, (0, 0), 2), ("ada", (0, 0, 1), 2)]
)
def test_replay_compares_order_only_where_the_input_defines_it(
    key: str | None, partitions: tuple[int, ...], differences: int
) -> None:
    with sl.Cluster() as cluster, cluster.producer() as producer:
        cluster.create_topic("orders", num_partitions=2)
        for number, partition in enumerate(partitions):
            producer.send("orders", str(number), key=key if number < 2 else "bob", partition=partition).result()
        assert len(replay(cluster, *(partial(by_customer, order=order) for order in ([0, 1], [1, 0])))) == differences


def saves_under_a_lock(run: Run) -> None:
    consumer, lock = subscribed(run, {"enable.auto.commit": False}), threading.Lock()
    while not run.stopping:
        if message := consumer.poll(0.05):
            with lock:  # is entered and left
                shop.save(run, message.value())
            consumer.commit(message, asynchronous=False)
    consumer.close()


def test_injected_exception_never_skips_a_with_block_exit() -> None:
    entered = at("raise", "is entered and left")
    assert explore(saves_under_a_lock, schedule=entered, **OPTIONS).results[0].verdict == "clean"
    with pytest.raises(ExplorationError, match="does not reach"):
        explore(saves_under_a_lock, schedule=entered.replace("#1", "#2"), **OPTIONS)


def swallows(run: Run, error: type[Exception]) -> None:
    config = {**run.consumer_config("strandline"), "enable_auto_commit": False, "stop_at_end": True}
    with sl.Consumer(config.pop("bootstrap_servers"), "orders", group_id="billing", **config) as consumer:
        for message in consumer:
            with suppress(error):
                shop.save(run, message.value)  # may fail
            consumer.commit(message)


@pytest.mark.parametrize(("error", "verdict"), [(sqlite3.Error, "lost"), (sqlite3.IntegrityError, "clean")])
def test_a_swallowed_database_error_is_a_loss_unless_it_means_a_duplicate(error: type[Exception], verdict: str) -> None:
    [result] = explore(partial(swallows, error=error), schedule=at("raise", "may fail"), **OPTIONS).results
    assert result.verdict == verdict, result


def streams(run: Run) -> None:
    with sl.connect(run.bootstrap_servers) as client, client.topic("orders").stream("earliest") as stream:
        for order in next(stream)["value"].to_pylist():
            shop.save(run, order)  # has a batch


def test_the_batch_of_a_stream_counts_as_a_record() -> None:
    [result] = explore(streams, schedule=at("kill", "has a batch").replace("#", "@"), **OPTIONS).results
    assert result.story[0] == "poll returns a batch of 3 rows", result
