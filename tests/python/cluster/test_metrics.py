"""Tests of `Cluster.metrics()`, which returns metrics as a table."""

import duckdb
import pandas as pd
import polars as pl
import pytest

import strandline as sl
from support.backups import run
from support.waiting import until

TOPIC, GROUP = "flights", 'billing "eu"'


def fill(cluster: sl.Cluster, partitions: int = 1) -> None:
    """Send three records to each partition, and commit offset 1 for the group."""
    cluster.create_topic(TOPIC, num_partitions=partitions, replication_factor=1)
    with cluster.producer(acks="all") as producer:
        for partition in range(partitions):
            for number in range(3):
                producer.send(TOPIC, value=str(number), partition=partition)
    cluster.admin().alter_offsets(GROUP, {(TOPIC, partition): 1 for partition in range(partitions)})


def test_metrics_include_consumer_group_lag() -> None:
    with sl.Cluster(clock="manual") as cluster:
        fill(cluster)
        cluster.clock.advance("90s")
        frame = cluster.metrics().to_polars()

    def value(name: str, **labels: str) -> float:
        return float(frame.filter(name=name, **labels)["value"].item())

    group = {"consumergroup": GROUP, "topic": TOPIC}
    assert value("kafka_consumergroup_current_offset", **group) == 1
    assert value("kafka_consumergroup_lag", **group) == 2
    assert value("kafka_consumergroup_lag_seconds", **group, partition="0") == pytest.approx(90, abs=0.5)
    assert value("kafka_server_brokertopicmetrics_messagesin_total", topic=TOPIC) == 3
    assert value("kafka_controller_kafkacontroller_offlinepartitionscount") == 0


def test_metrics_cover_every_broker(three: sl.Cluster) -> None:
    fill(three, partitions=6)
    frame = three.metrics().to_polars()
    assert set(frame["broker"]) == {0, 1, 2}
    sums = dict(frame.group_by("name").agg(pl.col("value").sum()).iter_rows())
    assert sums["kafka_controller_kafkacontroller_activecontrollercount"] == 1
    assert sums["kafka_brokers"] == 3
    # The group coordinator also reports lag for partitions that it does not replicate.
    lags = frame.filter(topic=TOPIC, consumergroup=GROUP)
    assert lags.filter(name="kafka_consumergroup_lag")["value"].to_list() == [2.0] * 6
    ages = lags.filter(name="kafka_consumergroup_lag_seconds")["value"].to_list()
    assert len(ages) == 6
    assert all(0 < age < 60 for age in ages)


def test_isr_shrinks_and_expansions_are_counted(three: sl.Cluster) -> None:
    three.create_topic(TOPIC, replication_factor=3)
    with three.producer(acks="all") as producer:
        # With `acks=all`, every follower must fetch this record, so the leader hears from each follower.
        producer.send(TOPIC, value="0")
    follower = three.brokers[(three.wait_leader(TOPIC) + 1) % 3]

    def total(name: str) -> float:
        return three.metrics().to_polars().filter(name=f"kafka_server_replicamanager_{name}")["value"].sum()

    follower.stop()
    until("a partition lacks a replica", lambda: total("underreplicatedpartitions"))
    until("the ISR has shrunk", lambda: total("isrshrinks_total"))
    follower.start()
    until("the ISR has grown", lambda: total("isrexpands_total"))


def test_metrics_convert_to_pyarrow_pandas_polars_and_duckdb(cluster: sl.Cluster) -> None:
    metrics = cluster.metrics()
    table = metrics.to_pyarrow()
    assert table.column_names[:4] == ["name", "value", "broker", "type"]
    assert len(metrics) == table.num_rows == len(metrics.to_pandas()) == len(pl.DataFrame(metrics))
    assert isinstance(metrics.to_pandas(), pd.DataFrame)
    query = "select value from metrics where name = 'kafka_brokers'"
    assert duckdb.connect().execute(query).fetchall() == [(1.0,)]
    assert repr(metrics) == f"<Metrics: {len(metrics):,} values>"


def test_a_closed_cluster_has_no_metrics() -> None:
    with sl.Cluster() as cluster:
        pass
    with pytest.raises(sl.errors.ClosedError):
        cluster.metrics()


def test_all_result_tables_share_the_same_interface() -> None:
    with sl.Cluster() as cluster, cluster.fork() as fork:
        cluster.brokers[0].record_requests()
        with cluster.producer() as producer:
            producer.send("orders", "tea")
        tables = [cluster.metrics(), cluster.find("tea"), cluster.diff(fork), cluster.brokers[0].requests()]
    for table in tables:
        rows = list(table)
        assert rows
        assert len(table) == len(rows) == len(table.to_pyarrow()) == len(table.to_pandas()) == len(table.to_polars())
        assert table[-1] == rows[-1]
        with pytest.raises(IndexError):
            table[len(rows)]
        assert f"<th>{table.to_pyarrow().column_names[0]}" in table._repr_html_()


def test_an_abandoned_group_has_no_series_and_can_be_deleted() -> None:
    with sl.Cluster(clock="manual") as cluster:
        fill(cluster)
        cluster.clock.advance("6d")
        cluster.admin().alter_offsets("recent", {(TOPIC, 0): 1})
        cluster.clock.advance("2d")

        frame = cluster.metrics().to_polars()
        assert set(frame["consumergroup"].drop_nulls()) == {"recent"}
        assert frame.filter(name="kafka_coordinator_group_groupmetadatamanager_numgroups")["value"].item() == 2

        run("groups", "delete", "--idle", "3d", "-b", cluster.bootstrap_servers)
        assert [group.group_id for group in cluster.admin().list_groups()] == ["recent"]
