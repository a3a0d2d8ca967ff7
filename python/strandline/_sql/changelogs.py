"""Warns when a query reads a view's changelog topic where it probably means the view's current rows."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING

from strandline._jobs.identity import state_topic_of
from strandline._sql import job_tables
from strandline._sql.tables import quoted
from strandline.errors import TopicAuthorizationFailedError, UnknownTopicOrPartitionError

if TYPE_CHECKING:
    from collections.abc import Collection

    from strandline._base.clients import Readable
    from strandline._sql.names import Tables

LOG = logging.getLogger("strandline")


def warn(client: Readable, tables: Tables, keywords: Collection[str], known_topics: Collection[str]) -> None:
    """Warn about each view that is read by its bare name, unless the topic was passed explicitly in `keywords`."""
    explicit_names = {(keyword.lower(),) for keyword in keywords}
    for name, (topic, is_latest) in tables.topics.items():
        if is_latest or name in explicit_names or state_topic_of(topic.name) not in known_topics:
            continue
        # A client that reads the topic may not have access to the checkpoint.
        with suppress(TopicAuthorizationFailedError, UnknownTopicOrPartitionError):
            if job_tables.is_view(client, topic.name):
                identifier = topic.name if topic.name.isidentifier() else quoted(topic.name)
                LOG.warning(
                    "%s is the changelog of a view and includes old versions of each row: query views.%s for the "
                    "current rows, or read the changelog explicitly with sql('FROM changes', changes=client.topic(%r))",
                    identifier,
                    identifier,
                    topic.name,
                )
