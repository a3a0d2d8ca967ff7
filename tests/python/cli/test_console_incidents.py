"""Browser tests of the web console when something is wrong: outages, incomplete searches, slips and narrow windows."""

import json
import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import confluent_kafka
import pyarrow as pa
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from selenium import webdriver
from selenium.webdriver import ActionChains
from selenium.webdriver.common.keys import Keys

import strandline as sl
from support.brokers import strandline_binary
from support.browser import Page, resize, running_browser
from support.polling import settled
from support.waiting import until

HOUR = 3_600_000
# The indexes of columns in the records table, and in the brokers table.
KEY, VALUE = 3, 4
STATE, ROLE = 2, 3


@pytest.fixture(scope="module")
def browser() -> Iterator[webdriver.Chrome]:
    yield from running_browser()


@pytest.fixture(scope="module")
def site() -> Iterator[sl.Cluster]:
    """A healthy cluster that the tests of this file share."""
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def url(site: sl.Cluster) -> Iterator[str]:
    with site.console(allow_changes=True) as console:
        yield console.url


@pytest.fixture
def page(browser: webdriver.Chrome, url: str) -> Page:
    browser.get("about:blank")
    return Page(browser, url)


def get(url: str, body: str | None = None) -> Any:
    with urlopen(Request(url, body and body.encode())) as response:
        return json.load(response)


def send(cluster: sl.Cluster, topic: sl.Topic, values: range, partitions: int = 1, prefix: str = "") -> None:
    """Send numbers round-robin, each with itself as its timestamp."""
    with cluster.producer() as producer:
        for value in values:
            producer.send(topic.name, f"{prefix}{value}", partition=value % partitions, timestamp=value)


def export(page: Page, directory: Path, topic: str) -> list[str]:
    """Export JSON Lines, and return the values in the downloaded file."""
    page.browser.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(directory)})
    page.click("JSON lines")
    path = directory / f"{topic}.jsonl"
    page.see(f"Exported {path.name}")
    until("the file is saved", lambda: path.exists() and path.stat().st_size)
    return [json.loads(line)["value"] for line in path.read_text().splitlines()]


# Unknown is never zero, and old is never current


@pytest.mark.peer
def test_outage_is_shown_as_unknown_and_then_as_stale(browser: webdriver.Chrome) -> None:
    with sl.Cluster(brokers=3) as cluster, sl.connect(cluster.bootstrap_servers) as client, client.console() as console:
        topic = cluster.create_topic("orders", num_partitions=3, replication_factor=1)
        send(cluster, topic, range(900), 3)
        leaders = [partition.leader for partition in topic.describe().partitions]
        cluster.admin().alter_offsets("billing", {("orders", 0): 0, ("orders", 1): 300})
        cluster.admin().alter_offsets("mailer", {("orders", 0): 0, ("orders", 1): 100})
        page = Page(browser, console.url)
        page.open("#/groups/billing")
        page.see("300 records behind")

        cluster.brokers[leaders[0]].stop()
        page.see("lag unknown", f"broker {leaders[0]} down")
        # "time lag unknown" can appear one refresh before the lag itself is unknown.
        chart_label = "return document.querySelector('.chart').ariaLabel"
        page.until("the unknown lag", lambda: "now unknown" in page.script(chart_label))
        assert "at least 500 records" in repr(client.doctor(group_id="mailer"))
        page.click("Groups")
        page.see_column("Groups", 4, ["unknown", "at least 200"])
        page.click("1 partition without a leader")
        page.click("1 without a leader")
        page.see("at least 600 records")
        page.see_column("Partitions", 1, ["none"])
        page.click("Records")
        page.see("No leader answers for partition 0")
        page.click("CSV")
        page.see("Nothing was exported: the leader of orders-0 is not responding")

        cluster.brokers[leaders[1]].kill()
        page.click("Brokers")
        page.see_column("Brokers", STATE, ["running" if node == leaders[2] else "down" for node in range(3)])

        cluster.brokers[leaders[2]].kill()
        page.see("Not current: the dimmed figures are", "Health unknown")
        page.see_column("Brokers", STATE, ["unknown"] * 3)


@pytest.mark.peer
def test_frozen_console_dims_its_figures_and_leaves_a_gap(browser: webdriver.Chrome, site: sl.Cluster) -> None:
    send(site, site.create_topic("frozen"), range(5))
    site.admin().alter_offsets("frozen", {("frozen", 0): 0})
    command = [str(strandline_binary()), "console", site.bootstrap_servers]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as console:
        try:
            assert console.stdout
            page = Page(browser, console.stdout.readline().split()[-1])
            page.open("#/groups/frozen")
            page.see("5 records behind")

            console.send_signal(signal.SIGSTOP)
            page.see("Not current: the dimmed figures are")
            assert float(page.script("return getComputedStyle(document.querySelector('.facts')).opacity")) < 1

            console.send_signal(signal.SIGCONT)
            page.until("current figures", lambda: "Not current" not in page.text())
            assert page.script("return document.querySelectorAll('polyline').length") >= 2
        finally:
            console.kill()


def test_lag_of_a_member_that_never_committed_is_unknown(site: sl.Cluster, url: str) -> None:
    send(site, site.create_topic("uncommitted"), range(5))
    with site.consumer("uncommitted", group_id="novice", start="earliest", enable_auto_commit=False) as consumer:
        until("the member reads", lambda: consumer.poll(max_records=1, timeout=0.1))
        assert get(f"{url}api/group?id=novice")["lag"] is None
        assert repr(site.group("novice")).endswith("lag unknown")


def test_lag_of_a_run_is_unknown_while_its_input_is_unavailable() -> None:
    with sl.Cluster() as cluster:
        cluster.producer().send("orders", {"n": 1}).result()
        with cluster.view("total", "SELECT count(*) AS n FROM orders").start() as run:
            run.catch_up()
            assert run.status().lag == 0
            cluster.brokers[0].stop()
            assert run.status().lag is None
            cluster.brokers[0].start()


def test_time_lag_covers_partitions_of_other_pages(site: sl.Cluster, url: str) -> None:
    site.create_topic("skewed", num_partitions=60, retention_ms=-1)
    with site.producer() as producer:
        for partition, timestamp in ((0, 0), (0, 2000), (55, 0), (55, 6 * HOUR)):
            producer.send("skewed", "", partition=partition, timestamp=timestamp)
    site.admin().alter_offsets("skewed", {("skewed", partition): 0 for partition in range(60)})
    group = settled("all lags", lambda: get(f"{url}api/group?id=skewed"), lambda group: not group["is_behind_partial"])
    assert group["behind"] == 6 * HOUR


@pytest.mark.peer
def test_header_reports_failed_and_stalled_jobs(browser: webdriver.Chrome, tmp_path: Path) -> None:
    def convert(orders: pa.Table) -> pa.Table:
        try:
            raise OSError("no rates at postgresql://app:hunter2@db/rates")
        except OSError as error:
            raise KeyError("EUR" + "!" * 600 + "end") from error

    (tmp_path / "file").touch()
    with sl.Cluster() as cluster, cluster.console() as console:
        cluster.producer().send("orders", {"n": 1}).result()
        with pytest.raises(KeyError):
            cluster.pipeline("convert", convert, inputs="orders", output="out").run(until="latest")
        with pytest.raises(sl.JobError):
            cluster.export("archive", "orders", tmp_path / "file" / "lake", schema={"n": "int64"}).run(until="latest")
        with cluster.view("total", "SELECT count(*) AS n FROM orders").start() as run:
            run.catch_up()
            # Stall the job in the eyes of its watchdog, without waiting for the timeout.
            run._runner.watchdog.has_stalled_retrying = lambda now: True
            run._runner.publisher.note_change()
            page = Page(browser, console.url)
            page.open("#/jobs/convert")
            page.see("2 jobs failed or lost: archive, convert", "1 job stalled or retrying: total")
        page.see("!end", "caused by OSError: no rates at postgresql://***@db/rates", f"at convert ({__file__}:")
        assert "Healthy" not in page.text()


# A search finds every match, or says what it skipped


def test_key_filter_matches_keys_as_displayed_in_every_partition(site: sl.Cluster, url: str) -> None:
    site.create_topic("keyed", num_partitions=7)
    serializer = AvroSerializer(SchemaRegistryClient({"url": site.schema_registry_url}), '"string"')
    keys = {f"k{number}": f"k{number}".encode() for number in range(8)}
    keys["%22Oslo%22"] = keys["Oslo"] = serializer("Oslo", SerializationContext("keyed", MessageField.KEY))
    keys["4711"] = keys["00+00+00+00+00+00+12+67"] = (4711).to_bytes(8, "big")
    producer = confluent_kafka.Producer({"bootstrap.servers": site.bootstrap_servers})
    for key in set(keys.values()):
        producer.produce("keyed", key=key, value=key.hex())
    assert producer.flush(60) == 0

    for text, key in keys.items():
        records = get(f"{url}api/topics/keyed/records?key={text}")["records"]
        assert [record["value"]["text"] for record in records] == [key.hex()], text


def test_pages_and_exports_are_ordered_across_many_partitions(site: sl.Cluster, url: str) -> None:
    topic = site.create_topic("many", num_partitions=100, retention_ms=-1)
    send(site, topic, range(300), 100)
    expected = [str(value) for value in range(300)]

    def read_all(query: str, cursor: str | None = None) -> tuple[list[str], str | None]:
        values: list[str] = []
        while True:
            found = get(f"{url}api/topics/many/records?rows=70&{query}", cursor)
            values += [record["value"]["text"] for record in found["records"]]
            cursor = found["next"]
            if not found["left"]:
                return values, cursor

    oldest_first, end = read_all("start=beginning")
    assert oldest_first == expected
    assert read_all("start=beginning&back=true", end)[0] == expected[::-1]
    assert read_all("text=7")[0] == [value for value in expected[::-1] if "7" in value]
    with urlopen(f"{url}api/topics/many/export") as response:
        assert [json.loads(line)["value"] for line in response] == expected


@pytest.mark.peer
def test_live_follows_every_partition_and_exports_what_was_paused(page: Page, site: sl.Cluster, tmp_path: Path) -> None:
    topic = site.create_topic("tailed", num_partitions=100, retention_ms=-1)
    send(site, topic, range(80), 100, "hit ")
    page.open("#/topics/tailed")
    page.find("Text in key, value or headers", "input").send_keys("hit")
    page.click("Live")
    page.see("50 matches")
    site.admin().create_partitions("tailed", 150)
    send(site, topic, range(80, 150), 150, "hit ")
    send(site, topic, range(150, 160), 150, "miss ")
    page.see("120 matches")

    page.click("Live")
    page.see("Paused")
    send(site, topic, range(160, 161), 150, "hit ")
    expected = [f"hit {value}" for value in range(30, 150)]
    assert export(page, tmp_path, "tailed") == expected
    assert sorted(page.column("Records", VALUE)) == sorted(expected)
    page.script("document.querySelector('tbody tr a').click()")
    assert "live=paused" in page.script("return location.hash")

    page.click("Live")
    page.see("121 matches")
    site.admin().delete_topic("tailed")
    send(site, site.create_topic("tailed", retention_ms=-1), range(600), 1, "hit ")
    page.see("deleted and recreated", "500 matches", "has dropped 100")


@pytest.mark.peer
def test_search_reports_transactions_and_late_records(page: Page, site: sl.Cluster) -> None:
    topic = site.create_topic("pending", retention_ms=-1)
    with site.producer() as producer:
        for value, timestamp in (("early", HOUR), ("wanted", 3 * HOUR), ("late", 0)):
            producer.send(topic.name, value, timestamp=timestamp)
    page.open(f"#/topics/pending?start=time&at={2 * HOUR}")
    page.see("Skipped 1 record written later with an earlier timestamp")
    assert page.column("Records", VALUE) == ["wanted"]

    producer = confluent_kafka.Producer({"bootstrap.servers": site.bootstrap_servers, "transactional.id": "pending"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(topic.name, "undone", timestamp=3 * HOUR)
    assert producer.flush(60) == 0
    send(site, topic, range(4 * HOUR, 4 * HOUR + 5))
    page.click("Search")
    page.see("An open transaction hides the newest records of partition 0")

    producer.abort_transaction()
    until("the abort is visible", lambda: not get(f"{page.url}api/topics/pending/records")["open_transactions"])
    page.click("Search")
    page.see("6 records", "Skipped 1 record of aborted transactions")
    page.open("#/topics/pending?record=0:3")
    page.see("This record's transaction was aborted")


@contextmanager
def failing_registry() -> Iterator[str]:
    class Unavailable(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_error(503)

    with ThreadingHTTPServer(("127.0.0.1", 0), Unavailable) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.mark.peer
def test_registry_outage_is_reported_by_searches_and_exports(browser: webdriver.Chrome, site: sl.Cluster) -> None:
    with site.producer() as producer:
        producer.send_table("encoded", pa.table({"id": [4711]}), value_format="avro")
    with (
        failing_registry() as registry,
        sl.connect(site.bootstrap_servers, schema_registry={"url": registry, "max.retries": 0}) as client,
        client.console() as console,
    ):
        page = Page(browser, console.url)
        page.open("#/topics/encoded")
        page.see("Records are shown without their schemas", "503")
        page.click("CSV")
        page.see("Nothing was exported: the records cannot be decoded")
        page.write("Text in key, value or headers", "4711")
        page.see("only their bytes were searched")
        assert "No record matches" not in page.text()


# An action does what was clicked


@pytest.mark.peer
def test_config_change_happens_once_and_shows_its_outcome_in_view(page: Page, site: sl.Cluster) -> None:
    site.create_topic("tuned")
    page.open("#/topics/tuned/configs")
    names = page.column("Configs", 0)
    page.write("retention.ms", "7 days")
    page.click("Change and allow deletion")
    field = page.find("retention.ms", "input")
    outcome = "return arguments[0].closest('td').querySelector('.outcome').innerText"
    page.until("the explanation", lambda: "7 days" in page.script(outcome, field))

    field.clear()
    field.send_keys("3600000")
    button = page.script("return arguments[0].nextElementSibling", field)
    ActionChains(page.browser).click(button).pause(0.2).click().perform()
    page.click("Change and allow deletion")
    page.see("Set to 3600000.", "this topic")
    assert [row[0] for row in page.rows("Configs") if row[2] == "this topic"] == ["retention.ms"]
    assert page.column("Configs", 0) == names
    assert page.browser.switch_to.active_element == button


@pytest.mark.peer
def test_broker_controls_act_once_and_mark_only_their_broker(browser: webdriver.Chrome) -> None:
    with sl.Cluster(brokers=3) as cluster, cluster.console(allow_changes=True) as console:
        page = Page(browser, console.url)
        page.open("#/brokers")
        status = [strandline_binary(), "cluster", "status", "--json", "-b", cluster.bootstrap_servers]
        leader = json.loads(subprocess.run(status, capture_output=True, check=False).stdout)["controller"]
        page.see_column("Brokers", ROLE, ["controller" if node == leader else "" for node in range(3)])

        follower = (leader + 1) % 3
        ActionChains(browser).click(page.find(f"Kill broker {follower}")).pause(0.2).click().perform()
        page.see("Killed.")
        page.see_column("Brokers", STATE, ["stopped" if node == follower else "running" for node in range(3)])

        page.click(f"Cut the network between broker {follower} and the others")
        page.see("Links cut.")
        assert ["cut off" in state for state in page.column("Brokers", STATE)] == [
            node == follower for node in range(3)
        ]


@pytest.mark.peer
def test_records_page_in_both_directions_and_export_the_typed_filter(
    page: Page, site: sl.Cluster, tmp_path: Path
) -> None:
    send(site, site.create_topic("paged", retention_ms=-1), range(200))
    page.open("#/topics/paged?start=offset&at=70")
    for link, first, end in (("Older", 20, 70), ("Older", 0, 20), ("Newer", 20, 70), ("Newer", 70, 120)):
        page.click(f"{link} records")
        page.see_column("Records", VALUE, [str(value) for value in range(first, end)])

    page.find("Text in key, value or headers", "input").send_keys("99")
    assert export(page, tmp_path, "paged") == ["99", "199"]
    page.see_column("Records", VALUE, ["99", "199"])


@pytest.mark.peer
def test_lists_follow_the_address_and_sort_across_pages(page: Page, site: sl.Cluster) -> None:
    send(site, site.create_topic("sorted", retention_ms=-1), range(60))
    for number in range(52):
        site.admin().alter_offsets(f"team-{number:02}", {("sorted", 0): 51 - number})
    page.open("#/groups?search=team&page=9")
    page.see_column("Groups", 0, ["team-50", "team-51"])
    page.click("Lag")
    page.until("the most lag", lambda: page.column("Groups", 0)[:2] == ["team-51", "team-50"])

    search = page.find("Search groups", "input")
    page.click("Groups")
    page.until("an empty search box", lambda: search.get_attribute("value") == "")
    page.browser.back()
    page.until("the earlier search", lambda: search.get_attribute("value") == "team")

    # The click and the end of the typing delay fall into the same task, before the page sees the new address.
    type_and_click = """
        const [search, link] = arguments;
        const original = setTimeout;
        const delayed = [];
        window.setTimeout = (work) => delayed.push(work);
        search.dispatchEvent(new Event("input"));
        window.setTimeout = original;
        link.click();
        delayed.forEach((work) => work());
    """
    page.script(type_and_click, search, page.find("team-51"))
    page.see("60 records behind")


# Narrow windows and the keyboard


@pytest.mark.peer
@pytest.mark.parametrize("width", [390, 900])
def test_pages_fit_a_narrow_window(page: Page, site: sl.Cluster, width: int) -> None:
    name = f"narrow-{width}-" + "long" * 40
    send(site, site.create_topic(name, retention_ms=-1), range(3))
    site.admin().alter_offsets(name, {(name, 0): 0})
    views = {
        f"topics?search={name}": "Topics",
        f"topics/{name}?record=0:1": "Records",
        f"topics/{name}/partitions": "Partitions",
        f"topics/{name}/configs": "Configs",
        f"groups?search={name}": "Groups",
        f"groups/{name}": "Partitions",
        "find?text=2": "Hits",
        "brokers": "Brokers",
    }
    layout = """
        const cell = document.querySelector(`table[aria-label="${arguments[0]}"] tbody td`);
        cell.scrollIntoView({ block: "start" });
        const { left, top } = cell.getBoundingClientRect();
        return {
            overflow: document.documentElement.scrollWidth - innerWidth,
            is_first_row_visible: cell.contains(document.elementFromPoint(left + 9, top + 9)),
            is_second_column_visible: cell.nextElementSibling.getBoundingClientRect().right <= innerWidth,
        }
    """
    resize(page.browser, width)
    try:
        for view, table in views.items():
            page.open(f"#/{view}")
            page.rows(table)
            expected = {"overflow": 0, "is_first_row_visible": True, "is_second_column_visible": True}
            assert page.script(layout, table) == expected, view
        page.until("the health line", page.find("Healthy", "#health span").is_displayed)
    finally:
        resize(page.browser, 1280)


@pytest.mark.peer
def test_keyboard_focus_survives_navigation(page: Page, site: sl.Cluster) -> None:
    send(site, site.create_topic("typed", retention_ms=-1), range(120))
    page.open("#/topics/typed")
    page.rows("Records")

    def focused() -> str:
        label: str = page.script("const element = document.activeElement; return element.id || element.innerText")
        return label

    ActionChains(page.browser).send_keys(Keys.TAB, Keys.ENTER).perform()
    assert (focused(), page.browser.current_url) == ("view", f"{page.url}#/topics/typed")

    page.find("Older records").send_keys(Keys.ENTER)
    page.until("the second page", lambda: page.column("Records", VALUE)[0] == "69")
    assert focused() == "Older records"

    page.find("68").send_keys(Keys.ENTER)
    page.see("Partition 0, offset 68")
    ActionChains(page.browser).send_keys(Keys.ESCAPE).perform()
    page.until("the focus on the row", lambda: focused() == "68")

    page.find("Partitions").send_keys(Keys.ENTER)
    page.until("the focus on the new page", lambda: focused() == "view")
