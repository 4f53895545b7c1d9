"""Chat with a real model on two vLLM or SGLang servers, through kvcluster proxy and by round robin.

The engines bind their event sockets to every interface, so `make demo-model` runs this in a network namespace.
"""

import argparse
import json
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import demo_sglang
import demo_vllm
from routing_gain import (
    PROXY,
    Workload,
    compare,
    inventory,
    start_proxy,
    table,
    workload_for,
)
from scenario import events_config
from servers import VLLM, await_http, start

BLOCK, PORT = 32, 16300


def vllm_command(model: str, port: int, events: dict[str, Any]) -> list[str]:
    return [
        VLLM, "serve", model, "--host=127.0.0.1", f"--port={port}", f"--block-size={BLOCK}", "--max-model-len=2048", "--enforce-eager",
        "--dtype=float32",  # most CPUs emulate the model's bfloat16
        "--enable-prefix-caching", "--enable-prompt-tokens-details", "--kv-events-config", json.dumps(events)]


def free_port_events() -> dict[str, Any]:
    return json.loads((Path(__file__).parents[2] / "deploy/engines/vllm-free-ports.json").read_text())


def run_on_gpu(stack: ExitStack, binary: Path, model: str, directory: Path) -> None:
    engines = []
    for port in PORT + 20, PORT + 24:
        command = [
            VLLM, "serve", model, "--host=127.0.0.1", f"--port={port}", "--gpu-memory-utilization=0.4", "--enforce-eager",
            "--enable-prompt-tokens-details", "--kv-events-config", json.dumps(free_port_events())]
        engines.append(f"http://127.0.0.1:{port}")
        # A starting server measures the free memory, so the next one waits for it.
        await_http(start(stack, directory / f"vllm{port}.log", command), engines[-1] + "/health")
    workload = workload_for(engines, "")
    print(table(compare(start_proxy(stack, binary, engines, directory, []), engines, workload), len(engines), workload))


def run_on_cpu(stack: ExitStack, engine: str, binary: Path, model: str, directory: Path) -> None:
    engines: dict[str, subprocess.Popen[bytes]] = {}
    for port in PORT + 20, PORT + 24:
        if engine == "vllm":
            command = vllm_command(model, port, free_port_events())
            command = demo_vllm.with_adapters(command, model, directory)
        else:
            events = events_config(engine, port, endpoint=f"tcp://*:{port + 1}", replay_endpoint=f"tcp://*:{port + 2}")
            command = demo_sglang.command(model, port, events, demo_sglang.write_adapter(model, directory / "adapter") if engines else None)
        engines[f"http://127.0.0.1:{port}"] = start(stack, directory / f"{engine}{port}.log", command)
    for url, process in engines.items():
        await_http(process, url + "/health")
    timeouts = ["--index-timeout=5s", "--tokenize-timeout=30s", "--probe-timeout=30s"]  # the engines use every core
    proxy = start_proxy(stack, binary, list(engines), directory, ["--conversation-memory=0", *timeouts])
    workload = Workload(model, chats=8, shelves=30, users=1)
    results = compare(proxy, list(engines), workload)
    print(table(results, len(engines), workload) + "\n")
    for turn in results[PROXY]:
        assert turn.predicted == str(turn.cached) and (not turn.follow_up or turn.cached > turn.prompt / 2), turn
    print(f"All {len(results[PROXY])} predictions equal cached_tokens.")
    if engine == "sglang":
        demo_sglang.check_affinity(proxy, model, inventory)
        demo_sglang.check_adapter(proxy, model, inventory)
        demo_sglang.check_refusals(proxy, model)
    else:
        demo_vllm.check_work(proxy, model, inventory)
        demo_vllm.check_adapters(proxy, sorted(directory.glob("vllm*.log")))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("engine", choices=["vllm", "sglang", "vllm-gpu"])
    parser.add_argument("--binary", type=Path, required=True, help="kvcluster binary")
    parser.add_argument("--model", required=True, help="a model in the Hugging Face cache")
    args = parser.parse_args()
    if Path("/proc/net/route").read_text().count("\n") > 1:  # a new namespace has only the heading
        parser.error("the engines would publish prompts to the network; use make demo-model")
    directory = Path(tempfile.mkdtemp(prefix="kvcluster-model-"))
    print(f"starting two {args.engine} servers; logs are in {directory} and are kept on failure", flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with ExitStack() as stack:
        if args.engine == "vllm-gpu":
            run_on_gpu(stack, args.binary, args.model, directory)
        else:
            run_on_cpu(stack, args.engine, args.binary, args.model, directory)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
