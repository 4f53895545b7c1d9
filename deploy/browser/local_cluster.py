"""Real kvcluster processes on loopback, for the browser test."""

import json
import random
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any


def wait_for(what: str, done: Callable[[], object], seconds: float = 90) -> None:
    deadline = time.monotonic() + seconds
    while not done():
        if time.monotonic() > deadline:
            raise TimeoutError(f"{what} did not happen within {seconds} s")
        time.sleep(0.1)


def call(url: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as response:
        return json.load(response)


def free_addresses(count: int) -> list[str]:
    """Returns ports below the ephemeral range, which outgoing connections cannot take."""
    found = []
    for port in random.sample(range(12000, 30000), 1000):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        found.append(f"127.0.0.1:{port}")
        if len(found) == count:
            return found
    raise OSError("no free ports")


class Cluster:
    def __init__(self, binary: str, directory: Path) -> None:
        self.binary, self.directory = binary, directory
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.addresses = free_addresses(40)
        self.seed = ""

    def run(self, name: str, *args: str) -> None:
        with open(self.directory / f"{name}.log", "ab") as log:
            self.processes[name] = subprocess.Popen([self.binary, *args], stdout=log, stderr=log)

    def start(self, name: str, *flags: str, member: bool = True, wait: bool = True) -> str:
        """Starts a node and returns its URL. The first member bootstraps the cluster."""
        http, gossip, raft, link = (self.addresses.pop() for _ in range(4))
        args = ["join", self.seed] if member and self.seed else ["serve"]
        if member:
            args += ["--data", str(self.directory / name), "--gossip", gossip, "--raft", raft, "--link", link]
            self.seed = self.seed or gossip
        serving = self.directory / f"{name}.address"
        self.run(name, *args, "--name", name, "--listen", http, "--address-file", str(serving), *flags)
        if wait:
            wait_for(f"the start of {name}", serving.exists)
        return f"http://{http}"

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def close(self) -> None:
        for name in list(self.processes):
            self.kill(name)
