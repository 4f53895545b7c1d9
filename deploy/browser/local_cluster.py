"""Real kvcluster processes on loopback, for the browser test."""

import json
import random
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, suppress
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


def reserve_ports() -> tuple[socket.socket, list[str]]:
    """Returns a block of ports, and the listener that reserves it. The blocks are those of chaos/rig/ports.go."""
    size = 50
    blocks = range(12000, 30000, size)
    for first in random.sample(blocks, len(blocks)):
        ports = range(first + 1, first + size)
        with suppress(OSError), ExitStack() as undo:
            reservation = undo.enter_context(socket.create_server(("127.0.0.1", first)))
            for port in ports:
                socket.create_server(("127.0.0.1", port)).close()
            undo.pop_all()
            return reservation, [f"127.0.0.1:{port}" for port in ports]
    raise OSError("no free ports")


class Cluster:
    def __init__(self, binary: str, directory: Path) -> None:
        self.binary, self.directory = binary, directory
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.reservation, self.addresses = reserve_ports()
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
        for name, process in list(self.processes.items()):
            if process.poll():  # the likely cause of a test's failure
                print(f"{name} exited with {process.returncode}:\n{(self.directory / f'{name}.log').read_text()[-2000:]}")
            self.kill(name)
        self.reservation.close()
