"""Extends a vLLM worker that runs LMCache in its process. LMCache has no copies for a CPU, so it gets its own mock."""

from lmcache.v1 import gpu_connector
from vllm.distributed.kv_transfer import get_kv_transfer_group

gpu_connector.CreateGPUConnector = lambda config, metadata, *_, **__: gpu_connector.MockGPUConnector(metadata.kv_shape)


class Extension:
    def unpin(self, lookup: str) -> None:
        """Release the chunks that a lookup has pinned."""
        get_kv_transfer_group()._lmcache_engine.lmcache_engine.lookup_unpin(lookup)
