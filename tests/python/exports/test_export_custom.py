"""Exports to a user's own target, and the crash tests for such targets."""

from collections.abc import Callable
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline.targets import Batch, StaleCheckpointError, Target, check_target
from support.advice import failure

SCHEMA = {"id": pa.int64(), "n": pa.int64()}


class Memory(Target):
    """Keeps its checkpoint and rows in one tuple, which is replaced atomically."""

    def __init__(self, key: str | None = None) -> None:
        self.key = key
        self.state: tuple[str | None, list[dict[str, Any]]] = (None, [])
        self.after_write: Callable[[], object] = list

    def resume(self) -> str | None:
        return self.state[0]

    def write(self, batch: Batch, checkpoint: str) -> None:
        saved, rows = self.state
        if saved != batch.previous_checkpoint:
            raise StaleCheckpointError
        if self.key is not None:
            changed = {row[self.key] for row in batch.rows.to_pylist() + batch.deleted_keys.to_pylist()}
            rows = [row for row in rows if row[self.key] not in changed]
        self.state = checkpoint, rows + batch.rows.to_pylist()
        self.after_write()

    def column(self, name: str) -> list[int]:
        return sorted(row[name] for row in self.state[1])


class NotAtomic(Memory):
    def write(self, batch: Batch, checkpoint: str) -> None:
        self.state = self.state[0], self.state[1] + batch.rows.to_pylist()
        self.state = checkpoint, self.state[1]


class NotFenced(Memory):
    def write(self, batch: Batch, checkpoint: str) -> None:
        self.state = checkpoint, self.state[1] + batch.rows.to_pylist()


def send(cluster: sl.Cluster, *ids: int) -> None:
    with cluster.producer() as producer:
        for id in ids:
            producer.send("t", {"id": id, "n": 1}, key=str(id))


def test_a_lost_response_and_resets_cause_no_duplicates() -> None:
    target = Memory()

    def lose_response() -> None:
        target.after_write = list
        raise ConnectionError

    target.after_write = lose_response
    with sl.Cluster() as cluster:
        export = cluster.export("out", "t", target, schema=SCHEMA)
        send(cluster, 1, 2)
        export.run(until="latest")
        send(cluster, 3)
        export.reset()
        assert export.status().lag == 1
        export.run(until="latest")
        assert target.column("id") == [1, 2, 3]
        with pytest.raises(sl.JobError, match="cannot be cleared"):
            export.reset(clear=True)

    with sl.Cluster() as cluster:
        export = cluster.export("out", "t", target, schema=SCHEMA)
        send(cluster, 4)
        failure(export, r"checkpoint of another topic or cluster.*reset\(start='earliest'\)")
        export.reset(start="earliest")
        export.run(until="latest")
    assert target.column("id") == [1, 2, 3, 4]


def test_a_keyed_target_receives_upserts_and_deletions() -> None:
    target = Memory("id")
    with sl.Cluster() as cluster:
        export = cluster.export("out", "t", target, schema=SCHEMA, key="id", errors="reject")
        send(cluster, 1, 2, 2)
        export.run(until="latest")
        with cluster.producer() as producer:
            producer.send("t", None, key="1")
            producer.send("t", {"id": 2, "n": 5}, key="2")
            producer.send("t", {"id": "three"}, key="3")
        assert export.run(until="latest").rejected == 1
    assert target.state[1] == [{"id": 2, "n": 5}]


def check(target: Memory, key: str | None = None) -> None:
    check_target(lambda: target, lambda: target.state[1], lambda number: {"id": number}, key=key)


@pytest.mark.parametrize("key", [None, "id"])
def test_the_crash_tests_accept_a_correct_target(key: str | None) -> None:
    check(Memory(key), key)


@pytest.mark.parametrize(
    ("target", "key", "message"),
    [
        (NotAtomic, None, r"after a crash at line \d+ .*unexpected rows"),
        (NotFenced, None, "raise StaleCheckpointError"),
        (Memory, "id", "unexpected rows"),
    ],
)
def test_the_crash_tests_find_a_faulty_target(target: type[Memory], key: str | None, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        check(target(), key)
