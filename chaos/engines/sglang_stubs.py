"""Replaces modules that SGLang's caches import but never call. Import this before sglang."""

import importlib.machinery
import sys
from unittest import mock

for name in "sgl_kernel", "sgl_kernel.kvcacheio":
    sys.modules[name] = mock.MagicMock(__spec__=importlib.machinery.ModuleSpec(name, None))
sys.modules["sglang.test.test_utils"] = mock.MagicMock(CustomTestCase=object)
