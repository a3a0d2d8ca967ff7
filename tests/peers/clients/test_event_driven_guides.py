"""The guides' timers and conditional append also keep their promises on Apache Kafka."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from support.nodes import Kafka, Nodes
from support.recipe_oracles import check_appends, check_timers, three_brokers
from support.soak import TIMES

pytestmark = [pytest.mark.peer, pytest.mark.long]


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    """A separate cluster, because these tests kill its brokers."""
    with three_brokers(tmp_path, Kafka) as nodes:
        yield nodes


def test_timers_fire_exactly_once_through_kills(nodes: Nodes) -> None:
    check_timers(nodes, rounds=TIMES)


def test_conditional_appends_have_consecutive_versions_through_kills(nodes: Nodes, tmp_path: Path) -> None:
    check_appends(nodes, tmp_path, rounds=TIMES)
