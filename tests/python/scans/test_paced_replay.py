"""`send_table(pace=...)` replays history as if it were live."""

import asyncio
import datetime
from collections.abc import Callable

import pytest

import strandline as sl
from support.waiting import until

START = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)


def test_rows_arrive_when_they_are_due_and_no_earlier(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic], caplog: pytest.LogCaptureFixture
) -> None:
    topic = new_topic(retention_ms=-1)
    # The last row is due in a day.
    times = [START + datetime.timedelta(minutes=minutes) for minutes in (0, 3, 1, 60 * 86_400)]

    async def replay() -> None:
        async with cluster.async_producer() as producer:
            rows = [{"at": time, "n": n} for n, time in enumerate(times)]
            sending = asyncio.create_task(producer.send_table(topic, rows, timestamp="at", pace=3600))
            await asyncio.to_thread(until, "three rows have arrived", lambda: topic.record_count >= 3)
            assert not sending.done()
            sending.cancel()

    asyncio.run(replay())
    until("the cancellation is logged", lambda: "stopped after 3 rows" in caplog.text)
    assert topic.scan().to_polars()["timestamp"].to_list() == times[:3]


def test_pace_requires_timestamp_column_and_positive_speed(
    producer: sl.Producer, new_topic: Callable[..., sl.Topic]
) -> None:
    topic, rows = new_topic(retention_ms=-1), [{"at": START + datetime.timedelta(minutes=n), "n": n} for n in range(3)]
    with pytest.raises(ValueError, match="name their column with timestamp="):
        producer.send_table(topic, rows, pace=3600)
    with pytest.raises(ValueError, match="pace is 0: it must be above 0"):
        producer.send_table(topic, rows, timestamp="at", pace=0)
    assert producer.send_table(topic, rows, timestamp="at", pace=3600).rows == 3
