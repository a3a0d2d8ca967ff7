"""Tests that remote reads stay within request and byte budgets, at two different partition counts."""

import datetime as dt
import random
import signal
import threading
from collections.abc import Callable, Iterator
from typing import NamedTuple

import pyarrow as pa
import pytest

import strandline as sl
from support.link import FETCH, LIST_OFFSETS, Link, linked_cluster
from support.waiting import until

ROWS = 12_000
TOPIC_MB = 12.3
BATCH_MB = 0.0165
FIRST = dt.datetime(2024, 1, 1, tzinfo=dt.UTC)


@pytest.fixture(scope="module")
def linked() -> Iterator[tuple[sl.Cluster, Link]]:
    with linked_cluster(log_retention_ms=-1) as pair:
        yield pair


@pytest.fixture
def link(linked: tuple[sl.Cluster, Link]) -> Iterator[Link]:
    _, link = linked
    link.reset()
    yield link
    link.latency, link.rate, link.on_download = 0, float("inf"), lambda: None


@pytest.fixture
def remote(link: Link) -> Iterator[sl.Client]:
    with sl.connect(link.address) as client:
        yield client


def fill(cluster: sl.Cluster, name: str, partitions: int, rows: int, batch_size: int = 16_384) -> str:
    """Create a topic of 1 kB JSON records, one per second."""
    cluster.create_topic(name, partitions)
    times = [FIRST + dt.timedelta(seconds=row) for row in range(rows)]
    keys = [str(row) for row in range(rows)]
    table = pa.table({"k": keys, "at": times, "id": range(rows), "text": pa.repeat("x" * 980, rows)})
    with cluster.producer(batch_size=batch_size, linger_ms=10_000) as producer:
        producer.send_table(name, table, key="k", timestamp="at", value=["id", "text"])
    return name


@pytest.fixture(scope="module", params=[2, 40])
def events(linked: tuple[sl.Cluster, Link], request: pytest.FixtureRequest) -> tuple[str, int]:
    cluster, _ = linked
    name = fill(cluster, f"events{request.param}", request.param, ROWS)
    return name, request.param


@pytest.fixture(scope="module")
def backlog(linked: tuple[sl.Cluster, Link]) -> str:
    """Return a 48 MB topic, which exceeds both the read-ahead limit and the byte budget for counting."""
    cluster, _ = linked
    cluster.create_topic("backlog", 12)
    with cluster.producer(batch_size=16_384) as producer:
        for number in range(3000):
            producer.send("backlog", bytes(16_000), partition=number % 12)
    return "backlog"


class Budget(NamedTuple):
    call: Callable[[sl.Client, str], object]
    requests: int
    megabytes: float
    batches_per_partition: int = 0


def last_tenth(client: sl.Client, name: str) -> None:
    start, end = (FIRST + dt.timedelta(seconds=row) for row in (ROWS - 1200, ROWS - 600))
    assert len(client.topic(name).to_pyarrow(start=start, end=end, value_format="json")) == 600


def pipeline(client: sl.Client, name: str) -> None:
    query = f"SELECT id FROM {name} WHERE id < 9"
    client.pipeline(f"pipeline-{name}", query, inputs=name, output=f"out-{name}").run(until="latest")


def view(client: sl.Client, name: str) -> None:
    query = f"SELECT id % 2 AS odd, count(*) AS n FROM {name} GROUP BY ALL"
    client.view(f"view-{name}", query, key="odd").run(until="latest")


BUDGETS = {
    "head": Budget(lambda client, name: repr(client.topic(name).head()), 7, 0.03),
    "tail": Budget(lambda client, name: repr(client.topic(name).tail()), 14, 0.06, 1),
    # A topic this small is counted exactly. On a busy machine, the title may retry a count that timed out.
    "display": Budget(lambda client, name: client.topic(name)._repr_html_(), 60, 2.1 * TOPIC_MB),
    "count": Budget(lambda client, name: client.topic(name).scan().count(), 16, 1.01 * TOPIC_MB),
    "json": Budget(lambda client, name: client.topic(name).to_pyarrow(value_format="json"), 28, 1.07 * TOPIC_MB),
    "time range": Budget(last_tenth, 18, 1.3, 2),
    "limit": Budget(lambda client, name: client.sql(f"FROM {name} LIMIT 5").fetchall(), 22, 1.1, 2),
    "sum": Budget(lambda client, name: client.sql(f"SELECT sum(id) FROM {name}").fetchall(), 31, 1.07 * TOPIC_MB),
    # On a busy machine, a job sends heartbeats and polls for its transaction markers.
    "pipeline": Budget(pipeline, 160, TOPIC_MB + 1.5, 2),
    "view": Budget(view, 150, TOPIC_MB + 0.5, 1),
}


@pytest.mark.matrix
@pytest.mark.parametrize("budget", BUDGETS.values(), ids=BUDGETS)
def test_a_call_stays_within_its_budget(events: tuple[str, int], link: Link, remote: sl.Client, budget: Budget) -> None:
    name, partitions = events
    budget.call(remote, name)
    assert link.requests[FETCH] > 0
    assert link.requests.total() <= budget.requests
    assert link.downloaded / 1e6 <= budget.megabytes + budget.batches_per_partition * partitions * BATCH_MB


@pytest.fixture(scope="module")
def large_batches(linked: tuple[sl.Cluster, Link]) -> str:
    """Return a topic of 12 MB in which each partition is one batch."""
    return fill(linked[0], "one_batch_each", 13, ROWS, batch_size=1_040_000)


@pytest.mark.parametrize("name", ["head", "tail", "limit", "json", "sum"])
def test_large_batches_cost_no_more_bytes(large_batches: str, link: Link, remote: sl.Client, name: str) -> None:
    budget = BUDGETS[name]
    budget.call(remote, large_batches)
    # A scan downloads the sampled excerpts again, as part of their batches.
    sample_mb = 0.5 if name in ("json", "sum") else 0
    assert link.downloaded / 1e6 <= budget.megabytes + budget.batches_per_partition * 13 * BATCH_MB + sample_mb


@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_excerpts_of_large_batches_omit_aborted_records(
    linked: tuple[sl.Cluster, Link], remote: sl.Client, codec: str
) -> None:
    topic = linked[0].create_topic(f"excerpts-{codec}")
    padding = random.Random(1).randbytes(200 * 500)
    with linked[0].producer(transactional_id=topic.name, compression_type=codec, batch_size=1_000_000) as producer:
        for is_committed in (False, True, False):
            with producer.transaction() as transaction:
                for number in range(200):
                    producer.send(topic, padding[500 * number :][:500], key=f"{is_committed}-{number}")
                producer.flush()
                if not is_committed:
                    transaction.abort()
    until("the markers are written", lambda: topic.latest_offsets() == [603])

    for start, end in [(0, 5), (195, 210), (300, 305), (395, 420)]:
        scan = remote.topic(topic.name).scan(start, end, key_format="text")
        expected = [f"True-{offset - 201}" for offset in range(max(start, 201), min(end, 401))]
        assert scan.to_pyarrow()["key"].to_pylist() == expected


def test_a_queue_worker_downloads_only_its_records(large_batches: str, link: Link, remote: sl.Client) -> None:
    # Each fetch acquires at most as many records as were taken before it, so each needs little of a batch.
    with remote.queue(large_batches, group_id="slow", start="earliest") as queue:
        for _ in range(20):
            queue.next(60).accept()
    assert link.downloaded < 100_000


@pytest.mark.parametrize(("keys", "codec"), [(50, "none"), (50, "lz4"), (40_000, "none")])
def test_latest_downloads_the_log_once(
    linked: tuple[sl.Cluster, Link], link: Link, remote: sl.Client, keys: int, codec: str
) -> None:
    # The uncompressed log is large enough for superseded records to be dropped while it is read.
    name = linked[0].create_topic(f"updates_{keys}_{codec}", 3).name
    rows = 40_000
    key_of = random.Random(keys)
    ids = [row if keys == rows else key_of.randrange(keys) if row % 1000 else -row for row in range(rows)]
    table = pa.table({"id": ids, "version": range(rows), "text": pa.repeat("x" * 980, rows)})
    with linked[0].producer(compression_type=codec) as producer:
        producer.send_table(name, table, key="id")
    log_bytes = linked[0].topic(name).size

    link.reset()
    found = remote.sql(f"SELECT id, version FROM latest.{name}").fetchall()
    assert link.downloaded < 1.05 * log_bytes + 100_000
    assert sorted(found) == sorted(dict(zip(ids, range(rows), strict=True)).items())


def test_a_consumer_of_one_partition_needs_few_fetches(
    linked: tuple[sl.Cluster, Link], link: Link, remote: sl.Client
) -> None:
    name = fill(linked[0], "one_partition", 1, 24_000)
    link.reset()
    with remote.consumer(name, start="earliest", stop_at_end=True) as consumer:
        assert sum(1 for _ in consumer) == 24_000
    assert link.requests[FETCH] <= 10


def test_large_batches_are_sampled_once(linked: tuple[sl.Cluster, Link], link: Link, remote: sl.Client) -> None:
    # Each partition is one batch, and together they exceed the cache.
    name = fill(linked[0], "large-batches", 25, 20_000, batch_size=1_000_000)
    link.reset()
    assert "text" in remote.topic(name).scan(key_format="auto", value_format="auto").columns
    assert link.downloaded < 22e6


@pytest.fixture(scope="module")
def rare_field(linked: tuple[sl.Cluster, Link]) -> str:
    """Return a topic in which one record, which the sample misses, has an extra field and a fractional ID."""
    cluster, _ = linked
    name = fill(cluster, "rare_field", 2, ROWS)
    with cluster.producer() as producer:
        producer.send(name, {"id": 0.5, "text": "y", "coupon": "spring"}, partition=0)
        for _ in range(500):
            producer.send(name, {"id": -1, "text": "y"}, partition=0)
    return name


@pytest.mark.parametrize(
    "read",
    [
        lambda client, name: client.topic(name).to_pyarrow(value_format="json"),
        lambda client, name: client.topic(name).to_polars(value_format="json").to_arrow(),
        lambda client, name: client.sql(f"FROM {name}").to_arrow_table(),
    ],
    ids=["pyarrow", "polars", "sql"],
)
def test_a_field_that_the_sample_missed_needs_no_second_download(
    rare_field: str, link: Link, remote: sl.Client, read: Callable[[sl.Client, str], pa.Table]
) -> None:
    table = read(remote, rare_field)
    assert link.downloaded / 1e6 <= 1.2 * TOPIC_MB
    assert table["coupon"].drop_null().to_pylist() == ["spring"]
    assert sorted(table["id"].to_pylist()) == [*[-1] * 500, 0, 0.5, *range(1, ROWS)]
    positions = list(zip(table["partition"].to_pylist(), table["offset"].to_pylist(), strict=True))
    assert positions == sorted(positions)


def test_lag_of_large_backlog_downloads_little_data(backlog: str, link: Link, remote: sl.Client) -> None:
    remote.admin().alter_offsets("billing", {(backlog, partition): 10 for partition in range(12)})
    assert [lag.records for lag in remote.group("billing").lag().values()] == [240] * 12
    assert link.requests[FETCH] <= 5
    assert link.downloaded < 2e6


def test_displaying_large_topic_downloads_little_data(backlog: str, link: Link, remote: sl.Client) -> None:
    assert "<td>250</td>" in remote.topic(backlog)._repr_html_()
    assert link.downloaded < 4e6


def test_displays_do_not_look_up_the_sizes_of_other_topics() -> None:
    with linked_cluster() as (cluster, link), sl.connect(link.address) as client:
        for number in range(20):
            cluster.create_topic(f"shown-{number:02}")
        # Each partition would add 22 bytes or more to a DescribeLogDirs response.
        cluster.create_topic("too-many-to-show", 500)

        link.reset()
        assert "<td>0 bytes</td>" in client.topic("shown-00")._repr_html_()
        assert link.downloaded < 11_000

        link.reset()
        client.admin().list_topics()
        listing_bytes = link.downloaded
        link.reset()
        assert "<td>0 bytes</td>" in client._repr_html_()
        assert link.downloaded - listing_bytes < 11_000


def test_find_batches_requests_across_topics(linked: tuple[sl.Cluster, Link], link: Link, remote: sl.Client) -> None:
    names = [fill(linked[0], f"small-{number}", 2, 10) for number in range(20)]
    link.reset()
    assert len(remote.find('"id":9', names, start=FIRST).to_pyarrow()) == 20
    assert link.requests[LIST_OFFSETS] == 3
    assert link.requests[FETCH] == 1


def test_a_mirror_reads_groups_concurrently(linked: tuple[sl.Cluster, Link], link: Link) -> None:
    cluster, _ = linked
    name = fill(cluster, "mirrored", 1, 40)
    for number in range(40):
        cluster.admin().alter_offsets(f"app-{number}", {(name, 0): number})
    link.reset()
    link.latency = 0.05
    with sl.Cluster() as target:
        target.mirror(link.address, topics=name).run(until="latest")
        assert [target.group(f"app-{number}").lag()[name, 0].committed for number in range(40)] == [*range(40)]
    assert link.peak_in_flight >= 10


def test_a_paused_reader_has_a_bounded_read_ahead(backlog: str, link: Link, remote: sl.Client) -> None:
    batches = remote.topic(backlog).scan(batch_rows=100).to_batches()
    rows = next(batches).num_rows
    until("the responses have arrived", lambda: link.in_flight == 0)
    assert link.downloaded < 24e6
    assert rows + sum(batch.num_rows for batch in batches) == 3000


@pytest.mark.parametrize(("partitions", "record_bytes"), [(1, 100_000), (200, 100_000), (10, 10_000_000)])
def test_a_streaming_scan_buffers_at_most_64_mib_and_one_batch(partitions: int, record_bytes: int) -> None:
    records = 100_000_000 // record_bytes
    consumed = 0
    buffered = []
    with linked_cluster(message_max_bytes=11_000_000) as (cluster, link), sl.connect(link.address) as client:
        cluster.create_topic("large", partitions)
        with cluster.producer(max_request_size=11_000_000) as producer:
            for number in range(records):
                producer.send("large", bytes(record_bytes), partition=number % partitions)
        link.reset()
        for batch in client.topic("large").scan().to_batches():
            until("the read-ahead has arrived", lambda: link.in_flight == 0)
            buffered.append(link.downloaded - consumed)
            consumed += batch.num_rows * record_bytes
    assert consumed == 100_000_000
    assert max(buffered) <= (64 << 20) + record_bytes


@pytest.mark.parametrize("partitions", [1, 4])
def test_count_stays_exact_with_large_first_records(
    linked: tuple[sl.Cluster, Link], remote: sl.Client, partitions: int
) -> None:
    cluster, _ = linked
    topic = cluster.create_topic(f"top-heavy-{partitions}", partitions)
    with cluster.producer() as producer:
        for partition in [*range(partitions)] * 2:
            producer.send(topic, bytes(900_000 // partitions), partition=partition).result()
    with cluster.producer(transactional_id=topic.name) as producer, producer.transaction():
        for partition in [*range(partitions)] * 100:
            producer.send(topic, "small", partition=partition)
    until("the markers are written", lambda: topic.latest_offsets() == [103] * partitions)
    assert remote.topic(topic.name).record_count == 102 * partitions


def test_repeated_counts_become_exact(linked: tuple[sl.Cluster, Link], remote: sl.Client) -> None:
    cluster, _ = linked
    topic = cluster.create_topic("beyond-the-budget")
    with cluster.producer() as producer:
        for _ in range(50):
            producer.send(topic, bytes(900_000))
    with cluster.producer(transactional_id=topic.name) as producer, producer.transaction():
        producer.send(topic, "last")
    until("the marker is written", lambda: topic.latest_offsets() == [52])
    assert remote.topic(topic.name).record_count == 52
    until("the marker is excluded", lambda: remote.topic(topic.name).record_count == 51)


def test_ctrl_c_stops_the_download(backlog: str, link: Link, remote: sl.Client) -> None:
    interrupted = threading.Event()

    def interrupt() -> None:
        link.on_download = lambda: None
        signal.raise_signal(signal.SIGINT)
        interrupted.wait(60)

    scan = remote.topic(backlog).scan()
    scan.head().count()
    link.on_download = interrupt
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            scan.count()
    finally:
        signal.signal(signal.SIGINT, handler)
        interrupted.set()
    # If the interrupted download continued, it would share the connection with this read and double the bytes.
    assert scan.count() == 3000
    assert link.downloaded < 52e6


def test_slow_transfer_does_not_time_out(linked: tuple[sl.Cluster, Link], link: Link) -> None:
    name = fill(linked[0], "slow", 1, 900, batch_size=1_000_000)
    link.reset()
    link.rate = 250_000
    with sl.connect(link.address, request_timeout_ms=2000, default_api_timeout_ms=2000) as client:
        assert client.topic(name).scan().count() == 900
    assert link.downloaded < 1e6


def test_a_slow_link_does_not_change_a_count(linked: tuple[sl.Cluster, Link], link: Link, remote: sl.Client) -> None:
    with linked[0].producer(transactional_id="slow-count") as producer:
        for _ in range(3):
            with producer.transaction():
                producer.send("slow-count", bytes(200_000))
    link.rate = 250_000
    assert remote.topic("slow-count").record_count == 3


def test_progress_is_reported_before_sampling(linked: tuple[sl.Cluster, Link], link: Link, remote: sl.Client) -> None:
    topic = remote.topic(fill(linked[0], "watched", 1, 10))
    calls = []
    topic.to_pyarrow(value_format="json", progress=lambda *offsets: calls.append((*offsets, link.downloaded > 10_000)))
    assert (calls[0], calls[-1]) == ((0, 10, False), (10, 10, True))


def test_deleted_records_are_not_served_from_the_sample(linked: tuple[sl.Cluster, Link], remote: sl.Client) -> None:
    scan = remote.topic(fill(linked[0], "trimmed", 1, 10)).scan(value_format="json", strict=True)
    remote.admin().delete_records({("trimmed", 0): 5})
    with pytest.raises(sl.errors.OffsetOutOfRangeError, match="deleted records 0 to 5"):
        scan.to_pyarrow()
