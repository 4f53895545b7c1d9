"""Send the same kind of chats to running engines by round robin and through kvcluster proxy, and print a Markdown table.

The engines must serve one model and publish their KV events. $VLLM_API_KEY is their key, if they have one.
This script needs only Python's standard library.
"""

import argparse
import json
import os
import random
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from nodes import HTTP, wait_for
from servers import start

ROUND_ROBIN, PROXY = "Round robin", "kvcluster proxy"
TURNS, REPLY_TOKENS = 4, 10
SHELF_TOKENS = 13  # the most that common tokenizers need for one shelf
GOODS = ["apples", "nails", "candles", "ropes", "maps", "kettles", "boots", "lamps"]

Results = dict[str, list["Turn"]]


@dataclass(frozen=True)
class Workload:
    model: str
    chats: int  # for each policy
    shelves: int  # in each chat's system prompt
    users: int  # requests in flight
    key: str = ""


@dataclass(frozen=True)
class Turn:
    follow_up: bool
    seconds: float  # to the first token
    prompt: int
    cached: int
    predicted: str | None  # the proxy's header


def inventory(seed: str, shelves: int = 30) -> list[Any]:
    """Begin a conversation that shares no block with another one. 30 shelves are about 370 tokens."""
    rng = random.Random(seed)
    stock = " ".join(f"Shelf {i + 1} holds {rng.randrange(10, 99)} {rng.choice(GOODS)}." for i in range(shelves))
    return [{"role": "system", "content": f"Store {rng.randrange(10**6)}. Answer from this inventory. {stock}"}]


def call(url: str, key: str, body: dict[str, Any] | None = None) -> Any:
    headers = {"Content-Type": "application/json"}
    if key:
        headers["Authorization"] = f"Bearer {key}"
    request = urllib.request.Request(url, json.dumps(body).encode() if body else None, headers)
    try:
        return HTTP.open(request, timeout=300)
    except urllib.error.HTTPError as error:
        remedy = "; set VLLM_API_KEY to the engines' key" if error.code == 401 else ""
        raise OSError(f"{url} answered {error.code} {error.read(300).decode(errors='replace')!r}{remedy}") from None
    except OSError as error:
        raise OSError(f"cannot reach {url}: {error}") from None


def ask(url: str, workload: Workload, messages: list[Any]) -> Turn:
    """Add a question and its answer to a conversation."""
    follow_up = len(messages) > 1
    messages.append({"role": "user", "content": f"What is on shelf {len(messages)}?"})
    body = {
        "model": workload.model, "messages": messages, "max_tokens": REPLY_TOKENS, "temperature": 0,
        "stream": True, "stream_options": {"include_usage": True}}
    began, first, text, usage = time.monotonic(), 0.0, "", None
    with call(url + "/v1/chat/completions", workload.key, body) as response:
        for chunk in (json.loads(line[6:]) for line in response if line.startswith(b"data: {")):
            if "error" in chunk:
                raise OSError(f"{url} failed during a response: {chunk['error']!r}")
            usage = chunk.get("usage") or usage
            for delta in (choice["delta"] for choice in chunk["choices"]):
                text += delta.get("content") or ""
                if not first and any(delta.get(field) for field in ("content", "reasoning", "reasoning_content")):
                    first = time.monotonic() - began
    if not first or not usage:
        raise OSError(f"{url} gave no tokens, or no usage")
    messages.append({"role": "assistant", "content": text})
    cached = (usage.get("prompt_tokens_details") or {}).get("cached_tokens") or 0
    return Turn(follow_up, first, usage["prompt_tokens"], cached, response.headers.get("x-kvcluster-predicted-tokens"))


def compare(proxy: str, engines: list[str], workload: Workload) -> Results:
    """The policies take turns, so that other load affects both. Each has its own prompts, which are new in every run."""
    targets = {ROUND_ROBIN: engines, PROXY: [proxy]}
    chats = {policy: [inventory(f"{time.time()} {policy} {i}", workload.shelves) for i in range(workload.chats)] for policy in targets}
    results: Results = {policy: [] for policy in targets}
    with ThreadPoolExecutor(workload.users) as pool:
        for url in engines:  # an engine's first request is slow
            ask(url, workload, inventory(f"{time.time()} warm-up", workload.shelves))
        for turn in range(TURNS):
            print(f"turn {turn + 1} of {TURNS}", file=sys.stderr, flush=True)
            # In a fixed order, round robin would either keep every chat on its engine or move every one.
            order = random.Random(turn).sample(range(workload.chats), workload.chats)
            for policy, urls in targets.items():
                asked = [pool.submit(ask, urls[place % len(urls)], workload, chats[policy][i]) for place, i in enumerate(order)]
                results[policy] += [future.result() for future in asked]
    return results


def table(results: Results, engines: int, workload: Workload) -> str:
    tokens = statistics.mean(turn.prompt for turn in results[PROXY])
    lines = [
        (f"{workload.model} on {engines} engines: {workload.chats} chats of {TURNS} turns and about {tokens:,.0f} tokens, "
         f"{workload.users} at a time. Times are to the first token."),
        "",
        "| Routing | Follow-ups' tokens cached | Follow-ups: mean | Median | p90 | First turns: mean |",
        "| --- | --- | --- | --- | --- | --- |"]
    for policy, turns in results.items():
        follow_ups = [turn for turn in turns if turn.follow_up]
        share = sum(turn.cached for turn in follow_ups) / sum(turn.prompt for turn in follow_ups)
        times = [turn.seconds for turn in follow_ups]
        first_turns = statistics.mean(turn.seconds for turn in turns if not turn.follow_up)
        figures = [statistics.mean(times), statistics.median(times), statistics.quantiles(times, n=10, method="inclusive")[-1], first_turns]
        lines.append(f"| {policy} | {100 * share:.0f} % | " + " | ".join(f"{1000 * seconds:,.0f} ms" for seconds in figures) + " |")
    if not any(turn.cached for turns in results.values() for turn in turns):
        lines += ["", "No engine reported cached tokens. vLLM needs --enable-prompt-tokens-details, and SGLang --enable-cache-report."]
    return "\n".join(lines)


def workload_for(engines: list[str], key: str) -> Workload:
    """Return chats of up to 4,000 tokens, in numbers that follow the fleet's size."""
    models = []
    for url in engines:
        with call(url + "/v1/models", key) as response:
            models.append(json.load(response)["data"][0])
    names = sorted({model["id"] for model in models})
    if len(names) > 1:
        raise OSError(f"the engines serve different models, {names}; give the URLs of one")
    tokens = min(4000, *((model.get("max_model_len") or 8000) // 2 for model in models))
    return Workload(names[0], chats=8 * len(engines), shelves=tokens // SHELF_TOKENS, users=2 * len(engines), key=key)


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def start_proxy(stack: ExitStack, binary: Path, engines: list[str], directory: Path, flags: list[str]) -> str:
    """Return the URL of a new proxy, once it follows the events of every engine."""
    proxy, node = (f"127.0.0.1:{port}" for port in free_ports(2))
    log = directory / "proxy.log"
    process = start(stack, log, [str(binary), "proxy", *engines, f"--listen={proxy}", f"--node-listen={node}", *flags])

    def follows_all() -> bool:
        if process.poll() is not None:
            raise RuntimeError(f"the proxy ended:\n{log.read_text()}")
        with call(f"http://{node}/workers", "") as response:
            return [worker["status"] for worker in json.load(response)] == ["active"] * len(engines)

    try:
        wait_for("the engines' events", follows_all)
    except TimeoutError as error:
        workers = subprocess.run([str(binary), "workers", f"--server={node}"], capture_output=True, text=True, timeout=30, check=False)
        raise OSError(f"{error}; see docs/engines.md\n{workers.stdout}{workers.stderr}{log.read_text()}") from None
    wait_for("the proxy", lambda: call(f"http://{proxy}/ready", "").status == 200)
    return f"http://{proxy}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("urls", nargs="+", metavar="URL", help="an engine's base URL, such as http://10.0.0.7:8000")
    parser.add_argument("--binary", type=Path, required=True, help="kvcluster binary")
    args = parser.parse_args()
    engines = list(dict.fromkeys(url.rstrip("/").removesuffix("/v1") for urls in args.urls for url in urls.split(",") if url))
    if len(engines) < 2 or not all(url.startswith(("http://", "https://")) for url in engines):
        parser.error("give two or more engines, such as http://10.0.0.7:8000 http://10.0.0.8:8000")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        with tempfile.TemporaryDirectory(prefix="kvcluster-compare-") as directory, ExitStack() as stack:
            workload = workload_for(engines, os.environ.get("VLLM_API_KEY", ""))
            flags = []
            if workload.key:
                key_file = Path(directory, "engine.key")
                key_file.touch(0o600)
                key_file.write_text(workload.key)
                flags.append(f"--engine-key-file={key_file}")
            proxy = start_proxy(stack, args.binary, engines, Path(directory), flags)
            print(table(compare(proxy, engines, workload), len(engines), workload))
    except (OSError, RuntimeError, ValueError) as error:
        sys.exit(f"demo-model: {error}")


if __name__ == "__main__":
    main()
