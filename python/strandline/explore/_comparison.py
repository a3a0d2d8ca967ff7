"""Compares the output of two versions of a program.

`Cluster.diff` matches each key's records in order. But there is no order across partitions, and clients spread keyless
records at random. Results derived from different input partitions are unordered too. For such keys, equal records are
paired first, and each pair is given a unique key.
"""

from __future__ import annotations

import json
from collections import defaultdict, deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Literal
from uuid import uuid4

from strandline.explore._run import committed

if TYPE_CHECKING:
    from collections.abc import Collection, Hashable, Mapping, Sequence

    from strandline._base.partitions import Partition
    from strandline._strandline import Cluster, Message
    from strandline.results import Differences


def chosen(topics: Sequence[str] | None, written: Collection[str], existing: Collection[str]) -> list[str]:
    """Return the topics to compare, rejecting a selection that could never show a difference."""
    if topics is None:
        return sorted(written)
    advice = f"the versions write to {', '.join(sorted(written))}"
    if unknown := [name for name in topics if name not in existing]:
        raise ValueError(f"topics contains {unknown[0]!r}, which does not exist after running either version: {advice}")
    if not any(name in written for name in topics):
        raise ValueError(f"topics is {list(topics)!r}: it must include an output topic ({advice})")
    return list(topics)


def differences(
    new: Cluster,
    old: Cluster,
    topics: list[str],
    ignore: Sequence[str],
    by: Literal["key", "offset"],
    recorded: Cluster,
    inputs: Collection[str],
) -> Differences:
    """Diff `topics` between two forks of `recorded`. This may rewrite the topics in both forks.

    Records whose order is not deterministic would show up as false differences. Each equal pair of them is given a
    unique key, and the topics are compared again.
    """
    ignored = ["timestamp", "offset", *ignore]
    result = new.diff(old, topics=topics, ignore=ignored, by=by)
    if not result or by != "key":
        return result
    is_rewritten = False

    # A key is ordered if its input records are all in one partition. With a single input partition, all keys are
    # ordered.
    input_messages = [message for topic in inputs for message in committed(recorded.bootstrap_servers, topic)]
    has_several_inputs = len({(message.topic, message.partition) for message in input_messages}) > 1
    ordered_keys = (
        {message.key for message in input_messages} - _multi_partition_keys(input_messages)
        if has_several_inputs
        else None
    )

    for topic in set(topics).intersection(new.admin().list_topics(), old.admin().list_topics()):
        # With one input partition and one output partition, the order is deterministic.
        if new.topic(topic).num_partitions == old.topic(topic).num_partitions == 1 and not has_several_inputs:
            continue
        new_messages = committed(new.bootstrap_servers, topic)
        old_messages = committed(old.bootstrap_servers, topic)
        recorded_ends = recorded.topic(topic).latest_offsets() if topic in recorded.admin().list_topics() else []
        if matched := pairs(new_messages, old_messages, ignore, recorded_ends, ordered_keys):
            keys = [uuid4().bytes for _ in matched]
            _rewrite(new, topic, new_messages, dict(zip(matched.keys(), keys, strict=True)))
            _rewrite(old, topic, old_messages, dict(zip(matched.values(), keys, strict=True)))
            is_rewritten = True
    return new.diff(old, topics=topics, ignore=ignored, by=by) if is_rewritten else result


def pairs(
    ours: Sequence[Message],
    theirs: Sequence[Message],
    ignore: Sequence[str],
    ends: Sequence[int] = (),
    ordered: Collection[bytes | None] | None = None,
) -> dict[int, int]:
    """Pair equal records that have an unordered key, and map their indexes in `ours` to those in `theirs`.

    A key is unordered if it was written to several partitions at or after the offsets in `ends`, or if `ordered` is
    given and does not contain it.
    """
    ours_written, theirs_written = (
        [record for record in side if record.partition >= len(ends) or record.offset >= ends[record.partition]]
        for side in (ours, theirs)
    )
    # A key that has earlier records is also unordered if the two versions wrote it to different partitions.
    earlier_keys = {
        record.key for record in ours if record.partition < len(ends) and record.offset < ends[record.partition]
    }

    unordered_keys = (
        _multi_partition_keys(ours_written)
        | _multi_partition_keys(theirs_written)
        | (_multi_partition_keys(ours_written + theirs_written) & earlier_keys)
    )
    if ordered is not None:
        unordered_keys |= {record.key for record in ours_written if record.key not in ordered}

    unpaired: dict[Hashable, deque[int]] = defaultdict(deque)
    for index, message in enumerate(theirs):
        if message.key in unordered_keys:
            unpaired[_content(message, ignore)].append(index)

    matched = {}
    for index, message in enumerate(ours):
        if message.key in unordered_keys and (equal := unpaired.get(_content(message, ignore))):
            matched[index] = equal.popleft()
    return matched


def _multi_partition_keys(messages: Sequence[Message]) -> set[bytes | None]:
    first_partitions: dict[bytes | None, Partition] = {}
    keys = set()
    for message in messages:
        partition = (message.topic, message.partition)
        if first_partitions.setdefault(message.key, partition) != partition:
            keys.add(message.key)
    return keys


def _content(message: Message, ignore: Sequence[str]) -> Hashable:
    """Return the key, value and headers of a record, without the parts listed in `ignore`."""
    value: Hashable = None if "value" in ignore else message.value
    fields = [name for name in ignore if name not in ("timestamp", "offset", "key") and not name.startswith("header:")]
    if fields and isinstance(value, bytes):
        with suppress(ValueError):
            document = json.loads(value)
            for name in fields:
                _remove(document, name.removeprefix("value.").split("."))
            value = json.dumps(document)
    return message.key, value, tuple(header for header in message.headers if f"header:{header[0]}" not in ignore)


def _remove(document: Any, path: list[str]) -> None:
    if isinstance(document, list):
        for item in document:
            _remove(item, path)
    elif isinstance(document, dict) and len(path) > 1:
        _remove(document.get(path[0]), path[1:])
    elif isinstance(document, dict):
        document.pop(path[0], None)


def _rewrite(cluster: Cluster, topic: str, messages: Sequence[Message], keys: Mapping[int, bytes]) -> None:
    """Recreate a topic with the same records, replacing the key of each record whose index is in `keys`."""
    partitions = cluster.topic(topic).num_partitions
    overrides = (entry for entry in cluster.topic(topic).configs().values() if entry.source == "DYNAMIC_TOPIC_CONFIG")
    config = {entry.name: entry.value for entry in overrides if entry.value is not None and not entry.read_only}

    cluster.admin().delete_topics([topic])
    cluster.create_topic(topic, partitions, config=config)

    with cluster.producer(max_request_size=2**30) as producer:
        deliveries = [
            producer.send(
                topic, message.value, keys.get(index, message.key), message.partition, headers=message.headers
            )
            for index, message in enumerate(messages)
        ]
    for delivery in deliveries:
        delivery.result()
