"""Compares a scenario's results on a broker with the transcript recorded from Apache Kafka.

Each scenario becomes two tests. `[strandline]` checks our broker, and does not need Apache Kafka. `[kafka]` checks that
the stored transcript still matches Apache Kafka, or rewrites it if `STRANDLINE_TRANSCRIPTS=write` is set:

    STRANDLINE_TRANSCRIPTS=write .venv/bin/python -m pytest tests/peers/clients/test_wire.py

Our broker never writes a transcript.
"""

import difflib
import functools
import hashlib
import inspect
import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

import pytest

from . import ROOT
from .brokers import Missing, tail

# A JSON-serializable value, without times, ids, ports or anything else that changes between runs.
Transcript = Any
# A function that takes fixtures, like a test. The `bootstrap` and `broker` fixtures refer to the broker under test.
Scenario = Callable[..., Transcript]

TRANSCRIPTS = ROOT / "tests" / "peers" / "transcripts"
WRITE = "STRANDLINE_TRANSCRIPTS"
# A list that exceeds both of these limits is stored as a digest.
MAX_ITEMS, MAX_CHARACTERS = 24, 3000
WIDTH = 100


def transcript_path(file: Path, scenario: str) -> Path:
    """Return the path of the stored transcript of a scenario in a test file."""
    return TRANSCRIPTS / file.stem.removeprefix("test_") / f"{scenario.removeprefix('test_')}.json"


def _hex(value: object) -> str:
    if isinstance(value, bytes):
        return value.hex()
    raise TypeError(f"a transcript cannot hold {type(value).__name__}")


def shortened(value: Transcript) -> Transcript:
    """Replace each very large list in a JSON value with its length, first and last items, and digest."""
    if isinstance(value, dict):
        return {key: shortened(item) for key, item in value.items()}
    if not isinstance(value, list):
        return value
    text = json.dumps(value, sort_keys=True)
    if len(value) <= MAX_ITEMS or len(text) <= MAX_CHARACTERS:
        return [shortened(item) for item in value]
    digest = hashlib.sha256(text.encode()).hexdigest()[:32]
    return {"items": len(value), "first": shortened(value[:2]), "last": shortened(value[-1]), "sha256": digest}


def as_text(value: Transcript, indent: str = "") -> str:
    """Return a value as JSON, with short lists and objects on one line and long ones on several."""
    text = json.dumps(value, ensure_ascii=False)
    if len(text) <= WIDTH or not isinstance(value, (list, dict)):
        return text
    inner = indent + "  "
    if isinstance(value, list):
        rows = [as_text(item, inner) for item in value]
    else:
        rows = [f"{json.dumps(key, ensure_ascii=False)}: {as_text(item, inner)}" for key, item in value.items()]
    return f"{text[0]}\n" + ",\n".join(inner + row for row in rows) + f"\n{indent}{text[-1]}"


def difference(left: Transcript, right: Transcript, left_name: str, right_name: str) -> str:
    """Return a unified diff of two transcripts."""
    rows = (as_text(transcript).splitlines() for transcript in (left, right))
    diff = difflib.unified_diff(*rows, fromfile=left_name, tofile=right_name, lineterm="", n=4)
    return "the transcripts differ:\n" + "\n".join(diff)


def check(transcript: Transcript, side: str, path: Path, scratch: Path) -> None:
    """Fail unless a transcript equals the one stored at `path`. In write mode, store Apache Kafka's first."""
    # The JSON round trip turns tuples into lists and dict keys into strings.
    full = json.loads(json.dumps(transcript, default=_hex))
    found = shortened(full)
    if side == "kafka" and os.environ.get(WRITE) == "write":
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(as_text(found) + "\n", encoding="utf-8")
    if not path.exists():
        pytest.fail(f"{path} is missing: run the test against Apache Kafka with {WRITE}=write", pytrace=False)
    stored = json.loads(path.read_text(encoding="utf-8"))
    # Compare the serialized forms, because `True == 1` in Python.
    if json.dumps(stored, sort_keys=True) != json.dumps(found, sort_keys=True):
        saved_path = scratch / "transcript.json"
        saved_path.write_text(as_text(full) + "\n", encoding="utf-8")
        pytest.fail(
            f"{difference(stored, found, str(path), side)}\nThe whole transcript is in {saved_path}", pytrace=False
        )


def _as_tests(scenario: Scenario, *kafka_marks: pytest.MarkDecorator) -> Callable[..., None]:
    fixtures = list(inspect.signature(scenario).parameters)

    @functools.wraps(scenario)
    def test(request: pytest.FixtureRequest, side: str, tmp_path: Path, **others: Any) -> None:
        try:
            transcript = scenario(**{name: request.getfixturevalue(name) for name in fixtures})
        finally:
            # pytest shows this if the test fails.
            if "broker" in request.fixturenames:
                log = request.getfixturevalue("broker").log
                print(f"the end of {log}:\n{tail(log, 10)}")
        check(transcript, side, transcript_path(request.path, scenario.__name__), tmp_path)

    # pytest reads a test's fixtures from its signature.
    names = dict.fromkeys(["request", "side", "tmp_path", *fixtures])
    parameters = [inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY) for name in names]
    test.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    return pytest.mark.parametrize("side", [pytest.param("kafka", marks=kafka_marks), "strandline"])(test)


def side_by_side(scenario: Scenario) -> Callable[..., None]:
    """Turn a scenario into a test of our broker and a test of Apache Kafka."""
    return _as_tests(scenario, pytest.mark.peer)


def side_by_side_in_soak(scenario: Scenario) -> Callable[..., None]:
    """Like `side_by_side`, but run the Apache Kafka test only in `make soak`.

    Use this if the scenario does not use our client. Its Apache Kafka test then only verifies the stored transcript.
    """
    return _as_tests(scenario, pytest.mark.peer, pytest.mark.long)


def absent(missing: Missing) -> NoReturn:
    """Abort a test whose peer is not installed. `conftest.py` reports it as skipped, or as failed in CI."""
    raise missing
