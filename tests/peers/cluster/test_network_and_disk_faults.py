"""Inject network faults and full disks under traffic, with each broker in its own namespace.

In `make soak` the faults are repeated, and the same script also runs against Apache Kafka's brokers.
"""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from support import chaos, partitions
from support.apart import Disk, Network, apart
from support.nodes import Node, Nodes, Ours, alive
from support.traffic import TOPICS, Traffic, traffic

# Controller pause lengths, in session timeouts. One pause ends just after the broker sessions expire, the other long
# after.
PAUSES = (1.2, 2.0)


@pytest.mark.parametrize("kind", [chaos.OURS, chaos.KAFKA])
@apart
def test_network_cuts_and_full_disks_cause_no_loss_or_client_errors(tmp_path: Path, kind: type[Node]) -> None:
    network, rng = Network(3), random.Random(chaos.SEED)
    disks = {number: Disk(tmp_path / f"disk-{number}") for number in range(3)}

    @contextmanager
    def full(nodes: Nodes, node: Node, traffic: Traffic) -> Iterator[None]:
        warnings_before = node.log.read_text().count("is full")
        with disks[node.number].full(rng.randrange(1 << 20)):
            if kind is Ours:
                traffic.until(
                    f"{node.number} notices its full disk",
                    lambda: node.log.read_text().count("is full") > warnings_before,
                )
            else:
                traffic.until(f"{node.number}, whose disk is full, stops by itself", node.has_ended)
            yield
        if kind is Ours:
            assert not node.has_ended()
        else:
            node.kill()
            nodes.start(node)

    faults = {**partitions.faults(network, rng), "full disk": full}
    data_dirs = {number: disk.at / "data" for number, disk in disks.items()}
    # Fix the reserve: these disks are filled by shrinking them, and the default reserve scales with the disk size.
    reserve = {"log.dir.reserve.bytes": str(64 << 20)}
    with chaos.running(tmp_path, kind, reserve, places=network.places, data_dirs=data_dirs) as nodes:
        chaos.create(nodes)
        with traffic(nodes, tmp_path, rng) as workload:
            chaos.play(nodes, workload, faults, len(faults) * chaos.rounds(kind), rng)
        chaos.check(nodes, workload)


def leader_epochs(node: Node) -> dict[str, int]:
    """Return the leader epoch of each partition according to this broker."""
    return {
        log.name: int((log / "leader-epoch-checkpoint").read_text().splitlines()[1])
        for topic in TOPICS
        for log in node.data_dir.glob(f"{topic}-[0-9]")
    }


# This test needs an idle machine: under load, a broker could miss its session timeout and be fenced.
@pytest.mark.alone
@pytest.mark.long
@pytest.mark.parametrize("kind", [chaos.OURS, chaos.KAFKA])
@apart
def test_paused_or_isolated_sole_controller_fences_no_broker(tmp_path: Path, kind: type[Node]) -> None:
    network, rng = Network(4), random.Random(chaos.SEED)
    controller_links = [link for broker in (1, 2, 3) for link in partitions.both_ways(0, broker)]
    with chaos.running(tmp_path, kind, places=network.places, voters=[0]) as nodes:
        controller, *brokers = nodes.all

        def all_brokers_expired() -> bool:
            return alive(controller.place.address) == {controller.number}

        @contextmanager
        def gone(nodes: Nodes, node: Node, traffic: Traffic) -> Iterator[None]:
            with network.cut(controller_links):
                traffic.until("the controller has given all brokers up", all_brokers_expired)
                # The brokers keep serving clients without the controller.
                yield

        @contextmanager
        def gone_while_one_is_killed(nodes: Nodes, node: Node, traffic: Traffic) -> Iterator[None]:
            with network.cut(controller_links):
                node.kill()
                traffic.until("the controller has given all brokers up", all_brokers_expired)
            # The killed broker may have been the last one removed from the ISR. The broker removed before it is then an
            # eligible leader replica (KIP-966), and is elected.
            yield
            nodes.start(node)

        chaos.create(nodes, replicas=[broker.number for broker in brokers])
        faults: dict[str, chaos.Fault] = {"gone": gone, "gone, and one is killed": gone_while_one_is_killed}
        with traffic(nodes, tmp_path, rng) as workload:
            before = [leader_epochs(broker) for broker in brokers]
            workload.load.begin_gaps()
            for pause in PAUSES * chaos.rounds(kind):
                controller.pause()
                workload.wait(pause * chaos.SESSION)
                controller.resume()
                workload.until("the controller serves", lambda: len(alive(controller.place.address)) == len(nodes.all))
                # If a session had expired when the controller resumed, that broker would lose leadership during this
                # wait.
                workload.wait(chaos.SESSION / 2)
                print(f"{pause} sessions: felt for {workload.load.gap:.2f} s", flush=True)
            # Apache Kafka fences some brokers when its controller resumes, although clients see no errors during the
            # failover.
            if kind is Ours:
                assert [leader_epochs(broker) for broker in brokers] == before
            chaos.play(nodes, workload, faults, len(faults) * chaos.rounds(kind), rng, brokers)
        chaos.check(nodes, workload, brokers)
