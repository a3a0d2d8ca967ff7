"""Compares every way to read a topic with a model, while faults occur between and during the reads.

Each reader is a generator. It starts reading, yields while a fault is injected, and then finishes and checks its rows.
A read must equal the model, or report exactly which offsets are missing.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from typing import Any

import polars as pl
import pytest

import strandline as sl
from support.read_model import KEYS, PARTITIONS, Faults, Row, TopicModel, recorded_warnings
from support.soak import IS_SOAK, TIMES

SEEDS, ROUNDS = (4 * TIMES, 6) if IS_SOAK else (1, 2)
FAULTS = ("failover", "compaction", "retention", "tiering", "delete_records", "aborted_transaction")
COLUMNS = list(Row._fields)

Reading = Iterator[None]


def rows_of(records: list[dict[str, Any]]) -> list[Row]:
    return [Row(**record) for record in records]


def pick_time(faults: Faults, model: TopicModel) -> int:
    """Return the timestamp of a record that has not been deleted."""
    return faults.random.choice([model.timestamps[row] for row in model.rows()] or [0])


def scan(faults: Faults, topic: sl.Topic, model: TopicModel) -> Reading:
    expected = model.rows()
    batches = topic.scan(columns=COLUMNS, batch_rows=1).to_batches()
    records = [record for batch in islice(batches, 2) for record in batch.to_pylist()]
    yield

    warned: list[str] = []
    try:
        with recorded_warnings(warned):
            records += [record for batch in batches for record in batch.to_pylist()]
    except sl.errors.OffsetOutOfRangeError as error:
        # Rows were deleted from the middle of the result. The model checks that the reported range is gone.
        model.check([], [], [str(error)])
        return
    model.check(rows_of(records), expected, warned)


def kept_lazy_frame(faults: Faults, topic: sl.Topic, model: TopicModel) -> Reading:
    start = pick_time(faults, model)
    expected = {0: model.rows(), start: model.rows(since=start)}
    frame = topic.scan().scan_polars()
    yield

    for since, rows in expected.items():
        moment = dt.datetime.fromtimestamp(0, dt.UTC) + dt.timedelta(milliseconds=since)
        warned: list[str] = []
        with recorded_warnings(warned):
            records = frame.filter(pl.col("timestamp") >= moment).select(COLUMNS).collect().to_dicts()
        model.check(rows_of(records), rows, warned)


def consumer(faults: Faults, topic: sl.Topic, model: TopicModel) -> Reading:
    before = model.rows()
    settings: dict[str, Any] = {"isolation_level": "read_committed", "max_poll_records": 1}
    with faults.cluster.consumer(topic.name, start="earliest", stop_at_end=True, **settings) as reader:
        received = list(islice(reader, 2))
        yield
        received += reader

    # A consumer may have prefetched records that were deleted since. It only logs the ones that it skips.
    rows = [Row(message.partition, message.offset, message.key, message.value) for message in received]
    model.check(rows, sorted({*model.rows(), *(row for row in before if row in rows)}))


def start_latest(faults: Faults, pool: ThreadPoolExecutor, client: sl.Client) -> Reading:
    """Run `latest` on the compacted topic, and hold its first fetches during the fault."""
    model = faults.models["compacted"]
    before = model.latest()
    leader = faults.cluster.broker(faults.cluster.wait_leader(model.name))
    held = leader.hold_requests("Fetch", client_id="latest", times=1)
    reading = pool.submit(lambda: client.topic(model.name).latest(columns=COLUMNS).to_pyarrow())
    held.wait()
    yield

    held.end()
    assert set(rows_of(reading.result().to_pylist())) in (before, model.latest())


def check_fresh_reads(faults: Faults, topic: sl.Topic, model: TopicModel) -> None:
    model.check(rows_of(topic.scan(columns=COLUMNS, strict=True).to_pyarrow().to_pylist()), model.rows())

    options: dict[str, Any] = {}
    if any(model.log_starts):
        options["start"] = "earliest"
        with pytest.raises(sl.errors.OffsetOutOfRangeError, match="keys may be missing"):
            topic.latest()
    latest = topic.latest(columns=COLUMNS, **options).to_pyarrow()
    assert set(rows_of(latest.to_pylist())) == model.latest()

    for since in (1, pick_time(faults, model)):
        try:
            recent = topic.scan(columns=COLUMNS).since(since).to_pyarrow()
        except sl.errors.OffsetOutOfRangeError:
            assert any(model.log_starts)
            continue
        model.check(rows_of(recent.to_pylist()), model.rows(since))
        retained = set(model.rows())
        assert not any(time >= since and row not in retained for row, time in model.timestamps.items())


def check_time_lookups(faults: Faults, model: TopicModel) -> None:
    with faults.cluster.consumer() as reader:
        for since in (1, pick_time(faults, model)):
            found = reader.offsets_for_times({(model.name, index): since for index in range(PARTITIONS)})
            for partition, record in found.items():
                rows = [row for row in model.rows(since) if row.partition == partition.partition]
                required = [row.offset for row in rows if not model.may_be_compacted(row)]
                # A lookup may also find an aborted record or a marker.
                if record is None:
                    assert not required
                else:
                    assert model.log_starts[partition.partition] <= record.offset <= min(required, default=2**62)
                    assert record.timestamp >= since


def play(faults: Faults, fault: str, clients: list[Any], latest: Callable[[], Reading]) -> None:
    """Inject one fault during the reads of every reader, and then read again."""
    faults.write(range(KEYS))
    readings = [latest()]
    for model in faults.models.values():
        readings.append(consumer(faults, faults.cluster.topic(model.name), model))
        for client in clients:
            readings += [read(faults, client.topic(model.name), model) for read in (scan, kept_lazy_frame)]
    for reading in readings:
        next(reading)

    getattr(faults, fault)()

    # The embedded reads come first, so that they run during an election.
    for client in clients:
        for model in faults.models.values():
            check_fresh_reads(faults, client.topic(model.name), model)
    for model in faults.models.values():
        check_time_lookups(faults, model)
    for reading in readings:
        assert next(reading, "finished") == "finished"
    faults.recover()


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(SEEDS))
def test_every_read_equals_the_model_or_reports_what_is_missing(seed: int, tmp_path: Path) -> None:
    settings = {"remote_log_storage_system_enable": True, "object_store_url": str(tmp_path)}
    with (
        sl.Cluster(brokers=3, clock="manual", **settings) as cluster,
        cluster.producer() as producer,
        sl.connect(cluster.bootstrap_servers) as remote,
        sl.connect(cluster.bootstrap_servers, client_id="latest") as held_client,
        ThreadPoolExecutor(1) as pool,
    ):
        faults = Faults(cluster, producer, seed)
        for _ in range(ROUNDS):
            for fault in faults.random.sample(FAULTS, len(FAULTS)):
                print(fault)
                play(faults, fault, [cluster, remote], lambda: start_latest(faults, pool, held_client))
