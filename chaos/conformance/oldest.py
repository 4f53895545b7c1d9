"""Check a node against the event classes and publishers of the oldest supported vLLM and SGLang.

usage: oldest.py SERVER WHEELS

Each engine's kv_events module runs as released, from its wheel in the directory WHEELS. No cache or scheduler runs.
"""

import json
import logging
import sys
import time
import types
import urllib.request
import zipfile
from pathlib import Path
from typing import Any

import msgspec
import zmq

BLOCK, TIMEOUT = 16, 60
PROMPT = list(range(1, 1 + 6 * BLOCK))
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
MODULES = {"vllm": "vllm/distributed/kv_events.py", "sglang": "sglang/srt/disaggregation/kv_events.py"}
# vLLM's module imports these names, whose own modules need PyTorch. None affects the wire format.
STAND_INS: dict[str, dict[str, Any]] = {
    "vllm.config.kv_events": {"KVEventsConfig": types.SimpleNamespace},
    "vllm.logger": {"init_logger": logging.getLogger},
    "vllm.v1.core.kv_cache_utils": {"ExternalBlockHash": int},
}


def new_module(name: str, names: dict[str, Any]) -> Any:
    module = sys.modules[name] = types.ModuleType(name)
    vars(module).update(names)
    return module


def post(path: str, body: dict[str, Any]) -> Any:
    request = urllib.request.Request(sys.argv[1] + path, json.dumps(body).encode(), {"Content-Type": "application/json"})
    with HTTP.open(request, timeout=TIMEOUT) as response:
        return json.load(response)


class Engine:
    """A publisher with the shipped settings, on loopback ports of its own choice."""

    def __init__(self, name: str) -> None:
        (wheel,) = Path(sys.argv[2]).glob(f"{name}-*.whl")
        self.name, self.vllm = "-".join(wheel.name.split("-")[:2]), name == "vllm"
        self.module = new_module(f"{name}_kv_events", {})
        with zipfile.ZipFile(wheel) as archive:
            exec(compile(archive.read(MODULES[name]), MODULES[name], "exec"), vars(self.module))  # noqa: S102
        config = json.loads((Path(__file__).parents[2] / f"deploy/engines/{name}.json").read_text())
        config |= {"endpoint": "tcp://127.0.0.1:*", "replay_endpoint": "tcp://127.0.0.1:*"}
        if self.vllm:
            del config["enable_kv_cache_events"], config["publisher"]
            self.publisher = self.module.ZmqEventPublisher(0, **config)
        else:
            self.publisher = self.module.EventPublisherFactory.create(json.dumps(config))

    def register(self) -> None:
        sockets = {"endpoint": self.publisher._pub, "replay_endpoint": self.publisher._replay}
        endpoints = {field: socket.getsockopt_string(zmq.LAST_ENDPOINT) for field, socket in sockets.items()}
        post("/register", {"instance_id": self.name, "model_name": self.name, "block_size": BLOCK, **endpoints})

    def hash(self, block: int) -> int:
        """vLLM's hashes are unsigned, and SGLang's signed."""
        return (1 << 63) + block if self.vllm else -1 - block

    def stored(self, first: int, end: int, **more: Any) -> Any:
        if self.vllm:
            more = {"lora_name": None, "group_idx": 0, "kv_cache_spec_kind": "full_attention", **more}
        return self.module.BlockStored(
            block_hashes=[self.hash(b) for b in range(first, end)], parent_block_hash=self.hash(first - 1) if first else None,
            token_ids=PROMPT[first * BLOCK : end * BLOCK], block_size=BLOCK, lora_id=None, medium="GPU", **more,
        )

    def removed(self, block: int) -> Any:
        return self.module.BlockRemoved(block_hashes=[self.hash(block)], medium="GPU", **({"group_idx": 0} if self.vllm else {}))

    def publish(self, *events: Any) -> None:
        self.publisher.publish(self.module.KVEventBatch(ts=time.time(), events=list(events)))
        self.publisher._event_queue.join()

    def lose(self, *events: Any) -> None:
        """Put a batch into the replay buffer without sending it."""
        batch = self.module.KVEventBatch(time.time(), list(events), 0)
        self.publisher._buffer.append((next(self.publisher._seq_gen), msgspec.msgpack.encode(batch)))

    def expect(self, what: str, blocks: int, **namespace: str) -> None:
        deadline = time.monotonic() + TIMEOUT
        while time.monotonic() < deadline:
            response = post("/query", {"model_name": self.name, "token_ids": PROMPT, **namespace})
            if response["instances"].get(self.name, {}).get("gpu", 0) == blocks * BLOCK and not response.get("partial"):
                print(f"ok   {self.name}: {what}")
                return
            time.sleep(0.05)
        raise SystemExit(f"FAIL {self.name}: {what}: {response}, want {blocks * BLOCK} tokens")


def check(engine: Engine) -> None:
    engine.publish(engine.stored(0, 2))
    engine.register()
    engine.expect("replay of a batch from before the registration", 2)
    engine.publish(engine.stored(2, 3))
    engine.expect("a live store", 3)
    engine.lose(engine.stored(3, 5))
    engine.publish(engine.stored(5, 6))
    engine.expect("replay of a lost batch", 6)
    engine.publish(engine.removed(4))
    engine.expect("a removal", 4)
    engine.publish(engine.module.AllBlocksCleared())
    engine.expect("a clear", 0)
    if engine.vllm:
        engine.publish(engine.stored(0, 2, lora_name="a", extra_keys=[("a", "s"), ("a",)]))
        engine.expect("an adapter and a salt", 2, lora_name="a", cache_salt="s")
        engine.expect("the same prompt without them", 0)
    engine.publisher.shutdown()


if __name__ == "__main__":
    for module_name, module_names in STAND_INS.items():
        new_module(module_name, module_names)
    for engine_name in MODULES:
        check(Engine(engine_name))
