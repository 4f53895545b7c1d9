"""The set-ups that compare.py runs. Each has two models with the same tokens, and an engine with two ranks.

The programs are real, with these exceptions:

lmcache-process  The weights, and LMCache's copies from and to the device, are replaced.
lmcache-server   The weights are replaced.
mooncake*        The models, the CUDA driver, and SGLang's scheduler and cache controller are replaced.
"""

import os
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import servers
from programs import Master, start_lmcache
from remote import Remote
from scenario import BLOCK

CHUNK = 256
CPU_BLOCK = 32  # the smallest of vLLM's CPU build
PROGRAM_PORT = 17000
ENGINE_PORT = 17010
SEGMENT_BYTES = 1 << 24  # the least that Mooncake accepts from a rank
# vLLM's CPU build computes one layer of dummy weights, without the platform of nomodel.
ON_CPU = {"VLLM_PLUGINS": ""}


@dataclass
class Engine:
    """An engine, which is the only one of its model."""

    model: str
    port: int
    remote: Remote
    pool: dict[str, Any] | None = None  # further fields of its pool's registration
    model_path: str = ""  # as it would report it
    evicts: bool = True  # its tier loses some prompts
    announces_removals: bool = True
    batches: int = 0  # published so far

    @property
    def scored(self) -> str:
        """The worker whose score is compared."""
        return self.model if self.pool is None else f"{self.model}-pool"


@dataclass
class Setup:
    stack: ExitStack
    directory: Path
    block: int = CPU_BLOCK
    unit: int = CHUNK  # tokens that the tier stores together
    master: Master | None = None
    engines: list[Engine] = field(default_factory=list)
    bystanders: list[Remote] = field(default_factory=list)  # serve requests too, and are not registered
    changes: dict[str, Callable[[], None]] = field(default_factory=dict)  # by phase; they replace the faults of nodes

    def start(self, kind: str, name: str, ranks: int, port: int, **arguments: Any) -> Remote:
        log = self.directory / f"{name}-{port}.log"
        return Remote(self.stack, log, kind, directory=self.directory, model=name, ranks=ranks, port=port, block=self.block, **arguments)

    def add(self, kind: str, model: str, ranks: int, **arguments: Any) -> Engine:
        port = ENGINE_PORT + 2 * len(self.engines)
        self.engines.append(Engine(model, port, self.start(kind, model, ranks, port, **arguments)))
        return self.engines[-1]

    def registrations(self, replay: bool) -> list[dict[str, Any]]:
        bodies = []
        for engine in self.engines:
            group = {"model_name": engine.model, "block_size": self.block}
            body = {**group, "instance_id": engine.model, "endpoint": f"tcp://127.0.0.1:{engine.port}"}
            if replay:
                body["replay_endpoint"] = f"tcp://127.0.0.1:{engine.port + 1}"
            bodies.append(body)
            if self.master and engine.pool is not None:
                body["model_path"] = engine.model_path
                master = {"type": "Mooncake", "endpoint": self.master.events}
                bodies.append({**group, "instance_id": engine.scored, **master, **engine.pool})
        return bodies


def lmcache_process(setup: Setup) -> None:
    os.environ |= ON_CPU | {"VLLM_ENABLE_V1_MULTIPROCESSING": "0"}  # saves a process for each engine with one rank

    def add(model: str, ranks: int, algorithm: str, gigabytes: float, **arguments: Any) -> None:
        settings = {"pre_caching_hash_algorithm": algorithm, "max_local_cpu_size": gigabytes}
        engine = setup.add("vllm_engine.LMCacheEngine", model, ranks, settings=settings, **arguments)
        engine.announces_removals = False
        engine.evicts = gigabytes < 0.01

    add("lmcache-builtin", 1, "builtin", 0.05, max_num_batched_tokens=512)  # a long prefill takes several calls
    add("lmcache-cbor", 2, "sha256_cbor", 0.05)
    add("lmcache-evicting", 1, "sha256", 0.002, enable_prefix_caching=False)


def lmcache_server(setup: Setup) -> None:
    os.environ |= ON_CPU | {"VLLM_ENABLE_V1_MULTIPROCESSING": "1"}  # a worker fails if its process has imported the connector first
    start_lmcache(setup.stack, setup.directory, PROGRAM_PORT, gigabytes=0.004)
    setup.add("vllm_engine.LMCacheClient", "lmcache-server", 1, server=PROGRAM_PORT)
    setup.add("vllm_engine.LMCacheClient", "lmcache-server-ranks", 2, server=PROGRAM_PORT)


def mooncake(setup: Setup, watermark: float = 0.9) -> None:
    """A client removes objects, which the master announces."""
    setup.block = setup.unit = BLOCK
    master = setup.master = Master(setup.stack, setup.directory, PROGRAM_PORT, watermark)

    def add(kind: str, model: str, ranks: int, parts: int, segment: int) -> None:
        engine = setup.add(f"{kind}.MooncakeEngine", model, ranks, client=master.client(segment))
        engine.pool = {"pool_model": model, "pool_parts": parts}

    add("vllm_engine", "vllm-one", 1, parts=1, segment=SEGMENT_BYTES)
    add("vllm_engine", "vllm-two", 2, parts=2, segment=SEGMENT_BYTES)
    add("sglang_engine", "sglang-two", 2, parts=4, segment=2 * SEGMENT_BYTES)  # it divides the memory among its ranks


def mooncake_full(setup: Setup) -> None:
    """The master also evicts objects, which version 0.3.14 does not announce."""
    mooncake(setup, watermark=0.012)  # objects are small
    for engine in setup.engines:
        engine.announces_removals = False


def mooncake_shared(setup: Setup) -> None:
    """Two models and two tenants share a master, and no pool is registered with a name or its parts."""
    setup.block = setup.unit = BLOCK
    master = setup.master = Master(setup.stack, setup.directory, PROGRAM_PORT, 0.9, tenants=("default", "chat"))
    storage = master.start_client(SEGMENT_BYTES)

    def start_vllm(port: int, prefix: str, tenant: str = "default") -> Remote:
        """Its objects outlive it, because it gives the pool no memory."""
        client = master.client(0, tenant) | {"mode": "standalone-store"}
        return setup.start("vllm_engine.MooncakeEngine", "weights", 1, port, client=client, prefix=prefix)

    sglang = setup.add("sglang_engine.MooncakeEngine", "sglang-chat", 2, client=master.client(4 * SEGMENT_BYTES, "chat"))
    port = ENGINE_PORT + 2
    vllm = Engine("vllm-alias", port, start_vllm(port, "old"), model_path=str(setup.directory / "weights"))
    setup.engines.append(vllm)
    setup.bystanders.append(start_vllm(port + 2, "old", "chat"))
    for engine in (sglang, vllm):
        engine.pool = {}
        engine.evicts = False

    def roll_out() -> None:
        vllm.remote.kill()
        vllm.remote = start_vllm(port, "new")
        vllm.batches = 0
        vllm.remote.call("flush")

    setup.changes = {"rollout": roll_out, "client-kill": lambda: servers.kill(storage)}


SETUPS: dict[str, Callable[[Setup], None]] = {
    "lmcache-process": lmcache_process,
    "lmcache-server": lmcache_server,
    "mooncake": mooncake,
    "mooncake-full": mooncake_full,
    "mooncake-shared": mooncake_shared,
}
