"""A worker that counts upwards instead of sampling, so equal prompts get equal answers.

NOMODEL_LAYERS names the model's kinds of layers: "full", "swa:128,full", "mamba,full", "local:256,full", "dflash:128,full", ...
A suffix gives a layer its own block size, as in "swa:128@16,full@64".
NOMODEL_PASS_SECONDS and NOMODEL_TOKEN_SECONDS make a step take time: a fixed part, and one for each computed token.
NOMODEL_LOGPROB is the log-probability of every token, and so stands for the weights.
"""

import os
import time
from typing import Any

import numpy as np
import torch
from vllm.distributed.kv_events import ZmqEventPublisher
from vllm.v1.core import single_type_kv_cache_manager as managers
from vllm.v1.kv_cache_interface import AttentionSpec, MambaSpec
from vllm.v1.outputs import KVConnectorOutput, LogprobsLists, ModelRunnerOutput
from vllm.v1.worker.worker_base import CompilationTimes, WorkerBase

PASS_SECONDS = float(os.environ.get("NOMODEL_PASS_SECONDS", "0"))
TOKEN_SECONDS = float(os.environ.get("NOMODEL_TOKEN_SECONDS", "0"))
LOGPROB = float(os.environ.get("NOMODEL_LOGPROB", "-5"))
MAX_LOGPROBS = 20

# vLLM binds wildcard addresses only; tests stay on the loopback.
ZmqEventPublisher._is_bind_endpoint = staticmethod(lambda endpoint: True)


def logprobs_of(sampled: list[list[int]]) -> LogprobsLists:
    """Return a row for each request: its sampled token, and then the most likely ones, of which that is the first."""
    tokens = np.array([more[0] if more else 0 for more in sampled])
    ids = tokens[:, None] + np.array([0, *range(MAX_LOGPROBS)])
    return LogprobsLists(ids.astype(np.int32), np.full(ids.shape, LOGPROB, np.float32), np.ones(len(sampled), np.int32))


class Worker(WorkerBase):
    def init_device(self) -> None:
        self.texts: dict[str, list[int]] = {}
        self.output: Any = None
        self.reused = 0  # tokens of the latest request that the scheduler did not compute

    def get_kv_cache_layer_configs(self) -> dict[str, Any]:
        layers = {}
        for i, word in enumerate(os.environ.get("NOMODEL_LAYERS", "full").split(",")):
            name, _, own = word.partition("@")
            kind, _, window = name.partition(":")
            size = int(own or self.cache_config.block_size)
            # Pages of equal size keep vLLM from changing the block sizes.
            spec = AttentionSpec(block_size=size, num_kv_heads=1, head_size=2048 // size if own else 8, dtype=torch.float16)
            if kind == "full":
                layer = managers.FullAttentionManager.layer_config(spec)
            elif kind == "swa":
                layer = managers.SlidingWindowManager.layer_config(spec, sliding_window=int(window))
            elif kind == "dflash":
                layer = managers.DFlashSlidingWindowManager.layer_config(spec, sliding_window=int(window))
            elif kind == "local":
                layer = managers.ChunkedLocalAttentionManager.layer_config(spec, attention_chunk_size=int(window))
            else:
                self.cache_config.mamba_block_size = size
                state = MambaSpec(block_size=size, shapes=((spec.page_size_bytes // 2,),), dtypes=(torch.float16,))
                layer = managers.MambaManager.layer_config(state, enable_prefix_caching=True)
            layers[f"model.layers.{i}.attn"] = layer
        return layers

    def execute_model(self, step: Any) -> Any:
        for name in step.finished_req_ids:
            self.texts.pop(name, None)
        old = step.scheduled_cached_reqs
        done = dict(zip(old.req_ids, old.num_computed_tokens))
        for new in step.scheduled_new_reqs:
            self.texts[new.req_id] = list(new.prefill_token_ids or new.prompt_token_ids)
            done[new.req_id] = self.reused = new.num_computed_tokens
        if tokens := step.total_num_scheduled_tokens:
            time.sleep(PASS_SECONDS + TOKEN_SECONDS * tokens)
        sampled = []
        for name, count in step.num_scheduled_tokens.items():
            text = self.texts[name]
            more = [text[-1] + 1] if done[name] + count >= len(text) else []
            text += more
            sampled.append(more)
        self.output = ModelRunnerOutput(req_ids=list(step.num_scheduled_tokens), sampled_token_ids=sampled)
        if any(new.sampling_params and new.sampling_params.logprobs is not None for new in step.scheduled_new_reqs):
            self.output.logprobs = logprobs_of(sampled)
        if step.kv_connector_metadata is not None:
            self.output.kv_connector_output = self.transfer(step)
        return None if sampled else self.output

    def transfer(self, step: Any) -> KVConnectorOutput:
        """The OffloadingConnector's copies are done at once."""
        from vllm.distributed.kv_transfer.kv_connector.v1.offloading.common import (
            OffloadingWorkerMetadata,
        )
        jobs = step.kv_connector_metadata
        return KVConnectorOutput(
            finished_recving={job.req_id for job in jobs.load_jobs.values() if not job.sync},
            kv_connector_worker_meta=OffloadingWorkerMetadata(completed_jobs=dict.fromkeys([*jobs.load_jobs, *jobs.store_jobs], 1)))

    def sample_tokens(self, grammar: Any) -> Any:
        return self.output

    def nothing(self, *args: Any, **kwargs: Any) -> None:
        return None

    load_model = initialize_from_config = take_draft_token_ids = shutdown = sleep = wake_up = nothing
    reset_mm_cache = reset_encoder_cache = get_kv_connector_handshake_metadata = notify_kv_cache_ready = nothing
    disable_extensible_kv_cache = synchronize_device = nothing

    def extensible_kv_cache_unsupported_reason(self) -> str: return "no device"
    def get_supported_kv_cache_layouts(self) -> list[str]: return ["LBHNC"]
    def determine_available_memory(self) -> int: return 1 << 30
    def compile_or_warm_up_model(self) -> Any: return CompilationTimes(0, 0)
    def get_supported_tasks(self) -> tuple[str, ...]: return ("generate",)
    def supports_draft_weight_updates(self) -> bool: return False
    def add_lora(self, request: Any) -> bool: return True
    def remove_lora(self, number: Any) -> bool: return True
