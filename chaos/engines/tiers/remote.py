"""Engines in processes of their own, because vLLM and its connectors keep global state."""

import importlib
import multiprocessing
import os
import signal
import traceback
from contextlib import ExitStack, suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

TIMEOUT = 900  # seconds; the first start compiles the engine's Python files


class Remote:
    """An instance of the class named by kind, as in "vllm_engine.LMCacheEngine". Closing stack kills it."""

    def __init__(self, stack: ExitStack, log: Path, kind: str, **arguments: Any) -> None:
        self.log = log
        self.pipe, other_end = multiprocessing.Pipe()
        self.process = multiprocessing.get_context("spawn").Process(target=serve, args=(other_end, log, kind, arguments))
        self.process.start()
        other_end.close()
        stack.callback(self.kill)

    def call(self, method: str, *arguments: Any) -> Any:
        try:
            self.pipe.send((method, arguments))
            if self.pipe.poll(TIMEOUT):
                return self.pipe.recv()
        except (EOFError, OSError) as error:
            raise RuntimeError(f"an engine failed in {method}: see {self.log}") from error
        raise TimeoutError(f"an engine did not finish {method} in {TIMEOUT} s: see {self.log}")

    def kill(self) -> None:
        assert self.process.pid
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.kill()
        self.process.join()


def serve(pipe: Connection, log: Path, kind: str, arguments: dict[str, Any]) -> None:
    os.setsid()
    with log.open("w") as out:
        os.dup2(out.fileno(), 1)
        os.dup2(out.fileno(), 2)
    try:
        module, name = kind.split(".")
        engine = getattr(importlib.import_module(module), name)(**arguments)
        while True:
            method, values = pipe.recv()
            pipe.send(published(engine.publisher, *values) if method == "published" else getattr(engine, method)(*values))
    except BaseException:  # noqa: BLE001 - the engines' threads would keep the process alive
        traceback.print_exc()
        os.killpg(0, signal.SIGKILL)


def published(publisher: Any, first: int) -> list[bytes]:
    """Return the batches from sequence number first."""
    publisher._event_queue.join()
    return [entry[-1] for entry in list(publisher._buffer) if entry[0] >= first]
