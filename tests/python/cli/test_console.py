"""Browser tests of the web console: typical user workflows, and escaping of untrusted text.

The tests marked `peer` need Chromium and ChromeDriver. If these are missing, the tests are skipped with the
reason; if `CI=true`, they fail.
"""

import csv
import io
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import polars as pl
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from selenium import webdriver
from selenium.webdriver.common.by import By

import strandline as sl
from support.backups import TIERED, settings, tier
from support.browser import Page, running_browser
from support.waiting import until

BINARY = os.environ.get("STRANDLINE_BIN") or str(Path(sys.executable).parent / "strandline")
MILLION = 1_000_000
#: This markup would change the page title if the browser parsed it as HTML.
MARKUP = "<img src=x onerror=\"document.title='run'\"><script>document.title='run'</script>&amp;"


@pytest.fixture(scope="module")
def browser() -> Iterator[webdriver.Chrome]:
    yield from running_browser()


@pytest.fixture(scope="module")
def page(browser: webdriver.Chrome, cluster: sl.Cluster) -> Iterator[Page]:
    """The console of the shared test cluster."""
    with cluster.console() as console:
        yield Page(browser, console.url)


@pytest.fixture(scope="module")
def million(cluster: sl.Cluster) -> sl.Topic:
    """A topic of a million records."""
    topic = cluster.create_topic("million", num_partitions=12, retention_ms=-1)
    number = pl.int_range(MILLION, eager=True).alias("number")
    table = pl.DataFrame([number, ("N" + number.cast(pl.String)).alias("id"), (number * 1000).alias("at")])
    with cluster.producer() as producer:
        sent = producer.send_table("million", table, key="id", value=["number"], timestamp="at")
    assert (sent.rows, sent.failed) == (MILLION, [])
    return topic


def fetch(url: str, body: bytes | None = None, **headers: str) -> tuple[int, str]:
    """Send an HTTP request, and return the response status and body."""
    request = urllib.request.Request(url, body, {"Content-Type": "application/json", **headers})
    try:
        with urllib.request.urlopen(request) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


@pytest.mark.peer
def test_console_finds_record_by_key(page: Page, million: sl.Topic) -> None:
    page.open()
    page.click(million.name)
    page.write("Key", "N123456")
    page.see("1 match in 1\u202f000\u202f000 records")
    [[time, partition, offset, key, value]] = page.rows("Records")
    assert (time, key, value) == ("1970-01-02 10:17:36.000", "N123456", '{"number":123456}')
    page.click(offset)
    page.see(f"Partition {partition}, offset {offset}", "number: 123456")


@pytest.mark.peer
def test_console_paginates_a_million_records(page: Page, million: sl.Topic) -> None:
    page.open(f"#/topics/{million.name}")
    page.see("12 partitions", "1\u202f000\u202f000 records", "999\u202f950 more")
    newest = [row[3] for row in page.rows("Records")]
    assert newest == [f"N{MILLION - 1 - index}" for index in range(50)]
    page.click("Older records")
    page.until("the next page", lambda: [row[3] for row in page.rows("Records")][:1] == [f"N{MILLION - 51}"])
    page.choose("Start", "From a time")
    page.browser.execute_script("arguments[0].value = '1970-01-05T00:00:00'", page.find("Time", "input"))
    page.click("Search")
    first = 4 * 86_400
    page.until("the fifth day", lambda: [row[3] for row in page.rows("Records")][:2] == [f"N{first}", f"N{first + 1}"])


@pytest.mark.peer
def test_console_searches_across_all_topics(browser: webdriver.Chrome) -> None:
    with sl.Cluster() as cluster, cluster.console() as console:
        with cluster.producer() as producer:
            producer.send("orders", f"4711 {MARKUP}").result()
            producer.send("parcels", "packed", key="4711").result()
        cluster.admin().alter_offsets("mailer", {("parcels", 0): 0})
        page = Page(browser, console.url)
        page.open()
        page.click("Find")
        page.see("Find a record")
        page.write("Text in key, value or headers", "4711")
        page.see("2 matches in 2 topics")
        found = [(row[1], row[5], row[8]) for row in page.rows("Hits")]
        assert found == [("orders", f"4711 {MARKUP}", ""), ("parcels", "packed", "mailer")]
        page.click("0")
        page.see("Partition 0, offset 0")


@pytest.mark.peer
def test_console_shows_consumer_group_lag_over_time(page: Page, cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("followed", num_partitions=2, retention_ms=-1)
    with cluster.producer() as producer:
        for number in range(100):
            producer.send(topic.name, str(number), partition=number % 2, timestamp=number * 1000)
    with cluster.consumer(topic.name, group_id="follower", client_id="reader") as consumer:
        while not consumer.assignment():
            consumer.poll(timeout=0.1)
        page.open()
        page.click("Groups")
        page.write("Search groups", "follow")
        page.click("follower")
        page.see("1 member", "Members", "reader", "followed 0\u20131")
    cluster.admin().alter_offsets("follower", {(topic.name, 0): 10, (topic.name, 1): 50})
    page.see("40 records behind", "1 min 18 s")
    assert page.rows("Partitions") == [
        ["followed", "0", "10", "50", "40", "1 min 18 s", ""],
        ["followed", "1", "50", "50", "0", "0 ms", ""],
    ]
    cluster.admin().alter_offsets("follower", {(topic.name, 0): 45})
    page.see("5 records behind")
    chart = page.browser.find_element(By.CSS_SELECTOR, "svg.chart")
    assert re.search("now 5, at most 40 records", chart.get_attribute("aria-label") or "")


@pytest.mark.peer
def test_console_shows_queue_job_counts(page: Page, cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("queued", retention_ms=-1)
    with cluster.producer() as producer:
        for number in range(3):
            producer.send(topic.name, str(number), timestamp=1000)
    with cluster.queue(topic.name, group_id="queuer") as queue:
        job = queue.next(60)
        assert job is not None
        job.reject()
    page.open()
    page.click("Groups")
    page.click("queuer")
    page.see("2 waiting, 0 locked, 1 given up")
    assert page.rows("Partitions") == [["queued", "0", "1", "3", "2", "2", "0", "1", "0 ms"]]


@pytest.mark.peer
def test_a_failed_job_is_shown_with_its_query_and_error_as_text(browser: webdriver.Chrome) -> None:
    with sl.Cluster() as cluster, cluster.console() as console:
        cluster.producer().send("orders", {"amount": MARKUP}).result()
        cluster.create_topic("door-state")
        cluster.pipeline("copy", "SELECT amount FROM orders", inputs="orders", output="copies").run(until="latest")
        with pytest.raises(sl.JobError):
            cluster.view("total", f"-- {MARKUP}\nSELECT sum(amount::INTEGER) AS n FROM copies").run(until="latest")
        page = Page(browser, console.url)
        page.open()
        page.see("door-state", "1 job failed or lost: total")
        assert [row[0] for row in page.rows("Topics")] == ["copies", "door-state", "orders", "total"]
        page.click("Jobs")
        page.see("view, failed", "pipeline, stopped")
        assert [row[:3] for row in page.rows("Jobs")] == [["total", "view", "failed"], ["copy", "pipeline", "stopped"]]
        assert len(browser.find_elements(By.CSS_SELECTOR, ".dataflow path")) == 4
        page.click("total")
        page.see(f"-- {MARKUP}", f"'{MARKUP}'")
        assert not browser.find_elements(By.CSS_SELECTOR, "main img, main script")


@pytest.mark.peer
def test_topic_page_shows_remote_size_and_iceberg_table(browser: webdriver.Chrome, tmp_path: Path) -> None:
    with sl.Cluster(**settings(tmp_path)) as cluster, cluster.console() as console:
        cluster.create_topic("tiered", config={**TIERED, "iceberg.mode": "key_value"})
        with cluster.producer() as producer:
            producer.send("tiered", "x" * 2_000)
        tier(cluster)
        cluster.clock.advance("5s")
        page = Page(browser, console.url)
        page.open()
        page.click("tiered")
        page.see("local, 2.1 kB remote", "Iceberg table topics.tiered, 5")


@pytest.mark.peer
def test_new_records_appear_in_the_live_view(page: Page, cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("lively")
    page.open(f"#/topics/{topic.name}")
    page.see("There are no records here")
    page.click("Live")
    page.see("Waiting for records")
    with cluster.producer() as producer:
        for value in ("first", "second"):
            producer.send(topic.name, value).result()
            page.until(value, lambda value=value: page.rows("Records")[:1] and page.rows("Records")[0][4] == value)


@pytest.mark.peer
def test_untrusted_text_is_escaped_in_pages_and_exports(page: Page, cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("hostile")
    value = json.dumps({MARKUP: [MARKUP]})
    with cluster.producer() as producer:
        producer.send(topic.name, value, key=MARKUP, headers={MARKUP: MARKUP})
        producer.send(topic.name, b"\xff\x00", key="=1+1")
        producer.send(topic.name, None, key='a"\n,b')
    page.open(f"#/topics/{topic.name}?record=0:0")
    page.see("Headers", "1 item", MARKUP)
    assert page.rows("Records")[2][3:] == [MARKUP, value]
    page.click("Text")
    page.see(value)
    group = f"../{MARKUP}?#%2F"
    for name in (group, ".."):
        cluster.admin().alter_offsets(name, {(topic.name, 0): 1})
        page.open("#/groups")
        page.click(name)
        page.see("2 records behind")
        assert page.find(name, "h1").text == name
    inserted = page.browser.execute_script("return document.querySelectorAll('img, body script').length")
    assert (inserted, "run" in page.browser.title.split(" ")) == (0, False)

    export = f"{page.url}api/topics/{topic.name}/export?format="
    status, text = fetch(export + "csv")
    cells = [row[3:] for row in csv.reader(io.StringIO(text))]
    headers = json.dumps([[MARKUP, MARKUP]], separators=(",", ":"))
    assert status == 200
    assert cells == [
        ["key", "value", "headers"],
        [MARKUP, value, headers],
        ["'=1+1", "base64:/wA=", ""],
        ['a"\n,b', "", ""],
    ]
    lines = [json.loads(line) for line in fetch(export + "jsonl")[1].splitlines()]
    assert [(line["key"], line["value"]) for line in lines] == [
        (MARKUP, value),
        ("=1+1", {"base64": "/wA="}),
        ('a"\n,b', None),
    ]


@pytest.mark.peer
def test_export_includes_every_partition_exactly_once(page: Page, cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("wide", num_partitions=150)
    with cluster.producer() as producer:
        for partition in range(150):
            producer.send(topic.name, str(partition), partition=partition)
    status, text = fetch(f"{page.url}api/topics/{topic.name}/export")
    assert (status, [json.loads(line)["partition"] for line in text.splitlines()]) == (200, [*range(150)])
    page.open(f"#/topics/{topic.name}?text=149")
    page.see("1 match in 150 records")


@pytest.mark.peer
def test_console_is_read_only_by_default(page: Page, topic: sl.Topic) -> None:
    configs, control = f"{page.url}api/topics/{topic.name}/configs", f"{page.url}api/control"
    origin = page.url.rstrip("/")
    for url, body in ((configs, b'{"name": "retention.ms", "value": "1"}'), (control, b'{"kill": 0}')):
        status, text = fetch(url, body, Origin=origin)
        assert (status, "read-only" in text) == (403, True), text
    page.open(f"#/topics/{topic.name}/configs")
    page.see("retention.ms")
    assert not page.browser.find_elements(By.CSS_SELECTOR, "form.edit")


def test_search_matches_and_displays_json_escaped_characters(cluster: sl.Cluster, topic: sl.Topic) -> None:
    values = [json.dumps({"city": city}, ensure_ascii=escape) for city in ("Köln", "Bern") for escape in (True, False)]
    with cluster.producer() as producer, cluster.console() as console:
        for value in values:
            producer.send(topic.name, value).result()
        for text in ("K%C3%B6ln", "K%C3%96LN"):
            _, found = fetch(f"{console.url}api/topics/{topic.name}/records?text={text}")
            assert [record["value"]["text"] for record in json.loads(found)["records"]] == ['{"city": "Köln"}'] * 2
        _, first = fetch(f"{console.url}api/topics/{topic.name}/record?partition=0&offset=0")
        assert json.loads(first)["value"]["text"] == values[0]


@pytest.mark.peer
def test_keys_and_values_with_schemas_are_shown_as_json(browser: webdriver.Chrome) -> None:
    with sl.Cluster(schema_registry=True) as cluster, cluster.console() as console, cluster.producer() as producer:
        registry = SchemaRegistryClient({"url": cluster.schema_registry_url})
        key = AvroSerializer(registry, '"string"')("K\u00f6ln", SerializationContext("orders", MessageField.KEY))
        producer.send("orders", b"\0\0\0\x07\xcfgarbage", key=(7).to_bytes(8, "big"))
        producer.flush()
        frame = pl.DataFrame({"key": [key], "id": [1]})
        assert producer.send_table("orders", frame, key="key", keep=False, value_format="avro").rows == 1
        page = Page(browser, console.url)
        page.open("#/topics/orders")
        page.see("2 records")
        assert [row[3:] for row in page.rows("Records")] == [
            ['"K\u00f6ln"', '{"id":1}'],
            ["00 00 00 00 00 00 00 07", "00 00 00 07 cf 67 61 72 62 61 67 65"],
        ]
        page.open("#/topics/orders?record=0:1")
        page.see("Key (schema 1)", "Value (schema 2)", "7 B", "id: 1")
        page.browser.execute_script("""
            [...document.querySelectorAll("aside button")].filter((button) => button.innerText === "Bytes")[1].click()
        """)
        page.see("00 00 00 00 02 02 02")
        page.open("#/topics/orders?record=0:0")
        page.see("Shown without its schema. schema 1999: ")
        exported = urllib.request.urlopen(page.find("JSON lines").get_attribute("href")).read().splitlines()
        assert [json.loads(line)["value"] for line in exported][1] == '{"id":1}'


def test_summary_excludes_partitions_of_internal_topics() -> None:
    with sl.Cluster() as cluster, cluster.console() as console:
        cluster.create_topic("orders", num_partitions=4)
        cluster.admin().alter_offsets("billing", {("orders", 0): 0})
        summary = json.loads(fetch(f"{console.url}api/cluster")[1])
    assert (summary["topics"], summary["partitions"]) == (1, 4)


def test_embedded_console_works_when_advertised_address_is_unreachable(tmp_path: Path) -> None:
    # Neither socket listens: the advertised port refuses connections, and the broker can bind the reserved one.
    with socket.socket() as closed, socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        closed.bind(("127.0.0.1", 0))
        reserved.bind(("127.0.0.1", 0))
        inner, http = (f"127.0.0.1:{sock.getsockname()[1]}" for sock in (closed, reserved))
        if sys.platform != "linux":
            reserved.close()
        configs = [
            "listeners=PLAINTEXT://127.0.0.1:0,HOST://127.0.0.1:0",
            f"advertised.listeners=PLAINTEXT://{inner},HOST://127.0.0.1:0",
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,HOST:PLAINTEXT",
        ]
        command = [BINARY, "serve", "--http", http, *(f"--override={config}" for config in configs)]
        with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as broker:
            try:
                assert broker.stdout
                first, second = broker.stdout.readline().split()[-1].split(",")
                assert first == inner
                with sl.connect(second) as client, client.producer() as producer:
                    producer.send("orders", "1").result()
                url = f"http://{http}/api/topics"
                until("the record is counted", lambda: any(row["records"] for row in json.loads(fetch(url)[1])["rows"]))
            finally:
                broker.terminate()


def test_cross_origin_requests_are_rejected(cluster: sl.Cluster) -> None:
    with cluster.console(allow_changes=True) as console:
        url = f"{console.url}api/control"
        assert fetch(url, b'{"kill": 0}', Origin="http://evil.example")[0] == 403
        assert fetch(url, b'{"kill": 0}')[0] == 403
        assert fetch(f"{console.url}api/cluster", Host="evil.example")[0] == 403
        assert fetch(f"{console.url}api/cluster")[0] == 200
    with pytest.raises(urllib.error.URLError):
        fetch(console.url)


@pytest.mark.peer
def test_console_controls_brokers_network_and_clock(browser: webdriver.Chrome) -> None:
    with sl.Cluster(brokers=3, clock="manual") as cluster, cluster.console(allow_changes=True) as console:
        topic = cluster.create_topic("replicated", replication_factor=3)
        page = Page(browser, console.url)
        page.open("#/topics/replicated/configs")
        page.write("retention.ms", "3600000")
        page.click("Change and allow deletion")
        page.see("this topic")
        page.click("Brokers")
        page.click("Kill broker 2")
        page.see("stopped")
        page.click("Start broker 2")
        page.until("three running brokers", lambda: [row[2] for row in page.rows("Brokers")] == ["running"] * 3)
        page.click("Cut the network between broker 1 and the others")
        page.see("cut off")
        page.click("Heal the network")
        page.until("the network", lambda: "cut off" not in page.text())
        cluster.wait_healthy()
        page.see("Healthy")
        with cluster.producer() as producer:
            producer.send("replicated", "old")
        before = cluster.clock.now
        page.click("Advance the clock by 7 days")
        page.see("can then permanently delete records")
        page.click("Cancel")
        page.click("Advance the clock by 1 day")
        assert cluster.clock.now == before
        page.click("Advance and allow deletion")
        page.until("the next day", lambda: (cluster.clock.now - before).days == 1)
        page.until("the retention", lambda: topic.record_count == 0)


@pytest.mark.peer
def test_console_command_serves_a_running_cluster(browser: webdriver.Chrome, cluster: sl.Cluster) -> None:
    # This name sorts first, so it is on the first page no matter how many topics other tests created.
    cluster.create_topic("0-command")
    command = [BINARY, "console", cluster.bootstrap_servers]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as console:
        assert console.stdout
        ready = console.stdout.readline()
        found = re.fullmatch(r"console at (http://127\.0\.0\.1:\d+/)\n", ready)
        assert found, f"the command printed {ready!r}"
        page = Page(browser, found[1])
        page.open()
        try:
            page.see("Healthy", "0-command")
        finally:
            console.send_signal(signal.SIGTERM)
        assert console.wait(30) == 0


@pytest.mark.peer
def test_console_renders_in_notebook_iframe(browser: webdriver.Chrome, cluster: sl.Cluster) -> None:
    cluster.create_topic("0-notebook")
    with cluster.console() as console:
        cell = console._repr_html_().encode()

        class Notebook(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response(200)
                self.send_header("Content-Type", "text/html")
                self.end_headers()
                self.wfile.write(cell)

        with ThreadingHTTPServer(("127.0.0.1", 0), Notebook) as notebook:
            threading.Thread(target=notebook.serve_forever).start()
            try:
                page = Page(browser, f"http://localhost:{notebook.server_port}/")
                page.open()
                browser.switch_to.frame(0)
                page.see("Healthy", "0-notebook")
                browser.switch_to.default_content()
            finally:
                notebook.shutdown()


@pytest.mark.peer
def test_console_shows_diff_between_schema_versions(browser: webdriver.Chrome) -> None:
    with sl.Cluster(schema_registry=True) as cluster, cluster.producer() as producer, cluster.console() as console:
        for frame in (pl.DataFrame({"id": [1]}), pl.DataFrame({"id": [1], "city": ["Oslo"]})):
            producer.send_table("orders", frame, value_format="protobuf")
        page = Page(browser, console.url)
        page.open()
        page.click("Subjects")
        page.click("orders-value")
        page.see("compared with version 1", "+   optional string city = 2;")
        page.click("Version 1")
        page.until("the first version", lambda: "int64 id" in page.text() and "city" not in page.text())


def test_a_pipeline_without_new_rows_is_shown_as_running(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strandline._jobs.publisher.HEARTBEAT", 0.05)
    with sl.Cluster(clock="manual") as cluster, cluster.console() as console:

        def states() -> dict[str, str | None]:
            with urllib.request.urlopen(f"{console.url.rstrip('/')}/api/groups") as response:
                return {row["id"]: row.get("pipeline") for row in json.load(response)["rows"]}

        with cluster.producer() as producer:
            producer.send("orders", {"n": 1})
        cluster.create_topic("other-state")
        cluster.admin().alter_offsets("other", {("orders", 0): 0})
        with cluster.pipeline("copy", "SELECT n FROM orders", inputs="orders", output="out", idle=None).start() as live:
            until("the row", lambda: live.status().written)
            cluster.clock.advance("1min")
            until("a heartbeat", lambda: states() == {"copy": "Running", "other": None})
        cluster.clock.advance("1min")
        assert states() == {"copy": "Stopped", "other": None}
