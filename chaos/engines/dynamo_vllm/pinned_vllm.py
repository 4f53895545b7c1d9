"""A vLLM plugin that adapts nomodel to the older vLLM that Dynamo pins."""

import importlib
import os
from typing import Any


def register() -> None:
    import torch
    from vllm.distributed.kv_transfer.kv_connector.v1.offloading.common import (
        TransferJob,
    )
    from vllm.utils import system_utils
    from vllm.v1.kv_cache_interface import FullAttentionSpec
    from vllm.v1.outputs import ModelRunnerOutput

    def layers(worker: Any) -> dict[str, Any]:
        return {"model.layers.0.attn": FullAttentionSpec(block_size=worker.cache_config.block_size, num_kv_heads=1, head_size=8, dtype=torch.float16)}

    def output(req_ids: list[str], **fields: Any) -> Any:
        return ModelRunnerOutput(req_ids, {name: i for i, name in enumerate(req_ids)}, **fields)

    nomodel: Any = importlib.import_module("nomodel.worker")
    nomodel.Worker.get_kv_cache_spec = layers
    nomodel.ModelRunnerOutput = output
    TransferJob.sync = False
    # A spawned engine would import everything again.
    system_utils._maybe_force_spawn = lambda: os.environ.update(VLLM_WORKER_MULTIPROC_METHOD="fork")
