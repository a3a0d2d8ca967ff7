"""Runs a scenario against both brokers, and compares the transcripts."""

import difflib
import json
import os
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

import pytest

from .brokers import Broker, Missing, tail
from .tools import Tools

# A value that JSON can represent, without times, ids, ports or anything else that changes between runs.
Transcript = Any
Scenario = Callable[[str, Tools], Transcript]
T = TypeVar("T")


class Stage:
    """The brokers of the scenarios, and the tools."""

    def __init__(self, brokers: list[Broker], tools: Tools) -> None:
        self.brokers = brokers
        self.tools = tools

    def play(self, scenario: Scenario) -> None:
        """Run a scenario against every broker at the same time, and fail if the transcripts differ."""
        with ThreadPoolExecutor(len(self.brokers)) as pool:
            played = list(pool.map(lambda broker: self._transcript(scenario, broker), self.brokers))
        if broken := [outcome for outcome in played if isinstance(outcome, Broken)]:
            pytest.fail("\n".join(outcome.story for outcome in broken), pytrace=False)
        if len(played) == 1:
            print("\n" + "\n".join(lines(played[0])))
            return
        if played[0] != played[1]:
            pytest.fail(difference(played[0], played[1], *(broker.name for broker in self.brokers)), pytrace=False)

    def _transcript(self, scenario: Scenario, broker: Broker) -> Transcript:
        try:
            # Converted to JSON and back, so that tuples become lists, and a key that is not a string fails here.
            return json.loads(json.dumps(scenario(broker.bootstrap, self.tools), default=_hex))
        except Missing:
            raise
        except Exception as error:
            return Broken(broker, error)


class Broken:
    """A scenario that ended with an exception."""

    def __init__(self, broker: Broker, error: Exception) -> None:
        # Only the line of the scenario is shown, because the frames of the clients are many.
        frames = [frame for frame in traceback.extract_tb(error.__traceback__) if "/tests/peers/" in frame.filename]
        where = "".join(traceback.format_list(frames))
        log = f"the end of {broker.log}:\n{tail(broker.log, 10)}"
        self.story = f"against {broker.name}: {type(error).__name__}: {error}\n{where}{log}"


def _hex(value: object) -> str:
    if isinstance(value, bytes):
        return value.hex()
    raise TypeError(f"a transcript cannot hold {type(value).__name__}")


def lines(transcript: Transcript, indent: str = "") -> list[str]:
    """Return the transcript as lines: short values on one line, long ones on several."""
    text = json.dumps(transcript, ensure_ascii=False)
    if len(text) <= 100 or not isinstance(transcript, (list, dict)):
        return [indent + text]
    inner, found = indent + "  ", []
    if isinstance(transcript, list):
        for value in transcript:
            found += lines(value, inner)
        return [indent + "[", *found, indent + "]"]
    for key, value in transcript.items():
        first, *rest = lines(value, inner)
        found += [f"{inner}{json.dumps(key, ensure_ascii=False)}: {first.lstrip()}", *rest]
    return [indent + "{", *found, indent + "}"]


def difference(left: Transcript, right: Transcript, left_name: str, right_name: str) -> str:
    """Return the difference of the two transcripts."""
    diff = difflib.unified_diff(lines(left), lines(right), fromfile=left_name, tofile=right_name, lineterm="", n=4)
    return "the brokers do not agree:\n" + "\n".join(diff)


def side_by_side(scenario: Scenario) -> Callable[[Stage], None]:
    """Turn a scenario into a test.

    A scenario is a function of a bootstrap address and the tools that returns its transcript.
    """

    def test(stage: Stage) -> None:
        try:
            stage.play(scenario)
        except Missing as missing:
            absent(missing)

    test.__name__, test.__qualname__, test.__doc__ = scenario.__name__, scenario.__qualname__, scenario.__doc__
    test.__module__ = scenario.__module__
    return test


def absent(missing: Missing) -> None:
    """Skip a test whose peer is not installed; in CI, fail it."""
    if os.environ.get("CI") == "true":
        pytest.fail(f"a peer is missing: {missing}", pytrace=False)
    pytest.skip(str(missing))


def present(start: Callable[[], T]) -> T:
    """Start a peer. If it is not installed, skip or fail the test."""
    try:
        return start()
    except Missing as missing:
        absent(missing)
        raise


def compare(stage: Stage, output: list[Transcript]) -> None:
    """Fail if the transcripts of the brokers differ. Print the transcript if only one broker runs."""
    if len(output) == 1:
        print("\n" + "\n".join(lines(output[0])))
    elif output[0] != output[1]:
        pytest.fail(difference(output[0], output[1], *(broker.name for broker in stage.brokers)), pytrace=False)
