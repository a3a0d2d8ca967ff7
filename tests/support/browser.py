"""A headless browser, and a page object for the web console."""

import os
import shutil
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from selenium import webdriver
from selenium.common.exceptions import StaleElementReferenceException
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement

from .brokers import Missing
from .compare import absent
from .polling import settled


def start_browser() -> webdriver.Chrome:
    """Start headless Chromium."""
    browser, driver = shutil.which("chromium"), shutil.which("chromedriver")
    if not browser or not driver:
        raise FileNotFoundError("no chromium and chromedriver here (Debian: apt-get install chromium chromium-driver)")
    options = webdriver.ChromeOptions()
    options.binary_location = browser
    for argument in ("--headless=new", "--window-size=1280,800", "--hide-scrollbars", "--force-color-profile=srgb"):
        options.add_argument(argument)
    if os.geteuid() == 0:
        options.add_argument("--no-sandbox")
    # Pass the driver's path so that Selenium does not try to download a driver.
    started = webdriver.Chrome(options=options, service=webdriver.ChromeService(driver))
    started.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": "UTC"})
    resize(started, 1280)
    return started


def resize(browser: webdriver.Chrome, width: int) -> None:
    """Set the width of the browser's viewport."""
    metrics = {"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": False}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)


def running_browser() -> Iterator[webdriver.Chrome]:
    """Run a browser as a fixture. Its tests are skipped if Chromium is missing, or fail if `CI=true`."""
    try:
        browser = start_browser()
    except FileNotFoundError as missing:
        absent(Missing(str(missing)))
    yield browser
    browser.quit()


class Page:
    """Drives the console page like a user, finding elements by their text or label."""

    def __init__(self, browser: webdriver.Chrome, url: str) -> None:
        self.browser = browser
        self.url = url

    def open(self, view: str = "") -> None:
        self.browser.get(self.url + view)

    def until(self, what: str, condition: Callable[[], Any]) -> Any:
        """Wait until the condition returns a truthy value, and return that value."""
        try:
            return settled(f"{what} is in the page", condition, bool)
        except AssertionError as error:
            pytest.fail(f"{error}:\n{self.text()}")

    def text(self) -> str:
        text: str = self.browser.execute_script("return document.body.innerText")
        return text

    def see(self, *texts: str) -> None:
        for text in texts:
            self.until(text, lambda text=text: text in self.text())

    def find(self, text: str, tags: str = "a, button, summary, label") -> WebElement:
        """Wait for an element with exactly this text or label."""
        script = """
            const [text, tags] = arguments;
            const named = (element) => element.getAttribute("aria-label") === text || element.innerText.trim() === text;
            return [...document.querySelectorAll(tags)].find(named)
        """
        found: WebElement = self.until(text, lambda: self.browser.execute_script(script, text, tags))
        return found

    def click(self, text: str) -> None:
        def clicked() -> bool:
            try:
                self.find(text).click()
            except StaleElementReferenceException:
                # The page re-rendered between finding the element and clicking it.
                return False
            return True

        self.until(text, clicked)

    def write(self, label: str, text: str) -> None:
        """Replace the text of a field, and press Enter."""
        field = self.find(label, "input")
        field.clear()
        field.send_keys(text, Keys.ENTER)

    def choose(self, label: str, option: str) -> None:
        self.find(label, "select").find_element(By.XPATH, f"option[. = '{option}']").click()

    def rows(self, table: str) -> list[list[str]]:
        """Wait until a table has rows, which load later than the surrounding text, and return the cell texts."""
        script = """
            const rows = document.querySelector(`table[aria-label="${arguments[0]}"] tbody`)?.rows ?? [];
            return [...rows].map((row) => [...row.cells].map((cell) => cell.innerText.trim()))
        """
        rows: list[list[str]] = self.until(f"a row of {table}", lambda: self.browser.execute_script(script, table))
        return rows

    def column(self, table: str, index: int) -> list[str]:
        return [row[index] for row in self.rows(table)]

    def see_column(self, table: str, index: int, expected: list[str]) -> None:
        self.until(f"the column {expected}", lambda: self.column(table, index) == expected)

    def script(self, code: str, *arguments: object) -> Any:
        return self.browser.execute_script(code, *arguments)
