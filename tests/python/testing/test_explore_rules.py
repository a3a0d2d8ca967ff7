"""Unit tests of the explorer's pure logic: schedule syntax, search order, verdicts, progress and fault stories."""

from dataclasses import dataclass
from decimal import Decimal
from functools import partial

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from strandline.explore import Run, _comparison as comparison, _search as search, _verdicts as verdicts, explore
from strandline.explore._schedule import KINDS, Commit, Fault, Line, Nth, for_one_instance, name_of, parse
from strandline.explore._server import takes_run
from strandline.explore._story import Step, request_steps, story
from strandline.explore._traffic import EXPLORER, Input, Traffic
from strandline.results import Request


def row(number: int, api: str, **values: object) -> Request:
    whole = Request(number, number * 1000, "app", 0, api, 0, None, None, "orders", 0, None, None, None, None, True)
    return whole._replace(**values)


def test_schedule_round_trips_through_its_string_form() -> None:
    text = "lose:Produce#2 + stall:app/billing.py:23#1 + kill-after:OffsetCommit:eu.orders[3]@7"
    schedule = parse(text)
    points = [Nth("Produce", 2), Line("app/billing.py", 23, 1), Commit("OffsetCommit", "eu.orders", 3, 7)]
    assert [fault.point for fault in schedule] == points
    assert name_of(schedule) == text
    assert for_one_instance(schedule) == schedule[:2]


@pytest.mark.parametrize(
    "text", ["", "crash:a.py:1#1", "kill:Produce#1", "hold:a.py:1#1", "hold:Fetch#1", "kill:a:1#0", "refuse:EndTxn#1"]
)
def test_invalid_schedule_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="the schedule contains"):
        parse(text)


def test_idle_lines_and_nondeterministic_requests_are_not_crash_points() -> None:
    def run(polls: int, *requests: Nth) -> list[Line | Nth]:
        idle = [Line("/a/app.py", 1, number + 1) for number in range(polls)]
        busy = [Line("/b/app.py", 9, number + 1) for number in range(search.MAX_HITS)]
        return [*idle, Line("/a/app.py", 2, 1), *busy, *requests]

    points = search.common([run(4, Nth("Produce", 1), Nth("Produce", 2)), run(5, Nth("Produce", 1))])
    assert points.points == [Line("a/app.py", 2, 1), Nth("Produce", 1)]
    assert points.varying == ["a/app.py:1", "b/app.py:9", "Produce#2"]


def test_all_faults_of_the_first_record_come_before_the_second() -> None:
    points = [Line("a", 1, 1), Line("a", 1, 2), Nth("Produce", 1), Line("a", 2, 1)]
    assert list(map(str, search.singles(points, ["stall", "hold"]))) == [
        "stall:a:1#1",
        "hold:Produce#1",
        "stall:a:2#1",
        "stall:a:1#2",
    ]
    assert len(search.singles(points, KINDS)) == 13
    assert [str(fault) for fault in search.singles(points, ["raise"], {("a", 2)})] == ["raise:a:2#1"]


def test_fault_pairs_round_robin_over_first_faults() -> None:
    one, other = (Fault("kill", Line("a", 1, 1)),), (Fault("kill", Line("a", 2, 1)),)
    pairs = search.pairs([(one, [Line("a", 3, 1), Line("a", 4, 1)]), (other, [Line("a", 5, 1)])], ["kill"])
    assert [(first.point.line, second.point.line) for first, second in pairs] == [(1, 3), (2, 5), (1, 4)]


def test_outcomes_are_multisets_of_any_plain_values() -> None:
    @dataclass
    class Bill:
        items: list[int]

    work = [{"a": [1], "b": 2}, Bill([1]), "x", "x"]
    assert verdicts.without(work, ["x", Bill([1]), {"b": 2, "a": [1]}]) == ["x"]
    with pytest.raises(TypeError, match="contains a bytearray"):
        verdicts.without([bytearray()], [])


@pytest.mark.parametrize(
    ("expect", "summary"),
    [
        ("at_least_once", "a is lost"),
        ("at_most_once", "b and c are done more than once"),
        ("exactly_once", "a is lost; b and c are done more than once"),
    ],
)
def test_only_violations_of_the_expected_guarantee_are_reported(expect: verdicts.Expectation, summary: str) -> None:
    assert verdicts.summarize(expect, ["a", "b", "c"], ["a"], ["b", "c", "c"]) == summary
    assert verdicts.breaks(expect, ["a"], []) == (expect != "at_most_once")
    assert verdicts.breaks(expect, [], ["b"]) == (expect != "at_least_once")


def test_stuck_is_not_lost_and_an_unreached_point_is_not_clean() -> None:
    assert verdicts.verdict_of(["a"], [], is_stuck=True, is_reached=True) == "stuck"
    assert verdicts.verdict_of([], [], is_stuck=False, is_reached=False) == "not reached"
    assert verdicts.verdict_of([], ["a"], is_stuck=False, is_reached=False) == "doubled"


@pytest.mark.parametrize(
    ("work", "verdict"), [([1], "lost"), ([1, 1], "lost"), ([1, 3], "changed"), ([1, 2, 3], "doubled")]
)
def test_verdict_distinguishes_changed_from_lost_and_duplicated(work: list[object], verdict: str) -> None:
    assert verdicts.verdict_of([1, 2], work, is_stuck=False, is_reached=True) == verdict


def test_unreached_lines_are_reported_as_ranges() -> None:
    assert search.unreached({("/a/b.py", line) for line in (3, 4, 5, 9)}) == ["b.py:3-5", "b.py:9"]


def test_idle_fetches_and_repeated_commits_do_not_count_as_progress() -> None:
    traffic = Traffic()
    assert traffic.add([row(0, "Fetch", records=3, partition=1), row(1, "OffsetCommit", group_id="g", offset=1)])
    waiting = row(4, "Fetch", done=False)
    assert not traffic.add(
        [row(2, "OffsetCommit", group_id="g", offset=1), row(3, "Produce", client_id=EXPLORER), waiting]
    )
    assert traffic.start == 4
    assert traffic.add([row(4, "Fetch", records=1), row(5, "Produce", topic="invoices")])
    assert traffic.inputs() == {Input("g", "orders", 0, False), Input("g", "orders", 1, False)}
    assert traffic.written() == ["invoices"]
    assert traffic.points(-1, 9) == [Commit("OffsetCommit", "orders", 0, 1), Nth("Produce", 1)]


def test_story_covers_the_last_poll_through_the_kill() -> None:
    commits = [row(number, "OffsetCommit", offset=offset) for number, offset in [(1, 1), (4, 2), (5, 2), (8, 3)]]
    steps = [Step(0, "poll", "first"), Step(2, "poll", "second"), Step(3, "fault", "slow"), Step(6, "end", "killed")]
    assert story([*steps, *request_steps(commits, [(3, 6)], True)]) == [
        "second",
        "slow",
        "its client commits offset 2 in the background",
        "killed",
    ]


def test_nan_equals_nan_in_an_outcome() -> None:
    def work() -> list[object]:
        return [float("nan"), {"tip": float("nan")}, (Decimal("nan"),), {float("nan")}, {float("nan"): 1}]

    assert verdicts.without(work(), work()) == []
    assert len(verdicts.without(work(), [0.0, {"tip": None}, "nan"])) == 5


def test_optional_parameter_receives_run_only_if_named_or_annotated() -> None:
    def annotated(context: Run | None = None) -> None: ...

    class Command:
        def __call__(self, *arguments: object) -> None: ...

    assert all(map(takes_run, [lambda context: 0, lambda run=None: 0, annotated, lambda *arguments: 0]))
    assert not any(map(takes_run, [lambda: 0, lambda argv=None: 0, partial(lambda x: 0, 1), Command()]))


def test_a_write_or_a_join_is_in_flight_unless_it_is_held() -> None:
    traffic = Traffic()
    held = [row(1, "Produce", done=False, fault="held", connection=1), row(2, "Produce", done=False, connection=1)]
    traffic.add([row(0, "FindCoordinator", done=False), *held])
    assert not traffic.has_in_flight(-1)
    traffic.add([row(3, "JoinGroup", done=False, connection=2)])
    assert (traffic.has_in_flight(2), traffic.has_in_flight(3)) == (True, False)


@pytest.mark.parametrize("topics", [["invoice"], ["invoices", "refund"], ["orders"], []])
def test_replay_rejects_topics_that_cannot_differ(topics: list[str]) -> None:
    written, existing = {"invoices"}, {"orders", "invoices", "refunds"}
    with pytest.raises(ValueError, match="the versions write to invoices"):
        comparison.chosen(topics, written, existing)
    assert comparison.chosen(["invoices", "refunds"], written, existing) == ["invoices", "refunds"]


def test_only_unordered_records_are_paired_by_content() -> None:
    def records(*partitions: bytes) -> list[sl.Message]:
        return [
            sl.Message("t", partition, offset, value=b'{"id": %d, "at": {"ms": %d}}' % (number, partition))
            for partition, numbers in enumerate(partitions)
            for offset, number in enumerate(numbers)
        ]

    assert comparison.pairs(records(b"ab"), records(b"ba"), ["at.ms"]) == {}
    assert comparison.pairs(records(b"ba", b"ac"), records(b"abd"), ["value.at.ms"]) == {0: 1, 1: 0}
    assert comparison.pairs(records(b"ab"), records(b"ba"), [], ordered={None}) == {}
    assert comparison.pairs(records(b"ab"), records(b"ba"), [], ordered={b"k"}) == {0: 1, 1: 0}
    assert comparison.pairs(records(b"b", b"a"), records(b"ab"), []) == {0: 1}


def test_schedule_file_name_can_contain_a_plus() -> None:
    schedule = (Fault("kill", Line("a6 + b.py", 3, 1)), Fault("stall", Line("c + kill:d.py", 4, 2, True)))
    assert parse(name_of(schedule)) == schedule


def test_items_of_a_table_outcome_are_its_rows() -> None:
    for table in (pd.DataFrame, pl.DataFrame, pa.table):
        assert len(verdicts.without(*(verdicts.items_of(table({"id": ids})) for ids in ([1, 2, 3], [3])))) == 2
    for column in (pd.Series, pl.Series, pa.array, np.array, iter):
        assert verdicts.items_of(column([1, 1])) == [1, 1]
    assert verdicts.items_of(np.array([[1, 2]])) == [[1, 2]]
    assert verdicts.items_of(pd.Series(["a", "a"], name="id").groupby(pd.Series([7, 7], name="n")).size()) == [(7, 2)]


@pytest.mark.parametrize("work", [None, 3, "ab", b"ab", bytearray(b"ab"), {"a": 1}, np.array("ab"), np.int64(3)])
def test_non_collection_outcome_is_rejected(work: object) -> None:
    with pytest.raises(TypeError, match="it must return a list"):
        verdicts.items_of(work)


def test_async_done_callback_is_rejected() -> None:
    async def done(run: Run) -> None: ...

    with pytest.raises(TypeError, match="done is a coroutine function"):
        explore(["true"], done=done)


def test_polling_line_is_a_crash_point_only_while_handling_a_record() -> None:
    runs = [[Line("/a.py", 1, idle), Line("/a.py", 1, 1, True), Line("/a.py", 2, 1)] for idle in (4, 5)]
    points = search.common(runs)
    assert (list(map(str, points.points)), points.varying) == (["a.py:1@1", "a.py:2#1"], [])
    assert points.working == {("a.py", 1)}
    assert not search.common([run[::2] for run in runs]).working
    assert search.common(runs[:1], idle={("/a.py", 1)}).points == points.points


def test_new_group_replaces_only_a_group_that_is_no_longer_used() -> None:
    traffic, usual = Traffic(), frozenset({Input("fixed", "orders", 0, False)})
    traffic.add([row(1, "OffsetFetch", group_id="first"), row(3, "OffsetFetch", group_id="second")])
    assert {known.group_id for known in traffic.current_inputs(usual, 2, True)} == {"fixed", "second"}
    assert {known.group_id for known in traffic.current_inputs(usual, 2, False)} == {"second"}
    traffic.add([row(4, "OffsetFetch", group_id="fixed")])
    assert {known.group_id for known in traffic.current_inputs(usual, 2, False)} == {"fixed", "second"}


def test_requests_in_same_millisecond_as_first_fetch_keep_order() -> None:
    traffic = Traffic()
    traffic.add([row(number, api, time=1000) for number, api in enumerate(["Produce", "Fetch", "Produce"])])
    assert traffic.points(-1, 9) == [Nth("Produce", 2)]
