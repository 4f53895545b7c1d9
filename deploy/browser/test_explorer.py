"""Tests the prompt explorer against a node with mock workers, and compares it with kvcluster query."""

import json
import re
import socket
import subprocess
import tempfile
from pathlib import Path

from harness import HTML, BrowserTest, options
from local_cluster import Cluster, call, wait_for
from playwright.sync_api import Page, expect

BLOCK = [0] * 16  # every prompt of a mock begins with it
BODY = {"model_name": "m", "token_ids": BLOCK}
HOLDERS = 84


class ExplorerTest(BrowserTest):
    @classmethod
    def setUpClass(cls) -> None:
        cluster = Cluster(options.binary, Path(cls.enterClassContext(tempfile.TemporaryDirectory())))
        cls.addClassCleanup(cluster.close)
        cls.url = cluster.start("solo", member=False)
        # Prompts of several blocks keep a worker busy, so that the mock's router gives each worker one.
        trace = cluster.directory / "trace.jsonl"
        requests = ({"timestamp": 0, "input_length": 4096, "output_length": 1, "hash_ids": [0, *range(8 * i + 1, 8 * i + 8)]} for i in range(8 * HOLDERS))
        trace.write_text("".join(json.dumps(request) + "\n" for request in requests))
        mock = ("mock", "--register", cls.url, "--model", "m", "--format", "vllm-map", "--stay", "--quiet")
        cluster.run("default", *mock, "--trace", str(trace), "--workers", str(HOLDERS), "--first-instance", "101")
        cluster.run("eu", *mock, "--requests", "2", "--workers", "1", "--first-instance", "7", "--group", "eu")
        wait_for("all workers", lambda: len(call(cls.url + "/workers")) == HOLDERS + 1)
        for group, count in [("default", HOLDERS), ("eu", 1)]:
            wait_for(f"the blocks of {group}", lambda group=group, count=count: len(call(cls.url + "/query", BODY | {"routing_group": group})["instances"]) == count)

    def open_explorer(self, width: int = 1280) -> Page:
        page = self.open(self.url, "#explorer-section", width)
        expect(page.locator("#worker-count")).to_have_text(f"{HOLDERS + 1} ranks")
        return page

    def explain(self, page: Page, prompt: object) -> None:
        page.evaluate("document.querySelector('#explanation').replaceChildren()")
        page.fill("[name=prompt]", prompt if isinstance(prompt, str) else json.dumps(prompt))
        page.get_by_role("button", name="Explain").click()
        expect(page.locator("#explanation")).not_to_be_empty()

    def test_misspelled_field(self) -> None:
        page = self.open_explorer()
        self.explain(page, BODY | {HTML: 1})
        expect(page.locator("#explanation .warning")).to_contain_text('A query ignores the fields "<img src=x')

    def test_same_as_the_command(self) -> None:
        page = self.open_explorer()
        result = page.locator("#explanation")
        image = [{"identifier": "cat", "offset": 1, "length": 4}]
        for prompt, want in [
            (BODY, HOLDERS),
            (BODY | {"multimodal": image}, 0),
            (BODY | {"candidates": [103, 104]}, 2),
            ({"model": "m", "tenant_id": "eu", "token_ids": BLOCK}, 1),
            ({"count": 16, "max_model_len": 99, "tokens": BLOCK, "token_strs": None, "model": "m"}, HOLDERS),
            ({"input_ids": BLOCK}, HOLDERS),
            ({"model": "m", "prompt": BLOCK, "max_tokens": 5, "top_k": 3}, HOLDERS),
            ("0;" * 16, HOLDERS),
            ("7 " * 16, 0),
            ([], 0),
            ("{", "invalid JSON in the prompt"),
            ("99999999999", "is not a token ID"),
            ("1,,2", "empty entry"),
            ("hello world", "tokenize text prompts first"),
            (BODY | {"model_name": HTML}, "registered models: m, m (routing group eu)"),
        ]:
            text = prompt if isinstance(prompt, str) else json.dumps(prompt)
            with self.subTest(text):
                self.explain(page, text)
                command = subprocess.run([options.binary, "query", "--server", self.url, "--json", "-f", "-"], input=text, capture_output=True, text=True, timeout=60, check=False)
                if isinstance(want, str):
                    self.assertIn(want, result.inner_text())
                    self.assertIn(result.inner_text(), command.stderr)
                    continue
                scores = json.loads(command.stdout)["instances"]
                self.assertEqual(len(scores), want)
                rows = page.locator("#ranking tbody tr").evaluate_all("rows => rows.map(r => [r.cells[0].textContent, Number(r.cells[1].textContent)])")
                self.assertEqual(rows, [[worker, scores[worker]["longest_matched"]] for worker in sorted(scores)[:25]])
                self.assertIn("on the device" if want else "No worker holds the beginning", result.inner_text())
        expect(page.locator("main img, main b")).to_have_count(0)

    def test_doubts_of_workers_that_top_k_omits(self) -> None:
        url = self.cluster.start("doubted", member=False)
        closed = self.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))
        endpoint = f"tcp://127.0.0.1:{closed.getsockname()[1]}"
        for worker in "abc":
            registration = {"instance_id": worker, "model_name": "m", "block_size": 16, "endpoint": endpoint, "topic": worker}
            call(url + "/register", registration | {"untracked_groups": worker != "c"})
        page = self.open(url, "#explorer-section")
        expect(page.locator("#worker-count")).to_have_text("3 ranks")
        self.explain(page, BODY | {"top_k": 1})
        expect(page.locator("#explanation")).to_contain_text("(untracked_group) for 2 of the workers that are not listed.")

    def test_selected_group_applies_to_a_body(self) -> None:
        page = self.open_explorer()
        page.select_option("[name=group]", label="m (eu)")
        self.explain(page, BODY)
        expect(page.locator("#explanation")).to_contain_text(re.compile("Model m, routing group eu.*Worker 7, rank 0"))

    def test_explanations_are_not_traffic(self) -> None:
        page = self.open_explorer()

        def queried() -> str:
            return re.search(r"(?m)^kvcluster_queried_blocks_total .*", page.request.get(self.url + "/metrics").text())[0]

        before = queried()
        self.explain(page, "7 " * 64)
        self.assertEqual(queried(), before)

    def test_every_holder_can_be_reached_by_keyboard(self) -> None:
        page = self.open_explorer()
        self.explain(page, BODY)
        part = page.locator("#explorer-section")
        with self.subTest("focus"):
            button = page.locator("#ranking").get_by_role("button", name="105")
            button.press("Enter")
            expect(page.locator("#explanation")).to_contain_text("Worker 105, rank 0")
            expect(button).to_be_focused()
        listed = set()
        following = part.get_by_role("button", name="Next")
        expect(following).to_be_visible()
        following.focus()
        for _ in range(4):
            listed |= set(page.locator("#ranking tbody button").all_inner_texts())
            page.keyboard.press("Enter")
        self.assertEqual(len(listed), HOLDERS)
        expect(following).to_be_focused()
        self.check_layout(page, "explorer")

    def test_worker_of_another_model(self) -> None:
        page = self.open_explorer()
        page.locator("#workers").get_by_role("button", name="7", exact=True).click()
        page.select_option("[name=group]", label="m")
        self.explain(page, BLOCK)
        expect(page.locator("#explanation")).to_contain_text("Worker 101, rank 0")
        page.fill("[name=worker]", "7")
        self.explain(page, BLOCK)
        expect(page.locator("#explanation")).to_contain_text("it is registered for model=m routing_group=eu")
        expect(page.locator("#ranking tbody tr")).to_have_count(25)

    def test_worker_does_not_narrow_the_search(self) -> None:
        url = self.cluster.start("two-models", member=False)
        call(url + "/register", {"instance_id": "empty", "model_name": "a-first", "block_size": 16, "endpoint": "inproc://silent"})
        self.cluster.run("mock", "mock", "--register", url, "--model", "m", "--workers", "1", "--requests", "2", "--stay", "--quiet")
        wait_for("the mock's blocks", lambda: len(call(url + "/workers")) == 2 and call(url + "/query", BODY)["instances"])
        page = self.open(url)
        result = page.locator("#explanation")
        holders = page.locator("#ranking tbody button")
        with self.subTest("clicked"):
            page.locator("#workers").get_by_role("button", name="empty").click()
            self.explain(page, BLOCK)
            expect(result).to_contain_text(re.compile("Model m,.*worker empty is explained for its own model, a-first.*Worker empty, rank 0"))
            expect(holders).to_have_text(["1"])
            self.check_layout(page, "explorer-other-model")
        with self.subTest("mistyped"):
            page.select_option("[name=group]", label="automatic")
            page.fill("[name=worker]", HTML)
            self.explain(page, BLOCK)
            expect(result).to_contain_text(re.compile('Model m,.*worker "<img .* not found'))
            expect(holders).to_have_text(["1"])
            expect(page.locator("main img, main b")).to_have_count(0)

    def test_notes_on_the_fields_of_a_body(self) -> None:
        page = self.open_explorer()
        for fields, rows, want in [
            ({"top_k": 3}, 3, "top_k limits the scores to the best 3"),
            ({"candidates": [103, 104]}, 2, "candidates limits the scores"),
            ({"instance_id": 107}, 25, re.compile("instance_id selects the worker to explain.*Worker 107, rank 0")),
        ]:
            with self.subTest(fields):
                self.explain(page, BODY | fields)
                expect(page.locator("#explanation")).to_contain_text(want)
                expect(page.locator("#ranking tbody tr")).to_have_count(rows)

    def test_result_comes_into_view(self) -> None:
        for width in (1280, 390):
            with self.subTest(width):
                page = self.open_explorer(width)
                strip = page.locator("#explanation .strip")
                self.explain(page, BLOCK)
                expect(strip).to_be_in_viewport()
                self.screenshot(page, f"explorer-result-{width}", full_page=False)
                for table in ("#ranking", "#workers"):
                    button = page.locator(f"{table} tbody button").last
                    button.evaluate("button => button.scrollIntoView({ block: 'center' })")
                    button.click()
                    expect(page.locator("#explanation h3")).to_have_text(f"Worker {button.inner_text()}, rank 0")
                    expect(strip).to_be_in_viewport()

    def test_reload_keeps_the_search_and_the_form(self) -> None:
        page = self.open_explorer()
        page.fill("#search", "eu")
        page.select_option("[name=group]", label="m (eu)")
        page.fill("[name=salt]", HTML)
        page.fill("[name=prompt]", "1, 2")
        page.reload()
        expect(page.locator("#worker-count")).to_have_text(f"1 of {HOLDERS + 1} ranks")
        expect(page.locator("[name=prompt]")).to_have_value("1, 2")
        expect(page.locator("[name=salt]")).to_have_value(HTML)
        expect(page.locator("[name=group] :checked")).to_have_text("m (eu)")

    def test_search_finds_an_id_first(self) -> None:
        page = self.open_explorer()
        for term in ("127", "7"):
            page.fill("#search", term)
            expect(page.locator("#workers tbody button").first).to_have_text(term)
        page.fill("#search", "127.0.0.1")
        expect(page.locator("#worker-count")).to_have_text(f"{HOLDERS + 1} ranks")

    def test_link_to_the_explorer_on_a_phone(self) -> None:
        page = self.open_explorer(390)
        expect(page.locator("[name=prompt]")).to_be_in_viewport()
        self.screenshot(page, "explorer-link", full_page=False)
