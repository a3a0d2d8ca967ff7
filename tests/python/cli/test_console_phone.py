"""Browser tests of the web console on a phone: 375 pixels wide, with a touch screen."""

import json
from collections.abc import Iterator

import pytest
from selenium import webdriver
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement

import strandline as sl
from support.browser import Page, resize, running_browser
from support.waiting import until

pytestmark = pytest.mark.peer

CONFIRM = "Change and allow deletion"


@pytest.fixture(scope="module")
def browser() -> Iterator[webdriver.Chrome]:
    for started in running_browser():
        started.execute_cdp_cmd("Emulation.setTouchEmulationEnabled", {"enabled": True})
        yield started


@pytest.fixture(scope="module")
def site() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        yield cluster


@pytest.fixture
def page(browser: webdriver.Chrome, site: sl.Cluster) -> Iterator[Page]:
    resize(browser, 375)
    with site.console(allow_changes=True) as console:
        yield Page(browser, console.url)
        browser.get("about:blank")


def tap(page: Page, element: WebElement) -> None:
    """Touch the center of an element, and wait for the click that follows.

    Figures that load late can move the element after it was located. Such a touch is cancelled and repeated.
    """
    script = """
        const [element] = arguments;
        window.tapResult = null;
        function check(event) {
            window.tapResult = element.contains(event.target) ? "hit" : "miss";
            if (window.tapResult === "hit") return;
            event.preventDefault();
            event.stopPropagation();
        }
        addEventListener("click", check, { capture: true, once: true });
        element.scrollIntoView({ block: "center" });
        const { x, y, width, height } = element.getBoundingClientRect();
        return { x: x + width / 2, y: y + height / 2 };
    """

    def is_hit() -> bool:
        point = page.script(script, element)
        page.browser.execute_cdp_cmd("Input.dispatchTouchEvent", {"type": "touchStart", "touchPoints": [point]})
        page.browser.execute_cdp_cmd("Input.dispatchTouchEvent", {"type": "touchEnd", "touchPoints": []})
        return bool(page.until("the tap", lambda: page.script("return window.tapResult")) == "hit")

    page.until("a tap on the element", is_hit)


def config(page: Page, topic: str, name: str) -> str:
    """Return a config's value in the cluster."""
    rows = page.script("return fetch(arguments[0]).then((response) => response.json())", f"api/topics/{topic}/configs")
    return str(next(row["value"] for row in rows if row["name"] == name))


def test_reset_is_visible_and_needs_a_confirmation(page: Page, site: sl.Cluster) -> None:
    site.create_topic("kept", retention_ms=123456789000)
    page.open("#/topics/kept/configs")
    reset = page.find("Reset retention.ms")
    invisible = """
        const controls = [...document.querySelectorAll("main :is(button, input)")];
        return controls.filter((control) => !control.checkVisibility({ opacityProperty: true })).length
    """
    assert page.script(invisible) == 0

    tap(page, reset)
    page.see("Change retention.ms of topic kept from 123456789000 to the broker's default?")
    assert page.browser.switch_to.active_element.text == "Cancel"
    tap(page, page.find("Cancel"))
    page.until("no pending change", lambda: "Cancel" not in page.text() and "Working" not in page.text())
    assert config(page, "kept", "retention.ms") == "123456789000"

    tap(page, reset)
    tap(page, page.find(CONFIRM))
    page.see("Reset to the default.")
    assert config(page, "kept", "retention.ms") != "123456789000"


@pytest.mark.parametrize(
    ("name", "value"), [("retention.ms", "1000"), ("retention.bytes", "0"), ("cleanup.policy", "compact")]
)
def test_leaving_the_page_cancels_a_destructive_change(page: Page, site: sl.Cluster, name: str, value: str) -> None:
    site.create_topic(name, retention_ms=-1)
    page.open(f"#/topics/{name}/configs")
    before = config(page, name, name)
    page.write(name, value)
    page.see("This can permanently delete records.")
    page.open("#/topics")
    page.until("no dialog", lambda: CONFIRM not in page.text())
    assert config(page, name, name) == before


def test_harmless_change_is_immediate_and_yields_to_a_later_change(page: Page, site: sl.Cluster) -> None:
    site.create_topic("shared", retention_ms=1000)
    page.open("#/topics/shared/configs")
    page.write("retention.ms", "2000")
    page.see("Set to 2000.")

    site.admin().alter_configs(topic="shared", set={"retention.ms": 3000})
    page.until("the new value", lambda: page.find("retention.ms", "input").get_attribute("value") == "3000")
    assert "Set to 2000." not in page.text()


def clipped(page: Page, selector: str) -> list[str]:
    """Return the text of the selected elements that are cut off, or need scrolling sideways."""
    script = """
        const isClipped = (element) => {
            const { left, right } = element.getBoundingClientRect();
            const cell = element.closest("td") ?? element;
            return left < 0 || right > innerWidth || cell.scrollWidth > cell.clientWidth + 1;
        };
        const elements = [...document.querySelectorAll(arguments[0])];
        return elements.length ? elements.filter(isClipped).map((element) => element.textContent) : ["no element"]
    """
    return list(page.script(script, selector))


@pytest.mark.parametrize("width", [375, 760])
def test_groups_show_names_lags_members_and_clients(page: Page, site: sl.Cluster, width: int) -> None:
    name = f"billing-{width}-" + "europe-" * 6
    site.create_topic(name, num_partitions=2)
    site.admin().alter_offsets(name, {(name, 0): 0, (name, 1): 0})
    resize(page.browser, width)
    with site.consumer(name, group_id=name, client_id="worker-" * 10) as consumer:
        until("the assignment", lambda: consumer.poll(timeout=0.1) or consumer.assignment())
        page.open(f"#/groups?search={name}")
        page.rows("Groups")
        assert clipped(page, "td") == []

        tap(page, page.find(name))
        page.see(f"{name} 0\u20131")
        page.rows("Partitions")
        assert clipped(page, "td") == []


@pytest.mark.parametrize("view", ["find", "topics/haystack"])
def test_match_is_visible_in_a_header_and_late_in_a_value(page: Page, site: sl.Cluster, view: str) -> None:
    word = f"Nädel({len(view)}"
    with site.producer() as producer:
        producer.send("haystack", json.dumps({"hay": "hay " * 500, "word": word, "more": "hay " * 500}))
        producer.send("haystack", "hay", headers={"trace": f"<b>{word}</b>"})
    page.open(f"#/{view}?text={word.lower()}")
    marks = "return [...document.querySelectorAll('mark')].map((mark) => mark.textContent)"
    page.until("both matches", lambda: page.script(marks) == [word, word])
    page.see(f"header trace: <b>{word}</b>")
    assert clipped(page, "mark") == []


def test_axis_shows_every_digit_of_a_large_lag(page: Page, site: sl.Cluster) -> None:
    site.create_topic("charted")
    site.admin().alter_offsets("charted", {("charted", 0): 0})
    page.open("#/groups")
    replace_lag = """
        const original = fetch;
        window.fetch = async (url, options) => {
            const response = await original(url, options);
            if (!url.startsWith("api/group?")) return response;
            return Response.json({ ...(await response.json()), lag: 12345678 });
        };
    """
    page.script(replace_lag)
    tap(page, page.find("charted"))
    page.see("12\u202f345\u202f678 records behind")
    margin = """
        const left = (selector) => document.querySelector(selector).getBoundingClientRect().left;
        return left(".chart text") - left(".chart")
    """
    assert page.script(margin) >= 0


def test_outage_banner_does_not_cover_the_focused_row(page: Page, site: sl.Cluster) -> None:
    with site.producer() as producer:
        for value in range(50):
            producer.send("covered", str(value))
    page.open("#/topics/covered")
    page.script("arguments[0].focus(); arguments[0].scrollIntoView()", page.find("40"))
    page.script("window.fetch = () => Promise.reject(new TypeError())")
    page.see("cannot be reached")
    is_uncovered = """
        const banner = document.getElementById("stale").getBoundingClientRect();
        return document.activeElement.getBoundingClientRect().top >= banner.bottom
    """
    page.until("the focused row", lambda: page.script(is_uncovered))
    for offset in range(41, 44):
        page.browser.switch_to.active_element.send_keys(Keys.ARROW_UP)
        assert page.browser.switch_to.active_element.text == str(offset)
        page.until("the focused row", lambda: page.script(is_uncovered))
