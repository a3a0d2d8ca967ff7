"""Five clients with default settings must find the new leader, regardless of how the old leader fails."""

import math
from pathlib import Path

import pytest

from support.apart import apart
from support.brokers import JAVA, java_command
from support.nodes import Kafka, Ours
from support.outages import FAULTS, Outcome, measure, python_clients

# Faults in which the old leader can signal its failure. In the rest, third-party clients must wait for a timeout.
SIGNALED = ("killed", "cut-off", "hung-disk")
IDEMPOTENT = ("strandline", "java", "franz-go")
# aiokafka waits 40 s for a silent leader's response, and 40 s more to reconnect. It then requests metadata from a
# random broker, which may be the silent one, and opens one connection at a time. That can cost two more timeouts,
# with Apache Kafka too.
AIOKAFKA_TIMEOUTS = 4 * 40
# A leader that is cut off does not answer a batch without idempotence until its request times out.
AIOKAFKA_CUT_OFF = 2 * 40


def all_clients(franz_go: Path) -> dict[str, list[str]]:
    return {
        **python_clients("strandline", "librdkafka", "aiokafka"),
        "java": java_command(str(JAVA / "DefaultClients.java")),
        "franz-go": [str(franz_go), "--defaults"],
    }


def check(outcome: Outcome, *, ours: float, others: float = 0, aiokafka: float | None = None) -> None:
    """Assert that no record was lost, and that each client resumed within its number of seconds of the election."""
    print(f"election: {outcome.election:.1f} s")
    for (name, role), seconds in outcome.outages.items():
        print(f"{name} {role}: {seconds:.1f} s")

    assert math.isfinite(outcome.election)
    bounds = {"strandline": ours, "aiokafka": aiokafka or others}
    for (name, role), seconds in outcome.outages.items():
        assert seconds <= outcome.election + bounds.get(name, others), f"{name} {role}"
    for client in outcome.clients:
        # aiokafka fails a record whose request has timed out, instead of retrying it.
        assert not client.errors or client.name == "aiokafka", client.name
        copies = {outcome.stored[value] for value in client.acknowledged}
        assert 0 not in copies, f"{client.name} lost a record"
        assert copies == {1} or client.name not in IDEMPOTENT, f"{client.name} duplicated a record"


@pytest.mark.parametrize("fault", ["cut-off", "unplugged"])
@apart
def test_clients_resume_without_waiting_for_their_request_timeouts(tmp_path: Path, fault: str, franz_go: Path) -> None:
    clients = all_clients(franz_go) if fault in SIGNALED else python_clients("strandline")
    # The bounds are generous, to tolerate a busy machine.
    check(measure(tmp_path, Ours, fault, clients), ours=15, others=40, aiokafka=AIOKAFKA_CUT_OFF)


@pytest.mark.alone
@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
@apart
def test_clients_resume_soon_after_the_election(tmp_path: Path, fault: str, franz_go: Path) -> None:
    outcome = measure(tmp_path, Ours, fault, all_clients(franz_go), limit=AIOKAFKA_TIMEOUTS + 20)
    if fault in SIGNALED:
        check(outcome, ours=5, others=10, aiokafka=AIOKAFKA_CUT_OFF if fault == "cut-off" else None)
    else:
        check(outcome, ours=5, others=90, aiokafka=AIOKAFKA_TIMEOUTS)


@pytest.mark.alone
@pytest.mark.long
@pytest.mark.parametrize("fault", ["unplugged", "cut-off"])
@apart
def test_our_clients_fail_over_from_an_unreachable_kafka_leader(tmp_path: Path, fault: str) -> None:
    check(measure(tmp_path, Kafka, fault, python_clients("strandline")), ours=5)
