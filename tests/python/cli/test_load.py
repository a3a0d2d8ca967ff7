"""Tests of `strandline load` and `strandline produce`, including files from Windows tools and spreadsheets."""

import bz2
import gzip
import io
import json
import lzma
import re
import subprocess
import sys
import zipfile
from collections.abc import Callable
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import strandline as sl

Load = Callable[..., list[tuple[str | None, object]]]

TABLE = "id,name,price,day\n007,Jürgen,1.50,01/02/2024\n008,,12.25,\n"
SEMICOLONS = "id;name;price;day\n007;Jürgen;1,50;01/02/2024\n008;;12,25;\n"
OBJECTS = [
    ("007", {"id": "007", "name": "Jürgen", "price": 1.5, "day": "01/02/2024"}),
    ("008", {"id": "008", "name": None, "price": 12.25, "day": None}),
]


def zipped(*names: str, content: bytes = b"") -> bytes:
    """Return a zip archive containing files with the given names."""
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w", zipfile.ZIP_DEFLATED) as packed:
        for name in names:
            packed.writestr(name, content)
    return archive.getvalue()


@pytest.fixture
def command(cluster: sl.Cluster, topic: sl.Topic) -> Callable[..., subprocess.CompletedProcess[bytes]]:
    """Return a function that runs a CLI command against a new topic."""

    def run(name: str, *arguments: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        line = [sys.executable, "-m", "strandline", name, topic.name, *arguments, "-b", cluster.bootstrap_servers]
        return subprocess.run(line, input=stdin, capture_output=True, timeout=60, check=False)

    return run


@pytest.fixture
def load(command: Callable[..., subprocess.CompletedProcess[bytes]], topic: sl.Topic, tmp_path: Path) -> Load:
    """Return a function that loads a file and returns each record's key and parsed JSON value."""

    def run(name: str, content: bytes, *arguments: str) -> list[tuple[str | None, object]]:
        (tmp_path / name).write_bytes(content)
        done = command("load", str(tmp_path / name), *arguments)
        assert done.returncode == 0, done.stderr.decode()
        rows = topic.scan(key_format="text", value_format="text").to_pyarrow().to_pylist()
        return [(row["key"], json.loads(row["value"])) for row in rows]

    return run


@pytest.mark.parametrize(
    ("content", "arguments"),
    [
        (TABLE.encode(), ()),
        (TABLE.encode("utf-8-sig"), ()),
        (TABLE.replace("\n", "\r\n").encode("utf-16"), ()),
        (SEMICOLONS.encode("cp1252"), ("--encoding", "windows-1252")),
        (("Sales;;;\n\n" + SEMICOLONS).encode(), ()),
        (SEMICOLONS.replace(";", "\t").encode("utf-16-be"), ("--encoding", "utf-16be")),
        (TABLE.replace("\n", "\r").encode(), ()),
    ],
    ids=["plain", "bom", "utf16", "excel", "title", "tabs", "cr"],
)
def test_load_handles_csv_encodings_delimiters_and_line_endings(
    load: Load, content: bytes, arguments: tuple[str, ...]
) -> None:
    assert load("table.csv", content, "--key", "id", *arguments) == OBJECTS


@pytest.mark.parametrize(
    ("name", "pack"),
    [
        ("table.csv.gz", gzip.compress),
        ("table.csv.zst", lambda content: pa.Codec("zstd").compress(content, asbytes=True)),
        ("table.zip", lambda content: zipped("table.csv", content=content)),
        ("table.csv", gzip.compress),
    ],
)
def test_load_decompresses_csv_files(load: Load, name: str, pack: Callable[[bytes], bytes]) -> None:
    assert load(name, pack(TABLE.encode()), "--key", "id") == OBJECTS


@pytest.mark.parametrize(
    "content",
    [
        '[{"a": 1}, {"a": 12345678901234567890}]',
        '[\n  {\n    "a": 1\n  },\n  {\n    "a": 12345678901234567890\n  }\n]\n',
        '{"a":1},\r\n{"a":12345678901234567890},\r\n',
        '{"a":1}\r{"a":12345678901234567890}\r',
    ],
    ids=["list", "indented list", "commas", "cr"],
)
def test_json_objects_are_loaded_in_each_layout(load: Load, content: str) -> None:
    assert load("objects.json", content.encode(), "--key", "a") == [
        ("1", {"a": 1}),
        ("12345678901234567890", {"a": 12345678901234567890}),
    ]


def test_load_skips_unit_and_total_rows_with_notice(
    command: Callable[..., subprocess.CompletedProcess[bytes]], topic: sl.Topic, tmp_path: Path
) -> None:
    (tmp_path / "a.csv").write_text("id,weight\nno,kg\n1,50.5\n2,60\n3\nTotal,110.5\n")
    done = command("load", str(tmp_path / "a.csv"))
    lines = done.stderr.decode().splitlines()
    assert [re.search(r"line \d is not sent: it has \"\w+\" in column \"id\"", line) is not None for line in lines] == [
        True
    ] * 2
    rows = topic.scan(value_format="json", columns=["value"]).to_pyarrow().to_pylist()
    assert rows == [{"id": 1, "weight": 50.5}, {"id": 2, "weight": 60.0}, {"id": 3, "weight": None}]


def test_json_lines_and_parquet_are_loaded(load: Load, topic: sl.Topic, tmp_path: Path) -> None:
    lines = '{"id":12345678901234567890,"a":[1.50]}\r\n\r\n{"id":"x"}\r\n'.encode("utf-8-sig")
    expected = [("12345678901234567890", {"id": 12345678901234567890, "a": [1.5]}), ("x", {"id": "x"})]
    assert load("lines.jsonl", lines, "--key", "id") == expected
    pq.write_table(pa.table({"id": [7, 8], "name": ["Ann", None]}), tmp_path / "made.parquet")
    content = (tmp_path / "made.parquet").read_bytes()
    loaded = load("table.parquet", content, "--key", "id")
    assert loaded[2:] == [("7", {"id": 7, "name": "Ann"}), ("8", {"id": 8, "name": None})]


@pytest.mark.parametrize(
    ("name", "content", "expected"),
    [
        ("a.csv", b"a,b\n1,2\n1,2,3\n", "a.csv: line 3 has 3 cells, but the table has 2 columns"),
        ("a.csv", b"a;b\n1;\xe4\n", "a.csv: line 2 is not UTF-8: if it is text, pass its encoding"),
        (
            "a.jsonl",
            b'{"a":1}\n\n{"a":1,}\n',
            "a.jsonl: line 3 is not a JSON object: a name in double quotes is missing at character 8",
        ),
        ("a.jsonl", b"[1]\n", "a.jsonl: line 1 is not a JSON object: it is 1, not an object"),
        ("a.json", b'[{"a":1}', "a.json: the list that begins in line 1 is never closed"),
        ("a.csv.bz2", bz2.compress(b"a,b\n1,2\n"), "unpack it"),
        ("a.csv", lzma.compress(b"a,b\n1,2\n"), "unpack it"),
        ("a.csv", "a,b\n1,2\n".encode("utf-16-le"), "--encoding utf-16le"),
        (
            "a.csv.gz",
            gzip.compress(b"a,b\n1,2\n", mtime=0)[:-4],
            "could not unpack it, because it is damaged or incomplete",
        ),
        ("a.xlsx", zipped("xl/workbook.xml", "xl/styles.xml"), "it is an Excel workbook: save the sheet as CSV"),
        ("a.xlsx", b"PK", "cannot infer the format from the file name"),
        ("a.parquet", b"no", "a.parquet: "),
    ],
)
def test_load_sends_nothing_from_unreadable_file(
    command: Callable[..., subprocess.CompletedProcess[bytes]],
    topic: sl.Topic,
    tmp_path: Path,
    name: str,
    content: bytes,
    expected: str,
) -> None:
    (tmp_path / name).write_bytes(content)
    done = command("load", str(tmp_path / name))
    assert done.returncode == 1
    assert expected in done.stderr.decode()
    assert topic.record_count == 0


@pytest.mark.parametrize(
    ("content", "arguments", "values"),
    [
        ('\ufeff{"a":1}\r\n{"a":2}\r\n\r\n'.encode(), (), ['{"a":1}', '{"a":2}']),
        ('{"a":"é"}\r\n'.encode("utf-16"), (), ['{"a":"é"}']),
        (b"one\n\ntwo", (), ["one", "", "two"]),
        (b"one\r\ntwo\r\n", ("-D", r"\n"), ["one\r", "two\r"]),
        (b'{\n  "a": 1\n}\n', ("--whole-file",), ['{\n  "a": 1\n}\n']),
    ],
    ids=["windows", "utf16", "plain", "own separator", "whole"],
)
def test_produce_handles_any_line_ending(
    command: Callable[..., subprocess.CompletedProcess[bytes]],
    topic: sl.Topic,
    content: bytes,
    arguments: tuple[str, ...],
    values: list[str],
) -> None:
    done = command("produce", *arguments, stdin=content)
    assert done.returncode == 0, done.stderr.decode()
    assert topic.scan(value_format="text").to_pyarrow()["value"].to_pylist() == values


def test_parquet_on_stdout_is_complete_or_unreadable(
    command: Callable[..., subprocess.CompletedProcess[bytes]], cluster: sl.Cluster, topic: sl.Topic
) -> None:
    with cluster.producer() as producer:
        producer.send(topic.name, '{"a":1}')
        producer.send(topic.name, '{"a":').result()
    written = ("--value-format", "json", "--format", "parquet")
    done = command("scan", *written)
    assert done.returncode == 1
    with pytest.raises(pa.ArrowInvalid):
        pq.read_metadata(pa.BufferReader(done.stdout))
    done = command("scan", *written, "--limit", "1")
    assert done.returncode == 0
    assert pq.read_table(pa.BufferReader(done.stdout))["a"].to_pylist() == [1]


@pytest.mark.parametrize("name", ["t.csv", "t.jsonl", "t.parquet"])
def test_no_keep_key_omits_key_column_from_value(load: Load, name: str) -> None:
    parquet = io.BytesIO()
    pq.write_table(pa.table({"a": [1], "id": ["x"], "b": [2]}), parquet)
    content = {"t.csv": b"a,id,b\n1,x,2\n", "t.jsonl": b'{"a": 1, "id": "x", "b": 2}', "t.parquet": parquet.getvalue()}
    load(name, content[name], "--key", "id", "--keep-key")
    loaded = load(name, content[name], "--key", "id", "--no-keep-key")
    assert loaded == [("x", {"a": 1, "id": "x", "b": 2}), ("x", {"a": 1, "b": 2})]


def test_load_ignores_whitespace_around_quoted_cells(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path) -> None:
    file = tmp_path / "people.csv"
    file.write_text('name,id\n "Lee, Ann" ,1\n\t"Bo ""B""\nBerg",2\n "Hi" she said,3\n"a, ""b""",4\n 5" nail, "5"')
    command = [sys.executable, "-m", "strandline", "load", topic.name, str(file), "-b", cluster.bootstrap_servers]
    subprocess.run(command, check=True, capture_output=True)
    names = ["Lee, Ann", 'Bo "B"\nBerg', ' "Hi" she said', 'a, "b"', ' 5" nail']
    assert topic.to_polars(value_format="json", columns=["id", "name"]).rows() == list(enumerate(names, 1))


@pytest.mark.parametrize(
    ("end", "arguments", "names", "notice"),
    [
        ("X,3,4\nY,5,6\n", (), "1 2 X Y", "line 4 is sent, .* --skip-footer 2 "),
        ("X,3,4\nTotal,0,0\n", (), "1 2 X", "line 4 is sent, .* --skip-footer 2 "),
        ("All,30,3.75\n", (), "1 2", "line 4 is not sent"),
        ("All,30,3.5\n", (), "1 2 All", "line 4 is sent, .* --skip-footer 1 "),
        ("Grand total,,\n", (), "1 2", "line 4 is not sent"),
        ("Total,30,3.75\n", ("--skip-footer", "0"), "1 2 Total", "is sent as text"),
        ("3,1,1\nSource: a, b, c, d\n", ("--skip-footer", "2"), "1 2", "^$"),
    ],
)
def test_load_skips_last_row_only_if_it_is_a_total(
    command: Callable[..., subprocess.CompletedProcess[bytes]],
    topic: sl.Topic,
    end: str,
    arguments: tuple[str, ...],
    names: str,
    notice: str,
) -> None:
    text = f"name,length,share\n1,10,1.5\n2,20,2.25\n{end}"
    done = command("load", "-", "--format", "csv", *arguments, stdin=text.encode())
    assert re.search(notice, done.stderr.decode())
    assert [str(name) for name in topic.to_polars(value_format="json")["name"]] == names.split()


Command = Callable[..., subprocess.CompletedProcess[bytes]]


@pytest.mark.parametrize("form", ["csv", "jsonl", "parquet"])
def test_load_takes_record_timestamp_from_column(
    cluster: sl.Cluster, command: Command, topic: sl.Topic, form: str
) -> None:
    cluster.admin().alter_configs(topic=topic.name, set={"retention.ms": 604_800_000})
    row = {"at": "1970-01-02", "rate": 0.144, "name": "gull"}
    parquet = io.BytesIO()
    pq.write_table(pa.Table.from_pylist([row]), parquet)
    files = {
        "csv": b"at,rate,name\n1970-01-02,.144,gull\n",
        "jsonl": json.dumps(row).encode(),
        "parquet": parquet.getvalue(),
    }
    for column, code, message in [
        ("name", 1, b"expected ISO 8601"),
        ("nope", 1, b'"nope"'),
        ("at", 0, b"retention.ms=-1"),
    ]:
        done = command("load", "-", "--format", form, "--timestamp", column, stdin=files[form])
        assert done.returncode == code, done.stderr
        assert message in done.stderr
    records = topic.to_pyarrow()
    assert records["timestamp"].cast(pa.int64()).to_pylist() == [86_400_000]
    assert json.loads(records["value"][0].as_py()) == row


@pytest.mark.parametrize("form", ["jsonl", "parquet"])
def test_load_takes_record_timestamp_from_nested_field_in_any_unit(
    command: Command, topic: sl.Topic, form: str
) -> None:
    row = {"meta": {"at": "2026-02-01T10:00:00.123Z", "seconds": 1_769_940_000.123}, "nanos": 1_769_940_000_123_456_789}
    parquet = io.BytesIO()
    pq.write_table(pa.Table.from_pylist([row]), parquet)
    file = parquet.getvalue() if form == "parquet" else json.dumps(row).encode()

    def load(*timestamp: str) -> subprocess.CompletedProcess[bytes]:
        return command("load", "-", "--format", form, "--timestamp", *timestamp, stdin=file)

    for timestamp in (["meta.at"], ["meta.seconds", "--timestamp-unit=s"], ["nanos", "--timestamp-unit=ns"]):
        assert load(*timestamp).stderr == b""
    assert b"--timestamp-unit" in load("meta.seconds").stderr
    assert b'"meta.nope"' in load("meta.nope").stderr

    records = topic.to_pyarrow()
    assert records["timestamp"].cast(pa.int64()).to_pylist() == [1_769_940_000_123] * 3
    assert [json.loads(value) for value in records["value"].to_pylist()] == [row] * 3


@pytest.mark.parametrize(
    ("name", "guess", "hint"), [("consume", "-n", b"--count N"), ("produce", "--file", b"load TOPIC FILE")]
)
def test_plausible_but_unknown_option_prints_hint(command: Command, name: str, guess: str, hint: bytes) -> None:
    done = command(name, guess, "5")
    assert done.returncode == 2
    assert hint in done.stderr


def test_scan_decodes_selected_field_and_warns_when_end_is_past_log(command: Command) -> None:
    command("produce", stdin=b'{"mass": 900}\n')
    done = command("scan", "--columns", "mass", "--format", "csv", "--end", "5")
    assert done.stdout.split() == [b"mass", b"900"]
    assert b"ends at offset 1" in done.stderr
