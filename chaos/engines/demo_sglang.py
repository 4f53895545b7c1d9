"""The parts of demo_model.py that only SGLang needs: its command, and checks of its own request syntax."""

import json
import sys
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from email.message import Message
from pathlib import Path
from typing import Any

from nodes import HTTP, wait_for

ADAPTER, RANK = "shop", 8
Conversation = Callable[[str], list[Any]]


def command(model: str, port: int, events: dict[str, Any], adapter: Path | None) -> list[str]:
    """Return the command of a server. One with an adapter also has a short queue, so that it refuses requests."""
    extras = ["--enable-lora", "--lora-backend=torch_native", f"--lora-paths={ADAPTER}={adapter}", "--max-running-requests=1", "--max-queued-requests=1"]
    return [
        "env", f"PYTHONPATH={Path(__file__).resolve().parent / 'sglang_cpu'}", "TORCHDYNAMO_DISABLE=1",
        sys.executable, "-m", "sglang.launch_server", f"--model-path={model}", "--host=127.0.0.1", f"--port={port}", "--page-size=16",
        "--device=cpu", "--attention-backend=torch_native", "--dtype=float32", "--max-total-tokens=16384", "--context-length=2048",
        "--sleep-on-idle", "--enable-cache-report", "--kv-events-config", json.dumps(events), *(extras if adapter else [])]


def write_adapter(model: str, directory: Path) -> Path:
    """Write a LoRA adapter with small random weights."""
    import numpy
    from huggingface_hub import hf_hub_download
    from safetensors.numpy import save_file

    config, rng = json.loads(Path(hf_hub_download(model, "config.json")).read_text()), numpy.random.default_rng(1)
    width = config["hidden_size"]
    directory.mkdir()
    save_file({
        f"base_model.model.model.layers.{layer}.self_attn.o_proj.lora_{name}.weight": rng.normal(0, 0.01, shape).astype("float32")
        for layer in range(config["num_hidden_layers"]) for name, shape in (("A", (RANK, width)), ("B", (width, RANK)))
    }, directory / "adapter_model.safetensors")
    (directory / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": RANK, "lora_alpha": RANK, "target_modules": ["o_proj"]}))
    return directory


def post(url: str, **body: Any) -> tuple[str, Message]:
    request = urllib.request.Request(url, json.dumps({"max_tokens": 4, "temperature": 0, **body}).encode(), {"Content-Type": "application/json"})
    with HTTP.open(request, timeout=600) as response:
        return response.read().decode(), response.headers


def check_affinity(proxy: str, model: str, conversation: Conversation) -> None:
    """SGLang cannot tokenize the Messages API, so these conversations return by their digest."""
    for chat in range(3):
        system, messages, workers = conversation(f"messages {chat}")[0]["content"], [], set()
        for turn in range(3):
            messages.append({"role": "user", "content": f"What is on shelf {turn + 1}?"})
            text, headers = post(proxy + "/v1/messages", model=model, system=system, messages=messages)
            reply = json.loads(text)
            messages.append({"role": "assistant", "content": reply["content"]})
            workers.add(headers["x-kvcluster-worker"])
            assert "x-kvcluster-predicted-tokens" not in headers, "a prediction without tokens"
            assert len(workers) == 1 and (turn == 0 or reply["usage"]["cache_read_input_tokens"] > 300), f"turn {turn}: {workers}, {reply['usage']}"
    print("All 6 later turns of /v1/messages kept their cache without tokens.")


def check_adapter(proxy: str, model: str, conversation: Conversation) -> None:
    """Only one server has the adapter, and each spelling must be scored as that server reads it."""
    def listed() -> bool:
        with HTTP.open(proxy + "/v1/models", timeout=60) as response:
            return sorted(card["id"] for card in json.load(response)["data"]) == [model, f"{model}:{ADAPTER}"]

    wait_for("the adapter under the name that selects it", listed)
    messages = [*conversation("adapter"), {"role": "user", "content": "What is on shelf 1?"}]
    for names, hit in (
        ({"model": f"{model}:{ADAPTER}"}, False), ({"model": model, "lora_path": ADAPTER}, True), ({"model": f"default:{ADAPTER}"}, True),
        ({"model": ADAPTER}, False), ({}, True), ({"model": "default"}, True),  # these select the base model
    ):
        text, headers = post(proxy + "/v1/chat/completions", messages=messages, **names)
        cached = (json.loads(text)["usage"]["prompt_tokens_details"] or {}).get("cached_tokens", 0)
        predicted = headers["x-kvcluster-predicted-tokens"]
        assert predicted == str(cached) and hit == (cached > 300), f"{names}: predicted {predicted} tokens, cached {cached}"
    print("All 6 ways to name the adapter or the base model were predicted exactly.")


def check_refusals(proxy: str, model: str) -> None:
    """SGLang refuses a stream with status 200 and an error event. The proxy must retry it on the other server."""
    def retries() -> float:
        with HTTP.open(proxy + "/metrics", timeout=60) as response:
            return next(float(line.split()[1]) for line in response if line.startswith(b"kvcluster_proxy_retries_total"))

    def stream(i: int) -> str:
        path = ("/v1/chat/completions", "/v1/messages")[i % 2]
        return post(proxy + path, model=model, stream=True, max_tokens=8, messages=[{"role": "user", "content": f"Count from {i}."}])[0]

    before = retries()
    with ThreadPoolExecutor(10) as pool:
        failed = [text for text in pool.map(stream, range(10)) if '"error"' in text]
    assert not failed and retries() > before, f"{retries() - before} retries; failed streams: {failed}"
    print(f"All 10 concurrent streams were served, after {retries() - before:.0f} refusals.")
