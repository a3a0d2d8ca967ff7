"""Tests of the stored Apache Kafka transcripts and of the code that compares results with them."""

import json
import re
from pathlib import Path

import pytest

from support.compare import TRANSCRIPTS, WRITE, check, transcript_path

# Patterns for values that differ between runs or machines. Scenario records use fixed timestamps from 2020.
VOLATILE = {
    "a port": r"(127\.0\.0\.1|localhost):\d",
    "an absolute path": r"/(tmp|var|home|Users|root)/|pytest-",
    "a recent date": r"\b20(2[1-9]|[3-9]\d)-\d\d-\d\d",
    "a recent timestamp": r"\b(1[7-9]|2\d)\d{11}\b",
    "a UUID": r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b",
}


def test_scenarios_and_transcripts_match_one_to_one() -> None:
    scenario = re.compile(r"^@side_by_side\w*\ndef (\w+)", re.MULTILINE)
    expected = [
        transcript_path(file, name)
        for file in TRANSCRIPTS.parent.rglob("test_*.py")
        for name in scenario.findall(file.read_text(encoding="utf-8"))
    ]
    assert sorted(path for path in TRANSCRIPTS.rglob("*") if path.is_file()) == sorted(expected)


def test_transcripts_contain_no_volatile_values() -> None:
    found = [
        f"{path.relative_to(TRANSCRIPTS)} has {what}: {match[0]}"
        for path in TRANSCRIPTS.rglob("*.json")
        for what, pattern in VOLATILE.items()
        if (match := re.search(pattern, path.read_text(encoding="utf-8")))
    ]
    assert found == []


def test_only_apache_kafka_writes_a_transcript(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "stored.json"
    for side, variable in [("kafka", ""), ("strandline", ""), ("strandline", "write")]:
        monkeypatch.setenv(WRITE, variable)
        with pytest.raises(pytest.fail.Exception, match="is missing"):
            check([1], side, path, tmp_path)
    check([1], "kafka", path, tmp_path)
    check((1,), "strandline", path, tmp_path)
    with pytest.raises(pytest.fail.Exception, match="differ"):
        check([True], "strandline", path, tmp_path)
    assert json.loads(path.read_text()) == [1]


def test_large_list_digest_detects_a_single_changed_item(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, rows = tmp_path / "stored.json", [f"row {number}" for number in range(1000)]
    monkeypatch.setenv(WRITE, "write")
    check({"rows": rows}, "kafka", path, tmp_path)
    assert path.stat().st_size < 200
    rows[500] = "changed"
    with pytest.raises(pytest.fail.Exception, match="sha256"):
        check({"rows": rows}, "strandline", path, tmp_path)
    assert json.loads((tmp_path / "transcript.json").read_text()) == {"rows": rows}
