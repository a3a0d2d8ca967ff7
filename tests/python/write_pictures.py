"""Take the console screenshots for the manual: `make pictures`."""

import base64
import itertools
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, suppress

import strandline as sl
from strandline.demo import Flight, flights, source
from support import ROOT
from support.browser import Page, start_browser

PICTURES = ROOT / "docs" / "pictures"
#: The initial number of flights in the topic, and the base number read between two points of the lag chart.
FLIGHTS = 5_000
STEP = 1_000


def send(cluster: sl.Cluster, topic: str, rest: Iterator[Flight], count: int) -> None:
    """Send the next flights."""
    with cluster.producer() as producer:
        for flight in itertools.islice(rest, count):
            producer.send(topic, flight.value, key=flight.carrier, timestamp=flight.departure)


def take(page: Page, name: str, height: int = 800) -> None:
    """Save a screenshot of the top `height` pixels of the page."""
    path = PICTURES / f"{name}.png"
    clip = {"x": 0, "y": 0, "width": 1280, "height": height, "scale": 1}
    taken = page.browser.execute_cdp_cmd("Page.captureScreenshot", {"clip": clip})
    path.write_bytes(base64.b64decode(taken["data"]))
    print(f"{path.name}: {path.stat().st_size} bytes", file=sys.stderr)


def points(page: Page) -> int:
    """Return the number of points in the chart."""
    script = "return [...document.querySelectorAll('polyline')].reduce((sum, line) => sum + line.points.length, 0)"
    count: int = page.browser.execute_script(script)
    return count


def follow(page: Page, cluster: sl.Cluster, rest: Iterator[Flight]) -> None:
    """Consume flights slower than they are produced and then faster, while the page charts the lag."""
    names = {"group_id": "delays", "auto_offset_reset": "earliest", "enable_auto_commit": False}
    with cluster.consumer("flights", client_id="delays-1", **names) as consumer:
        while not consumer.assignment():
            consumer.poll(max_records=1, timeout=0.1)
        # The lag is unknown until the group has an offset in every partition.
        consumer.commit(dict.fromkeys(consumer.assignment(), 0))
        page.open("#/groups/delays")
        page.see("1 member", "delays-1")
        for step in range(24):
            send(cluster, "flights", rest, 3000 if 4 < step < 12 else STEP)
            consumer.poll(max_records=4 * STEP if step > 11 else STEP)
            consumer.commit()
            drawn = points(page)
            page.until("a point", lambda drawn=drawn: points(page) > drawn)
        take(page, "group", 645)


def show_jobs(page: Page, cluster: sl.Cluster) -> None:
    """Run a few jobs, one of which fails on a malformed value."""
    with ExitStack() as stack, cluster.producer() as producer:
        producer.send("weather", {"origin": "EWR", "wind": "12"}).result()
        late = "SELECT carrier, dep_delay FROM flights WHERE dep_delay > 15"
        by_carrier = "SELECT carrier, count(*) AS n FROM late GROUP BY ALL"
        lake = stack.enter_context(tempfile.TemporaryDirectory(prefix="lake-"))
        for job in (
            cluster.pipeline("find_late", late, inputs="flights", output="late"),
            cluster.view("late_by_carrier", by_carrier, key="carrier"),
            cluster.export("archive", "flights", lake, schema={"carrier": "string"}),
        ):
            stack.enter_context(job.start()).catch_up()
        wind = cluster.view("max_wind", "SELECT max(wind::INTEGER) AS knots FROM weather").start()
        producer.send("weather", {"origin": "JFK", "wind": "calm"}).result()
        with suppress(sl.JobError):
            wind.wait()
        page.open("#/jobs")
        page.see("view, failed", "1 job failed")
        take(page, "jobs", 495)
    for listed in cluster.jobs():
        cluster.delete_job(listed["name"], outputs=True)


def main() -> None:
    """Take all pictures."""
    PICTURES.mkdir(exist_ok=True)
    rest = flights(source())
    browser = start_browser()
    listen = sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:0"
    with sl.Cluster(brokers=3) as cluster, cluster.console(listen, allow_changes=True) as console:
        for name, partitions in (("airports", 1), ("delays", 6), ("flights", 6), ("weather", 3)):
            cluster.create_topic(name, num_partitions=partitions, replication_factor=3, retention_ms=-1)
        send(cluster, "flights", rest, FLIGHTS)
        page = Page(browser, console.url)
        follow(page, cluster, rest)
        page.open("#/topics/flights?key=UA")
        page.see("50 matches")
        page.browser.execute_script(
            "document.querySelector('table[aria-label=Records] tbody tr:nth-child(3) a').click()"
        )
        page.see("carrier")
        take(page, "records")
        page.open("#/topics")
        send(cluster, "delays", rest, 5000)
        page.until("a rate", lambda: any(row[4] not in ("\u2013", "0/s") for row in page.rows("Topics")))
        take(page, "topics", 275)
        show_jobs(page, cluster)
        cluster.brokers[2].kill()
        page.open("#/brokers")
        page.see("stopped", "not in sync")
        take(page, "brokers", 250)
    browser.quit()


if __name__ == "__main__":
    main()
