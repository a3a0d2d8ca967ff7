"""`strandline load` and `strandline produce` with `--schema FILE`."""

import datetime as dt
import json
import subprocess
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from support.brokers import strandline_binary
from support.schemas import Subject, logical, record

AVRO = json.dumps(record("R", zip="string", tip=["null", "double"], at=logical("long", "timestamp-micros")))
PROTO = """syntax = "proto3"; import "google/protobuf/timestamp.proto";
message R { string zip = 1; optional double tip = 2; google.protobuf.Timestamp at = 3; }"""
LAST = dt.datetime(9999, 12, 31, tzinfo=dt.UTC)
ROWS = [{"zip": "10115", "tip": tip, "at": LAST} for tip in (2, None)]
CSV = "zip,tip,at\n10115,2,9999-12-31\n10115,n/a,9999-12-31\n"
LINES = "".join(json.dumps(row, default=str) + "\n" for row in ROWS)


def run(topic: Subject, directory: Path, schema: str, command: str, *arguments: object, stdin: str = "") -> str:
    """Run a CLI command and return its stderr if it fails, or an empty string if it succeeds."""
    (directory / "schema").write_text(schema)
    line = [strandline_binary(), command, topic.topic, *arguments, "-b", topic.cluster.bootstrap_servers]
    line += ["--schema", directory / "schema", "--schema-registry", topic.cluster.schema_registry_url]
    done = subprocess.run([*map(str, line)], input=stdin, capture_output=True, text=True, timeout=60, check=False)
    return done.stderr if done.returncode else ""


@pytest.mark.parametrize("schema", [AVRO, PROTO], ids=["avro", "protobuf"])
def test_every_input_format_is_converted_to_the_declared_types(topic: Subject, tmp_path: Path, schema: str) -> None:
    pq.write_table(pa.Table.from_pylist(ROWS), tmp_path / "t.parquet", flavor="spark")
    assert not run(topic, tmp_path, schema, "load", tmp_path / "t.parquet", "--key", "zip")
    assert not run(topic, tmp_path, schema, "load", "-", "--format", "csv", stdin=CSV)
    assert not run(topic, tmp_path, schema, "load", "-", "--format", "jsonl", stdin=LINES)
    assert not run(topic, tmp_path, schema, "produce", stdin=LINES)
    assert topic.rows() == ROWS * 4
    assert topic.ask("GET", f"/subjects/{topic.name}/versions") == [1]


def test_json_schema_string_field_keeps_csv_digits_verbatim(topic: Subject, tmp_path: Path) -> None:
    kinds = {"zip": {"type": "string"}, "version": {"anyOf": [{"type": "string"}, {"type": "null"}]}}
    schema = json.dumps({"type": "object", "properties": kinds})
    assert not run(topic, tmp_path, schema, "load", "-", "--format", "csv", stdin="zip,version\n10115,1.10\n")
    assert topic.rows() == [{"zip": "10115", "version": "1.10"}]


def test_load_sends_nothing_if_any_row_violates_the_schema(topic: Subject, tmp_path: Path) -> None:
    error = run(
        topic, tmp_path, AVRO, "load", "-", "--format", "csv", stdin=CSV + "1,much,2026-01-01\n" + "2,5,2026-01-01\n"
    )
    assert 'record 3: field tip is "much": it must be null or double; nothing was sent' in error
    assert topic.scan("binary").count() == 0


def test_produce_stops_at_first_value_that_violates_the_schema(topic: Subject, tmp_path: Path) -> None:
    schema = json.dumps({"type": "object", "properties": {"n": {"type": "integer"}}})
    error = run(
        topic, tmp_path, schema, "produce", "--value-format", "json", stdin='{"n": 2.0}\n{"n": 2.5}\n{"n": 3}\n'
    )
    assert "record 2 was not sent: field n is 2.5: it must be integer" in error
    assert topic.scan("text").to_pyarrow()["value"].to_pylist() == ['{"n":2}']


def test_spreadsheet_day_number_warns_and_csv_headers_ignore_case(topic: Subject, tmp_path: Path) -> None:
    (tmp_path / "schema").write_text(json.dumps(record("R", id="long", day=logical("int", "date"))))
    options = ["-b", topic.cluster.bootstrap_servers, "--schema", str(tmp_path / "schema")]
    options += ["--schema-registry", topic.cluster.schema_registry_url]

    def warnings(stdin: str, command: str, *arguments: str) -> str:
        line = [str(strandline_binary()), command, topic.topic, *arguments, *options]
        return subprocess.run(line, input=stdin, capture_output=True, text=True, timeout=60, check=True).stderr

    load = ["load", "-", "--format", "csv"]
    assert warnings("ID,Day\n1,2026-01-13\n", *load, "--key", "ID") == ""
    assert "field day has the number 46035" in warnings("id,day\n2,46035\n", *load)
    assert warnings('{"id":3,"day":46035}\n' * 2, "produce").count("spreadsheets count from 1900") == 1
    assert [row["day"] for row in topic.rows()] == [dt.date(2026, 1, 13)] + [dt.date(2096, 1, 15)] * 3


@pytest.mark.parametrize("command", [["produce"], ["load", "-", "--format", "jsonl"], ["load", "-", "--format", "csv"]])
def test_timestamp_in_the_wrong_unit_is_rejected(topic: Subject, tmp_path: Path, command: list[str]) -> None:
    (tmp_path / "schema").write_text(json.dumps(record("R", at=logical("long", "timestamp-micros"))))
    line = [str(strandline_binary()), command[0], topic.topic, *command[1:], "-b", topic.cluster.bootstrap_servers]
    line += ["--schema", str(tmp_path / "schema"), "--schema-registry", topic.cluster.schema_registry_url]
    stdin = "at\n1767268800000\n" if "csv" in command else '{"at": 1767268800000}\n'
    done = subprocess.run(line, input=stdin, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1
    assert "its numbers look like milliseconds" in done.stderr
    assert topic.cluster.create_topic(topic.topic, exist_ok=True).record_count == 0
