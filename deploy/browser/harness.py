"""The options and the base class of the browser tests."""

import argparse
import shutil
import tempfile
import unittest
from collections.abc import Callable
from pathlib import Path

from local_cluster import Cluster
from playwright.sync_api import Page, Route, expect, sync_playwright

REMOTE_HOST = "dashboard.test"  # the browser takes it for another machine, and connects to loopback
WIDTHS = (1280, 1024, 820, 390)
HTML = '<img src=x onerror="document.title=1"><b>'
# The cells of visible tables that have text, but are hidden or lack their column's name.
HIDDEN_CELLS = """[...document.querySelectorAll('td')].filter(td => td.textContent && td.closest('table').checkVisibility()).filter(td => {
    const name = td.closest('table').querySelectorAll('th')[td.cellIndex]?.textContent;
    const labeled = getComputedStyle(td).display === 'table-cell' || getComputedStyle(td, '::before').content === JSON.stringify(name);
    return !td.checkVisibility() || !labeled;
}).map(td => td.textContent.slice(0, 40))"""

parser = argparse.ArgumentParser(description="Tests /ui in headless Chromium. Other arguments, such as -k NAME, go to unittest.")
parser.add_argument("binary")
parser.add_argument("--screenshots", type=Path, help="directory for screenshots")
options, unittest_args = parser.parse_known_args()
expect.set_options(timeout=60_000)


class BrowserTest(unittest.TestCase):
    def setUp(self) -> None:
        self.cluster = Cluster(options.binary, Path(self.enterContext(tempfile.TemporaryDirectory())))
        self.addCleanup(self.cluster.close)
        chromium = self.enterContext(sync_playwright()).chromium
        self.browser = chromium.launch(executable_path=shutil.which("chromium"), args=[f"--host-resolver-rules=MAP {REMOTE_HOST} 127.0.0.1"])
        self.addCleanup(self.browser.close)
        self.errors: list[str] = []
        self.stubs: dict[str, Callable[[Route], None]] = {}  # routes that the test answers in place of the node

    def tearDown(self) -> None:
        self.assertEqual(self.errors, [])

    def check(self, ok: bool, error: str) -> None:
        """Records an error in a callback, where an exception would not fail the test."""
        if not ok:
            self.errors.append(error)

    def open(self, url: str, fragment: str = "", width: int = WIDTHS[0], path: str = "/ui/") -> Page:
        """Opens the dashboard. Script errors, policy violations and other origins fail the test."""
        page = self.browser.new_page(viewport={"width": width, "height": 900}, ignore_https_errors=True)  # certificates are self-signed
        page.on("pageerror", lambda error: self.errors.append(str(error)))
        page.on("console", lambda m: self.check("Security Policy" not in m.text, m.text))
        page.on("request", lambda r: self.check(r.url.startswith(url + "/"), f"request to {r.url}"))
        page.on("request", lambda r: self.check(r.method == "GET" or r.url == f"{url}/explore", r.url))
        for pattern, handler in self.stubs.items():
            page.route(url + pattern, handler)
        page.goto(url + path + fragment)
        self.assertEqual(self.errors, [], "while the page loaded")
        return page

    def check_layout(self, page: Page, name: str) -> None:
        for width in reversed(WIDTHS):
            page.set_viewport_size({"width": width, "height": 900})
            overflowing = page.evaluate(
                "[...document.querySelectorAll('html, section, .scroll')].filter(e => e.scrollWidth > e.clientWidth + 1).map(e => e.outerHTML.slice(0, 80))"
            )
            self.assertEqual(overflowing, [], f"at {width} pixels")
            self.assertEqual(page.evaluate(HIDDEN_CELLS), [], f"at {width} pixels")
            self.screenshot(page, f"{name}-{width}", full_page=True)

    def screenshot(self, page: Page, name: str, full_page: bool) -> None:
        if options.screenshots:
            page.screenshot(path=options.screenshots / f"{name}.png", full_page=full_page)
