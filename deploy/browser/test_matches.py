"""Tests what the dashboard shows to clients other than the proxy, such as llm-d and Dynamo."""

from harness import HTML, BrowserTest
from local_cluster import call, wait_for
from playwright.sync_api import expect


class MatchesTest(BrowserTest):
    def test_queries_at_another_node(self) -> None:
        url, other = self.cluster.start("n1"), self.cluster.start("n2")
        self.cluster.run("mock", "mock", "--register", url, "--model", "demo", "--repeat", "-1", "--quiet")
        wait_for("workers", lambda: call(other + "/workers"))
        page = self.open(url, "#routing")
        answer = page.locator("#answer-matches")

        def query(token: int, pause_ms: int = 0) -> None:
            for _ in range(100):
                call(other + "/query", {"model_name": "demo", "token_ids": [token] * 16})
                page.wait_for_timeout(pause_ms)

        query(7, pause_ms=150)  # for its first 10 s, a prompt may miss because an engine is still computing it
        expect(answer).to_contain_text("Not for demo: 0% hit rate")
        expect(page.locator("#problems")).to_contain_text("demo hits 0 % of its prompt tokens")
        self.check_layout(page, "matches-none")

        query(0)  # all prompts of the mock begin so
        clients = {"requests": 200, "routed": 200, "unscored": 2, "routing_micros": 80_000}
        call(url + "/routing/report", {"name": HTML, "kind": "dynamo", "number": 1, "ranks": 8, "requests": 200, "clients": clients})
        expect(answer).to_contain_text("Yes: 50% matched")
        expect(page.locator("#query-servers tbody tr")).to_contain_text(HTML)
        expect(page.locator("#routing-data")).to_be_hidden()
        self.assertNotRegex(page.locator("main").inner_text(), "proxy|No engines|No traffic|none of the last|demo hits")
        self.check_layout(page, "matches-dynamo")
        failing = [{"name": "code", "served_by": "none", "role": "shadow", "failure": "no indexer"}]
        call(url + "/routing/report", {"name": HTML, "kind": "dynamo", "number": 2, "deployments": failing})
        expect(answer).to_contain_text("50% matched, but requests fail")
        page.get_by_role("link", name="Overview").click()
        expect(page.locator("#totals")).to_contain_text("Blocks matched")
        self.check_layout(page, "matches-overview")

    def test_each_deployment_has_its_state(self) -> None:
        url = self.cluster.start("n1")
        wait_for("the node", lambda: call(url + "/status")["ready"])
        page = self.open(url, "#routing")
        deployments = [
            {"name": "chat", "choice": "kvcluster", "served_by": "kvcluster", "fallback": "alive", "role": "serving"},
            {"name": "code", "served_by": "none", "fallback": "none", "role": "shadow", "failure": HTML},
        ]
        call(url + "/routing/report", {"name": "qs-1", "kind": "dynamo", "number": 1, "deployments": deployments})
        rows = page.locator("#deployments tbody tr")
        expect(rows.filter(has_text="chat").locator("td")).to_have_text(["chat", "kvcluster", "alive", "qs-1: serving", "no known fault"])
        expect(rows.filter(has_text="code").locator("td")).to_have_text(["code", "no indexer", "none", "qs-1: shadow", "requests fail"])
        expect(page.locator("#problems")).to_contain_text(HTML)
        expect(rows.first).to_contain_text("requests fail")
        expect(page.locator("#routing > :visible").first).to_have_id("deployments")
        self.check_layout(page, "deployments")
