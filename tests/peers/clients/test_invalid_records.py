"""With our producer and either broker, an invalid record fails without affecting the rest of its batch."""

import pickle
import time

import pyarrow as pa
import pytest

import strandline as sl
from support.compare import Transcript, side_by_side
from support.sending import try_send_table

COUNT = 1500
# Covers the first record, adjacent records, a run longer than one batch, and the last record.
KEYLESS = {0, 7, 8, 130, *range(400, 520), 900, COUNT - 1}
TOO_OLD = {3, 131, 700}


def stored(client: sl.Client, topic: sl.Topic) -> list[tuple[int, int]]:
    """Return each record's offset and the number in its value."""
    with client.consumer(topic.name, start="earliest", stop_at_end=True) as consumer:
        return [(message.offset, message.json()) for message in consumer]


@side_by_side
def test_valid_records_are_written_once_and_in_order(bootstrap: str) -> Transcript:
    cases = {
        "pipelined": {},
        "compressed": {"compression.type": "lz4"},
        "not-idempotent": {"enable.idempotence": False, "max.in.flight.requests.per.connection": 1},
    }
    topic_config = {"cleanup.policy": "compact", "message.timestamp.before.max.ms": 3_600_000}
    now = int(time.time() * 1000)
    counts = {}
    with sl.connect(bootstrap) as client:
        for name, config in cases.items():
            topic = client.create_topic(f"invalid-records-{name}", 1, config=topic_config)
            assert stored(client, topic) == []
            deliveries = []
            with client.producer(batch_size=1000, config=config) as producer:
                for number in range(COUNT):
                    key = None if number in KEYLESS else str(number)
                    timestamp = now - 86_400_000 if number in TOO_OLD else now
                    deliveries.append(producer.send(topic, str(number), key=key, timestamp=timestamp))
                with pytest.raises(sl.KafkaError, match="not written"):
                    producer.flush()
            acknowledged = []
            for number, delivery in enumerate(deliveries):
                if number in KEYLESS or number in TOO_OLD:
                    with pytest.raises(sl.KafkaError, match="without key" if number in KEYLESS else "(?i)timestamp"):
                        delivery.result()
                else:
                    acknowledged.append((delivery.result().offset, number))
            assert stored(client, topic) == acknowledged
            counts[name] = len(acknowledged)
    return counts


@side_by_side
def test_a_table_loses_one_row_and_a_transaction_reports_the_cause(bootstrap: str) -> Transcript:
    numbers = [str(number) for number in range(COUNT)]
    table = pa.table({"key": [None if number == "300" else number for number in numbers], "value": numbers})
    with sl.connect(bootstrap) as client:
        topic = client.create_topic("invalid-records-table", 1, cleanup_policy="compact")
        assert stored(client, topic) == []
        with client.producer(batch_size=1000) as producer:
            sent = try_send_table(producer, topic, table, key="key", value="value")
        assert [number for _, number in stored(client, topic)] == [*range(300), *range(301, COUNT)]
        with (
            client.producer(batch_size=1000, transactional_id=topic.name) as producer,
            pytest.raises(sl.errors.TransactionAbortableError, match="without key"),
            producer.transaction(),
        ):
            failed = try_send_table(producer, topic, table, key="key", value="value").failed
    assert all("without key" in str(error) for _, error in failed)
    return {
        "failed rows": [row for row, _ in sent.failed],
        "causes in the transaction": [row for row, error in pickle.loads(pickle.dumps(failed)) if not error.collateral],
        "errors in the transaction": sorted({error.name for _, error in failed}),
    }
