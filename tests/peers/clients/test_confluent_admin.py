"""Tests with confluent-kafka's admin client: topics, configs, offsets and rejected requests.

Apache Kafka responds once a change is committed but applies it slightly later, so the scenarios poll for each change.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from confluent_kafka import KafkaException, TopicCollection, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
)

from support.compare import Transcript, side_by_side_in_soak
from support.polling import settled
from support.topics import at, create, fill


def outcome(call: Callable[[], dict[Any, Any]]) -> object:
    """Return the outcome of each future that an admin call returns: success, or the error name."""
    found = {}
    try:
        futures = call()
    except KafkaException as error:
        return ["refused", error.args[0].name()]
    for requested, future in futures.items():
        try:
            result = future.result(60)
            found[str(requested)] = None if result is None else "done"
        except KafkaException as error:
            found[str(requested)] = error.args[0].name()
    return found


@side_by_side_in_soak
def test_common_mistakes_have_the_words_that_programs_match(bootstrap: str) -> Transcript:
    admin = AdminClient(at(bootstrap))
    admin.create_topics([NewTopic("ca.words", 2, 1)])["ca.words"].result(60)
    unknown = ConfigEntry("keep.forever", "1", incremental_operation=AlterConfigOpType.SET)
    mistakes = {
        "Unknown topic config name": admin.create_topics([NewTopic("ca-w1", config={"keep.forever": "1"})]),
        "Unknown topic config name: keep.forever": admin.incremental_alter_configs(
            [ConfigResource("topic", "ca.words", incremental_configs=[unknown])]
        ),
        "Invalid value soon for configuration retention.ms": admin.create_topics(
            [NewTopic("ca-w2", config={"retention.ms": "soon"})]
        ),
        "Topic 'ca.words' already exists": admin.create_topics([NewTopic("ca.words")]),
        "collides with existing topic": admin.create_topics([NewTopic("ca_words")]),
        "Topic name is invalid": admin.create_topics([NewTopic("ca words")]),
        "The target replication factor of 3 cannot be reached": admin.create_topics([NewTopic("ca-w3", 1, 3)]),
        "Topic already has 2 partition": admin.create_partitions([NewPartitions("ca.words", 2)]),
        "would not be an increase": admin.create_partitions([NewPartitions("ca.words", 1)]),
    }
    errors = {words: str(next(iter(futures.values())).exception(60)) for words, futures in mistakes.items()}
    return {words: words in error or error for words, error in errors.items()}


@side_by_side_in_soak
def test_topics_are_created_described_grown_and_deleted(bootstrap: str) -> Transcript:
    admin = AdminClient(at(bootstrap))

    def listed() -> dict[str, Any]:
        return dict(admin.list_topics(timeout=60).topics)

    found: dict[str, object] = {}
    found["create"] = outcome(lambda: admin.create_topics([NewTopic("ca-a", 3, 1), NewTopic("ca-b", 1, 1)]))
    found["again"] = outcome(lambda: admin.create_topics([NewTopic("ca-a", 3, 1)]))
    found["only tried"] = outcome(lambda: admin.create_topics([NewTopic("ca-c", 3, 1)], validate_only=True))
    found["by default"] = outcome(lambda: admin.create_topics([NewTopic("ca-d")]))
    found["grow"] = outcome(lambda: admin.create_partitions([NewPartitions("ca-a", 5)]))
    found["shrink"] = outcome(lambda: admin.create_partitions([NewPartitions("ca-a", 2)]))
    found["stay"] = outcome(lambda: admin.create_partitions([NewPartitions("ca-a", 5)]))
    found["grow what is not"] = outcome(lambda: admin.create_partitions([NewPartitions("ca-none", 5)]))
    found["only tried to grow"] = outcome(
        lambda: admin.create_partitions([NewPartitions("ca-a", 9)], validate_only=True)
    )
    topics = settled(
        "the topics are listed", listed, lambda topics: "ca-d" in topics and len(topics["ca-a"].partitions) == 5
    )
    found["listed"] = sorted([name, len(t.partitions)] for name, t in topics.items() if name.startswith("ca-"))
    found["delete"] = outcome(lambda: admin.delete_topics(["ca-a", "ca-b", "ca-none"]))
    topics = settled("the topics are gone", listed, lambda topics: "ca-a" not in topics and "ca-b" not in topics)
    found["left"] = sorted(name for name in topics if name.startswith("ca-"))
    found["made again"] = outcome(lambda: admin.create_topics([NewTopic("ca-a", 2, 1)]))
    return found


@side_by_side_in_soak
def test_invalid_topics_are_refused(bootstrap: str) -> Transcript:
    admin = AdminClient(at(bootstrap))

    def make(name: str, *args: object, **kwargs: object) -> object:
        return outcome(lambda: admin.create_topics([NewTopic(name, *args, **kwargs)]))

    return [
        make("ca bad name", 1, 1),
        make("ca-replicas", 1, 3),
        make("ca-key", 1, 1, config={"no.such.key": "1"}),
        make("ca-value", 1, 1, config={"retention.ms": "soon"}),
        make("ca-range", 1, 1, config={"min.cleanable.dirty.ratio": "2"}),
        make("ca-word", 1, 1, config={"compression.type": "brotli"}),
        make("ca-by-hand", 2, replica_assignment=[[1], [1]]),
        make("ca-by-hand-wrong", 2, replica_assignment=[[1], [5]]),
    ]


def described(admin: AdminClient, resource: ConfigResource) -> dict[str, Any]:
    """Return the configs of a resource."""
    (future,) = admin.describe_configs([resource]).values()
    entries: dict[str, Any] = future.result(60)
    return entries


# Topic configs that both brokers describe identically with default settings. Excludes min.insync.replicas, which Apache
# Kafka stores as a cluster-wide config when it formats a data directory, and the tiered storage and replication keys.
KEYS = (
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "index.interval.bytes",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "preallocate",
    "retention.bytes",
    "retention.ms",
    "segment.bytes",
    "segment.index.bytes",
    "segment.jitter.ms",
    "segment.ms",
    "unclean.leader.election.enable",
)


@side_by_side_in_soak
def test_configs_of_a_topic_are_described_and_changed(bootstrap: str) -> Transcript:
    admin = AdminClient(at(bootstrap))
    topic = create(bootstrap, "ca-configs", retention_ms="86400000", cleanup_policy="delete")
    resource = ConfigResource(ConfigResource.Type.TOPIC, topic)

    def configs_after(key: str, value: str) -> object:
        entries = settled(
            "the config has changed", lambda: described(admin, resource), lambda entries: entries[key].value == value
        )
        return {
            key: [e.value, e.source, e.is_read_only, e.is_default, e.is_sensitive, sorted(e.synonyms)]
            for key, e in sorted(entries.items())
            if key in KEYS
        }

    def change(*entries: ConfigEntry, **kwargs: object) -> object:
        requested = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=list(entries))
        return outcome(lambda: admin.incremental_alter_configs([requested], **kwargs))

    def entry(name: str, value: str | None, operation: AlterConfigOpType = AlterConfigOpType.SET) -> ConfigEntry:
        return ConfigEntry(name, value, incremental_operation=operation)

    found: dict[str, object] = {"at first": configs_after("retention.ms", "86400000")}
    found["set"] = change(entry("retention.ms", "1000"), entry("max.message.bytes", "2000"))
    found["append"] = change(entry("cleanup.policy", "compact", AlterConfigOpType.APPEND))
    found["described after"] = configs_after("cleanup.policy", "delete,compact")
    found["subtract"] = change(entry("cleanup.policy", "delete", AlterConfigOpType.SUBTRACT))
    found["delete"] = change(entry("retention.ms", None, AlterConfigOpType.DELETE))
    found["only tried"] = change(entry("segment.bytes", "2000000"), validate_only=True)
    found["unknown"] = change(entry("no.such.key", "1"))
    found["no number"] = change(entry("retention.ms", "soon"))
    found["out of range"] = change(entry("retention.ms", "-5"))
    found["append to a number"] = change(entry("retention.ms", "5", AlterConfigOpType.APPEND))
    found["described at last"] = configs_after("retention.ms", "604800000")
    return found


@side_by_side_in_soak
def test_configs_of_the_broker_are_described(bootstrap: str) -> Transcript:
    admin = AdminClient(at(bootstrap))
    node = str(next(iter(admin.list_topics(timeout=60).brokers)))
    entries = described(admin, ConfigResource(ConfigResource.Type.BROKER, node))
    requested = (
        "group.initial.rebalance.delay.ms",
        "log.roll.hours",
        "log.segment.bytes",
        "message.max.bytes",
        "num.partitions",
        "auto.create.topics.enable",
        "offsets.topic.num.partitions",
        "compression.type",
    )
    shown = [[key, e.value, e.source, e.is_read_only] for key in requested if (e := entries.get(key)) is not None]
    found: dict[str, object] = {"told": shown}
    for name, resource in {
        "unknown topic": ConfigResource(ConfigResource.Type.TOPIC, "ca-none"),
        "another broker": ConfigResource(ConfigResource.Type.BROKER, "99"),
        "no broker": ConfigResource(ConfigResource.Type.BROKER, "one"),
    }.items():
        # The client waits for a broker that does not exist until its request times out.
        call = partial(admin.describe_configs, [resource], request_timeout=1 if name == "another broker" else 60)
        found[name] = outcome(call)
    return found


# Values such as "*," and "0:99999999999" are omitted: they pass Apache Kafka's validation, but its broker then fails.
THROTTLED_REPLICAS = (
    "*",
    "0:1",
    "0:1,1:2",
    "0:1, 1:2",
    " 0:1 ",
    "0:1,",
    "",
    "0",
    "0:",
    ":1",
    "0:x",
    "-1:0",
    "0:1:2",
    "*,0:1",
    "*,*",
    "all",
)


@side_by_side_in_soak
def test_throttled_replicas_are_pairs_or_all(bootstrap: str) -> Transcript:
    admin = AdminClient(at(bootstrap))
    topic = create(bootstrap, "ca-throttled")
    resource = ConfigResource(ConfigResource.Type.TOPIC, topic)

    def without_blanks(value: str | None) -> str:
        # Apache Kafka strips spaces from lists, while our broker returns the value verbatim.
        return (value or "").replace(" ", "")

    found: dict[str, object] = {}
    for side in ("leader", "follower"):
        key = f"{side}.replication.throttled.replicas"
        holds = ""
        for value in THROTTLED_REPLICAS:
            entry = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
            requested = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=[entry])
            changed = outcome(lambda requested=requested: admin.incremental_alter_configs([requested]))
            if changed == {str(requested): None}:
                holds = without_blanks(value)
            current = settled(
                "the config has changed",
                lambda: described(admin, resource),
                lambda entries, key=key, holds=holds: without_blanks(entries[key].value) == holds,
            )[key]
            found[f"{side} {value!r}"] = [
                changed,
                without_blanks(current.value),
                current.source,
                current.is_default,
            ]
    return found


@side_by_side_in_soak
def test_the_rate_of_throttled_replicas_is_set_while_a_broker_runs(bootstrap: str) -> Transcript:
    admin = AdminClient(at(bootstrap))
    node = str(next(iter(admin.list_topics(timeout=60).brokers)))
    resource = ConfigResource(ConfigResource.Type.BROKER, node)
    key = "leader.replication.throttled.rate"

    def change(value: str | None, name: str = key) -> object:
        operation = AlterConfigOpType.DELETE if value is None else AlterConfigOpType.SET
        entry = ConfigEntry(name, value, incremental_operation=operation)
        requested = ConfigResource(ConfigResource.Type.BROKER, node, incremental_configs=[entry])
        return outcome(lambda: admin.incremental_alter_configs([requested]))

    def value_in(entries: dict[str, Any]) -> str | None:
        return entries[key].value if key in entries else None

    def found_now(wanted: str | None) -> object:
        entry = settled(
            "the config has changed", lambda: described(admin, resource), lambda entries: value_in(entries) == wanted
        ).get(key)
        return entry and [entry.value, entry.source, entry.is_sensitive, entry.is_default, sorted(entry.synonyms)]

    found: dict[str, object] = {"at first": found_now(None)}
    found["set"] = [change("7000"), found_now("7000")]
    found["nothing"] = [change("0"), found_now("0")]
    for value in ("-1", "soon", "", "9223372036854775807", "9223372036854775808"):
        found[value] = change(value)
    found["windows"] = change("3", "replication.quota.window.num")
    found["none"] = [change(None), found_now(None)]
    return found


@side_by_side_in_soak
def test_offsets_are_listed_and_records_deleted(bootstrap: str) -> Transcript:
    admin = AdminClient(at(bootstrap))
    topic = create(bootstrap, "ca-records", 2)
    fill(bootstrap, topic, 50)
    fill(bootstrap, topic, 5, partition=1)

    def offsets() -> object:
        specs = {
            "earliest": OffsetSpec.earliest(),
            "latest": OffsetSpec.latest(),
            "greatest": OffsetSpec.max_timestamp(),
            "at a time": OffsetSpec.for_timestamp(1_600_000_003_500),
        }
        found_now = {}
        for name, spec in specs.items():
            futures = admin.list_offsets({TopicPartition(topic, n): spec for n in (0, 1)})
            found_now[name] = [
                [r.offset, r.timestamp, r.leader_epoch] for r in (f.result(60) for f in futures.values())
            ]
        return found_now

    def delete(partition: int, offset: int) -> object:
        (future,) = admin.delete_records([TopicPartition(topic, partition, offset)]).values()
        try:
            return future.result(60).low_watermark
        except KafkaException as error:
            return error.args[0].name()

    found: dict[str, object] = {"at first": offsets()}
    found["delete"] = [delete(0, 20), delete(0, 10), delete(0, 51), delete(1, -1), delete(7, 1)]
    found["after"] = offsets()
    return found


@side_by_side_in_soak
def test_topics_and_cluster_are_described(bootstrap: str) -> Transcript:
    admin = AdminClient(at(bootstrap))
    create(bootstrap, "ca-described", 2)
    found: dict[str, object] = {}
    for name, future in admin.describe_topics(TopicCollection(["ca-described", "ca-none"])).items():
        try:
            topic = future.result(60)
            rows = [[p.id, p.leader.id, len(p.replicas), len(p.isr)] for p in topic.partitions]
            found[name] = [topic.name, topic.is_internal, len(str(topic.topic_id)), rows]
        except KafkaException as error:
            found[name] = error.args[0].name()
    cluster = admin.describe_cluster().result(60)
    found["cluster"] = [len(cluster.cluster_id), cluster.controller.id, [node.id for node in cluster.nodes]]
    return found
