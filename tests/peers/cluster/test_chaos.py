"""Three broker processes are killed, stopped and suspended in turn under traffic: none loses an acknowledged record.

No client may get an error, and a program that copies records in transactions must copy each one exactly once. The same
script runs by hand against Apache Kafka's brokers. `STRANDLINE_CHAOS_ROUNDS` is the number of faults (50 by hand, fewer
in CI), and `STRANDLINE_CHAOS_SEED` selects them.
"""

import random
from pathlib import Path

import pytest

from support import chaos
from support.load import assert_same
from support.nodes import Node
from support.traffic import traffic

pytestmark = pytest.mark.alone

# In records per second: what the transactional copy keeps up with.
RATE = 1000


def test_the_check_accepts_a_missing_offset_and_nothing_else() -> None:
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


@pytest.mark.long
@chaos.ours
def test_restarts_and_failures_lose_nothing_and_cause_no_client_errors(tmp_path: Path, kind: type[Node]) -> None:
    dice = random.Random(chaos.SEED)
    with chaos.running(tmp_path, kind) as nodes:
        chaos.create(nodes)
        with traffic(nodes, tmp_path, dice, copies=True, rate=RATE) as going:
            chaos.roll(nodes, going, chaos.rounds(1))
            chaos.play(nodes, going, chaos.PROCESS, chaos.rounds(len(chaos.PROCESS)), dice)
        chaos.check(nodes, going)
