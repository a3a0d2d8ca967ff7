"""End-to-end tests of `explore` and `replay`: input validation, reports and cleanup."""

import os
import re
import subprocess
import sys
import threading
from functools import partial
from multiprocessing.connection import wait
from pathlib import Path

import pytest

import shop
import strandline as sl
from strandline.explore import ExplorationError, Run, explore, replay
from support import ROOT

PAGE = ROOT / "docs" / "testing/crash-testing.md"
# The long timeout keeps a run from being reported as stuck on a loaded machine.
PATIENT = {"seed": shop.three_orders, "timeout": 60}


def orders(run: Run, **configs: object) -> sl.Consumer:
    config = {**run.consumer_config("strandline"), "enable_auto_commit": False, "stop_at_end": True, **configs}
    return sl.Consumer(config.pop("bootstrap_servers"), "orders", group_id="billing", **config)


def copies(run: Run, change=lambda order: order) -> None:
    with orders(run) as consumer, sl.Producer(run.bootstrap_servers) as producer:
        for message in consumer:
            producer.send("invoices", change(message.value), key=message.key).result()
            consumer.commit(message)


def test_explicit_schedule_reproduces_the_same_failure() -> None:
    report = explore(copies, expect="exactly_once", schedule="hold:OffsetCommit:orders[0]@1", repeats=2, **PATIENT)
    assert str(report).splitlines()[:5] == [
        "the record b'order 0' with key b'0' in invoices is done more than once "
        '(schedule "hold:OffsetCommit:orders[0]@1"; failed in 2 of 2 repeats)',
        "  1. poll returns orders[0] offset 0",
        "  2. the program writes 1 record to invoices[0] at offset 0",
        "  3. the broker does not receive the request that commits offset 1",
        "  4. the program is killed, and starts again at offset 0",
    ]
    with pytest.raises(AssertionError, match="is done more than once"):
        report.check()


def test_correct_program_passes_and_report_lists_untried_faults() -> None:
    report = explore(copies, max_runs=8, **PATIENT)
    report.check()
    assert len({result.schedule.partition(":")[0] for result in report.results}) == 8
    assert {result.verdict for result in report.results} <= {"clean", "doubled"}
    assert re.search(r"not tried: \d+ of \d+ single faults, because max_runs is 8\nnot tried: pairs", str(report))
    assert report.not_tried[-1].startswith("scenarios outside the explorer's scope")


def gives_up(run: Run) -> None:
    """Skip the batch on the third attempt, like an application that counts its crashes."""
    with (run.folder / "starts").open("a") as starts:
        starts.write("x")
    with orders(run) as consumer, sl.Producer(run.bootstrap_servers) as producer:
        values = [message.value for message in consumer]
        if len((run.folder / "starts").read_text()) < 3:
            producer.send("invoices", b",".join(values)).result()
        consumer.commit()


def test_fault_pair_finds_a_loss_that_no_single_fault_finds() -> None:
    report = explore(gives_up, faults=2, kinds=["hold"], repeats=1, **PATIENT)
    [finding] = report.findings
    assert (finding.result.verdict, finding.result.schedule.count("hold:")) == ("lost", 2)
    assert any(" + " not in result.schedule for result in report.results)


def waits_for_a_stale_lock(run: Run) -> None:
    lock = run.folder / "lock"
    if lock.exists():
        threading.Event().wait()
    lock.touch()
    copies(run)


@pytest.mark.long
def test_a_stuck_program_is_reported_with_its_stack_and_nothing_is_lost() -> None:
    options = {"seed": shop.three_orders, "schedule": "hold:Produce#1", "timeout": 5, "repeats": 1}
    [finding] = explore(waits_for_a_stale_lock, **options).findings
    assert (finding.summary, finding.result.lost) == ("the program is stuck", [])
    assert "orders[0] is committed up to offset 0, and has 3 more to read" in str(finding)
    assert "in waits_for_a_stale_lock" in str(finding)
    allowed = explore(waits_for_a_stale_lock, allow_stuck=True, **options)
    assert (len(allowed.findings), len(allowed.doubts)) == (0, 1)


def loses_once_and_then_breaks(run: Run, mark: Path) -> None:
    broken = run.folder / "broken"
    assert not broken.exists()
    with orders(run) as consumer, sl.Producer(run.bootstrap_servers) as producer:
        for message in consumer:
            try:
                producer.send("invoices", message.value).result()
            except sl.errors.InvalidRecordError:
                if mark.exists():
                    broken.touch()
                    raise
                mark.touch()
            consumer.commit(message)


def test_loss_is_reported_even_if_the_repeat_fails_differently(tmp_path: Path) -> None:
    program = partial(loses_once_and_then_breaks, mark=tmp_path / "mark")
    [finding] = explore(program, kinds=["refuse"], max_runs=1, repeats=1, **PATIENT).findings
    assert (finding.result.verdict, finding.failed) == ("lost", 1)


def has_an_outbox(run: Run) -> None:
    outbox = run.folder / "outbox"
    try:
        with orders(run) as consumer, outbox.open("ab", buffering=0) as file:
            file.writelines(message.value + b"\n" for message in consumer)
            consumer.commit()
        shop.save(run, outbox.read_bytes())
    finally:
        # Linger until the explorer stops the program, which it does because all offsets are committed.
        while not run.stopping:
            threading.Event().wait(0.01)


def test_program_that_fails_while_being_stopped_is_restarted() -> None:
    schedule = f"raise:test_explore.py:{has_an_outbox.__code__.co_firstlineno + 6}#1"
    [result] = explore(has_an_outbox, outcome=shop.saved, schedule=schedule, repeats=1, **PATIENT).results
    assert result.verdict == "clean"
    assert "starts again" in result.story[-1]


def commits_nothing(run: Run) -> None:
    with sl.connect(run.bootstrap_servers).consumer("orders", auto_offset_reset="earliest") as consumer:
        for message in consumer:
            shop.save(run, message.value)


@pytest.mark.long
def test_program_that_never_commits_requires_done_callback() -> None:
    options = {"seed": shop.three_orders, "outcome": shop.saved, "kinds": ["kill"], "max_runs": 2}
    with pytest.raises(ExplorationError, match="pass done="):
        explore(commits_nothing, timeout=3, **options)
    resets: list[Run] = []
    report = explore(commits_nothing, done=lambda run: len(shop.saved(run)) == 3, reset=resets.append, **options)
    assert ([result.verdict for result in report.results], len(resets)) == (["clean", "clean"], 7)


@pytest.mark.parametrize(
    ("program", "options", "problem"),
    [
        (lambda: 1 / 0, {}, "(?s)exit code 1.*ZeroDivisionError"),
        (["strandline-has-no-such-command"], {}, "(?s)exit code 1.*No such file"),
        (["sleep", "600"], {"timeout": 1}, "it sent no request to this run's cluster"),
        (["true"], {}, "outcome of a run without faults is empty"),
        (["true"], {"outcome": lambda run: [run.folder]}, "two runs without faults have different outcomes"),
        (["true"], {"outcome": lambda run: [1]}, "has no crash point"),
        (["true"], {"outcome": lambda run: [1], "schedule": "hold:Produce#1"}, "does not reach the crash points"),
    ],
)
def test_program_that_cannot_be_evaluated_is_rejected(program: object, options: dict, problem: str) -> None:
    with pytest.raises(ExplorationError, match=problem):
        explore(program, **{"timeout": 60, **options})


@pytest.mark.parametrize(
    "options", [{"expect": "once"}, {"faults": 3}, {"kinds": "kill"}, {"workers": 0}, {"trace": ["no such folder"]}]
)
def test_explore_names_the_invalid_argument(options: dict) -> None:
    with pytest.raises(ValueError, match=f"{next(iter(options))} is"):
        explore(copies, **options)


def test_child_processes_exit_when_the_test_is_killed(tmp_path: Path) -> None:
    # The shell and its child keep the pipe open for as long as they live.
    os.mkfifo(tmp_path / "pipe")
    reader = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    command = ["sh", "-c", f"exec > {tmp_path}/pipe; tail -f /dev/null 3>&1 >/dev/null & echo started; wait"]
    code = f"from strandline.explore import explore; explore({command!r}, workers=1, timeout=200)"
    with subprocess.Popen([sys.executable, "-c", code], env={**os.environ, "TMPDIR": str(tmp_path)}) as test:
        try:
            assert wait([reader], 120)
            assert os.read(reader, 100) == b"started\n"
        finally:
            test.kill()
    assert wait([reader], 120)
    assert os.read(reader, 100) == b""
    os.close(reader)


def invoice(order: bytes, total: int = 1) -> dict[str, object]:
    return {"total": total if order == b"order 1" else 1, "pid": os.getpid()}


def test_a_replay_rewinds_the_groups_and_shows_what_differs(tmp_path: Path) -> None:
    old, new = partial(copies, change=invoice), partial(copies, change=partial(invoice, total=2))
    with sl.Cluster() as cluster:
        shop.three_orders(cluster)
        cluster.admin().alter_offsets("billing", {("orders", 0): 3})
        cluster.snapshot(tmp_path / "orders.tar.zst")
        with pytest.raises(ExplorationError, match="neither version has written"):
            replay(cluster, old, new, rewind=False, timeout=60)
    [row] = replay(tmp_path / "orders.tar.zst", old, new, ignore=["pid"], timeout=60).to_pyarrow().to_pylist()
    assert (row["topic"], row["offset"], row["name"]) == ("invoices", 1, "value")
    assert re.search(r'"total": ?2', row["here"])
    assert re.search(r'"total": ?1', row["there"])


@pytest.mark.long
@pytest.mark.parametrize("arguments", [["--import-mode=importlib"], ["-n", "2"]], ids=["importlib", "xdist"])
def test_crash_testing_guide_examples_match_their_documented_output(
    pytester: pytest.Pytester, arguments: list[str]
) -> None:
    pytester.makepyfile(test_billing="\n\n".join(re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)))
    result = pytester.runpytest_subprocess(*arguments)
    result.assert_outcomes(passed=1, failed=1)
    [shown] = re.findall(r"```text\n(.*?)tried \d", PAGE.read_text(), re.DOTALL)
    # The client's timer may commit just before the stall, which changes the other steps.
    assert shown.splitlines()[0].partition(";")[0] in result.stdout.str()
    assert shown.splitlines()[2].removeprefix("  2. ") in result.stdout.str()


def test_the_fixtures_use_the_marker_under_xdist_and_a_tracer(pytester: pytest.Pytester) -> None:
    pytester.makepyfile("""
        import sys
        import pytest
        import strandline as sl

        def seed(cluster):
            with cluster.producer() as producer:
                producer.send("orders", "a", partition=1)

        def copies(run):
            with sl.connect(run.bootstrap_servers) as client, client.producer() as producer:
                for message in client.consumer("orders", auto_offset_reset="earliest", stop_at_end=True):
                    producer.send("invoices", message.value).result()

        @pytest.mark.kafka(seed=seed, config={"num.partitions": 2})
        def test_explore(kafka_explore):
            # As coverage does it.
            sys.settrace(tracer := lambda *_: None)
            with pytest.raises(AssertionError, match=r"(?s)more than once.*poll returns orders\\[1\\]"):
                kafka_explore(copies, expect="exactly_once", schedule="kill-after:Produce#1", repeats=1, timeout=60)
            assert sys.gettrace() is tracer

        @pytest.mark.kafka(seed=seed, config={"num.partitions": 2})
        def test_replay(kafka_replay, kafka_cluster):
            assert not kafka_replay(kafka_cluster, copies, copies, timeout=60)
    """)
    pytester.runpytest_subprocess("-n", "1").assert_outcomes(passed=2)
