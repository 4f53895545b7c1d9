"""kvcluster processes on the loopback interface."""

import json
import subprocess
import time
import urllib.request
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from scenario import Check, Scenario

TIMEOUT = 90  # seconds
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def wait_for(what: str, probe: Callable[[], Any]) -> Any:
    """Poll until probe returns a true value, and return it."""
    deadline, last_error = time.monotonic() + TIMEOUT, None
    while time.monotonic() < deadline:
        try:
            if value := probe():
                return value
        except OSError as error:
            last_error = error
        time.sleep(0.05)
    raise TimeoutError(f"waited {TIMEOUT} s for {what}") from last_error


class Cluster:
    """One or more nodes. Each uses four ports, from port upwards. Closing stack kills them."""

    def __init__(self, stack: ExitStack, binary: Path, directory: Path, port: int, size: int) -> None:
        self.size, self.requests = size, 0
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        for own in range(port, port + 4 * size, 4):
            verb = ["serve"] if own == port else ["join", f"127.0.0.1:{port + 1}"]
            flags = [f"--{flag}=127.0.0.1:{own + i}" for i, flag in enumerate(("listen", "gossip", "raft", "link"))]
            flags += [f"--data={directory}/{own}", f"--cluster=engines{port}", f"--name=node{own}", "--pprof="]
            flags += ["--detection=5s", "--query-deadline=3s"]  # the engines compete for the same cores
            with (directory / f"{own}.log").open("w") as log:
                self.nodes[own] = stack.enter_context(subprocess.Popen([str(binary), *verb, *flags], stdout=log, stderr=log))
            stack.callback(self.nodes[own].kill)
            wait_for("the nodes to start", lambda: [HTTP.open(f"http://127.0.0.1:{p}/ready", timeout=10).close() for p in self.nodes])

    def call(self, path: str, body: dict[str, Any] | None = None) -> Any:
        """Send a request to the next node, round-robin."""
        self.requests += 1
        port = list(self.nodes)[self.requests % len(self.nodes)]
        data = json.dumps(body).encode() if body else None
        with HTTP.open(urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, {"Content-Type": "application/json"}), timeout=30) as response:
            return json.load(response)

    def register(self, name: str, port: int, scenario: Scenario) -> None:
        endpoints = {"endpoint": f"tcp://127.0.0.1:{port}", "replay_endpoint": f"tcp://127.0.0.1:{port + 1}"}
        options = {"block_size": scenario.block, "no_full_reports": scenario.no_full_reports}
        self.call("/register", {"instance_id": name, "model_name": name, **options, **endpoints})

    def streams(self) -> dict[str, Any]:
        return {w["instance_id"]: w["listeners"]["0"] for w in self.call("/workers")}

    def catch_up(self, sequences: dict[str, int]) -> None:
        """Wait until every replica has applied these batches, so that lag is never counted as a wrong score."""

        def applied() -> bool:
            streams = self.streams()
            return all(streams.get(name, {}).get("acknowledged_sequence", -1) >= last for name, last in sequences.items())

        wait_for(f"batches {sequences}", applied)

    def scores(self, name: str, check: Check) -> tuple[int, int]:
        """Return the score in the check's tier, and the full-attention prefix."""

        def unmarked() -> Any:
            response = self.call("/query", {"model_name": name, "prefixes": check.full_attention is not None, **check.query()})
            return not (response.get("partial") or response.get("stale")) and response

        worker = wait_for(f"a complete response for {name}", unmarked)["instances"].get(name, {})
        prefixes = worker.get("prefixes", {}).get("0", {})
        return worker.get(check.tier, 0), prefixes.get("full_attention", 0)

    def restart(self, stack: ExitStack, log: Path) -> None:
        """Stop the only node, which writes a snapshot, and start it again."""
        ((port, node),) = self.nodes.items()
        node.terminate()
        node.wait(TIMEOUT)
        with log.open("w") as out:
            self.nodes[port] = stack.enter_context(subprocess.Popen(node.args, stdout=out, stderr=out))
        stack.callback(self.nodes[port].kill)
        wait_for("the node to start", lambda: HTTP.open(f"http://127.0.0.1:{port}/ready", timeout=10).close() is None)

    def kill_busiest(self) -> None:
        """Send SIGKILL to the node that ingests the most streams."""
        wait_for("full replication", lambda: not self.call("/status").get("cannot_lose"))
        name, count = Counter(s["reader"] for s in self.streams().values()).most_common(1)[0]
        self.nodes.pop(int(name.removeprefix("node"))).kill()
        print(f"killed {name}, the ingest node of {count} streams", flush=True)
