"""Mooncake's master and LMCache's server."""

import importlib.util
import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import servers
import zmq
from nodes import HTTP

RPC_ADDRESS = "127.0.0.1:50051"  # in the network namespace that run.sh has made


class Master:
    """Mooncake's master on its default ports, and with its events on port. With a subscriber to those."""

    def __init__(self, stack: ExitStack, directory: Path, port: int, watermark: float, tenants: tuple[str, ...] = ()) -> None:
        self.stack, self.directory, self.watermark = stack, directory, watermark
        self.tenants = tenants
        self.events = f"tcp://127.0.0.1:{port}"
        self.url = "http://127.0.0.1:9003"  # run.sh has made the network namespace
        self.starts = 0
        self.socket = stack.enter_context(stack.enter_context(zmq.Context()).socket(zmq.SUB))
        self.socket.setsockopt(zmq.RCVHWM, 0)
        self.socket.subscribe(b"")
        self.socket.connect(self.events)
        self.start()

    def start(self) -> None:
        package = importlib.util.find_spec("mooncake")
        assert package and package.origin
        command = [
            str(Path(package.origin).with_name("mooncake_master")),
            "--enable_kv_events",
            f"--kv_events_bind_endpoint={self.events}",
            "--kv_events_backend_id=pool",
            f"--eviction_high_watermark_ratio={self.watermark}",
            "--default_kv_lease_ttl=50ms",  # every lookup takes a lease, which prevents eviction
        ]
        if self.tenants:
            policy = self.directory / "tenants.yaml"
            policy.write_text(json.dumps({"version": 1, "tenants": [{"name": name, "quota": "1GB"} for name in self.tenants]}))
            command += ["--enable_multi_tenants", f"--tenant_quota_connector_uri={policy}"]
        self.starts += 1
        self.process = servers.start(self.stack, self.directory / f"master-{self.starts}.log", command)
        servers.await_http(self.process, f"{self.url}/kv_events/status")

    def restart(self) -> None:
        servers.kill(self.process)
        self.start()

    def client(self, segment_bytes: int, tenant: str = "default") -> dict[str, Any]:
        """Return the settings of a client that gives the pool this much memory."""
        return {
            "metadata_server": "P2PHANDSHAKE",
            "master_server_address": RPC_ADDRESS,
            "protocol": "tcp",
            "device_name": "",
            "global_segment_size": segment_bytes,
            "local_buffer_size": 1 << 24,
            "tenant_id": tenant,
        }

    def start_client(self, segment_bytes: int) -> subprocess.Popen[bytes]:
        """Start a process that only gives the pool memory."""
        arguments = ("127.0.0.1", "P2PHANDSHAKE", segment_bytes, 0, "tcp", "", RPC_ADDRESS)
        program = f"import signal, mooncake.store; store = mooncake.store.MooncakeDistributedStore(); store.setup{arguments!r}; signal.pause()"
        return servers.start(self.stack, self.directory / "client.log", [sys.executable, "-c", program])

    def get(self, path: str) -> str:
        with HTTP.open(self.url + path, timeout=30) as response:
            return str(response.read().decode())

    def published(self) -> tuple[int, list[bytes]]:
        """Return the latest sequence number, or -1, and the batches since the last call."""
        batches = []
        while self.socket.poll(20):
            batches.append(self.socket.recv_multipart()[-1])
        return json.loads(self.get("/kv_events/status"))["published_batches"] or -1, batches


def start_lmcache(stack: ExitStack, directory: Path, port: int, gigabytes: float) -> None:
    """Start LMCache's server on three ports, from port upwards."""
    command = [
        *(sys.executable, "-c", "from lmcache.cli.main import main; main()", "server"),
        *("--host=127.0.0.1", f"--port={port}", "--http-host=127.0.0.1", f"--http-port={port + 1}", f"--prometheus-port={port + 2}"),
        *(f"--l1-size-gb={gigabytes}", "--no-l1-use-lazy", "--eviction-policy=LRU", "--supported-transfer-mode=lmcache_driven"),
    ]
    servers.await_http(servers.start(stack, directory / "server.log", command), f"http://127.0.0.1:{port + 1}/healthcheck")
