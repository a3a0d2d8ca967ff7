"""`strandline load` skips a Markdown code fence around a table."""

import subprocess
from pathlib import Path

import pytest

import strandline as sl
from support.brokers import strandline_binary


def load(cluster: sl.Cluster, topic: sl.Topic, path: Path, text: str, *flags: str) -> subprocess.CompletedProcess[str]:
    path.write_text(text)
    command = [str(strandline_binary()), "load", topic.name, str(path), *flags, "-b", cluster.bootstrap_servers]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("text", "flags"),
    [
        ("```csv\nid,name\n1,Ann\n2,Bo\n```\n", []),
        ("Here is the table:\r\n\r\n~~~~\r\nid;name\r\n1;Ann\r\n2;Bo\r\n~~~~", []),
        ("```\nid\n1\n2\n```\n", []),
        ("```csv\nid,name\n1,Ann\n2,Bo\n```\n", ["--skip-footer", "1"]),
    ],
    ids=["backticks", "tildes", "one column", "footer"],
)
def test_a_fence_is_not_a_row(
    cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path, text: str, flags: list[str]
) -> None:
    done = load(cluster, topic, tmp_path / "table.csv", text, *flags)
    assert done.returncode == 0, done.stderr
    assert topic.to_pyarrow(columns=["id"])["id"].to_pylist() == [1, 2]


def test_text_after_the_fence_is_rejected(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path) -> None:
    done = load(cluster, topic, tmp_path / "table.csv", "```csv\nid,name\n1,Ann\n```\nThat is all.\n")
    assert done.returncode != 0
    assert "line 5 follows the end of the Markdown code block in line 4" in done.stderr
    assert topic.record_count == 0
