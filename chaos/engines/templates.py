"""Predictions and reuse of an agent under real chat templates, which come from the package trl."""

import importlib.metadata
import json
import random
import re
from collections.abc import Iterator
from pathlib import Path
from urllib.request import Request

from agents import MODEL, Agent, Corpus, Turn
from nodes import HTTP

# All but the last rewrite earlier turns at a user message.
TEMPLATES = ("qwen3_6", "glm4_7", "gemma4", "qwen3_8")
MAX_TOO_HIGH = 0.02


def read_template(name: str) -> str:
    return Path(str(importlib.metadata.distribution("trl").locate_file(f"trl/chat_templates/{name}.jinja"))).read_text()


def add_markers(tokenizer: Path, template: str) -> None:
    """Make each marker of the template one token, as its model's own tokenizer does."""
    data = json.loads(tokenizer.read_text())
    known = {token["content"] for token in data["added_tokens"]}
    markers = sorted(set(re.findall(r"<[|/]?[a-z_\"]+\|?>", template)) - known)
    flags = {"single_word": False, "lstrip": False, "rstrip": False, "normalized": False, "special": False}
    data["added_tokens"] += [{"id": len(data["model"]["vocab"]) + i, "content": marker, **flags} for i, marker in enumerate(markers)]
    tokenizer.write_text(json.dumps(data))


def play(corpus: Corpus, port: int, name: str, seed: int, turns: int) -> list[Turn]:
    """Play four agents that resend their reasoning. A fifth of their turns are user messages."""
    draw = random.Random(seed)
    agents = [Agent(corpus, name, 100 * seed + i, reasons=True) for i in range(4)]
    for n in range(turns):
        agent = agents[n % len(agents)]
        if agent.turns and draw.random() < 0.2:
            agent.continue_with_user(40)
        else:
            agent.call_tool(150 if agent.turns else 1500)
        agent.ask(port)
    return [turn for agent in agents for turn in agent.turns]


def play_reminders(corpus: Corpus, port: int, name: str, turns: int) -> list[Turn]:
    """Append a system message to each turn of the Messages API, as Claude Code does. For some templates, vLLM moves it to the front."""
    draw, played = random.Random(1), []
    messages = [{"role": "user", "content": corpus.excerpt(draw, 1500)}]
    for n in range(turns):
        body = json.dumps({"model": MODEL, "system": name, "messages": messages, "max_tokens": 8}).encode()
        with HTTP.open(Request(f"http://127.0.0.1:{port}/v1/messages", body, {"Content-Type": "application/json"}), timeout=300) as response:
            usage, headers = json.load(response)["usage"], response.headers
        cached = usage.get("cache_read_input_tokens") or 0
        prompt = usage["input_tokens"] + cached + (usage.get("cache_creation_input_tokens") or 0)
        played.append(Turn(0, prompt, cached, headers["X-Kvcluster-Worker"], headers["X-Kvcluster-Basis"], int(headers["X-Kvcluster-Predicted-Tokens"])))
        messages += [{"role": "assistant", "content": "Done."}, {"role": "user", "content": corpus.excerpt(draw, 100)}, {"role": "system", "content": f"Reminder {n}."}]
    return played


def judge(title: str, turns: list[Turn]) -> Iterator[str]:
    high = sum(turn.predicted > turn.cached for turn in turns)
    print(summary := f"{title}: {high} of {len(turns)} turns were predicted above their hit", flush=True)
    if high > MAX_TOO_HIGH * len(turns):
        yield summary
