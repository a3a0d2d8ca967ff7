"""The span attributes that OpenTelemetry's messaging and Kafka conventions define."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline._strandline import Message

type Attributes = dict[str, Any]
#: The result of a client's `_identity()`: its client ID, first bootstrap server and consumer group.
type ClientIdentity = tuple[str, tuple[str, int] | None, str | None]

TOPIC = "messaging.destination.name"
PARTITION = "messaging.destination.partition.id"
OFFSET = "messaging.kafka.offset"
MESSAGE_COUNT = "messaging.batch.message_count"
# Longer keys are omitted, because a truncated key would name another record.
_MAX_KEY_LENGTH = 256


def of_client(client: ClientIdentity | None) -> Attributes:
    """Return the attributes that name a client, its cluster and its group."""
    if client is None:
        return {}

    client_id, server, group_id = client
    attributes: Attributes = {"messaging.client.id": client_id}
    if server is not None:
        attributes["server.address"], attributes["server.port"] = server
    if group_id:
        attributes["messaging.consumer.group.name"] = group_id
    return attributes


def of_topic(topic: object) -> Attributes:
    """Return the attribute for a topic name or a `Topic`."""
    return {TOPIC: str(getattr(topic, "name", topic))}


def of_record(topic: object, partition: object, key: object, value: object) -> Attributes:
    """Return the attributes of one record, from arguments that `send` has not validated yet."""
    attributes = of_topic(topic)
    if isinstance(partition, int):
        attributes[PARTITION] = str(partition)
    if (text := _key_text(key)) is not None:
        attributes["messaging.kafka.message.key"] = text
    if value is None:
        attributes["messaging.kafka.message.tombstone"] = True
    return attributes


def of_message(message: Message) -> Attributes:
    """Return the attributes of a span for a single message."""
    attributes = of_record(message.topic, message.partition, message.key, message.value)
    attributes[OFFSET] = message.offset
    return attributes


def of_position(message: Message) -> Attributes:
    """Return the attributes of a batch's link to one of its messages."""
    return {TOPIC: message.topic, PARTITION: str(message.partition), OFFSET: message.offset}


def of_batch(messages: Sequence[Message]) -> Attributes:
    """Return the message count, and the attributes that all messages share."""
    attributes: Attributes = {MESSAGE_COUNT: len(messages)}
    if len(messages) == 1:
        return attributes | of_message(messages[0])

    if len({message.topic for message in messages}) == 1:
        attributes[TOPIC] = messages[0].topic
        if len({message.partition for message in messages}) == 1:
            attributes[PARTITION] = str(messages[0].partition)
    return attributes


def _key_text(key: object) -> str | None:
    """Return a key's text. The conventions omit a key that has no canonical text, such as an Avro record."""
    if not isinstance(key, str | bytes) or len(key) > _MAX_KEY_LENGTH:
        return None
    try:
        text = key if isinstance(key, str) else key.decode()
    except UnicodeDecodeError:
        return None
    return text if text.isprintable() else None
