"""Decides whether a view without a checkpoint may overwrite the topic with its name."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._jobs import topics
from strandline.view._output import CONFIGS, EARLIER_CONFIGS

if TYPE_CHECKING:
    from strandline._base.clients import Connected


def may_overwrite(client: Connected, name: str) -> bool:
    """Return whether a topic is missing, empty, or the result of a deleted view.

    A result has one partition, exactly the configs that a view sets, and JSON objects as keys.
    """
    if not topics.exists(client, name):
        return True
    topic = client.topic(name)
    keys = topic.scan(columns=["key"]).limit(1).to_pyarrow()["key"].to_pylist()
    if not keys:
        return True
    configs = topics.configs_of(client, name)
    has_view_configs = any(expected.items() <= configs.items() for expected in (CONFIGS, EARLIER_CONFIGS))
    return has_view_configs and topic.num_partitions == 1 and (keys[0] or b"").startswith(b"{")
