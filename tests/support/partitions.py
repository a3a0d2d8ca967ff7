"""Network faults for `chaos`: brokers that run and cannot reach each other.

| name | links | expected |
|---|---|---|
| minority | one broker and the others do not reach each other; clients reach all | the others lead its partitions |
| unplugged | nothing reaches the broker, and it reaches nothing | the same |
| deaf | the broker receives nothing from the others, and they receive its data | the same |
| mute | the others receive nothing from the broker, and it receives their data | the same |
| pair | the broker and one other do not reach each other | partitions that they lead do not wait for each other |
"""

import itertools
import random
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from .apart import Network
from .chaos import Fault, all_see, until_without
from .nodes import Node, Nodes
from .traffic import Traffic


def both_ways(one: int, other: int) -> list[tuple[int, int]]:
    """Return the two links between two brokers."""
    return [(one, other), (other, one)]


def faults(network: Network, dice: random.Random) -> dict[str, Fault]:
    """Return the possible network faults of one broker."""

    @contextmanager
    def lost(cut: AbstractContextManager[None], nodes: Nodes, node: Node, traffic: Traffic) -> Iterator[None]:
        with cut:
            until_without(nodes, node, traffic)
            yield

    def others(nodes: Nodes, node: Node) -> list[int]:
        return [other.number for other in nodes.all if other is not node]

    def minority(nodes: Nodes, node: Node, traffic: Traffic) -> AbstractContextManager[None]:
        links = itertools.chain(*(both_ways(node.number, other) for other in others(nodes, node)))
        return lost(network.cut(list(links)), nodes, node, traffic)

    def unplugged(nodes: Nodes, node: Node, traffic: Traffic) -> AbstractContextManager[None]:
        return lost(network.unplugged(node.number), nodes, node, traffic)

    def deaf(nodes: Nodes, node: Node, traffic: Traffic) -> AbstractContextManager[None]:
        links = [(other, node.number) for other in others(nodes, node)]
        return lost(network.cut(links), nodes, node, traffic)

    def mute(nodes: Nodes, node: Node, traffic: Traffic) -> AbstractContextManager[None]:
        links = [(node.number, other) for other in others(nodes, node)]
        return lost(network.cut(links), nodes, node, traffic)

    @contextmanager
    def pair(nodes: Nodes, node: Node, traffic: Traffic) -> Iterator[None]:
        other = dice.choice(others(nodes, node))
        third = next(observer for observer in nodes.all if observer.number not in (node.number, other))
        two = {node.number, other}

        def settled() -> bool:
            return all_see(
                [third],
                lambda part: part.leader >= 0 and (part.leader not in two or not two <= set(part.isrs)),
            )

        with network.cut(both_ways(node.number, other)):
            traffic.until(f"{node.number} and {other} do not wait for each other", settled)
            yield

    return {"minority": minority, "unplugged": unplugged, "deaf": deaf, "mute": mute, "pair": pair}
