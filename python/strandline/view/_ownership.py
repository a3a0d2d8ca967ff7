"""Decides whether a view may overwrite the topic that has the view's name."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._jobs import topics
from strandline._jobs.origins import lineage_of_topic
from strandline._jobs.topic_configs import configs_for_check
from strandline.view._output import CONFIGS, EARLIER_CONFIGS

if TYPE_CHECKING:
    from strandline._base.clients import Connected


def may_overwrite(client: Connected, name: str, saved_id: str | None) -> bool:
    """Return whether a topic is missing, is empty, or stores the result of this view or a deleted one.

    `saved_id` identifies the topic that the view last wrote. The result of a deleted view is recognized by its shape:
    one partition, the configs that a view sets, and JSON objects as keys.
    """
    if not topics.exists(client, name):
        return True
    lineage = lineage_of_topic(client, name)
    if saved_id is not None and lineage.continues(saved_id):
        return True

    topic = client.topic(name)
    keys = topic.scan(columns=["key"]).limit(1).to_pyarrow()["key"].to_pylist()
    if not keys:
        return True

    has_view_keys = (keys[0] or b"").startswith(b"{")
    if saved_id is not None and lineage.is_hidden:
        # Without permission to read the configs, only the keys can identify a migrated result.
        return has_view_keys

    configs = configs_for_check(client, name, "whether a topic stores the result of a deleted view")
    has_view_configs = any(expected.items() <= configs.items() for expected in (CONFIGS.preferred, EARLIER_CONFIGS))
    return has_view_configs and topic.num_partitions == 1 and has_view_keys
