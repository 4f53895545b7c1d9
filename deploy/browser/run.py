"""Runs all browser tests; see make test-ui."""

import unittest
from pathlib import Path

from harness import parser, unittest_args

unittest.main(module=None, argv=[parser.prog, "discover", "-s", str(Path(__file__).parent), *unittest_args], verbosity=2)
