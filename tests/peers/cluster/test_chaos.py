"""Kill, stop and suspend three brokers in turn under traffic, and check that no acknowledged record is lost.

No client may see an error, and a transactional copier must copy each record exactly once. `make soak` repeats the
faults, adds the Java producer, and runs the same script against Apache Kafka.
"""

import random
from pathlib import Path

import pytest

from support import chaos
from support.load import assert_same
from support.nodes import Kafka, Node, Ours
from support.traffic import traffic


def test_assert_same_tolerates_only_an_unknown_offset() -> None:
    assert_same("load-0", {1: 0, 2: None, 3: 2}, [(0, 1), (1, 2), (2, 3)])
    for wrong in (
        [(0, 1), (2, 3)],
        [(0, 1), (1, 2)],
        [(0, 1), (1, 2), (3, 3)],
        [(0, 1), (1, 2), (2, 3), (3, 2)],
        [(0, 1), (1, 2), (2, 3), (3, 4)],
    ):
        with pytest.raises(AssertionError, match=r"^load-0: \d acknowledged"):
            assert_same("load-0", {1: 0, 2: None, 3: 2}, wrong)


@pytest.mark.parametrize(
    ("kind", "java"),
    [
        pytest.param(Ours, False, id="strandline"),
        pytest.param(Ours, True, id="strandline-java", marks=[pytest.mark.peer, pytest.mark.long]),
        pytest.param(Kafka, True, id="kafka", marks=chaos.KAFKA.marks),
    ],
)
def test_restarts_and_failures_lose_nothing_and_cause_no_client_errors(
    tmp_path: Path, kind: type[Node], java: bool
) -> None:
    rng = random.Random(chaos.SEED)
    with chaos.running(tmp_path, kind) as nodes:
        chaos.create(nodes)
        with traffic(nodes, tmp_path, rng, copies=True, java=java) as workload:
            chaos.roll(nodes, workload, chaos.rounds(kind))
            chaos.play(nodes, workload, chaos.PROCESS, len(chaos.PROCESS) * chaos.rounds(kind), rng)
        chaos.check(nodes, workload)
