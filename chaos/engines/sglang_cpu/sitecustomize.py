"""Lets SGLang compute a model on a CPU without its compiled kernels. Put this directory on PYTHONPATH.

Python imports this module at startup, so it also reaches the processes that SGLang spawns.
"""

import sys
from collections.abc import Callable
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, NoReturn

import torch


class Kernel(ModuleType):
    """Any name in sgl_kernel. SGLang imports many, but its PyTorch backends call none."""

    def __getattr__(self, name: str) -> "Kernel":
        if name.startswith("__"):
            raise AttributeError(name)
        return Kernel(f"{self.__name__}.{name}")

    def __call__(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise NotImplementedError(f"{self.__name__} is not installed; select a torch_native backend")


class KernelImporter(MetaPathFinder, Loader):
    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        # SGLang replaces scalar_type itself if the import fails.
        if name.partition(".")[0] != "sgl_kernel" or name == "sgl_kernel.scalar_type":
            return None
        return ModuleSpec(name, self, is_package=True)

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return Kernel(spec.name)

    def exec_module(self, module: ModuleType) -> None:
        pass


def unpinned(create: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *args, pin_memory=False, **kwargs: create(*args, **kwargs)


sys.meta_path.append(KernelImporter())
# The LoRA layers pin memory, which needs a GPU driver.
torch.tensor, torch.zeros = unpinned(torch.tensor), unpinned(torch.zeros)
torch.Tensor.pin_memory = lambda self: self
