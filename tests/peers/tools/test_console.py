"""The console against both brokers: its pages, its JSON API, and its metrics."""

import json
import re
from collections.abc import Iterator
from urllib.request import urlopen

import pytest
from confluent_kafka import Consumer, TopicPartition
from selenium import webdriver

import strandline as sl
from support.brokers import Broker
from support.browser import Page, running_browser
from support.compare import Transcript, side_by_side
from support.topics import at, create, fill, wake_groups


@side_by_side
def test_records_groups_and_metrics(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "console", 2)
    fill(bootstrap, topic, 20)
    fill(bootstrap, topic, 5, 1)
    wake_groups(bootstrap)
    consumer = Consumer({**at(bootstrap), "group.id": "console-readers", "enable.auto.commit": False})
    consumer.commit(offsets=[TopicPartition(topic, 0, 12)], asynchronous=False)
    consumer.close()
    with sl.connect(bootstrap).console() as console:

        def get(path: str) -> str:
            with urlopen(console.url + path) as response:
                return str(response.read().decode())

        found = json.loads(get(f"api/topics/{topic}/records?key=k7"))
        group = json.loads(get("api/group?id=console-readers"))
        lines = [line for line in get("metrics").splitlines() if 'topic="console"' in line]
    return {
        "records": [[record["partition"], record["offset"]] for record in found["records"]],
        "group": [group["lag"], [row["lag"] for row in group["partitions"]["rows"]]],
        # The brokers have different node ids.
        "metrics": sorted(line for line in lines if not re.match("kafka_topic_partition_leader{", line)),
    }


@pytest.fixture
def browser() -> Iterator[webdriver.Chrome]:
    yield from running_browser()


@pytest.mark.peer
def test_pages_work_with_apache_kafka(kafka: Broker, browser: webdriver.Chrome) -> None:
    topic = create(kafka.bootstrap, "console-pages", 3, retention_ms="-1")
    fill(kafka.bootstrap, topic, 70, 2)
    wake_groups(kafka.bootstrap)
    consumer = Consumer({**at(kafka.bootstrap), "group.id": "console-pages", "enable.auto.commit": False})
    consumer.commit(offsets=[TopicPartition(topic, 2, 9)], asynchronous=False)
    consumer.close()
    with sl.connect(kafka.bootstrap) as client, client.console(allow_changes=True) as console:
        page = Page(browser, console.url)
        page.open("#/brokers")
        page.until("the controller", lambda: page.rows("Brokers")[0][2:4] == ["running", "controller"])
        page.open("#/groups/console-pages")
        page.see("61 records behind", "1 min behind the newest record")

        page.open(f"#/topics/{topic}?start=offset&at=60")
        page.click("Older records")
        page.see_column("Records", 3, [f"k{number}" for number in range(10, 60)])
        page.write("Key", "k65")
        page.click("Live")
        page.see("Export these 1")
        fill(kafka.bootstrap, topic, 70, 0)
        page.see("2 matches")

        page.click("Configs")
        page.write("retention.bytes", "1 GB")
        page.click("Change and allow deletion")
        page.see("Invalid value 1 GB")
        page.write("retention.bytes", "1000000000")
        page.click("Change and allow deletion")
        page.see("Set to 1000000000.")
