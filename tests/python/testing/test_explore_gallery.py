"""The explorer finds the bug in each `gallery` program, and reports none in the fixed versions.

`make test-all` explores some of the programs and their fixed versions, each with one kind of fault. In `make soak`,
STRANDLINE_TIMES sets how many times each program is explored with all faults. This command runs ten rounds and prints a
line for each program:

    STRANDLINE_TIMES=10 pytest -v -m long -k each_round tests/python/testing/test_explore_gallery.py
"""

import sys
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import pytest

import shop
import with_aiokafka
import with_confluent
import with_kafka_python
import with_pipeline
import with_strandline
from strandline.explore import Report, explore
from support.soak import TIMES


class Mistake(NamedTuple):
    function: Callable[..., object]
    expect: str
    outcome: Callable[..., list[str]] | None
    verdict: str
    # The fault kinds that expose the bug.
    kinds: str


GALLERY = {
    mistake.function.__name__: mistake
    for mistake in [
        Mistake(with_confluent.auto_commit, "exactly_once", shop.saved, "lost", "stall raise"),
        Mistake(with_confluent.commit_before_work, "at_least_once", shop.saved, "lost", "stall kill kill-after raise"),
        Mistake(with_confluent.commit_before_flush, "at_least_once", None, "lost", "hold kill kill-after raise refuse"),
        Mistake(with_confluent.thread_pool, "at_least_once", shop.saved, "lost", "stall raise"),
        Mistake(with_confluent.no_idempotence, "at_most_once", None, "doubled", "lose"),
        Mistake(
            with_confluent.commit_outside_transaction,
            "exactly_once",
            None,
            "doubled",
            "hold stall kill kill-after zombie raise",
        ),
        Mistake(with_confluent.seen_before_work, "exactly_once", shop.bills, "lost", "stall kill raise"),
        Mistake(with_confluent.check_then_write, "exactly_once", shop.bills, "doubled", "zombie"),
        Mistake(with_confluent.command, "at_least_once", None, "lost", "hold kill-after refuse"),
        Mistake(with_aiokafka.auto_commit_in_asyncio, "at_least_once", shop.saved, "lost", "stall raise"),
        Mistake(with_aiokafka.send_without_wait, "at_least_once", None, "lost", "hold kill kill-after raise refuse"),
        Mistake(
            with_kafka_python.commit_inside_batch, "at_least_once", shop.saved, "lost", "stall kill kill-after raise"
        ),
        Mistake(with_kafka_python.plain_insert, "exactly_once", shop.bills, "doubled", "hold stall kill zombie raise"),
        Mistake(with_strandline.buffered_writes, "at_least_once", shop.saved, "lost", "stall kill kill-after raise"),
        Mistake(with_strandline.accept_before_work, "at_least_once", shop.saved, "lost", "stall kill kill-after raise"),
        Mistake(with_confluent.unchecked_delivery, "at_least_once", None, "lost", "refuse"),
        Mistake(with_confluent.auto_commit_left_on, "at_least_once", shop.saved, "lost", "stall raise"),
        Mistake(with_kafka_python.close_after_error, "at_least_once", shop.saved, "lost", "raise"),
        Mistake(with_aiokafka.swallowed_error, "at_least_once", shop.saved, "lost", "raise"),
        Mistake(with_strandline.running_total, "exactly_once", shop.total, "changed", "stall hold kill zombie raise"),
    ]
}


def explored(name: str, mended: bool, **options: Any) -> Report:
    mistake = GALLERY[name]
    program: Any = partial(mistake.function, mended=mended)
    if name == "command":
        program = [sys.executable, with_confluent.__file__, "mended" if mended else "faulty"]
    # Two records are enough to expose every bug, and a run spends most of its time waiting for client timers.
    seed = partial(shop.orders, count=2)
    return explore(program, seed=seed, outcome=mistake.outcome, expect=mistake.expect, workers=8, **options)


def check_found(name: str, report: Report) -> None:
    assert len(report.findings) == 1, report
    result = report.findings[0].result
    assert result.verdict == GALLERY[name].verdict, report
    assert result.schedule.partition(":")[0] in GALLERY[name].kinds.split(), report


def check_cleared(report: Report) -> None:
    assert not report.findings, report
    assert all(doubt.result.verdict == "stuck" for doubt in report.doubts), report
    assert sum(result.verdict != "not reached" for result in report.results) > len(report.results) / 2, report


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("no_idempotence", "lose"),
        pytest.param("buffered_writes", "kill", marks=pytest.mark.long),
        ("check_then_write", "zombie"),
        ("commit_before_flush", "hold"),
        ("commit_before_work", "kill-after"),
        ("unchecked_delivery", "refuse"),
        pytest.param("auto_commit_left_on", "stall", marks=pytest.mark.long),
        ("close_after_error", "raise"),
        ("running_total", "hold"),
    ],
)
def test_fault_exposes_the_bug_and_passes_the_fixed_version(name: str, kind: str) -> None:
    check_found(name, explored(name, False, kinds=[kind], repeats=1, timeout=60))
    check_cleared(explored(name, True, kinds=[kind], max_runs=4, timeout=60))


@pytest.mark.long
@pytest.mark.parametrize("form", ["faulty", "mended"])
@pytest.mark.parametrize("name", GALLERY)
@pytest.mark.parametrize("round_number", range(1, TIMES + 1))
def test_all_faults_give_the_right_verdict_in_each_round(round_number: int, name: str, form: str) -> None:
    report = explored(name, form == "mended")
    print(report)
    if form == "mended":
        check_cleared(report)
        assert not report.doubts, report
    else:
        check_found(name, report)


OWN = {
    "process": (with_strandline.process, {"outcome": shop.saved}),
    "process_in_transactions": (with_strandline.process_in_transactions, {"expect": "exactly_once"}),
    "process_batches": (with_strandline.process_batches, {"outcome": shop.saved}),
    "process_batches_in_transactions": (with_strandline.process_batches_in_transactions, {"expect": "exactly_once"}),
    "process_with_declared_failures": (
        with_strandline.process_with_declared_failures,
        {
            "expect": "exactly_once",
            "seed": with_strandline.orders_and_an_unreadable_one,
            "outcome": with_strandline.invoices_and_dead_letters,
        },
    ),
    "queue_batches": (with_strandline.queue_batches, {"outcome": shop.saved}),
    "queue_run": (with_strandline.queue_run, {"outcome": shop.saved}),
    "pipeline": (
        with_pipeline.pipeline,
        {"expect": "exactly_once", "seed": with_pipeline.three_payments, "outcome": with_pipeline.written},
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("name", OWN)
def test_builtin_processing_loops_keep_their_guarantees(name: str) -> None:
    program, options = OWN[name]
    report = explore(program, **{"seed": shop.three_orders, **options})
    print(report)
    check_cleared(report)
