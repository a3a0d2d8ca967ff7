"""Tests of the web console's API: what it counts, and how it copes with outages and abandoned groups."""

import json
from collections.abc import Iterator
from typing import Any
from urllib.request import urlopen

import pyarrow as pa
import pytest
from selenium import webdriver

import strandline as sl
from support.browser import Page, running_browser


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
