"""The pure parts of the explorer: names of schedules, the order of the search, verdicts, progress and stories."""

from dataclasses import dataclass

import pytest

from strandline._explore import judge, search
from strandline._explore.schedule import KINDS, Commit, Fault, Line, Nth, for_one_instance, name_of, parse
from strandline._explore.story import Step, of_requests, story
from strandline._explore.traffic import EXPLORER, Input, Traffic
from strandline.requests import Request


def row(number: int, api: str, **values: object) -> Request:
    whole = Request(number, number * 1000, "app", 0, api, 0, None, None, "orders", 0, None, None, None, None, True)
    return whole._replace(**values)


def test_a_schedule_is_read_from_its_name() -> None:
    text = "lose:Produce#2 + stall:app/billing.py:23#1 + kill-after:OffsetCommit:eu.orders[3]@7"
    schedule = parse(text)
    points = [Nth("Produce", 2), Line("app/billing.py", 23, 1), Commit("OffsetCommit", "eu.orders", 3, 7)]
    assert [fault.point for fault in schedule] == points
    assert name_of(schedule) == text
    assert for_one_instance(schedule) == schedule[:2]


@pytest.mark.parametrize(
    "text", ["", "crash:a.py:1#1", "kill:Produce#1", "hold:a.py:1#1", "hold:Fetch#1", "kill:a:1#0"]
)
def test_a_wrong_schedule_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="the schedule has"):
        parse(text)


def test_idle_lines_and_requests_of_only_some_runs_are_no_points() -> None:
    def run(polls: int, *requests: Nth) -> list[Line | Nth]:
        idle = [Line("/a/app.py", 1, number + 1) for number in range(polls)]
        busy = [Line("/b/app.py", 9, number + 1) for number in range(search.MOST_HITS)]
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
    assert len(search.singles(points, KINDS)) == 12


def test_first_faults_take_turns_in_pairs() -> None:
    one, other = (Fault("kill", Line("a", 1, 1)),), (Fault("kill", Line("a", 2, 1)),)
    pairs = search.pairs([(one, [Line("a", 3, 1), Line("a", 4, 1)]), (other, [Line("a", 5, 1)])], ["kill"])
    assert [(first.point.line, second.point.line) for first, second in pairs] == [(1, 3), (2, 5), (1, 4)]


def test_outcomes_are_multisets_of_any_plain_values() -> None:
    @dataclass
    class Bill:
        items: list[int]

    work = [{"a": [1], "b": 2}, Bill([1]), "x", "x"]
    assert judge.without(work, ["x", Bill([1]), {"b": 2, "a": [1]}]) == ["x"]
    with pytest.raises(TypeError, match="has a bytearray"):
        judge.without([bytearray()], [])


@pytest.mark.parametrize(
    ("expect", "summary"),
    [
        ("at_least_once", "a is lost"),
        ("at_most_once", "b and c are done more than once"),
        ("exactly_once", "a is lost; b and c are done more than once"),
    ],
)
def test_only_what_breaks_the_guarantee_is_reported(expect: judge.Expectation, summary: str) -> None:
    assert judge.sentence(expect, ["a", "b", "c"], ["a"], ["b", "c", "c"]) == summary
    assert judge.breaks(expect, ["a"], []) == (expect != "at_most_once")
    assert judge.breaks(expect, [], ["b"]) == (expect != "at_least_once")


def test_stuck_is_not_lost_and_an_unreached_point_is_not_clean() -> None:
    assert judge.verdict_of(["a"], [], is_stuck=True, is_reached=True) == "stuck"
    assert judge.verdict_of([], [], is_stuck=False, is_reached=False) == "not reached"
    assert judge.verdict_of([], ["a"], is_stuck=False, is_reached=False) == "doubled"


def test_idle_fetches_and_repeated_commits_are_no_progress() -> None:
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
    assert [point for _, point in traffic.points(0, 9)] == [Commit("OffsetCommit", "orders", 0, 1), Nth("Produce", 1)]


def test_a_story_goes_from_the_last_poll_to_the_restart() -> None:
    commits = [row(number, "OffsetCommit", offset=offset) for number, offset in [(1, 1), (4, 2), (5, 2), (8, 3)]]
    steps = [Step(0, "poll", "first"), Step(2, "poll", "second"), Step(3, "fault", "slow"), Step(6, "end", "killed")]
    assert story([*steps, *of_requests(commits, [(3, 6)], True)]) == [
        "second",
        "slow",
        "its client commits offset 2 in the background",
        "killed",
    ]
