"""vLLM's EngineCore with a real KV connector on both sides, and one process for each tensor-parallel rank."""

import itertools
import json
import os
import sys
import time
from pathlib import Path
from typing import Any

from scenario import Prompt, events_config
from vllm import SamplingParams
from vllm.config import KVEventsConfig, KVTransferConfig
from vllm.engine.arg_utils import EngineArgs
from vllm.v1.engine.core import EngineCore
from vllm.v1.executor.abstract import Executor
from vllm.v1.request import Request

TIMEOUT = 120  # seconds
DEVICE_TOKENS = 3200


class Engine:
    """Subclasses add the connector's own lookup."""

    def __init__(self, directory: Path, model: str, ranks: int, port: int, block: int, connector: str, extra: dict[str, Any], **args: Any) -> None:
        path = directory / model  # connectors name a model after its directory
        path.mkdir(exist_ok=True)
        shape = json.loads((Path(__file__).parents[1] / "model/config.json").read_text())
        shape |= {"num_attention_heads": 2, "num_hidden_layers": 1, "hidden_size": 64, "torch_dtype": "bfloat16"}
        (path / "config.json").write_text(json.dumps(shape))
        config = EngineArgs(
            model=str(path),
            tensor_parallel_size=ranks,
            distributed_executor_backend="mp" if ranks > 1 else "uni",
            load_format="dummy",
            num_gpu_blocks_override=DEVICE_TOKENS // block,
            kv_cache_memory_bytes=1 << 24,
            gpu_memory_utilization=0.01,
            max_model_len=3072,
            enforce_eager=True,
            skip_tokenizer_init=True,
            async_scheduling=False,
            kv_events_config=KVEventsConfig(**events_config("vllm", port, endpoint=f"tcp://*:{port}", replay_endpoint=f"tcp://*:{port + 1}")),
            kv_transfer_config=KVTransferConfig(kv_connector=connector, kv_role="kv_both", kv_connector_extra_config=extra),
            block_size=block,
            **{"enable_prefix_caching": True, **args},
        ).create_engine_config()
        self.core = EngineCore(config, Executor.get_class(config), False)
        self.scheduler = self.core.scheduler
        self.publisher = self.scheduler.kv_event_publisher
        self.ids = itertools.count()

    def request(self, prompt: Prompt) -> Any:
        params = SamplingParams(max_tokens=prompt.output, temperature=0, ignore_eos=True)
        return Request(
            request_id=f"{os.getpid()}-{next(self.ids)}",
            prompt_token_ids=prompt.tokens,
            sampling_params=params,
            pooling_params=None,
            cache_salt=prompt.salt,
            block_hasher=self.core.request_block_hasher,
        )

    def serve(self, prompt: Prompt) -> list[int]:
        """Serve the prompt, wait for its transfers, and return its output."""
        request = self.request(prompt)
        self.scheduler.add_request(request)
        deadline = time.monotonic() + TIMEOUT
        while self.scheduler.has_requests():
            if time.monotonic() > deadline:
                raise TimeoutError(f"a request did not finish in {TIMEOUT} s")
            _, computed = self.core.step()
            if not computed:
                time.sleep(0.002)
        return list(request.output_token_ids)

    def flush(self) -> None:
        """Run a step, because only a step publishes a connector's events."""
        self.serve(Prompt([1], output=1))

    def on_device(self, prompt: Prompt) -> int:
        return int(self.scheduler.kv_cache_manager.get_computed_blocks(self.request(prompt))[1])


class MooncakeEngine(Engine):
    def __init__(self, directory: Path, model: str, ranks: int, port: int, block: int, client: dict[str, Any], prefix: str = "") -> None:
        settings = directory / f"mooncake-{port}.json"
        settings.write_text(json.dumps(client))
        os.environ["MOONCAKE_CONFIG_PATH"] = str(settings)
        extra = {"lookup_rpc_port": port, "cache_prefix": prefix}
        super().__init__(directory, model, ranks, port, block, "MooncakeStoreConnector", extra, worker_cls="connected.Worker")

    def in_tier(self, prompt: Prompt) -> int:
        request = self.request(prompt)
        client = self.scheduler.connector.connector_scheduler.client
        return int(client.lookup(request.request_id, request.num_tokens, request.block_hashes).hit_length)


class LMCacheEngine(Engine):
    """LMCache in the workers' processes."""

    def __init__(self, directory: Path, model: str, ranks: int, port: int, block: int, settings: dict[str, Any], **args: Any) -> None:
        os.environ |= {f"LMCACHE_{name.upper()}": str(value) for name, value in {"enable_kv_events": True, **settings}.items()}
        sys.path.insert(0, os.environ["IN_PROCESS_LMCACHE"])
        args["worker_extension_cls"] = "lmcache_worker.Extension"
        super().__init__(directory, model, ranks, port, block, "LMCacheConnectorV1", {"lmcache_rpc_port": port}, **args)

    def in_tier(self, prompt: Prompt) -> int:
        name = f"lookup-{next(self.ids)}"
        client = self.scheduler.connector._lmcache_engine.lookup_client
        hit = client.lookup(prompt.tokens, lookup_id=name)
        client.clear_lookup_status(name)
        self.core.collective_rpc("unpin", args=(name,))
        return int(hit)


class LMCacheClient(Engine):
    """An engine that uses LMCache's server."""

    def __init__(self, directory: Path, model: str, ranks: int, port: int, block: int, server: int) -> None:
        extra = {"lmcache.mp.host": "tcp://127.0.0.1", "lmcache.mp.port": server, "lmcache.mp.mp_transfer_mode": "lmcache_driven"}
        super().__init__(directory, model, ranks, port, block, "LMCacheMPConnector", extra)

    def in_tier(self, prompt: Prompt) -> int:
        """The connector looks up only the chunks after the device's prefix."""
        connector, request = self.scheduler.connector, self.request(prompt)
        on_device = self.on_device(prompt)
        deadline = time.monotonic() + TIMEOUT
        while (more := connector.get_num_new_matched_tokens(request, on_device)[0]) is None:
            if time.monotonic() > deadline:
                raise TimeoutError(f"a lookup did not finish in {TIMEOUT} s")
            time.sleep(0.002)
        tracker = connector._get_request_tracker(request.request_id)
        if end := tracker.num_lmcache_hit_tokens:
            connector.scheduler_adapter.free_lookup_locks(tracker.packed_token_ids(), 0, end, request.request_id)
        connector.request_finished(request, [])
        return on_device + int(more)
