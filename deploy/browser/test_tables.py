"""Tests the order, the search and the refresh of the worker table, and the navigation, with stubbed workers."""

from harness import BrowserTest
from playwright.sync_api import Page, expect

DOUBT = {"reason": "events_lost", "too_low": True, "text": "events were lost"}
IDLE = {"warnings": ["nothing arrived for 5m"], "warning_kinds": ["silent"]}


def worker(name: str, model: str = "m", **fields: object) -> dict[str, object]:
    """Returns an entry of GET /workers."""
    listener = {"status": "active", "endpoint": "tcp://127.0.0.1:1", "events": 0, "held": {}, "reader": "n1"}
    return {"instance_id": name, "model_name": model, "routing_group": "default", "listeners": {"0": listener | fields}}


class TablesTest(BrowserTest):
    def open_with(self, workers: list[dict[str, object]]) -> Page:
        self.stubs["/workers"] = lambda route: route.fulfill(json=workers)
        page = self.open(self.cluster.start("solo", member=False))
        expect(page.locator("#worker-count")).to_contain_text(f"{len(workers)} rank")
        return page

    def test_idle_workers_come_after_those_in_trouble(self) -> None:
        page = self.open_with([
            *(worker(f"pod-{i}", **IDLE) for i in range(196)),
            worker("w-orphans", warnings=["blocks lack their parents"], warning_kinds=["orphans"]),
            worker("x-doubted", doubts=[DOUBT], **IDLE),
            worker("y-failed", status="failed", last_error="invalid endpoint"),
            worker("a-well"),
        ])
        self.assertEqual(page.locator("#workers tbody button").all_inner_texts()[:4], ["y-failed", "x-doubted", "w-orphans", "pod-0"])

    def test_search_matches_the_start_of_words(self) -> None:
        page = self.open_with([worker("a", "Qwen/Qwen2.5-7B"), worker("b", "TinyLlama", reader="n2"), worker("pod-17", "meta/llama-70b")])
        for term, want in [("n2", ["b"]), ("qwen2", ["a"]), ("2.5", ["a"]), ("LLAMA", ["b", "pod-17"]), ("7b", ["a"]), ("-17 n1", ["pod-17"]), ("(", [])]:
            with self.subTest(term):
                page.fill("#search", term)
                self.assertEqual(page.locator("#workers tbody button").all_inner_texts(), want)

    def test_long_model_names_are_whole(self) -> None:
        stem = "an-organization/Meta-Llama-3.1-405B-Instruct-quantized-w4a16-checkpoint-"
        page = self.open_with([worker("a", stem + "0100"), worker("b", stem + "0200")])
        self.assertEqual(page.locator("#workers .model").evaluate_all("all => all.map(e => e.scrollWidth <= e.clientWidth)"), [True, True])
        self.check_layout(page, "long-models")

    def test_refresh_keeps_selected_text(self) -> None:
        warnings = ["no event in 9s; check tcp://10.0.0.7:5557 or wait 9s"]
        page = self.open_with([worker("a", warnings=warnings)])
        select = """([selector, wanted]) => {
            const text = [...document.querySelector(selector).childNodes].find((node) => node.data?.includes(wanted));
            const start = text.data.indexOf(wanted);
            getSelection().setBaseAndExtent(text, start, text, start + wanted.length);
        }"""
        for i, (selector, wanted) in enumerate([("#workers .remarks", "tcp://10.0.0.7:5557"), ("#identity", "solo"), ("#worker-count", "rank")], 10):
            with self.subTest(selector):
                page.evaluate(select, [selector, wanted])
                warnings[0] = f"no event in {i}s; check tcp://10.0.0.7:5557 or wait {i}s"
                expect(page.locator("#workers .remarks")).to_have_text(warnings[0])
                self.assertEqual(page.evaluate("getSelection().toString()"), wanted)
        warnings[0] = "shorter"
        expect(page.locator("#workers .remarks")).to_have_text("shorter")

    def test_navigation_and_titles(self) -> None:
        page = self.open_with([worker("a")])
        for name in ("Workers", "Routing", "Prompt explorer", "Misses", "Metrics", "Overview"):
            page.get_by_role("link", name=name, exact=True).click()
            expect(page.locator("nav [aria-current]")).to_have_text(name)
            expect(page).to_have_title(f"{name} · solo · kvcluster")
