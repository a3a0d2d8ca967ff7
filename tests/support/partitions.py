"""Network partitions for `chaos`, in which brokers keep running but cannot reach each other.

- `minority`: the broker is cut off from the other brokers, but clients reach all of them.
- `unplugged`: the broker is cut off from both brokers and clients.
- `deaf`: the broker can send to the other brokers, but receives nothing from them.
- `mute`: the broker receives from the other brokers, but cannot send to them.
- `pair`: the broker and one other broker cannot reach each other.

After `pair`, neither broker may remain in the ISR of a partition that the other leads. After any other fault, the
remaining brokers must take over the broker's partitions.
"""

import itertools
import random
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from .apart import Network
from .chaos import Fault, all_see, until_failed_over
from .nodes import Node, Nodes
from .traffic import Traffic


def both_ways(one: int, other: int) -> list[tuple[int, int]]:
    """Return the links between two brokers in both directions."""
    return [(one, other), (other, one)]


def faults(network: Network, dice: random.Random) -> dict[str, Fault]:
    """Return the network faults that can be applied to a broker, by name."""

    @contextmanager
    def lost(cut: AbstractContextManager[None], nodes: Nodes, node: Node, traffic: Traffic) -> Iterator[None]:
        with cut:
            until_failed_over(nodes, node, traffic)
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
