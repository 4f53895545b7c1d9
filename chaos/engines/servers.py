"""Server processes that end with the script."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from nodes import HTTP

START_TIMEOUT = 900  # seconds; the first start compiles vLLM's Python files
VLLM = str(Path(sys.executable).parent / "vllm")


def start(stack: ExitStack, log: Path, command: list[str]) -> subprocess.Popen[bytes]:
    with log.open("w") as out:
        process = stack.enter_context(subprocess.Popen(command, stdout=out, stderr=out, start_new_session=True))
    stack.callback(kill, process)
    return process


def kill(process: subprocess.Popen[bytes]) -> None:
    """Kill the process and its children."""
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def await_http(process: subprocess.Popen[bytes], url: str) -> None:
    deadline = time.monotonic() + START_TIMEOUT
    while process.poll() is None and time.monotonic() < deadline:
        with suppress(OSError), HTTP.open(url, timeout=10):
            return
        time.sleep(0.5)
    raise RuntimeError(f"{url} did not come up (exit code {process.returncode})")
