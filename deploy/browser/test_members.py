"""Tests what a page offers when its own node is gone: also with HTTPS, behind a reverse proxy and after a leave."""

import re
import secrets
import subprocess

from harness import REMOTE_HOST, BrowserTest, options
from playwright.sync_api import Page, expect
from reverse_proxy import ReverseProxy, make_certificate


class MembersTest(BrowserTest):
    def start_three(self, *flags: str) -> dict[str, str]:
        return {name: self.cluster.start(name, *flags) for name in ("north", "south", "west")}

    def await_voters(self, page: Page) -> None:
        expect(page.locator("#nodes td", has_text=re.compile("^(leader|voter)$"))).to_have_count(3)

    def follow_link_to_south(self, page: Page, url: str) -> Page:
        """Returns the page of the link. It gets its own tab, because the first may request only its own node."""
        link = page.locator("#other-members").get_by_role("link", name="south")
        expect(link).to_have_attribute("href", url + "/ui#workers-section")
        expect(link).to_be_in_viewport()
        south = self.open(url, path="/ui#workers-section")
        expect(south.locator("#problems")).to_contain_text("north is dead")
        return south

    def test_https(self) -> None:
        certificate, key = make_certificate(self.cluster.directory)
        urls = {name: url.replace("http:", "https:") for name, url in self.start_three("--tls-cert-file", certificate, "--tls-key-file", key).items()}
        page = self.open(urls["north"], "#workers-section", width=390)
        self.await_voters(page)
        page.get_by_role("button", name="Explain").scroll_into_view_if_needed()
        self.cluster.kill("north")
        south = self.follow_link_to_south(page, urls["south"])
        self.screenshot(page, "member-links", full_page=False)
        expect(south.locator("#problems li").first).to_be_in_viewport()

    def test_reverse_proxy(self) -> None:
        key = self.cluster.directory / "cluster.key"
        key.touch(0o600)
        key.write_text(secrets.token_hex(32))
        token = subprocess.check_output([options.binary, "token", "query", "--key-file", key], text=True)
        urls = self.start_three("--key-file", str(key))
        proxy = ReverseProxy(urls["north"], self.cluster.directory)
        self.addCleanup(proxy.stop)
        local = self.open(proxy.url("127.0.0.1"), "#workers-section")
        remote = self.open(proxy.url(REMOTE_HOST))
        for page in (local, remote):
            page.get_by_label("Bearer token").fill(token)
            page.keyboard.press("Enter")
            self.await_voters(page)
        with self.subTest("the root leads to the page"):
            remote.goto(proxy.url(REMOTE_HOST) + "/")
            expect(remote).to_have_url(proxy.url(REMOTE_HOST) + "/ui")
        remote.goto(proxy.url(REMOTE_HOST) + "/ui")
        self.await_voters(remote)

        self.cluster.kill("north")
        with self.subTest("members on the proxy's loopback are out of reach"):
            expect(remote.locator("#problems")).to_contain_text("cannot reach node north: a gateway responds with HTTP 502")
            expect(remote.locator("#other-members a")).to_have_count(0)
        self.follow_link_to_south(local, urls["south"])

    def test_leave(self) -> None:
        urls = self.start_three("--drain-delay", "10s")  # so that a poll falls into the leave
        pages = [self.open(urls["west"], fragment) for fragment in ("", "#misses")]
        hidden = self.open(urls["west"])
        for page in (pages[0], hidden):
            self.await_voters(page)
        hidden.evaluate("Object.defineProperty(document, 'hidden', { value: true, configurable: true })")
        subprocess.run([options.binary, "leave", "west", "--server", urls["north"]], check=True, capture_output=True, timeout=120)
        self.cluster.processes["west"].wait(60)
        for page in pages:
            expect(page.locator("#problems li").first).to_have_text("Warningnode west was leaving the cluster, and has stoppedOpen another member:northsouth")
        self.check_layout(pages[0], "left")
        hidden.evaluate("delete document.hidden")
        expect(hidden.locator("#problems")).to_contain_text("Unless it has left the cluster, restart it")

    def test_node_dies_between_two_responses(self) -> None:
        url = self.cluster.start("solo", member=False)
        self.stubs["/members"] = lambda route: route.fulfill(json=[member | {"alive": False} for member in route.fetch().json()])
        page = self.open(url)
        expect(page.locator("#problems")).to_contain_text("Healthy")
        expect(page.locator("#nodes .state")).to_have_text("active")
        expect(page.locator("#totals")).to_contain_text("Nodes alive1 of 1")
