"""Browser tests of the web console: lists and files say what they lack, figures are right, and errors give advice."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import pyarrow as pa
import pytest
from selenium import webdriver

import strandline as sl
from support.browser import Page, running_browser
from support.waiting import until

# The indexes of columns in the records table, and in the brokers table.
VALUE = 4
STATE = 2


@pytest.fixture(scope="module")
def browser() -> Iterator[webdriver.Chrome]:
    yield from running_browser()


@pytest.fixture(scope="module")
def site() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


@pytest.fixture
def page(browser: webdriver.Chrome, site: sl.Cluster, tmp_path: Path) -> Iterator[Page]:
    browser.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    with site.console() as console:
        yield Page(browser, console.url)
        browser.get("about:blank")


def get(url: str) -> Any:
    with urlopen(url) as response:
        return json.load(response)


def send(cluster: sl.Cluster, topic: str, values: list[str], partitions: int = 1) -> None:
    """Create a topic, and send the values round-robin with increasing timestamps."""
    cluster.create_topic(topic, num_partitions=partitions, retention_ms=-1)
    with cluster.producer() as producer:
        for index, value in enumerate(values):
            producer.send(topic, value, partition=index % partitions, timestamp=index)


def override(page: Page, path: str, update: str) -> None:
    """Pass the page's later responses from `path` through the JavaScript function `update`."""
    script = f"""
        const original = fetch;
        window.fetch = async (url, options) => {{
            const response = await original(url, options);
            return url.split("?")[0] === "{path}" ? Response.json(({update})(await response.json())) : response;
        }};
    """
    page.script(script)


# A list or a file is complete, or says what it lacks


@pytest.mark.peer
def test_export_of_a_paused_list_fails_after_compaction(browser: webdriver.Chrome, tmp_path: Path) -> None:
    browser.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    with sl.Cluster(clock="manual") as cluster, cluster.console() as console, cluster.producer() as producer:
        cluster.create_topic("prices", config={"cleanup.policy": "compact", "max.compaction.lag.ms": 60_000})
        producer.send("prices", "kept", key="first")
        for index in range(29):
            producer.send("prices", f'"two"\nlines {index}', key=str(index % 3))
        producer.flush()
        page = Page(browser, console.url)
        page.open("#/topics/prices?live=true")
        page.see("Export these 30")
        page.click("Live")
        page.see("Paused")
        page.click("CSV")
        page.see("Exported prices.csv")

        def is_compacted() -> bool:
            cluster.clock.advance("1min")
            return len(get(f"{console.url}api/topics/prices/records")["records"]) == 4

        until("compaction", is_compacted)
        page.click("JSON lines")
        page.see("Nothing was exported", "26 of the 30 listed records")
        assert not (tmp_path / "prices.jsonl").exists()


@pytest.mark.peer
def test_lost_pause_is_reported(page: Page, site: sl.Cluster) -> None:
    send(site, "paused", ["one"])
    page.open("#/topics/paused?live=true")
    page.see("Export these 1")
    page.click("Live")
    page.see("Paused")
    assert "no longer available" not in page.text()

    page.click("Groups")
    page.find("Search groups", "input")
    page.browser.back()
    page.see("The paused list is no longer available")
    page.browser.refresh()
    page.see("The paused list is no longer available")


@pytest.mark.peer
def test_undecoded_values_are_reported_in_lists_and_exports(page: Page, site: sl.Cluster) -> None:
    with site.producer(compression_type="zstd", max_request_size=4 << 20) as producer:
        producer.send("mixed", (7).to_bytes(8, "big"))
        producer.send("mixed", b"\0\0\0\x07\xcfunknown", key='a,"b"\n')
        producer.flush()
        site.admin().alter_configs(topic="mixed", set={"max.message.bytes": 4 << 20})
        producer.send_table("mixed", pa.table({"text": ["small", "x" * (1 << 20)]}), value_format="avro")
    page.open("#/topics/mixed")
    page.see("Showing the raw bytes of", "schema 1999", "Values larger than 1 MiB are not decoded.")
    for link, name in (("CSV", "mixed.csv"), ("JSON lines", "mixed.jsonl")):
        page.click(link)
        page.see(f"Exported {name}", "It contains the raw bytes of 2 values")

    with sl.connect(site.bootstrap_servers) as client, client.console() as console:
        page = Page(page.browser, console.url)
        page.open("#/topics/mixed")
        page.see("raw bytes of 3 values", "--schema-registry URL")


@pytest.mark.peer
def test_first_page_of_a_filter_has_no_newer_link(page: Page, site: sl.Cluster) -> None:
    hits = [f"hit {index}" for index in range(70)]
    send(site, "filtered", [*hits, "miss", "miss"])
    page.open("#/topics/filtered?text=hit")
    page.click("Older records")
    page.see_column("Records", VALUE, hits[19::-1])
    page.click("Newer records")
    page.see_column("Records", VALUE, hits[:19:-1])
    page.find("Older records")
    assert "Newer records" not in page.text()


@pytest.mark.peer
def test_schema_diff_begins_with_the_change(page: Page, site: sl.Cluster) -> None:
    def register(subject: str, name: str, fields: list[dict[str, Any]], **more: object) -> None:
        body = {"schema": json.dumps({"type": "record", "name": name, "fields": fields}), **more}
        url = f"{site.schema_registry_url}/subjects/{subject}/versions"
        urlopen(Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})).close()

    fields = [{"name": f"field{index}", "type": "int"} for index in range(80)]
    register("wide", "Wide", fields)
    register("wide", "Wide", [*fields[:-1], {"name": "field79", "type": "long"}])
    for version in (1, 2):
        register("part", "Part", [{"name": "size", "type": "int", "default": version}])
        reference = {"name": "Part", "subject": "part", "version": version}
        register("whole", "Whole", [{"name": "part", "type": "Part"}], references=[reference])

    page.open("#/subjects/wide")
    page.see("field79", "unchanged lines")
    assert page.script("return document.querySelector('pre .good').getBoundingClientRect().bottom < innerHeight")
    page.click("Show the whole schema")
    page.see("field40")
    page.open("#/subjects/whole")
    page.see("- reference Part: part, version 1", "+ reference Part: part, version 2")


# A figure is right


@pytest.mark.peer
def test_age_of_outdated_figures_is_counted_once(page: Page, site: sl.Cluster) -> None:
    send(site, "aged", ["one"])
    page.open("#/topics")
    page.rows("Topics")
    # The list was loaded, and the metadata was current, ten minutes ago.
    override(page, "api/cluster", "(cluster) => ({ ...cluster, outdated_seconds: 600 })")
    script = """
        const [now, original] = [Date.now, fetch];
        window.fetch = (url, options) => (url.startsWith("api/topics") ? Promise.reject() : original(url, options));
        Date.now = () => now() + 600_000;
    """
    page.script(script)
    page.see("No broker has current metadata", "cannot be reached")
    [minutes] = re.findall(r"figures are (\d+) min", page.text())
    assert 10 <= int(minutes) < 20


@pytest.mark.peer
def test_frozen_broker_does_not_make_the_others_unknown(browser: webdriver.Chrome) -> None:
    with sl.Cluster(brokers=3) as cluster, sl.connect(cluster.bootstrap_servers) as client, client.console() as console:
        page = Page(browser, console.url)
        page.open("#/brokers")
        page.see_column("Brokers", STATE, ["running"] * 3)
        frozen = page.column("Brokers", STATE + 1).index("")
        record_states = """
            window.states = new Set();
            window.refreshes = 0;
            const body = document.querySelector("tbody");
            const record = () => [...body.rows].forEach((row) => states.add(row.cells[2].textContent));
            new MutationObserver(record).observe(body, { childList: true, subtree: true });
        """
        page.script(record_states)
        override(page, "api/brokers", "(rows) => (refreshes++, rows)")

        cluster.brokers[frozen].pause()
        page.see_column("Brokers", STATE, ["down" if node == frozen else "running" for node in range(3)])
        seen = page.script("return refreshes")
        page.until("two more refreshes", lambda: page.script("return refreshes") >= seen + 2)
        assert "unknown" not in page.script("return [...states]")
        cluster.brokers[frozen].resume()


@pytest.mark.peer
def test_lost_job_is_explained_and_keeps_the_focus(browser: webdriver.Chrome) -> None:
    with sl.Cluster() as cluster, cluster.console() as console:
        cluster.producer().send("orders", {"n": 1}).result()
        for name in ("first", "second"):
            cluster.pipeline(name, "SELECT n FROM orders", inputs="orders", output=f"{name}-out").run(until="latest")
        page = Page(browser, console.url)
        page.open("#/jobs")
        page.see("pipeline, stopped")
        page.script("document.querySelector('.dataflow [href$=second]').focus()")

        override(page, "api/jobs", "(jobs) => ({ ...jobs, rows: jobs.rows.map((job) => ({ ...job, state: 'lost' })) })")
        page.see("pipeline, lost", "missed three heartbeats")
        assert page.script("return document.activeElement.getAttribute('href')") == "#/jobs/second"


# An error gives advice


@pytest.mark.peer
def test_unusual_input_works_or_is_explained(page: Page, site: sl.Cluster) -> None:
    send(site, "unusual", [str(index) for index in range(1001)])
    page.open("#/groups/nobody")
    page.see('Group "nobody" not found')
    page.open("#/topics/unusual/configs")
    page.see("--allow-changes")

    page.open("#/topics/unusual")
    page.choose("Start", "From an offset")
    page.write("Offset", "1e3")
    page.see_column("Records", VALUE, ["1000"])
    page.choose("Start", "From a time")
    page.script("arguments[0].value = '1969-07-20T20:17:00'", page.find("Time", "input"))
    page.click("Search")
    page.see_column("Records", VALUE, [str(index) for index in range(50)])
