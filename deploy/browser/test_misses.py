"""Tests the page about misses: on a node without routers, and with stubbed responses for many models and rare states."""

import socket
from contextlib import suppress

from chat_engine import Engine
from harness import HTML, BrowserTest
from local_cluster import call, wait_for
from playwright.sync_api import expect


def model(name, tokens=1_000_000, **fields):
    """Returns an entry of GET /misses."""
    return {
        "model_name": name, "routing_group": "default", "window_seconds": 120, "idle_seconds": 0, "queries": 900, "prompt_tokens": tokens, "history_seconds": 600,
        "outcomes": {"device": 0.2, "host": 0.1, "disk": 0.05, "pool": 0.05, "evicted": 0.3, "changed_prefix": 0.15, "new": 0.1, "unknown": 0.05}, "error": 0.012,
        "evicted_after": {"p50_seconds": 14, "p90_seconds": 95}, "diverges_at_token": 0, "block_size": 16, "other_worker": 0.03, "unscored": 0, "hit_rate": 0.37,
        "cached_tokens": 96_000, "curve": [{"capacity": 2**i / 2, "hit_rate": 0.3 + i / 10} for i in range(5)], "unlimited_hit_rate": 0.7,
        "cause": "capacity", "advice": "The caches are too small.",
    } | fields


class MissesTest(BrowserTest):
    def test_queries_without_a_router(self) -> None:
        url = self.cluster.start("n1", member=False)
        call(url + "/register", {"instance_id": 1, "model_name": HTML, "block_size": 4, "endpoint": "ipc:///nowhere"})
        page = self.open(url, "#misses", width=390)
        expect(page.locator("#misses-note")).to_contain_text("No figures yet")
        call(url + "/query", {"model_name": HTML, "token_ids": list(range(4000))})
        section = page.locator("#miss-models section")
        expect(section.locator("h2 span")).to_have_text([HTML, "0% hit rate"])
        expect(section.locator(".advice")).not_to_be_empty()
        expect(section.locator(".curve")).to_contain_text("unlimited")

    def test_many_models_and_rare_states(self) -> None:
        url = self.cluster.start("n1", "--workers", "1=ipc:///nowhere", "--block-size", "4", "--model-name", "m", member=False)
        response = {"models": [model(f"model-{i}", tokens=i) for i in range(500)]}
        response["models"][7] |= {"collapsed": True, "hit_rate": 0.12, "advice": HTML}
        self.stubs["/misses"] = lambda route: route.fulfill(json=response)
        page = self.open(url, "#misses")
        sections = page.locator("#miss-models section")
        expect(sections).to_have_count(10)
        expect(sections.first.locator("h2 span")).to_have_text(["model-7", "12% hit rate, collapsed"])
        expect(sections.nth(1)).to_contain_text("model-499")
        for text in (HTML, "evicted 30%", "last used 14 s earlier", "tokens 1 to 16", "3% were held only by another worker", "2×50%", "off by 1.2 percentage points"):
            expect(sections.first).to_contain_text(text)
        widths = sections.first.locator(".strip div").evaluate_all("all => all.map(e => e.offsetWidth / e.parentElement.offsetWidth)")
        for width, share in zip(widths, model("")["outcomes"].values(), strict=True):
            self.assertAlmostEqual(width, share, delta=0.02)
        page.get_by_label("Search models").fill("model-123")
        expect(sections).to_have_count(1)
        self.check_layout(page, "misses")

        call(url + "/query", {"model_name": "m", "token_ids": [1, 2, 3, 4]})
        wait_for("the query's figures", lambda: call(url + "/status").get("matches"))
        page.get_by_role("link", name="Routing", exact=True).click()
        expect(page.locator("#answer-matches")).to_contain_text(f"Not for model-7: 12% hit rate{HTML}")

        page.get_by_role("link", name="Misses", exact=True).click()
        response = {"models": [], "unavailable": "n2 is old"}
        expect(page.locator("#misses-note")).to_contain_text("n2 is old")
        self.stubs["/misses"] = lambda route: route.fulfill(status=404, body="")
        expect(self.open(url, "#misses").locator("#misses-note")).to_contain_text("cannot measure misses: HTTP 404 for /misses")

    def test_page_explains_its_order_and_terms(self) -> None:
        unique = model("unique", outcomes=dict.fromkeys(model("")["outcomes"], 0) | {"new": 1}, other_worker=0, hit_rate=0, error=0)
        self.stubs["/misses"] = lambda route: route.fulfill(json={"models": [unique, model("large"), model("small", tokens=1000, collapsed=True)]})
        page = self.open(self.cluster.start("n1", member=False), "#misses")
        sections = page.locator("#miss-models section")
        expect(sections.locator("h2 span:first-child")).to_have_text(["small", "large", "unique"])
        expect(page.locator("#misses-note")).to_contain_text("collapsed come first. The others are sorted by their avoidable misses")
        expect(sections).to_contain_text(["480 avoidable misses", "480K avoidable misses", "new 100%: not sent before"])
        for text in ("Collapsed: the causes below", "device 20%: held in a worker's GPU memory", "estimates of the best case"):
            expect(sections.first).to_contain_text(text)
        expect(sections.last).to_contain_text("may be off by 0.1 percentage points")
        expect(sections.last).not_to_contain_text("Collapsed")
        self.check_layout(page, "misses-terms")
        unique |= {"collapsed": True, "miss_rise": 2.34, "maybe_held": 0.4}
        expect(sections.nth(1).locator("h2 span")).to_have_text(["unique", "0% to 40% hit rate, collapsed"])
        expect(sections.nth(1)).to_contain_text("misses 2.3 times as much as it usually does")

    def test_model_whose_requests_are_all_unscored(self) -> None:
        url = self.cluster.start("n1", member=False)
        engine = Engine()  # it has no tokenizer
        self.addCleanup(engine.stop)
        publisher = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        events = {"endpoint": f"tcp://127.0.0.1:{publisher.getsockname()[1]}", "block_size": 16}
        call(url + "/register", events | {"instance_id": 1, "model_name": "m", "serving_url": engine.url})
        proxy = self.cluster.addresses.pop()
        self.cluster.run("proxy", "proxy", "--server", url, "--listen", proxy)
        page = self.open(url, "#misses")
        section = page.locator("#miss-models section")

        def request_and_look() -> bool:
            with suppress(OSError, ValueError):  # the proxy may not listen yet, and the response is a stream
                call(f"http://{proxy}/v1/completions", {"model": "m", "prompt": "a text " * 100, "stream": True})
            return section.count() > 0

        wait_for("the model's figures", request_and_look)
        expect(section.locator(".advice")).to_contain_text("Routers got no scores for 100 % of the tokens")
        expect(section).to_contain_text("100% were routed without scores")
        expect(section.locator(".curve")).to_have_count(0)
        self.check_layout(page, "misses-unscored")

    def start_worker(self, url: str) -> None:
        """Starts a worker of the model m. It removes nothing, and its prompts begin with a block of zeros."""
        self.cluster.run("mock", "mock", "--register", url, "--model", "m", "--workers", "1", "--requests", "20", "--stay", "--quiet")
        wait_for("the worker", lambda: call(url + "/workers"))

    def test_tokens_that_no_worker_held_are_not_evicted(self) -> None:
        url = self.cluster.start("n1", member=False)
        self.start_worker(url)
        page = self.open(url, "#misses")
        section = page.locator("#miss-models section")

        def query_and_look() -> bool:
            for token in range(7, 12):
                call(url + "/query", {"model_name": "m", "token_ids": [token] * 256})
            return any("Prompts repeat, but never match" in text for text in section.all_inner_texts())

        wait_for("the advice", query_and_look)
        self.assertNotRegex(section.inner_text(), "(?i)evicted")
        self.screenshot(page, "misses-no-match", full_page=True)

    def test_young_history_after_a_failover_gives_no_verdict(self) -> None:
        urls = {name: self.cluster.start(name) for name in ("n1", "n2", "n3")}
        wait_for("three voters", lambda: sum(m["role"] in ("leader", "voter") for m in call(urls["n1"] + "/members")) == 3)
        self.start_worker(urls["n1"])

        def measuring_node() -> str:
            """Sends a query to a live node, and returns the member that measures its model."""
            url = next(iter(urls.values()))
            call(url + "/query", {"model_name": "m", "token_ids": [0] * 16 + [7] * 256})
            return next((m["node"] for m in call(url + "/misses")["models"]), "")

        wait_for("the first figures", measuring_node)
        first = measuring_node()
        del urls[first]
        self.cluster.kill(first)
        wait_for("another node's figures", lambda: measuring_node() in urls)
        page = self.open(next(iter(urls.values())), "#misses")
        expect(page.locator(".advice")).to_contain_text("The history is too young for a verdict")
        expect(page.locator("#miss-models")).to_contain_text("the history began only")
        expect(page.locator("#miss-models")).not_to_contain_text("collapsed")
        self.screenshot(page, "misses-young", full_page=True)

    def test_verdict_of_routers_has_the_measured_cause(self) -> None:
        page = self.open(self.cluster.start("n1", member=False), "#misses")
        script = """async ([cached, misses]) => {
            const total = { requests: 100, prompt_tokens: 100, predicted_cached_tokens: cached };
            const { headline, details } = (await import("/ui/verdicts.js")).cacheAnswer(total, misses);
            return [headline, details.at(-1)];
        }"""
        beside_healthy = [model("large", hit_rate=0.85), model("small", tokens=1000, hit_rate=0.12, collapsed=True, advice="Move the timestamp.")]
        self.assertEqual(page.evaluate(script, [80, beside_healthy]), ["Not for small: 12% hit rate", "Move the timestamp."])
        unique = [model("m", hit_rate=0.01, advice="Prompts share little.")]
        self.assertEqual(page.evaluate(script, [1, unique]), ["Hardly: 1% predicted", "m: Prompts share little."])
        risen = [model("m", hit_rate=0.9, collapsed=True, miss_rise=2.04, advice="Add memory.")]  # the cache still helps
        self.assertEqual(page.evaluate(script, [90, risen]), ["Less for m: 2.0 times its usual misses", "Add memory."])
