"""Tests the routing page: with a real proxy, and with stubbed responses for large fleets and rare states."""

import json
import random
import re
import socket
import subprocess
import tempfile
import threading
import urllib.request
from contextlib import suppress
from pathlib import Path

from chat_engine import PROMPT, Engine
from harness import HTML, BrowserTest, options
from local_cluster import Cluster, call, wait_for
from playwright.sync_api import expect

COUNTERS = ("requests", "errors", "in_flight", "prompt_tokens", "predicted_cached_tokens", "reported_prompt_tokens", "reported_cached_tokens", "reported_predicted_tokens")


def engine(name, requests, ms=100, predicted=0.6, reported=0.6, **fields):
    """Returns a row of GET /routing. With reported=None, the engine states no cached tokens."""
    tokens = 1000 * requests
    stated = 0 if reported is None else tokens
    counts = (requests, 0, requests // 20, tokens, int(predicted * tokens), stated, int((reported or 0) * tokens), int(predicted * stated))
    row = {"instance_id": name, "rank": 0, "routing_group": "default"} | dict(zip(COUNTERS, counts))
    return row | ({"first_token_p50_ms": ms, "first_token_p90_ms": 2 * ms} if requests and ms else {}) | fields


def responses(engines):
    """Returns GET /routing and GET /workers for rows of engines, which may have a model_name."""
    total = {name: sum(e[name] for e in engines) for name in COUNTERS} | {"first_token_p50_ms": 100, "first_token_p90_ms": 200}
    ranks = {"ranks": len(engines), "ranks_out": sum(e.get("out", "draining") != "draining" for e in engines)}
    router = {"name": "proxy-1", "kind": "proxy", "routing_group": "default", "version": "0.4.0", "age_ms": 500} | ranks | total
    step = total | ranks | {"requests": total["requests"] // 12, "errors": total["errors"] // 12, "busiest_in_flight": max(e["in_flight"] for e in engines)}
    routing = ranks | {
        "window_seconds": 60, "step_seconds": 5, "routers": [router], "total": total,
        "engines": [e for e in engines if e["requests"] or "out" in e],
        "history": [step | {"age_seconds": age} for age in range(295, -1, -5) if not 100 < age < 150],
    }
    listeners = {"0": {"serving_url": "http://engine", "status": "active"}}
    registered = [e for e in engines if not e.get("unindexed")]
    return routing, [{"instance_id": e["instance_id"], "model_name": e.get("model_name", "m"), "routing_group": "default", "listeners": listeners} for e in registered]


def fleet(requests, **fields):
    return [engine(f"pod-{i}", n, **fields) for i, n in enumerate(requests)]


def around(mean, count):
    """Returns the requests of equal engines that differ only by chance."""
    draws = random.Random(1).choices(range(count), k=mean * count)
    requests = [0] * count
    for i in draws:
        requests[i] += 1
    return requests


class RoutingTest(BrowserTest):
    @classmethod
    def setUpClass(cls):
        """Starts a node and kills a picker. It takes 15 s to vanish, in which the tests with stubs run."""
        cluster = Cluster(options.binary, Path(cls.enterClassContext(tempfile.TemporaryDirectory())))
        cls.addClassCleanup(cluster.close)
        cls.url = cluster.start("solo", member=False)
        cluster.run("picker", "picker", "--server", cls.url, "--listen", cluster.addresses.pop())
        wait_for("the picker's first report", lambda: call(cls.url + "/routing")["routers"])
        cluster.kill("picker")

    def keep_requesting(self, proxy):
        done = threading.Event()
        body = json.dumps({"model": "m", "prompt": PROMPT, "stream": True}).encode()
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def run():
            while not done.wait(0.1):
                request = urllib.request.Request(f"http://{proxy}/v1/completions", body, {"Content-Type": "application/json"})
                with suppress(OSError), opener.open(request, timeout=10) as response:  # the proxy may not listen yet
                    response.read()

        thread = threading.Thread(target=run)
        thread.start()
        self.addCleanup(thread.join)
        self.addCleanup(done.set)

    def test_real_proxy(self):
        url = self.url
        publisher = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        engines = {"good": Engine(), HTML: Engine()}
        for i, (name, server) in enumerate(engines.items()):
            self.addCleanup(server.stop)
            events = {"endpoint": f"tcp://127.0.0.1:{publisher.getsockname()[1]}", "topic": f"{i}@", "block_size": 16}
            call(url + "/register", events | {"instance_id": name, "model_name": "m", "serving_url": server.url})
        proxy = self.cluster.addresses.pop()
        self.cluster.run("proxy", "proxy", "--server", url, "--listen", proxy, "--router-name", HTML)
        self.keep_requesting(proxy)
        page = self.open(url, "#routing")
        expect(page.locator("#answer-cache")).to_contain_text("Yes: 75% hit rate")
        expect(page.locator("#answer-health")).to_contain_text("None2 of 2 ranks in service")
        expect(page.locator("#plot-first-token .legend")).to_contain_text(re.compile(r"p50 \d"))

        engines[HTML].stop()
        sick = page.locator("#engines tbody tr").first
        expect(sick).to_contain_text(re.compile(f"{re.escape(HTML)}.*out.*(accepts no connections|fails its health probe)"), timeout=15_000)
        expect(page.locator("#answer-health")).to_contain_text(f"1 of 2 out{HTML}")
        expect(page.locator("#routers tbody tr").first).to_contain_text(re.compile("picker.*vanished"))
        expect(page.locator("#routers tbody tr").last).to_contain_text(f"{HTML} proxy")
        expect(page.locator("main img, main b")).to_have_count(0)
        self.check_layout(page, "routing-sick")
        page.reload()  # the node has the history
        expect(page.locator("#plot-requests path").first).to_have_attribute("d", re.compile("^M"))

        page.get_by_role("link", name="Workers").press("Enter")
        expect(page.locator("#workers tbody tr").first).to_contain_text(re.compile(f"{re.escape(HTML)}.*ejected by routers"))
        expect(page.locator("#routing-line")).to_contain_text("1 reporting, 1 vanished · 1 of 2 ranks out")
        expect(page.locator("#totals")).to_contain_text("Hit rate75%")
        expect(page.locator("#totals")).not_to_contain_text("Blocks matched")
        expect(page.locator("#problems")).to_contain_text("out of service")
        expect(page.locator("#problems")).not_to_contain_text("Healthy")
        self.check_layout(page, "routing-overview")
        expect(page.locator("main img, main b")).to_have_count(0)

    def test_many_ranks(self):
        engines = fleet(around(40, 1996)) + [
            engine("hot", 160, ms=290),
            engine("slow", 12, ms=4000),
            engine("x" * 200, 30, errors=20),
            engine(HTML, 0, out=HTML, out_detail=HTML + "y" * 200, out_at_routers=1),
        ]
        routing, workers = responses(engines)
        routing["routers"].append(routing["routers"][0] | {"name": HTML, "kind": HTML, "version": HTML, "routing_group": HTML})
        self.stubs = {"/routing": lambda route: route.fulfill(json=routing), "/workers": lambda route: route.fulfill(json=workers)}
        page = self.open(self.url, "#routing")
        rows = page.locator("#engines tbody tr")
        expect(page.locator("#engine-count")).to_have_text("2,000 ranks")
        expect(rows.locator("td:first-child")).to_contain_text([HTML, "x" * 200, "slow", "hot"])
        expect(page.locator("#answer-health")).to_contain_text("1 out, 1 failing, 1 slow")
        expect(page.locator("#answer-load")).to_contain_text("hot took 4.0 times the mean")
        expect(page.locator("#plot-requests path").first).to_have_attribute("d", re.compile("^M[^M]+M[^M]+$"))  # one gap
        self.assertLess(page.locator("#routing *").count(), 1000)
        self.check_layout(page, "routing-many")
        page.emulate_media(color_scheme="dark")
        self.screenshot(page, "routing-dark", full_page=False)
        expect(page.locator("main img, main b")).to_have_count(0)
        expect(page).to_have_title("Routing · solo · kvcluster")

        page.get_by_role("button", name="First token").press("Enter")
        expect(rows.first).to_contain_text("first token after 4 s")
        page.get_by_label("Search engines").fill("failing")
        expect(rows).to_have_text([re.compile("20 of 30 requests failed")])

        routing["routers"] = [routing["routers"][0] | {"vanished": True}]
        page.reload()
        expect(page.locator(".headline")).to_contain_text(["Unknown"] * 3)
        page.route("**/routing", lambda route: route.fulfill(status=404, body=""))
        expect(page.locator("#routing-error")).to_contain_text("HTTP 404 for /routing")
        expect(page.locator("#routing-data")).to_be_hidden()

        with page.expect_response("**/members"):
            page.get_by_role("link", name="Overview").click()
        page.on("request", lambda r: self.check(not r.url.endswith("/routing"), "the overview polls /routing"))
        page.wait_for_event("response", lambda r: r.url.endswith("/members"))

    def test_proxy_whose_engine_loads(self) -> None:
        node, proxy, loading = (self.cluster.addresses.pop() for _ in range(3))
        self.cluster.run("proxy", "proxy", f"http://{loading}", "--listen", proxy, "--node-listen", node)

        def reports() -> bool:
            with suppress(OSError):  # the node may not listen yet
                return call(f"http://{node}/routing")["ranks_out"] == 1
            return False

        wait_for("the proxy's first report", reports)
        page = self.open(f"http://{node}")
        expect(page.locator("#routing")).to_be_visible()
        expect(page.locator("#answer-health")).to_contain_text("1 of 1 loading")
        expect(page.locator("#problems")).to_contain_text("waiting for the first engine to load")
        expect(page.locator(".critical:visible")).to_have_count(0)
        self.check_layout(page, "routing-loading")

    def test_model_name_stays_on_one_line(self) -> None:
        routing, workers = responses(fleet([50], model_name="HuggingFaceTB/SmolLM2-135M-Instruct"))
        self.stubs = {"/routing": lambda route: route.fulfill(json=routing), "/workers": lambda route: route.fulfill(json=workers)}
        page = self.open(self.url, "#routing")
        self.assertTrue(page.locator("#engines .model").evaluate("e => e.clientHeight > 0 && e.clientHeight < 30 && e.scrollWidth <= e.clientWidth"))
        self.check_layout(page, "routing-model")

    def test_answers(self):
        page = self.open(self.url)
        script = """async ([routing, workers]) => {
            const [v, { flatten }] = await Promise.all([import("/ui/verdicts.js"), import("/ui/workers.js")]);
            const rows = v.engineRows(routing, flatten(workers, [], 0));
            return { cache: v.cacheAnswer(routing.total, []).headline, load: v.loadAnswer(rows).headline, health: v.healthAnswer(rows).headline };
        }"""
        for question, engines, want in [
            ("cache", fleet([0, 0]), "No traffic"),
            ("cache", fleet([2, 0], reported=0), "0% hit rate so far"),
            ("cache", fleet([50], reported=None), "Yes: 60% predicted"),
            ("cache", fleet([50], predicted=0, reported=None), "Cannot tell"),
            ("cache", fleet([50], predicted=0, reported=0.5), "Yes: 50% hit rate"),
            ("cache", [engine("a", 90, reported=None), engine("b", 10, reported=0.5)], "Yes: 60% predicted"),
            ("cache", [engine("a", 90, reported=None), engine("b", 10, reported=0)], "Less than predicted: 0%"),
            ("cache", fleet([50], predicted=0.1, reported=0.1), "A little: 10% hit rate"),
            ("cache", fleet([50], predicted=0, reported=0), "Hardly: 0% hit rate"),
            ("cache", fleet([50], predicted=0.9, reported=0.3), "Less than predicted: 30%"),
            ("load", fleet([0, 0]), "No traffic"),
            ("load", fleet([9, 0]), "Too little traffic to tell"),
            ("load", fleet(around(1, 300)), "Too little traffic to tell"),
            ("load", fleet(around(25, 300)), "Yes"),
            ("load", fleet([120, 80]), "Yes"),
            ("load", [engine("a", 100), engine("b", 100, unindexed=True)], "Yes"),
            ("load", fleet([200, 0]), "Uneven"),
            ("load", [engine("fast", 400, ms=60), *fleet([100, 100])], "Uneven, but not slower"),
            ("load", [engine("hot", 400, ms=900), *fleet([100, 100])], "No: a busy engine is slower"),
            ("load", [engine("a", 500), engine("b", 0, out="probe")], "Only one engine"),
            ("load", [*fleet([400, 400], ms=900), *(engine(name, 20, model_name="small") for name in "abcd")], "Yes"),
            ("health", [engine("a", 50), engine("b", 0, out="draining")], "None"),
            ("health", [engine("a", 0, out="draining")], "All are draining"),
            ("health", [engine("a", 50), engine("b", 2, ms=5000, errors=1)], "None"),
            ("health", [engine("a", 50), engine("b", 50, ms=5000)], "1 of 2 slow"),
            ("health", [engine("a", 50), engine("b", 50, ms=5000, model_name="large")], "None"),
        ]:
            with self.subTest(question=question, want=want):
                self.assertEqual(page.evaluate(script, list(responses(engines)))[question], want)


if options.screenshots:

    class RoutingPicture(BrowserTest):
        def test_demo(self):
            command = [options.binary, "demo", "--listen", "127.0.0.1:0", "--speedup", "2"]
            demo = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
            self.addCleanup(demo.terminate)
            url = next(line for line in demo.stdout if "/ui#routing" in line).split()[-1].removesuffix("/ui#routing")
            threading.Thread(target=demo.stdout.read, daemon=True).start()

            def has_history():
                history = call(url + "/routing")["history"]
                return history and history[0]["age_seconds"] >= 90

            wait_for("90 s of history", has_history, 150)
            page = self.open(url, "#routing")
            expect(page.locator("#answer-cache")).to_contain_text("Yes")
            one_machine = "Notethe cluster cannot tolerate losing this machine: all nodes run on it"
            expect(page.locator("#problems li")).to_have_text(["Healthyno problems", one_machine])
            self.screenshot(page, "routing", full_page=True)
