"""Tests of client metrics (KIP-714) with Kafka's subscription tools and third-party clients."""

import polars as pl
from confluent_kafka import Producer

import strandline as sl
from support.compare import Transcript, side_by_side_in_soak
from support.polling import settled
from support.tools import Tools
from support.topics import applied

TOPIC = "flights"


def by_name(answer: tuple[int, list[str]], header: str = "") -> tuple[int, list[str]]:
    """Sort the output blocks that start with `header`, because the tool lists subscriptions in hash map order."""
    code, lines = answer
    starts = [index for index, line in enumerate(lines) if line.startswith(header)]
    blocks = [lines[index:end] for index, end in zip(starts, [*starts[1:], len(lines)], strict=True)]
    return code, lines[: starts[0] if starts else None] + [line for block in sorted(blocks) for line in block]


@side_by_side_in_soak
def test_client_metrics_command(bootstrap: str, tools: Tools) -> Transcript:
    def subscriptions(*args: str) -> tuple[int, list[str]]:
        return applied(bootstrap, tools, "client-metrics", *args)

    def configs(*args: str) -> tuple[int, list[str]]:
        named = ("--entity-type", "client-metrics", "--entity-name", "jm-configs")
        return applied(bootstrap, tools, "configs", *args, *named)

    def alter(*args: str) -> tuple[int, list[str]]:
        return subscriptions("--alter", "--name", "jm", *args)

    found = {
        "none": subscriptions("--list"),
        "create": alter("--interval", "1000", "--metrics", "org.apache.kafka.", "--match", "client_id=jm-.*"),
        "describe": subscriptions("--describe", "--name", "jm"),
        "too often": alter("--interval", "10"),
        "a trait that is none": alter("--match", "colour=green"),
        "a pattern that is none": alter("--match", "client_id=("),
        "back to the default": alter("--interval", ""),
        "describe again": subscriptions("--describe", "--name", "jm"),
        "another": configs("--alter", "--add-config", "metrics=[a.,b.],interval.ms=5000"),
        "another, described": configs("--describe"),
        "no such key": configs("--alter", "--add-config", "retention.ms=5000"),
        "list": by_name(subscriptions("--list")),
        "describe all": by_name(subscriptions("--describe"), "Client metrics configs for "),
        "delete": subscriptions("--delete", "--name", "jm"),
        "delete another": subscriptions("--delete", "--name", "jm-configs"),
        "delete what is not": subscriptions("--delete", "--name", "jm-none"),
        "describe what is not": subscriptions("--describe", "--name", "jm-none"),
    }
    found["left"] = subscriptions("--list")
    return found


def test_clients_push_metrics_that_match_a_subscription(tools: Tools) -> None:
    with sl.Cluster() as cluster:
        where = ("--bootstrap-server", cluster.bootstrap_servers)
        tools.java(
            "client-metrics",
            *(*where, "--alter", "--name", "all", "--interval", "100", "--metrics", "*"),
            *("--match", "client_id=(billing|perf-producer-client)"),
        ).ok()
        cluster.create_topic(TOPIC)
        clients = ("billing", "other")
        producers = [Producer({"bootstrap.servers": where[1], "client.id": client}) for client in clients]
        # Request enough records that the Java producer keeps writing until it is killed.
        size = ("--num-records", "1000000", "--throughput", "50", "--record-size", "10")

        def pushed() -> pl.DataFrame:
            for producer in producers:
                producer.produce(TOPIC, b"0")
                producer.flush()
            values = cluster.metrics().to_polars()
            return values.filter(pl.col("name").is_in(["strandline_client_info", "strandline_client_gauge"]))

        with tools.running("producer-perf", "--topic", TOPIC, *size, *where):
            frame = settled(
                "two clients have pushed metrics",
                lambda: pushed().filter(pl.col("metric").is_not_null()),
                lambda frame: frame["client_id"].n_unique() >= 2,
            )
            infos = pushed().filter(name="strandline_client_info").select("client_id", "software").iter_rows()
        assert set(frame["client_id"]) == {"billing", "perf-producer-client"}
        assert all(metric.startswith("org.apache.kafka.") for metric in frame["metric"])
        libraries = {client: software.split(" ")[0] for client, software in infos}
        assert libraries["billing"] == "confluent-kafka-python"
        assert libraries["perf-producer-client"] == "apache-kafka-java"
