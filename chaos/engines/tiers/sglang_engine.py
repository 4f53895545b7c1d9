"""SGLang's radix cache and publisher, with its Mooncake backend once for each tensor-parallel rank.

SGLang's cache controller needs a GPU. This driver takes its place: it writes every page through, under the cache's own storage hashes
and the controller's name for the model.
"""

from pathlib import Path
from typing import Any

import sglang_driver
import torch
from scenario import BLOCK, Prompt, span

# isort: split
from sglang.srt.managers.cache_controller import storage_model_name
from sglang.srt.mem_cache.hicache_storage import HiCacheStorageConfig
from sglang.srt.mem_cache.storage.mooncake_store.mooncake_store import MooncakeStore
from sglang.srt.mem_cache.utils import get_storage_hash_str

PART_BYTES = 256


class HostPool:
    """Host memory in which all pages share one buffer for keys and one for values."""

    page_size = BLOCK
    storage_format_tag = None

    def __init__(self) -> None:
        self.kv_buffer = torch.zeros(2 * PART_BYTES, dtype=torch.uint8)

    def get_page_buffer_meta(self, indices: Any) -> tuple[list[int], list[int]]:
        pages, start = len(indices) // BLOCK, self.kv_buffer.data_ptr()
        return [start, start + PART_BYTES] * pages, [PART_BYTES] * 2 * pages


class MooncakeEngine:
    def __init__(self, directory: Path, model: str, ranks: int, port: int, block: int, client: dict[str, Any]) -> None:
        assert block == BLOCK
        self.device = sglang_driver.Engine(port)
        self.publisher = self.device.publisher
        self.stores = []
        for rank in range(ranks):
            config = HiCacheStorageConfig(
                tp_rank=rank,
                tp_size=ranks,
                pp_rank=0,
                pp_size=1,
                attn_cp_rank=0,
                attn_cp_size=1,
                is_mla_model=False,
                enable_storage_metrics=False,
                is_page_first_layout=True,
                model_name=storage_model_name(model, HostPool(), torch.bfloat16),
                extra_config={"local_hostname": "127.0.0.1", **client},
            )
            store = MooncakeStore(config)
            store.register_mem_pool_host(HostPool())
            self.stores.append(store)

    def keys(self, prompt: Prompt, count: int) -> list[str]:
        """Return the storage hashes of the whole pages among the first count tokens."""
        key = self.device.key(Prompt(prompt.tokens[: count // BLOCK * BLOCK], salt=prompt.salt))
        return list(get_storage_hash_str(key, page_size=BLOCK))

    def serve(self, prompt: Prompt) -> list[int]:
        output = span(prompt.tokens[-1] + 1, prompt.output)
        whole = Prompt(prompt.tokens + output, salt=prompt.salt)
        self.device.run(whole)
        self.device.publish()  # the scheduler publishes in every step, and pages reach the pool after their copy to the host
        keys = self.keys(whole, len(whole.tokens))
        for store in self.stores:
            store.batch_set_v1(keys, torch.arange(len(keys) * BLOCK))
        return output

    def remove(self, key: str) -> None:
        """Remove any model's object from the pool."""
        self.stores[0].store.remove(key, True)

    def flush(self) -> None:
        self.device.publish()

    def on_device(self, prompt: Prompt) -> int:
        return int(self.device.check(Prompt(prompt.tokens[:-1], salt=prompt.salt)).truth)

    def in_tier(self, prompt: Prompt) -> int:
        """The controller takes the minimum over the ranks."""
        keys = self.keys(prompt, len(prompt.tokens) - 1)
        return BLOCK * min(int(store.batch_exists(keys)) for store in self.stores)
