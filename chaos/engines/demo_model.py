"""Chat with a real model on two vLLM or SGLang servers on the CPU, through kvcluster proxy and by round robin.

The engines bind their event sockets to every interface, so `make demo-model` runs this in a network namespace.
"""

import argparse
import json
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import demo_sglang
import demo_vllm
import openai
from nodes import HTTP, wait_for
from scenario import events_config
from servers import VLLM, await_http, start

CHATS, TURNS, BLOCK, PORT = 3, 4, 32, 16300
GOODS = ["apples", "nails", "candles", "ropes", "maps", "kettles", "boots", "lamps"]


def inventory(seed: str) -> list[Any]:
    """Begin a conversation with about 370 tokens that no other one shares."""
    rng = random.Random(seed)
    shelves = " ".join(f"Shelf {i} holds {rng.randrange(10, 99)} {rng.choice(GOODS)}." for i in range(1, 31))
    return [{"role": "system", "content": f"Store {rng.randrange(10**6)}. Answer from this inventory. {shelves}"}]


def ask(client: openai.OpenAI, model: str, messages: list[Any]) -> tuple[float, int, int, str | None]:
    """Add a turn. Return the seconds to its first token, its prompt and cached tokens, and the proxy's prediction."""
    messages.append({"role": "user", "content": f"What is on shelf {len(messages)}?"})
    began, first, text = time.monotonic(), 0.0, ""
    stream = client.chat.completions.create(model=model, messages=messages, max_tokens=10, temperature=0, stream=True, stream_options={"include_usage": True})
    for chunk in stream:
        if chunk.choices and chunk.choices[0].delta.content:
            first, text = first or time.monotonic() - began, text + chunk.choices[0].delta.content
    assert text, "the model gave no answer"
    messages.append({"role": "assistant", "content": text})
    details = chunk.usage.prompt_tokens_details
    return first, chunk.usage.prompt_tokens, details and details.cached_tokens or 0, stream.response.headers.get("x-kvcluster-predicted-tokens")


def vllm_command(model: str, port: int, events: dict[str, Any]) -> list[str]:
    return [
        VLLM, "serve", model, "--host=127.0.0.1", f"--port={port}", f"--block-size={BLOCK}", "--max-model-len=2048", "--enforce-eager",
        "--dtype=float32",  # most CPUs emulate the model's bfloat16
        "--enable-prefix-caching", "--enable-prompt-tokens-details", "--kv-events-config", json.dumps(events)]


def run(stack: ExitStack, engine: str, binary: Path, model: str, directory: Path) -> None:
    engines: dict[str, subprocess.Popen[bytes]] = {}
    for port in PORT + 20, PORT + 24:
        if engine == "vllm":
            command = vllm_command(model, port, json.loads((Path(__file__).parents[2] / "deploy/engines/vllm-free-ports.json").read_text()))
            command = demo_vllm.with_adapters(command, model, directory)
        else:
            events = events_config(engine, port, endpoint=f"tcp://*:{port + 1}", replay_endpoint=f"tcp://*:{port + 2}")
            command = demo_sglang.command(model, port, events, demo_sglang.write_adapter(model, directory / "adapter") if engines else None)
        engines[f"http://127.0.0.1:{port}"] = start(stack, directory / f"{engine}{port}.log", command)
    proxy = f"127.0.0.1:{PORT + 16}"
    timeouts = ["--index-timeout=5s", "--tokenize-timeout=30s", "--probe-timeout=30s"]  # the engines use every core
    start(stack, directory / "proxy.log", [str(binary), "proxy", *engines, f"--listen={proxy}", f"--node-listen=127.0.0.1:{PORT}",
                                          "--conversation-memory=0", *timeouts])
    for url, process in engines.items():
        await_http(process, url + "/health")
    wait_for("active streams", lambda: [w["status"] for w in json.load(HTTP.open(f"http://127.0.0.1:{PORT}/workers", timeout=30))] == ["active"] * len(engines))
    wait_for("the proxy", lambda: HTTP.open(f"http://{proxy}/ready", timeout=30).status == 200)
    through, *direct = (
        stack.enter_context(openai.OpenAI(base_url=url + "/v1", api_key="none", max_retries=0, http_client=openai.DefaultHttpxClient(trust_env=False)))
        for url in (f"http://{proxy}", *engines))

    # The two policies take turns, so that other load on the machine affects both.
    policies = {"kvcluster proxy": [through], "round robin": direct}
    chats = {(policy, i): inventory(f"{policy} {i}") for i in range(CHATS) for policy in policies}
    follow_ups: dict[str, list[tuple[float, int, int]]] = {policy: [] for policy in policies}
    for turn in range(TURNS):
        for (policy, i), messages in chats.items():
            clients = policies[policy]
            seconds, prompt, cached, predicted = ask(clients[(turn * CHATS + i) % len(clients)], model, messages)
            print(f"{policy:16} chat {i} turn {turn}: {seconds:5.2f} s, {cached:3} of {prompt} tokens cached, {messages[-1]['content']!r}", flush=True)
            if clients[0] is through:
                assert predicted == str(cached) and (turn == 0 or cached > prompt / 2), f"predicted {predicted} tokens"
            if turn > 0:
                follow_ups[policy].append((seconds, prompt, cached))
    print(f"\nAll {CHATS * TURNS} predictions equal cached_tokens. Time to first token of {CHATS * (TURNS - 1)} follow-ups:")
    for policy, rows in follow_ups.items():
        times, prompts, hits = zip(*rows)
        print(f"{policy:16} mean {statistics.mean(times):.2f} s, median {statistics.median(times):.2f} s, {sum(hits) / sum(prompts):.0%} of tokens cached")
    if engine == "sglang":
        demo_sglang.check_affinity(f"http://{proxy}", model, inventory)
        demo_sglang.check_adapter(f"http://{proxy}", model, inventory)
        demo_sglang.check_refusals(f"http://{proxy}", model)
    else:
        demo_vllm.check_work(f"http://{proxy}", model, inventory)
        demo_vllm.check_adapters(f"http://{proxy}", sorted(directory.glob("vllm*.log")))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("engine", choices=["vllm", "sglang"])
    parser.add_argument("--binary", type=Path, required=True, help="kvcluster binary")
    parser.add_argument("--model", required=True, help="a model in the Hugging Face cache")
    args = parser.parse_args()
    if Path("/proc/net/route").read_text().count("\n") > 1:  # a new namespace has only the heading
        parser.error("the engines would publish prompts to the network; use make demo-model")
    directory = Path(tempfile.mkdtemp(prefix="kvcluster-model-"))
    print(f"starting two {args.engine} servers; logs are in {directory} and are kept on failure", flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with ExitStack() as stack:
        run(stack, args.engine, args.binary, args.model, directory)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
