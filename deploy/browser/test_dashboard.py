"""Tests the dashboard's overview against real nodes."""

import html
import json
import re
import signal
import socket
import subprocess
import time
from contextlib import suppress

from harness import HTML, BrowserTest, options
from local_cluster import call, wait_for
from playwright.sync_api import Page, expect

PROMPT = [0] * 16 + [123456] * 32  # every prompt of the generated trace begins with the zero block


def terminal_svg(text: str) -> str:
    lines = text.rstrip().splitlines()
    width, height = 32 + 8 * max(map(len, lines)), 24 + 18 * len(lines)
    rows = "".join(f'<text x="16" y="{26 + 18 * i}" xml:space="preserve">{html.escape(line.rstrip())}</text>\n' for i, line in enumerate(lines))
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" font-family="monospace" font-size="13" fill="#adbac7">\n'
        f'<rect width="100%" height="100%" rx="8" fill="#10151c"/>\n{rows}</svg>\n'
    )


class DashboardTest(BrowserTest):
    def explain(self, page: Page, prompt: str) -> None:
        page.fill("[name=prompt]", prompt)
        page.get_by_role("button", name="Explain").click()

    def test_sign_in(self) -> None:
        tokens = self.cluster.directory / "query.token"
        tokens.write_text("a-token-for-the-dashboard\n")
        page = self.open(self.cluster.start("guarded", "--query-token-file", str(tokens), member=False))
        for message, token in [("requires a valid token", "an-unknown-token-of-some-length"), ("That token was refused", " a-token-for-the-dashboard ")]:
            expect(page.locator("#problems")).to_contain_text(message)
            expect(page.get_by_label("Bearer token")).to_be_focused()
            self.check_layout(page, "sign-in")
            page.get_by_label("Bearer token").fill(token)
            with page.expect_response(lambda r: "authorization" in r.request.headers):
                page.get_by_role("button", name="Sign in").click()
        expect(page.locator("#sign-in")).to_be_hidden()
        expect(page.locator("main")).to_be_focused()
        page.reload()
        expect(page.locator("#identity")).to_contain_text("guarded")
        page.get_by_role("link", name="Routing", exact=True).click()
        expect(page.get_by_text("kvcluster proxy --server http://127.0.0.1:")).to_be_visible()
        self.check_layout(page, "routing-empty")

    def test_metrics_link_sends_the_token(self) -> None:
        tokens = self.cluster.directory / "query.token"
        tokens.write_text("a-token-for-the-dashboard\n")
        page = self.open(self.cluster.start("guarded", "--query-token-file", str(tokens), member=False), width=390)
        page.get_by_label("Bearer token").fill("a-token-for-the-dashboard")
        page.keyboard.press("Enter")
        expect(page.locator("#identity")).to_contain_text("guarded")
        page.get_by_role("link", name="Metrics").click()
        expect(page.locator("body")).to_contain_text("kvcluster_ready 1")
        self.assertEqual(page.evaluate("document.documentElement.scrollWidth"), 390)
        self.screenshot(page, "metrics", full_page=False)

    def test_cluster(self) -> None:
        url = self.cluster.start("n1", "--copy-rate", "20K")
        self.cluster.start("n2", "--copy-rate", "20K")
        self.cluster.start("n3", "--copy-rate", "20K")
        page = self.open(url)
        problems = page.locator("#problems")
        expect(page.locator("#nodes tbody tr")).to_have_count(3)
        expect(page.locator("#nodes .usage")).to_contain_text(["loop"] * 3)
        expect(page.locator("#nodes .memory")).to_contain_text(["% of"] * 3)
        expect(problems).to_have_text(re.compile(r"^Healthyno problems(Note.*)?$"))
        expect(page.locator("#moves-section")).to_be_hidden()
        self.cluster.run("mock", "mock", "--register", url, "--model", "demo", "--repeat", "-1", "--speedup", "3", "--quiet")
        expect(page.locator("#workers tbody tr")).to_have_count(8)

        def query_and_look() -> bool:
            for _ in range(10):
                call(url + "/query", {"model_name": "demo", "token_ids": PROMPT})
            legends = " ".join(page.locator("#overview .legend").all_inner_texts())
            return bool(re.search(r"(?s)events/s [1-9].*p99 [1-9].*p99 [1-9]", legends))

        wait_for("values in every plot", query_and_look)
        page.reload()  # the node has the history
        expect(page.locator("#overview .plots path[d^=M]")).to_have_count(5)
        durations = page.evaluate("import('/ui/dom.js').then(m => [90, 480, 3 * 3600, 4 * 86400].map(m.duration))")
        self.assertEqual(durations, ["90 s", "8 min", "3 h", "4 d"])

        silent = {"instance_id": "silent", "model_name": "a-first", "block_size": 16, "endpoint": "inproc://silent"}
        call(url + "/register", silent)
        expect(page.locator("[name=group] option")).to_have_count(3)
        self.explain(page, json.dumps(PROMPT))
        expect(page.locator("#explanation")).to_contain_text("Model demo, routing group default (the best of 2)")
        call(url + "/unregister", {"instance_id": "silent", "model_name": "a-first"})
        expect(page.locator("#workers tbody tr")).to_have_count(8)
        result = page.locator("#explanation")
        expect(result).to_contain_text("Of 48 tokens: 16 on the device")
        expect(result).to_contain_text("stops at block 1 (token 16)")
        expect(result.locator(".strip div")).to_have_count(2)
        self.check_layout(page, "healthy")

        def keep_querying_for_screenshot() -> None:
            end = time.monotonic() + (25 if options.screenshots else 0)
            while time.monotonic() < end:
                query_and_look()
                page.wait_for_timeout(200)

        keep_querying_for_screenshot()
        if options.screenshots:  # an unfinished move would show an empty node
            wait_for("a striped partition", lambda: query_and_look() and "striped" in page.inner_text("body"))
        self.cluster.kill("n3")
        expect(problems).to_contain_text("n3 is dead")
        expect(page.locator("#nodes tbody tr").first).to_contain_text("dead")
        expect(page.locator("#workers tbody .muted").first).to_contain_text("taken over")
        expect(page.locator("#workers tbody td.state.good")).to_have_count(8)
        keep_querying_for_screenshot()
        page.evaluate("document.activeElement.blur(); scrollTo(0, 0)")
        self.screenshot(page, "overview", full_page=False)
        if options.screenshots:
            status = subprocess.check_output([options.binary, "status", "--server", url], encoding="utf-8")
            (options.screenshots / "status.svg").write_text(terminal_svg("$ kvcluster status\n" + status), encoding="utf-8")

        self.cluster.start("n4")  # the copy rate keeps its moves visible
        expect(page.locator("#moves")).to_contain_text(re.compile(r"\d+ partitions? to n"))
        expect(page.locator("#moves-section")).to_be_visible()
        self.check_layout(page, "moving")
        self.cluster.kill("n1")
        expect(problems).to_contain_text("cannot reach node n1")

    def test_node_of_the_page_fails(self) -> None:
        urls = {name: self.cluster.start(name) for name in ("north", "south", "west")}
        wait_for("three voters", lambda: sum(m["role"] in ("leader", "voter") for m in call(urls["north"] + "/members")) == 3)
        pages = [self.open(urls["north"], fragment) for fragment in ("", "#routing")]
        page = pages[0]
        problems = page.locator("#problems")
        expect(page.locator("#totals")).to_contain_text("3 of 3")
        with self.subTest("one machine"):
            expect(problems).to_contain_text("this machine: all nodes run on it")
        expect(pages[1].locator("#routing-empty")).to_be_visible()

        with self.subTest("frozen"):
            self.cluster.processes["north"].send_signal(signal.SIGSTOP)
            expect(problems).to_contain_text("cannot reach node north: it does not respond", timeout=8000)
        self.cluster.processes["north"].send_signal(signal.SIGCONT)
        expect(problems).to_contain_text("Healthy")
        expect(pages[1].locator("#problems")).to_contain_text("Healthy")

        self.cluster.kill("north")
        with self.subTest("killed"):
            for each in pages:
                expect(each.locator("#problems")).to_contain_text(re.compile("cannot reach node north: the connection failed.*kvcluster remove north"))
                expect(each.locator("#other-members a")).to_have_text(["south", "west"])
            expect(page.locator("#totals")).not_to_contain_text("3 of 3")
            expect(page.get_by_role("link", name="south")).to_have_attribute("href", urls["south"] + "/ui")
            self.explain(page, "1")
            expect(page.locator("#explanation")).to_have_text("cannot reach node north: the connection failed")
            self.check_layout(page, "killed")
        with self.subTest("remedy"):
            expect(self.open(urls["south"]).locator("#problems")).to_contain_text("north is dead: restart it, or run kvcluster remove north")

    def test_failures_in_front_of_the_node(self) -> None:
        page = self.open(self.cluster.start("solo", member=False))
        problems = page.locator("#problems")
        expect(problems).to_contain_text("Healthy")
        for route, status, body, want in [
            ("status*", 502, HTML, "cannot reach node solo: a gateway responds with HTTP 502; retrying. If it has stopped or hangs, restart it."),
            ("workers", 200, HTML, "the response to /workers is not JSON"),
            ("shards", 503, json.dumps({"error": HTML}), HTML),
        ]:
            page.route(f"**/{route}", lambda r, _, status=status, body=body: r.fulfill(status=status, body=body, content_type="text/html"))
            expect(problems).to_contain_text(want)
            page.unroute(f"**/{route}")
        expect(page.locator("main img, main b")).to_have_count(0)
        expect(problems).to_contain_text("Healthy")

    def test_many_workers_and_html_in_names(self) -> None:
        url = self.cluster.start("solo", member=False)
        silent = self.enterContext(socket.create_server(("127.0.0.1", 0), backlog=4096))  # a closed port would cause 2,000 retry loops
        endpoint = f"tcp://127.0.0.1:{silent.getsockname()[1]}"
        largest = 2**64 - 1
        workers = [(HTML, HTML), (largest, "m"), ("x" * 200, "m")] + [(f"pod-{i}", "m") for i in range(1997)]
        for i, (worker, model) in enumerate(workers):
            names = {"instance_id": worker, "model_name": model, "routing_group": model, "topic": f"{i}@"}
            call(url + "/register", names | {"block_size": 16, "endpoint": endpoint})
        page = self.open(url)
        rows = page.locator("#workers tbody tr")
        expect(page.locator("#worker-count")).to_have_text("2,000 ranks")
        expect(rows).to_have_count(25)
        page.get_by_role("button", name="Next").click()
        expect(page.locator("#page")).to_have_text("Page 2 of 80")
        page.click("#workers [data-sort=id]")
        page.click("#workers [data-sort=id]")
        expect(rows.first).to_contain_text("x" * 200)
        expect(rows.nth(1)).to_contain_text("pod-1996")
        self.check_layout(page, "many")

        for search, worker in [(str(largest), largest), ("ONERROR img", HTML)]:
            page.fill("#search", search)
            expect(page.locator("#worker-count")).to_have_text("1 of 2,000 ranks")
            rows.get_by_role("button", name=str(worker)).click()
            self.explain(page, "1, 2, 3")
            expect(page.locator("#explanation h3")).to_have_text(f"Worker {worker}, rank 0")
        self.check_layout(page, "html")
        expect(page.locator("main img, main b")).to_have_count(0)
        expect(page).to_have_title("Overview · solo · kvcluster")

    def test_streams_of_dead_nodes_are_unknown(self) -> None:
        url = self.cluster.start("n1")
        self.cluster.start("n2")
        self.cluster.start("n3")
        page = self.open(url)
        expect(page.locator("#problems")).to_have_text(re.compile(r"^Healthyno problems(Note.*)?$"))
        self.cluster.run("mock", "mock", "--register", url, "--requests", "20", "--stay", "--quiet")
        expect(page.locator("#totals")).to_contain_text("8 of 8")
        self.cluster.kill("n2")
        self.cluster.kill("n3")
        expect(page.locator("#problems")).to_contain_text("kvcluster recover")
        expect(page.locator("#problems li", has_text="is dead")).to_have_text([re.compile(r"n2 is dead.*\(also n3\)")])
        page.fill("#search", "unknown")
        expect(page.locator("#workers tbody tr").first).to_contain_text("unknown–––scores are missing: no ingest node reports this stream, and a failover needs a quorum")
        self.check_layout(page, "no-quorum")

    def test_long_remark_appears_once(self) -> None:
        url = self.cluster.start("solo", member=False)
        closed = self.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))
        endpoint = f"tcp://127.0.0.1:{closed.getsockname()[1]}"
        for worker in "abc":
            call(url + "/register", {"instance_id": worker, "model_name": "m", "block_size": 16, "endpoint": endpoint, "topic": worker})
        page = self.open(url)
        expect(page.locator("#workers td:last-child")).to_contain_text(["127.0.0.1", "like worker a", "like worker a"])
        self.check_layout(page, "remarks")

    def test_figures_doubts_rates_and_focus_in_the_worker_table(self) -> None:
        doubt = {"reason": "events_lost", "too_low": True, "text": "events were lost, so the blocks of this rank were cleared"}
        listener = {"status": "active", "endpoint": "tcp://127.0.0.1:1", "events": 5000, "held": {}, "doubts": [doubt]}
        warnings = [f"{n} blocks were dropped to stay within the memory budget" for n in (7, 7, 9000)]
        workers = [
            {"instance_id": i, "model_name": "m", "routing_group": "default", "listeners": {"0": listener | {"warnings": [warning]}}}
            for i, warning in enumerate(warnings, 1)
        ]
        self.stubs = {"/workers": lambda route: route.fulfill(json=workers)}
        url = self.cluster.start("solo", member=False)
        page = self.open(url, "#routing")
        page.evaluate("""() => {
            const totals = document.querySelector("#totals");
            new MutationObserver(() => (window.firstTotals ??= totals.textContent)).observe(totals, { childList: true });
        }""")
        page.get_by_role("link", name="Overview").click()
        remarks = page.locator("#workers td:last-child")
        expect(remarks).to_have_count(3)
        with self.subTest("first rate"):
            self.assertIn("Events per second–", page.evaluate("firstTotals"))
            expect(page.locator("#totals")).to_contain_text("Events per second0")
        with self.subTest("figures"):
            expect(remarks).to_contain_text(["7 blocks", "like worker 1", "9000 blocks"])
        with self.subTest("doubts"):
            expect(remarks).to_contain_text(["score may be too low (events_lost)"] * 3)
        self.check_layout(page, "doubts")
        with self.subTest("focus"):
            button = page.locator("#workers").get_by_role("button", name="3", exact=True)
            button.focus()
            del workers[0]
            expect(remarks).to_have_count(2)
            expect(button).to_be_focused()

    def test_sign_in_at_a_starting_node(self) -> None:
        tokens = self.cluster.directory / "query.token"
        tokens.write_text("a-token-for-the-dashboard\n")
        url = self.cluster.start("n1", "--seeds", self.cluster.addresses.pop(), "--query-token-file", str(tokens), wait=False)

        def listens() -> bool:
            with suppress(OSError):
                return bool(call(url + "/health"))
            return False

        wait_for("the node's port", listens)
        page = self.open(url)
        with self.subTest("hint"):
            expect(page.locator("#sign-in")).to_contain_text("--query-token-file")
        page.get_by_label("Bearer token").fill("a-token-for-the-dashboard")
        page.keyboard.press("Enter")
        expect(page.locator("#problems")).to_contain_text("node n1 is starting")
        expect(page.locator("#sign-in")).to_be_hidden()

    def test_starting_node(self) -> None:
        absent = self.cluster.addresses.pop()
        url = self.cluster.start("n1", "--seeds", absent, wait=False)

        def listens() -> bool:
            try:
                return absent in call(url + "/status").get("waiting_for", "")
            except OSError:
                return False

        wait_for("a status that names the missing seed", listens)
        expect(self.open(url).locator("#problems")).to_contain_text(re.compile(f"node n1 is starting: .*{absent}"))
