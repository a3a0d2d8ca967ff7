"""Tests of the web console's API: what it counts, and how it copes with outages and abandoned groups."""

import json
import socket
from collections.abc import Iterator
from typing import Any
from urllib.request import urlopen

import pyarrow as pa
import pytest
from selenium import webdriver

import strandline as sl
from support.browser import Page, running_browser
from support.polling import settled


@pytest.fixture(scope="module")
def browser() -> Iterator[webdriver.Chrome]:
    yield from running_browser()


def get(url: str) -> Any:
    with urlopen(url) as response:
        return json.load(response)


@pytest.mark.peer
def test_export_begins_at_the_page_on_screen(browser: webdriver.Chrome) -> None:
    with sl.Cluster() as cluster, cluster.console() as console:
        with cluster.producer() as producer:
            for value in range(100):
                producer.send("paged", str(value))
        page = Page(browser, console.url)
        page.open("#/topics/paged?start=offset&at=70")
        for first, end in ((20, 70), (0, 20)):
            page.click("Older records")
            page.see_column("Records", 4, [str(value) for value in range(first, end)])
            page.see("Export from this page")
            with urlopen(page.find("JSON lines").get_attribute("href") or "") as response:
                assert [json.loads(line)["offset"] for line in response] == list(range(first, 100))


@pytest.mark.peer
def test_header_counts_listed_topics_and_groups_show_a_failed_job(browser: webdriver.Chrome) -> None:
    def convert(orders: pa.Table) -> pa.Table:
        if 2 in orders["n"].to_pylist():
            raise KeyError("EUR")
        return orders

    with sl.Cluster() as cluster, cluster.console() as console, cluster.producer() as producer:
        pipeline = cluster.pipeline("convert", convert, inputs="orders", output="out")
        producer.send("orders", {"n": 1}).result()
        pipeline.run(until="latest")
        producer.send("orders", {"n": 2}).result()
        with pytest.raises(KeyError):
            pipeline.run(until="latest")

        page = Page(browser, console.url)
        page.open("#/groups")
        page.see_column("Groups", 1, ["failed"])
        page.click("Topics")
        page.see_column("Topics", 0, ["orders", "out"])
        page.see("1 broker, 2 topics")


def find(url: str, text: str) -> tuple[list[dict[str, Any]], str]:
    """Follow a search to its end, and return its hits and notes."""
    responses = [get(f"{url}api/find?text={text}")]
    while cursor := responses[-1]["next"]:
        responses.append(get(f"{url}api/find?text={text}&next={cursor}"))
    hits = [hit for response in responses for hit in response["hits"]]
    return hits, " ".join(note for response in responses for note in response["notes"])


def test_find_skips_a_partition_without_a_leader() -> None:
    with sl.Cluster(brokers=3) as cluster, cluster.console() as console:
        topic = cluster.create_topic("orders", num_partitions=3, replication_factor=1)
        with cluster.producer() as producer:
            for partition in range(3):
                producer.send("orders", "needle", partition=partition)
        leader = topic.describe().partitions[1].leader
        assert leader is not None
        cluster.brokers[leader].stop()

        def is_complete(result: tuple[list[dict[str, Any]], str]) -> bool:
            return sorted(hit["partition"] for hit in result[0]) == [0, 2]

        _, notes = settled("the other partitions' hits", lambda: find(console.url, "needle"), is_complete)
        assert "No leader answers for orders-1," in notes


def test_find_searches_raw_bytes_while_the_registry_hangs() -> None:
    # The socket accepts connections, but never answers.
    with sl.Cluster() as cluster, socket.create_server(("127.0.0.1", 0)) as registry:
        cluster.producer().send("orders", b"\0\0\0\0\x01needle").result()
        url = f"http://127.0.0.1:{registry.getsockname()[1]}"
        with sl.connect(cluster.bootstrap_servers, schema_registry={"url": url}) as client, client.console() as console:
            hits, notes = find(console.url, "needle")
        assert [hit["topic"] for hit in hits] == ["orders"]
        assert "no response within 4s" in notes


def test_abandoned_groups_are_not_all_measured() -> None:
    with sl.Cluster(clock="manual") as cluster, cluster.console() as console:
        cluster.create_topic("orders", retention_ms=-1)
        with cluster.producer() as producer:
            producer.send("orders", "needle")
            producer.send("orders", "hay")
        admin = cluster.admin()
        for index in range(600):
            admin.alter_offsets(f"abandoned-{index:03}", {("orders", 0): 1})
        cluster.clock.advance("8d")
        admin.alter_offsets("recent", {("orders", 0): 0})
        cluster.clock.advance("1min")

        def page_by_lag(page: int) -> Any:
            url = f"{console.url}api/groups?by_lag=true&page={page}"
            return settled("all lags", lambda: get(url), lambda groups: len(groups["notes"]) == 1)

        first = page_by_lag(0)
        assert (first["total"], first["rows"][0]["id"]) == (601, "recent")
        assert first["notes"] == ["The 101 longest idle groups are not sorted by lag, and come last."]
        # This page contains the first groups that are not sorted.
        assert [row["lag"] for row in page_by_lag(10)["rows"]] == [1] * 50

        [hit], notes = settled(
            "the groups", lambda: find(console.url, "needle"), lambda found: found[0][0]["waiting_for"]
        )
        assert (hit["waiting_for"], len(hit["committed_by"]), hit["committed_count"]) == (["recent"], 20, 499)
        assert "omit the 101 longest idle groups" in notes

        with (
            sl.connect(cluster.bootstrap_servers) as client,
            client.console() as standalone,
            urlopen(f"{standalone.url}metrics") as response,
        ):
            metrics = response.read().decode()
        assert 'consumergroup="recent"' in metrics
        assert "abandoned" not in metrics
