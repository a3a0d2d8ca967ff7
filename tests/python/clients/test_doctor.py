"""`doctor` diagnoses why a client cannot read or write."""

import logging
from collections.abc import Callable
from typing import Any

import pytest

import strandline as sl
from strandline.types import Diagnosis, Finding
from support.waiting import until


def codes(diagnosis: Diagnosis) -> list[str]:
    """Return the codes of findings whose severity is not `fine`."""
    return [finding.code for finding in diagnosis.findings if finding.severity != "fine"]


def test_a_healthy_cluster_is_ok(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with sl.connect(cluster.bootstrap_servers) as client:
        for diagnosis in (cluster.doctor(), client.doctor(topic=topic.name), cluster.admin().doctor()):
            assert diagnosis.ok, diagnosis
            assert codes(diagnosis) == []
            assert "reachable" in {finding.code for finding in diagnosis.findings}


def test_missing_topics_and_groups_are_problems(cluster: sl.Cluster) -> None:
    cluster.create_topic("doctor-flights")
    diagnosis = cluster.doctor(topic="doctor-flihgts", group_id="nobody")
    assert not diagnosis.ok
    assert codes(diagnosis) == ["topic-missing", "group-missing"]
    assert diagnosis.findings[0].text == "Topic doctor-flihgts does not exist: did you mean doctor-flights?"


def test_async_admin_supports_doctor(cluster: sl.Cluster, run: Callable[..., Any]) -> None:
    async def later() -> Diagnosis:
        return await cluster.async_admin().doctor(group_id="nobody")

    assert codes(run(later())) == ["group-missing"]


def test_an_open_transaction_is_found(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer(transactional_id="doctor-billing") as producer, producer.transaction():
        producer.send(topic.name, "open").result()
        diagnosis = cluster.doctor(topic=topic.name)
    assert codes(diagnosis) == ["open-transaction"]
    assert "doctor-billing" in diagnosis.findings[0].text
    assert codes(cluster.doctor(topic=topic.name)) == []


def test_tls_and_the_login_are_checked() -> None:
    with sl.Cluster(tls=True, users={"app": "secret"}) as cluster:
        config = cluster.client_config("app")
        untrusted = {key: value for key, value in config.items() if key != "ssl_truststore_certificates"}
        plain = {"bootstrap_servers": cluster.bootstrap_servers}
        cases = [(config, []), ({**config, "sasl_password": "guess"}, ["login-failed"]), (untrusted, ["tls-failed"])]
        for given, expected in [*cases, (plain, ["tls-failed"])]:
            with sl.connect(**given) as client:  # type: ignore[arg-type]
                diagnosis = client.doctor()
            assert codes(diagnosis) == expected, diagnosis
            assert "guess" not in repr(diagnosis)


def test_doctor_reports_offline_and_under_min_isr_partitions() -> None:
    with sl.Cluster(brokers=3) as cluster:
        alone = cluster.create_topic("alone", replication_factor=1)
        cluster.create_topic("strict", replication_factor=3, min_insync_replicas=3)
        [partition] = alone.describe().partitions
        assert partition.leader is not None
        cluster.brokers[partition.leader].stop()
        diagnosis = cluster.doctor()
    assert not diagnosis.ok
    texts = {finding.code: finding.text for finding in diagnosis.findings}
    assert texts["no-leader"].startswith("1 partition (alone-0) without a leader")
    assert f"start broker {partition.leader}" in texts["no-leader"]
    assert "strict-0" in texts["under-min-isr"]


def test_doctor_reports_unreachable_cluster() -> None:
    with sl.Cluster() as cluster:
        address = cluster.bootstrap_servers
    with sl.connect(address) as client:
        assert codes(client.doctor()) == ["bootstrap-unreachable"]


def test_a_consumer_that_receives_nothing_logs_the_reason(caplog: pytest.LogCaptureFixture) -> None:
    with sl.Cluster() as cluster, cluster.producer() as producer, caplog.at_level(logging.WARNING, "strandline"):
        producer.send("t", "old").result()
        reader = cluster.consumer("t", auto_offset_reset="earliest")
        late = cluster.consumer("t")
        assert [message.value for message in reader.poll(timeout=20)] == [b"old"]
        until("the reason is logged", lambda: late.poll(timeout=0.1) or reader.poll(timeout=0.1) or caplog.records)
        # The consumer keeps reading, and logs the warning only once.
        producer.send("t", "new").result()
        for consumer in (late, reader):
            assert [message.value for message in consumer.poll(timeout=20)] == [b"new"]
    [text] = [record.getMessage() for record in caplog.records]
    assert "started after the last record of t-0" in text


def test_a_diagnosis_is_shown_as_lines_and_as_a_table() -> None:
    diagnosis = Diagnosis([Finding("problem", "topic-missing", "Topic <i> does not exist."), Finding("fine", "a", "b")])
    assert repr(diagnosis) == "problem: Topic <i> does not exist.\nfine: b"
    page = diagnosis._repr_html_()
    assert "1 problem found" in page
    assert "<td>Topic &lt;i&gt; does not exist.</td>" in page
    assert "No problems found" in Diagnosis([])._repr_html_()
