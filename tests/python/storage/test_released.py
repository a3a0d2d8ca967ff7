"""Data dirs of released versions are read completely: `tests/released` has each format with its expected content."""

import hashlib
import json
import tarfile
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from support import ROOT

RELEASED = ROOT / "tests" / "released"
EXPECTED = {folder.name: json.loads((folder / "expected.json").read_text()) for folder in RELEASED.iterdir()}


def digest(messages: list[sl.Message]) -> list[Any]:
    """Return the number of messages, and a hash of their contents."""
    whole = hashlib.sha256()
    for message in messages:
        fields = (message.offset, message.timestamp, message.key, message.value, list(message.headers))
        whole.update(repr(fields).encode())
    return [len(messages), whole.hexdigest()]


def content(cluster: sl.Cluster) -> dict[str, Any]:
    """Return all data that a user has stored, in the format of expected.json."""
    topics: dict[str, Any] = {}
    for name in ("plain", "gzip", "snappy", "lz4", "zstd"):
        partitions: dict[str, list[sl.Message]] = {}
        for message in cluster.consumer(name, auto_offset_reset="earliest", stop_at_end=True):
            partitions.setdefault(str(message.partition), []).append(message)
        topics[name] = {index: digest(messages) for index, messages in sorted(partitions.items())}
    accounts: dict[str, str] = {}
    for message in cluster.consumer("accounts", auto_offset_reset="earliest", stop_at_end=True):
        key = (message.key or b"").decode()
        accounts.pop(key, None)
        if message.value is not None:
            accounts[key] = message.value.decode()
    topics["accounts"] = accounts
    admin = cluster.admin()
    groups = {
        group: {
            f"{name.topic}-{name.partition}": place.offset for name, place in admin.committed_offsets(group).items()
        }
        for group in ("half", "all")
    }
    return {"topics": topics, "groups": groups}


@pytest.mark.parametrize("version", sorted(EXPECTED))
@pytest.mark.parametrize(("name", "brokers"), [("one", 1), ("three", 3)])
def test_data_dirs_of_released_versions_are_read_completely(
    version: str, name: str, brokers: int, tmp_path: Path
) -> None:
    with tarfile.open(RELEASED / version / f"{name}.tar.gz") as archive:
        archive.extractall(tmp_path, filter="data")
    # The second start reads files that the first one has written.
    for _ in range(2):
        with sl.Cluster(brokers=brokers, data_dir=tmp_path / name) as cluster:
            assert content(cluster) == EXPECTED[version][name]
            with cluster.producer() as producer:
                assert producer.send("after", "still writable").result().offset >= 0
