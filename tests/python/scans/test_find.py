"""Tests for `find`: matches are checked against a naive search, along with their transaction and group status."""

import json
import signal
import subprocess
import sys
import urllib.request
import warnings
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, settings, strategies as st

import strandline as sl
from strandline.errors import UnknownTopicOrPartitionError
from strandline.types import Acl
from support.waiting import until

DAY = 1_767_225_600_000
TEXTS = st.text("aAk\u212a4-\u00f6\u00d6 ", max_size=5)
# A key, a value, a header, a partition and a timestamp.
RECORDS = st.tuples(
    st.none() | TEXTS, st.none() | TEXTS, st.none() | st.tuples(TEXTS, TEXTS), st.integers(0, 1), st.integers(0, 5)
)


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


def columns(hits: sl.Hits, *names: str) -> list[tuple[Any, ...]]:
    return hits.to_polars().select(names).rows()


@settings(
    max_examples=30, deadline=None, suppress_health_check=list(HealthCheck), derandomize=True, phases=[Phase.generate]
)
@given(
    transactions=st.lists(st.tuples(st.lists(RECORDS, min_size=4, max_size=12), st.booleans()), min_size=1, max_size=3),
    texts=st.lists(TEXTS.map(lambda text: text[:2]).filter(bool), min_size=3, max_size=3),
    times=st.tuples(st.integers(0, 2), st.integers(3, 6)),
    limit=st.integers(0, 12),
)
def test_find_matches_naive_search(
    cluster: sl.Cluster,
    new_topic: Callable[..., sl.Topic],
    transactions: list[tuple[list[Any], bool]],
    texts: list[str],
    times: tuple[int, int],
    limit: int,
) -> None:
    topic, sent = new_topic(2, retention_ms=-1), []
    with cluster.producer(transactional_id=topic.name, compression_type="lz4") as producer:
        for records, commits in transactions:
            with suppress(LookupError), producer.transaction():
                for key, value, header, partition, time in records:
                    headers = [header] if header else []
                    delivery = producer.send(
                        topic, value, key=key, headers=headers, partition=partition, timestamp=DAY + time
                    )
                    sent.append((time, partition, delivery, commits, [key or "", value or "", *(header or ())]))
                producer.flush()
                if not commits:
                    raise LookupError
    for text in texts:
        expected = sorted(
            (time, partition, delivery.result().offset, "committed" if commits else "aborted")
            for time, partition, delivery, commits, parts in sent
            if times[0] <= time < times[1] and any(text.lower() in part.lower() for part in parts)
        )
        with warnings.catch_warnings(record=True) as warned:
            warnings.simplefilter("always", UserWarning)
            hits = cluster.find(text, topic, start=str(DAY + times[0]), end=str(DAY + times[1]), limit=limit)
        assert len(warned) == (len(expected) > limit)
        assert columns(hits, "partition", "offset", "transaction") == [hit[1:] for hit in expected[:limit]]


def test_find_traces_a_value_across_topics_and_groups(tmp_path: Path) -> None:
    expected = [
        ("orders", None, '{"id":4711,"to":"K\u00f6ln"}', None, ["billing"], ["archive", "other"]),
        ("payments", None, '{"order":4711}', None, [], []),
        ("parcels", "4711", '{"id":4711,"kg":2}', None, [], []),
        ("mails", None, "\\xff", None, [], []),
        ("refunds", None, "4711", "aborted", [], []),
    ]
    names = ("topic", "key", "value", "transaction", "committed_by", "waiting_for")
    with sl.Cluster(tmp_path, schema_registry=True, clock="manual") as cluster:
        cluster.create_topic("orders", num_partitions=2)
        with cluster.producer(compression_type="zstd") as producer, cluster.producer(transactional_id="t") as refunds:
            producer.send("orders", '{"id":4711,"to":"K\\u00f6ln"}', partition=0).result()
            cluster.clock.advance("1s")
            producer.send_table("payments", [{"order": 5}, {"order": 4711}], value_format="avro")
            cluster.clock.advance("1s")
            producer.send_table("parcels", [{"id": 4711, "kg": 2}], key="id")
            cluster.clock.advance("1s")
            producer.send("mails", b"\xff", headers={"order": "4711"}).result()
            cluster.clock.advance("1s")
            with suppress(LookupError), refunds.transaction():
                refunds.send("refunds", "4711").result()
                assert columns(cluster.find(4711, "refunds"), "transaction") == [("open",)]
                raise LookupError
        for group, partition, offset in [("billing", 0, 1), ("archive", 0, 0), ("other", 1, 0)]:
            cluster.admin().alter_offsets(group, {("orders", partition): offset})
        assert columns(cluster.find("4711"), *names) == expected
        assert columns(cluster.find("4711", "refunds", end=1), "transaction") == [("aborted",)]
        assert "4711" in repr(cluster.find("K\u00d6LN"))
        with pytest.warns(UserWarning, match="values of topic payments seem to have schemas.*no schema registry"):
            assert len(sl.connect(cluster.bootstrap_servers).find("4711")) == 4
        with cluster.console() as console:
            hits = json.load(urllib.request.urlopen(f"{console.url}api/find?text=4711"))["hits"]
            assert [tuple(map(hit.get, names)) for hit in hits] == expected
            later = json.load(urllib.request.urlopen(f"{console.url}api/find?text=4711&next=payments:0:2"))["hits"]
            assert [hit["topic"] for hit in later] == ["refunds"]
            records = json.load(urllib.request.urlopen(f"{console.url}api/topics/payments/records?text=4711"))[
                "records"
            ]
            assert [record["offset"] for record in records] == [1]
        at = ["-b", cluster.bootstrap_servers, "--schema-registry", str(cluster.schema_registry_url)]
        assert [tuple(map(hit.get, names)) for hit in command("4711", *at)] == expected
    assert columns(sl.open_log(tmp_path).find("4711"), *names) == expected
    assert [tuple(map(hit.get, names)) for hit in command("4711", "--data-dir", str(tmp_path))] == expected


def command(*arguments: str) -> list[dict[str, Any]]:
    lines = subprocess.check_output([sys.executable, "-m", "strandline", "find", *arguments, "--format", "json"])
    return [*map(json.loads, lines.splitlines())]


def test_find_lists_group_without_commits_as_waiting(
    cluster: sl.Cluster, topic: sl.Topic, put: Callable[..., None]
) -> None:
    put("tea")
    with cluster.consumer(topic, group_id="new", enable_auto_commit=False) as consumer:
        until("the consumer has its partition", lambda: (consumer.poll(timeout=0.05), consumer.assignment())[1])
        assert columns(cluster.find("tea", topic), "waiting_for") == [(["new"],)]


def test_find_reports_skipped_topics_limits_and_bad_arguments() -> None:
    config = {"allow.everyone.if.no.acl.found": True}
    with sl.Cluster(
        authorizer_class_name="org.apache.kafka.metadata.authorizer.StandardAuthorizer", config=config
    ) as cluster:
        with cluster.producer() as producer:
            for name in ("open", "open", "secret"):
                producer.send(name, "tea")
        cluster.admin().create_acls([Acl("User:*", "DESCRIBE", "TOPIC", "secret")])
        client = sl.connect(cluster.bootstrap_servers)
        with pytest.warns(UserWarning, match="is not authorized to read: secret"):
            hits = client.find("tea")
        assert (len(hits), hits.unreadable) == (2, ["secret"])
        with pytest.warns(UserWarning, match="more records match: showing the oldest 1"):
            assert len(client.find("tea", "open", limit=1)) == 1
        with pytest.raises(UnknownTopicOrPartitionError):
            client.find("tea", "opne")
        with pytest.raises(ValueError, match="text is empty"):
            client.find("")


def test_find_reports_progress_and_stops_on_ctrl_c(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> None:
    topic, reports = new_topic(3), []
    with cluster.producer() as producer:
        for partition in range(3):
            producer.send(topic, "tea", partition=partition)
    cluster.find("tea", topic, progress=lambda *offsets: reports.append(offsets))
    assert reports == [(1, 3), (2, 3), (3, 3)]

    def interrupt(*offsets: int) -> None:
        reports.append(offsets)
        signal.raise_signal(signal.SIGINT)

    with pytest.raises(KeyboardInterrupt):
        cluster.find("tea", topic, progress=interrupt)
    assert reports[3:] == [(1, 3)]
