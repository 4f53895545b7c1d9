"""The platform: no device and no kernels."""

from __future__ import annotations

from typing import TYPE_CHECKING

from vllm.platforms.interface import Platform, PlatformEnum

if TYPE_CHECKING:
    from vllm.config import VllmConfig


class NoModelPlatform(Platform):
    _enum = PlatformEnum.OOT
    device_name = device_type = "cpu"
    dist_backend = "gloo"

    @classmethod
    def check_and_update_config(cls, config: VllmConfig) -> None:
        if config.parallel_config.worker_cls == "auto":
            config.parallel_config.worker_cls = "nomodel.worker.Worker"

    import_kernels = classmethod(lambda cls: None)
    update_block_size_for_backend = classmethod(lambda cls, config: None)
    support_hybrid_kv_cache = classmethod(lambda cls: True)
    is_pin_memory_available = classmethod(lambda cls: False)
    get_device_name = classmethod(lambda cls, device_id=0: "none")
    get_device_total_memory = classmethod(lambda cls, device_id=0: 1 << 30)
    manual_seed_all = classmethod(lambda cls, seed: None)
