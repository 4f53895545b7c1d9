"""A vLLM worker without a model that runs the worker side of a real KV connector, on tensors in host memory."""

from types import SimpleNamespace
from typing import Any

import torch
from nomodel import worker
from vllm.config import set_current_vllm_config
from vllm.distributed import (
    ensure_model_parallel_initialized,
    init_distributed_environment,
)
from vllm.distributed.kv_transfer import (
    ensure_kv_transfer_initialized,
    get_kv_transfer_group,
)
from vllm.v1.outputs import KVConnectorOutput
from vllm.v1.worker.utils import allocate_kv_cache

# Mooncake's connector waits for the device before it copies.
torch.cuda.Event = lambda: SimpleNamespace(record=lambda: None, synchronize=lambda: None)


class Worker(worker.Worker):
    def init_device(self) -> None:
        super().init_device()
        ranks = self.parallel_config.tensor_parallel_size
        with set_current_vllm_config(self.vllm_config):
            init_distributed_environment(ranks, self.rank, self.distributed_init_method, self.local_rank, "gloo")
            ensure_model_parallel_initialized(ranks, 1)

    def initialize_from_config(self, config: Any) -> None:
        self.cache_config.num_gpu_blocks = config.num_blocks
        self.cache_config.hash_block_size = config.hash_block_size
        with set_current_vllm_config(self.vllm_config):
            ensure_kv_transfer_initialized(self.vllm_config, config)
            self.connector = get_kv_transfer_group()
            self.caches = allocate_kv_cache(config, torch.device("cpu"), self.cache_config.get_resolved_kv_cache_layout())
            self.connector.register_kv_caches(self.caches)

    def transfer(self, step: Any) -> KVConnectorOutput:
        """Make the calls that vLLM's model runner makes around a forward pass."""
        connector = self.connector
        connector.bind_connector_metadata(step.kv_connector_metadata)
        connector.start_load_kv(SimpleNamespace(attn_metadata={}, no_compile_layers={}))
        connector.wait_for_save()
        results = connector.get_transfer_results(step.finished_req_ids)
        output = KVConnectorOutput(
            finished_sending=results.finished_sending,
            finished_recving=results.finished_recving,
            invalid_block_ids=connector.get_block_ids_with_load_errors(),
            kv_connector_worker_meta=connector.build_connector_worker_meta(),
            kv_cache_events=connector.get_kv_connector_kv_cache_events(),
        )
        connector.clear_connector_metadata()
        return output
