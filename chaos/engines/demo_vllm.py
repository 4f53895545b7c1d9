"""The parts of demo_model.py that only vLLM needs: its adapters, and the fields that change a request's work."""

import json
import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from demo_sglang import RANK, Conversation, post, write_adapter

ADAPTERS, SLOTS, REQUESTS = [f"shop{i}" for i in range(4)], 2, 48
LOAD = "Activating LoRA"  # in vLLM's debug log


def with_adapters(command: list[str], model: str, directory: Path) -> list[str]:
    """Return the command of a server that lists all adapters, has slots for half of them, and logs each load."""
    adapter, logging = directory / "adapter", directory / "logging.json"
    if not adapter.exists():
        write_adapter(model, adapter)
    logging.write_text(json.dumps({
        "version": 1, "disable_existing_loggers": False, "handlers": {"out": {"class": "logging.StreamHandler"}},
        "loggers": {"vllm": {"handlers": ["out"], "level": "INFO", "propagate": False}, "vllm.lora.model_manager": {"level": "DEBUG"}}}))
    return [
        "env", f"VLLM_LOGGING_CONFIG_PATH={logging}", *command, "--enable-lora", f"--max-loras={SLOTS}", f"--max-lora-rank={RANK}",
        "--lora-modules", *(f"{name}={adapter}" for name in ADAPTERS)]


def count_loads(proxy: str, logs: list[Path], seed: int) -> int:
    """Send prompts that share nothing, two at a time, and return how often the servers loaded an adapter."""
    def loads() -> int:
        return sum(log.read_text().count(LOAD) for log in logs)

    rng = random.Random(seed)
    bodies = [{"model": rng.choice(ADAPTERS), "max_tokens": 2, "prompt": rng.sample(range(1000, 9000), 4)} for _ in range(REQUESTS)]
    before = loads()
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda body: post(proxy + "/v1/completions", **body), bodies))
    return loads() - before


def check_adapters(proxy: str, logs: list[Path]) -> None:
    """Without regard for adapters, half of the requests would load one."""
    loads = count_loads(proxy, logs, seed=1)
    assert 0 < loads <= REQUESTS / 4, f"{loads} loads for {REQUESTS} requests"
    print(f"{REQUESTS} requests for {len(ADAPTERS)} adapters made the servers load one {loads} times.")


def check_work(proxy: str, model: str, conversation: Conversation) -> None:
    """Some fields make vLLM compute a prompt that it has cached."""
    messages = [*conversation("work"), {"role": "user", "content": "What is on shelf 1?"}]
    chat: dict[str, Any] = {"url": proxy + "/v1/chat/completions", "messages": messages}
    plain: dict[str, Any] = {"url": proxy + "/v1/completions", "prompt": messages[0]["content"]}
    cases: list[tuple[dict[str, Any], dict[str, Any], bool]] = [
        (chat, {}, False), (chat, {"logprobs": True}, True), (chat, {"prompt_logprobs": 0}, False), (chat, {"echo": True}, False),
        (plain, {}, False), (plain, {"echo": True}, True), (plain, {"echo": True, "logprobs": 0}, False), (plain, {"prompt_logprobs": 1}, False),
    ]
    for request, fields, hit in cases:
        text, headers = post(model=model, **request, **fields)
        cached = (json.loads(text)["usage"]["prompt_tokens_details"] or {}).get("cached_tokens", 0)
        predicted = headers["x-kvcluster-predicted-tokens"]
        assert predicted == str(cached) and hit == (cached > 300), f"{request['url']} {fields}: predicted {predicted} tokens, cached {cached}"
    print(f"All {len(cases)} requests with and without prompt logprobs were predicted exactly.")
