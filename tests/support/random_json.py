"""Generates awkward random JSON: nulls anywhere, empty lists, mixed types, and odd or colliding names."""

from __future__ import annotations

import random
from typing import Any

NAMES = ["a", "A", "b", "a.b", "a_b", "a_string", "a_json", "", "offset", "_file", "ü ber", 'quo"te', "element"]


def random_value(dice: random.Random, depth: int) -> Any:
    """Return a random JSON value of any type."""
    match dice.randrange(9 if depth else 5):
        case 0:
            return None
        case 1:
            return dice.choice([0, -1, 7, 2**53 + 1, -(2**63), 2**63, 10**30])
        case 2:
            return dice.choice([dice.random() * 1000, dice.random() * 1e-300, 2.0, 1e22])
        case 3:
            return dice.choice(["", "1", "null", "[]", 'ä漢"\\\n'])
        case 4:
            return dice.random() < 0.5
        case 5:
            return [random_value(dice, depth - 1) for _ in range(dice.randrange(3))]
        case 6:
            return [random_object(dice, depth - 1) for _ in range(dice.randrange(3))]
    return random_object(dice, depth - 1)


def random_object(dice: random.Random, depth: int) -> dict[str, Any]:
    """Return a random JSON object."""
    return {name: random_value(dice, depth) for name in dice.sample(NAMES, dice.randrange(5))}


def plain(value: Any) -> Any:
    """Drop null fields recursively, because a table does not distinguish them from missing fields."""
    if isinstance(value, dict):
        return {name: plain(field) for name, field in value.items() if field is not None}
    return [plain(item) for item in value] if isinstance(value, list) else value
