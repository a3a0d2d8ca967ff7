"""Decides whether a view without a checkpoint may overwrite the topic with its name."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._jobs import topics

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._base.clients import Connected


def may_overwrite(client: Connected, name: str, view_configs: Mapping[str, object]) -> bool:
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
    has_view_configs = all(configs.get(key) == str(value) for key, value in view_configs.items())
    return has_view_configs and topic.num_partitions == 1 and (keys[0] or b"").startswith(b"{")
