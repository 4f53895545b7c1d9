"""Tests the routing page's table of waiting requests, with a real node that receives a router's reports."""

import itertools
import re
from typing import Any

from harness import HTML, BrowserTest
from local_cluster import call
from playwright.sync_api import expect


def queue(tenant: str, priority: str, waiting: int, wait_ms: int) -> dict[str, Any]:
    """Returns a queue of a report, from which ten requests have left after wait_ms each."""
    name = {"model_name": "Qwen/Qwen3-8B", "priority": priority, "tenant": tenant}
    return name | {"waiting": waiting, "oldest_ms": wait_ms, "in_flight": 8, "requests": 10, "wait_ms": 10 * wait_ms, "longest_ms": wait_ms}


class QueuesTest(BrowserTest):
    def test_waiting_requests(self) -> None:
        url = self.cluster.start("solo", member=False)
        numbers = itertools.count(1)

        def report(*queues: dict[str, Any]) -> None:
            call(url + "/routing/report", {"name": "proxy-1", "kind": "proxy", "routing_group": "default", "number": next(numbers), "queues": queues})

        report()
        page = self.open(url, "#routing")
        expect(page.locator("#routers")).to_be_visible()
        expect(page.locator("#queues")).to_be_hidden()

        rows = page.locator("#queues tbody tr")
        batch = queue("batch", "low", 1200, 90_000)
        report(batch)
        expect(rows.locator("td")).to_have_text(["batch", "Qwen/Qwen3-8B", "low", "1,200", "8", "10", "90 s", "90 s", ""])
        report(queue("chat", "normal", 1, 200), batch)
        expect(rows.first.locator("td")).to_have_text(["batch", "Qwen/Qwen3-8B", "low", "1,200", "8", "20", "90 s", "90 s", "waits behind higher priorities"])
        expect(rows.last).to_contain_text(re.compile("^chat.*200 ms$"))
        expect(page.locator("#problems")).not_to_contain_text("cannot keep up")

        saturating = [queue("chat", "normal", 30, 16_000), queue(HTML + "x" * 200, "normal", 7, 9000), batch]
        report(*saturating)
        expect(page.locator("#problems")).to_contain_text("the engines cannot keep up with Qwen/Qwen3-8B (37 waiting")
        expect(rows).to_contain_text(["waits behind higher priorities", "the model is saturated", "the model is saturated"])
        expect(page.locator("main img, main b")).to_have_count(0)
        self.check_layout(page, "routing-queues")
        with self.subTest("a long name breaks no word"):
            lines = "cell => { const range = new Range(); range.selectNodeContents(cell); return range.getClientRects().length }"
            self.assertEqual(rows.last.locator("td").nth(2).evaluate(lines), 1)
        with self.subTest("priorities sort by their rank"):
            report(*saturating, queue("pager", "high", 0, 0))
            expect(rows).to_have_count(4)
            page.locator("#queues").get_by_role("button", name="Priority").click()
            self.assertEqual(rows.locator("td:nth-child(3)").all_inner_texts(), ["high", "normal", "normal", "low"])
        page.get_by_label("Search queues").fill("chat")
        expect(rows).to_have_count(1)
