"""A missing permission affects only the feature that needs it, and the error names the permission."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from strandline.errors import TopicAuthorizationFailedError
from strandline.types import Acl
from support.backups import run


@pytest.fixture(scope="module")
def company() -> Iterator[sl.Cluster]:
    acls = [
        Acl("User:ann", "READ", "TOPIC", "sales"),
        Acl("User:ann", "WRITE", "TOPIC", "ann-", "PREFIXED"),
        Acl("User:ann", "DESCRIBE_CONFIGS", "TOPIC", "ann-described"),
        Acl("User:ann", "READ", "GROUP", "ann-", "PREFIXED"),
    ]
    with sl.Cluster(users={"ann": "secret"}, acls=acls) as cluster:
        with cluster.producer() as producer:
            for topic in ("sales", "refunds"):
                producer.send_table(topic, [{"n": number} for number in range(37)])
        yield cluster


@pytest.fixture
def ann(company: sl.Cluster) -> Iterator[sl.Client]:
    with sl.connect(config=company.client_config("ann")) as client:
        yield client


@pytest.fixture
def login(company: sl.Cluster) -> list[str]:
    return [f"-X{key}={value}" for key, value in company.client_config("ann", style="java").items()]


def test_reprs_omit_only_the_size_without_cluster_permission(ann: sl.Client) -> None:
    assert "37 records, size unknown" in repr(ann.topic("sales"))
    assert ann.topic("sales")._repr_html_().count("<table") == 2
    assert "sales" in ann._repr_html_()
    assert "unknown" in ann._repr_html_()
    assert "Could not read the sizes: " in ann._repr_html_()


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda ann: ann.topic("sales").configs(), "sales.*DESCRIBE_CONFIGS permission on the topic"),
        (lambda ann: ann.topic("sales").delete(), "sales.*DELETE permission on the topic"),
        (lambda ann: ann.topic("sales").size, "DESCRIBE permission on the cluster"),
        (lambda ann: ann.create_topic("ann-new", exist_ok=True), "ann-new.*CREATE permission on the topic"),
        (lambda ann: ann.admin().delete_groups(["ann-old"]), "ann-old.*DELETE permission on the group"),
        (lambda ann: ann.admin().delete_groups(["bob"]), "bob.*DELETE permission on the group"),
        (lambda ann: ann.producer().send("sales", b"").result(), "sales.*WRITE permission on the topic"),
    ],
)
def test_a_denial_names_the_permission(ann: sl.Client, call: Callable[[sl.Client], object], message: str) -> None:
    with pytest.raises(sl.KafkaError, match=message):
        call(ann)


def test_an_existing_topic_needs_no_create_permission(ann: sl.Client, login: list[str]) -> None:
    assert ann.create_topic("sales", exist_ok=True).record_count == 37
    run("topics", "create", "sales", "--if-not-exists", *login)


@pytest.mark.parametrize("topics", [["sales", "refunds"], ["refunds"]])
def test_a_group_consumer_never_skips_a_forbidden_topic(ann: sl.Client, topics: list[str]) -> None:
    with ann.consumer(*topics, group_id=f"ann-{len(topics)}", start="earliest", stop_at_end=True) as consumer:
        for _ in range(2):
            with pytest.raises(TopicAuthorizationFailedError, match=r"refunds.*READ"):
                list(consumer)


def test_commands_report_what_they_omit(login: list[str]) -> None:
    described = run("topics", "describe", "sales", "--json", *login)
    assert json.loads(described.stdout)["configs"] is None
    assert "DESCRIBE_CONFIGS" in described.stderr

    status = run("cluster", "status", "--json", *login)
    assert len(json.loads(status.stdout)["brokers"]) == 1
    assert json.loads(status.stdout)["counts"]["moving"] is None
    assert "DESCRIBE permission on the cluster" in status.stderr


def test_a_snapshot_without_configs_keeps_its_records(login: list[str], tmp_path: Path) -> None:
    result = run("snapshot", tmp_path / "backup", "--topics", "sales", *login)
    assert "does not include the configs of topic sales" in result.stderr
    with pytest.warns(UserWarning, match="the snapshot (does not include|may be missing)"):
        restored = sl.Cluster(from_snapshot=tmp_path / "backup")
    with restored:
        assert restored.topic("sales").record_count == 37
        assert restored.topic("sales").configs()["retention.ms"].value == "-1"


@pytest.mark.parametrize(
    ("name", "limit", "settings", "largest"),
    [
        ("ann-default", 1_000_000, {}, range(200, 1000)),
        ("ann-small", 100_000, {}, range(30, 100)),
        ("ann-described", 100_000, {"acks": 1}, range(30, 100)),
        # Without idempotence, a batch that exceeds an unknown limit is split before the next one is sent.
        ("ann-unordered", 100_000, {"acks": 1}, range(30, 100)),
    ],
)
def test_batches_grow_in_order_without_cluster_permissions(
    company: sl.Cluster, ann: sl.Client, name: str, limit: int, settings: dict[str, Any], largest: range
) -> None:
    topic = company.create_topic(name, max_message_bytes=limit)
    broker = company.brokers[0]
    broker.record_requests()
    values = [b"%01000d" % number for number in range(1500)]
    broker.delay_requests("Produce", 0.025, client_id=name)
    with ann.producer(client_id=name, **settings) as producer:
        for value in values:
            producer.send(name, value)

    assert topic.to_pyarrow()["value"].to_pylist() == values
    accepted = [request for request in broker.requests() if request.client_id == name and not request.error]
    assert max(request.records or 0 for request in accepted) in largest


def test_splitting_keeps_the_order_without_idempotence(company: sl.Cluster, ann: sl.Client) -> None:
    topic = company.create_topic("ann-tiny", max_message_bytes=10_000)
    company.brokers[0].delay_requests("Produce", 0.025, topic=topic.name)
    # Three full batches are too large, but the last batch fits.
    values = [b"%01000d" % number for number in range(50)]
    with ann.producer(acks=1, linger_ms=10_000) as producer:
        for value in values:
            producer.send(topic.name, value)
    assert topic.to_pyarrow()["value"].to_pylist() == values


@pytest.mark.parametrize(("kind", "name"), [("topic", "orders"), ("group", "billing")])
def test_a_denied_transactional_commit_names_its_resource(kind: str, name: str) -> None:
    with sl.Cluster() as cluster:
        cluster.producer().send("orders", b"").result()
        cluster.brokers[0].fail_requests("TxnOffsetCommit", error=f"{kind.upper()}_AUTHORIZATION_FAILED")
        consumer = cluster.consumer("orders", group_id="billing", start="earliest", enable_auto_commit=False)
        next(consumer)
        producer = cluster.producer(transactional_id="copy")
        with pytest.raises(sl.KafkaError, match=f"{kind} {name}: this requires READ"), producer.transaction() as tx:
            tx.send_offsets(consumer)


def test_the_registry_inherits_a_jaas_login() -> None:
    with sl.Cluster(users={"ann": "secret"}, schema_registry=True) as cluster:
        registry = {"url": cluster.schema_registry_url, "basic.auth.credentials.source": "SASL_INHERIT"}
        with sl.connect(config=cluster.client_config("ann", style="java"), schema_registry=registry) as ann:
            ann.producer().send_table("sales", [{"item": "tea"}], value_format="avro")
            assert ann.topic("sales").to_pyarrow(value_format="schema")["item"].to_pylist() == ["tea"]
