"""Which schema decodes a record: several ID headers, and lookups that failed earlier."""

import asyncio
import uuid
from typing import Any

import pytest

import strandline as sl
from support.schemas import Subject, avro, record

HEADER = "__value_schema_id"
CENTS = record("Price", cents="long")
ITEMS = record("Stock", items="long")


def id_header(topic: Subject, schema: Any, subject: str) -> bytes:
    return b"\1" + uuid.UUID(topic.post(schema, subject=subject)["guid"]).bytes


def test_the_last_schema_id_header_applies(topic: Subject) -> None:
    forwarded = id_header(topic, CENTS, f"{topic.topic}-source")
    appended = id_header(topic, ITEMS, topic.name)
    topic.cluster.admin().alter_configs(topic=topic.topic, set={"confluent.value.schema.validation": "true"})

    headers = [(HEADER, forwarded), (HEADER, appended)]
    topic.producer.send(topic.topic, avro(ITEMS, {"items": 3}), headers=headers).result()

    assert topic.messages()[0].decode() == {"items": 3}
    assert topic.rows() == [{"items": 3}]
    with topic.cluster.topic(topic.topic).stream(start="earliest", value_format="schema") as stream:
        assert next(iter(stream))["items"].to_pylist() == [3]


def test_send_drops_a_forwarded_header_only_for_the_part_that_it_encodes(topic: Subject) -> None:
    forwarded = id_header(topic, CENTS, f"{topic.topic}-source")
    headers = [(HEADER, forwarded), ("__key_schema_id", forwarded), ("trace", b"1")]
    key = avro(CENTS, {"cents": 250})

    async def send() -> None:
        async with topic.cluster.async_producer() as producer:
            # The first send waits for the registration, and the second encodes immediately.
            for _ in range(2):
                await producer.send(topic.topic, {"items": 3}, key, headers=headers, schema=ITEMS)

    asyncio.run(send())
    topic.producer.send(topic.topic, {"items": 3}, key, headers=headers, schema=ITEMS).result()

    messages = topic.messages()
    assert [message.headers for message in messages] == [headers[1:]] * 3
    assert [(message.decode("key"), message.decode()) for message in messages] == [({"cents": 250}, {"items": 3})] * 3


@pytest.mark.filterwarnings("ignore:.*could not be decoded")
def test_readers_look_up_a_missing_schema_again(topic: Subject) -> None:
    topic.send_avro(CENTS, {"cents": 1})
    late_id = 900_000
    late_value = avro(CENTS, {"cents": 2})
    topic.send(late_id, late_value)
    scan = topic.scan(errors="null")
    assert scan.to_pyarrow()["cents"].to_pylist() == [1, None]

    with topic.cluster.topic(topic.topic).stream(start=1, value_format="schema", errors="null") as stream:
        batches = iter(stream)
        assert next(batches)["cents"].to_pylist() == [None]

        topic.ask("PUT", f"/mode/{topic.topic}-restored", mode="IMPORT")
        topic.register(CENTS | {"doc": "restored"}, subject=f"{topic.topic}-restored", id=late_id)
        topic.send(late_id, late_value)

        assert next(batches)["cents"].to_pylist() == [2]
    assert scan.to_pyarrow()["cents"].to_pylist()[:2] == [1, 2]


def test_edition_2024_visibility_modifiers_are_accepted() -> None:
    source = """
    edition = "2024";
    export message Order {
      local enum State { OPEN = 0; PAID = 1; }
      export message local { int32 id = 1; }
      State state = 1;
      local message = 2;
    }
    local enum Unused { NONE = 0; }
    """

    decoded = sl.Message("t", 0, 0, value=b"\x08\x01\x12\x02\x08\x07").decode(schema=source)

    assert decoded == {"state": "PAID", "message": {"id": 7}}
