"""Browser tests of the web console on a phone: 375 pixels wide, with a touch screen."""

from collections.abc import Iterator

import pytest
from selenium import webdriver
from selenium.webdriver.remote.webelement import WebElement

import strandline as sl
from support.browser import Page, resize, running_browser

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
    """Touch the center of an element, and wait for the click that follows."""
    script = """
        window.isTapped = false;
        addEventListener("click", () => (window.isTapped = true), { capture: true, once: true });
        arguments[0].scrollIntoView({ block: "center" });
        const { x, y, width, height } = arguments[0].getBoundingClientRect();
        return { x: x + width / 2, y: y + height / 2 };
    """
    point = page.script(script, element)
    page.browser.execute_cdp_cmd("Input.dispatchTouchEvent", {"type": "touchStart", "touchPoints": [point]})
    page.browser.execute_cdp_cmd("Input.dispatchTouchEvent", {"type": "touchEnd", "touchPoints": []})
    page.until("the tap", lambda: page.script("return window.isTapped"))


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
    assert "Set to" not in page.text()
