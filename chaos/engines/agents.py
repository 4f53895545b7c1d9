"""Generated conversations of a coding agent, and a client that times their turns."""

import http.client
import json
import random
import shutil
import time
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tokenizers import Tokenizer

MODEL = "agent"
TOOLS = [{"type": "function", "function": {
    "name": "read", "description": "Read a part of a file.", "parameters": {"type": "object", "properties": {"offset": {"type": "integer"}}}}}]
TEMPLATE = (
    "{% if tools %}<|im_start|>tools\n{{ tools | tojson }}<|im_end|>\n{% endif %}"
    "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content or '' }}"
    "{% for call in m.tool_calls or [] %}<call>{{ call.function | tojson }}</call>{% endfor %}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}")


def write_model(directory: Path, tokenizer: Path, context: int, template: str = TEMPLATE) -> None:
    """Write a model that has a real tokenizer and no weights."""
    directory.mkdir()
    config = json.loads((Path(__file__).parent / "model/config.json").read_text())
    (directory / "config.json").write_text(json.dumps({**config, "max_position_embeddings": context}))
    shutil.copy(tokenizer, directory / "tokenizer.json")
    (directory / "tokenizer_config.json").write_text(
        json.dumps({"tokenizer_class": "PreTrainedTokenizerFast", "eos_token": "<|endoftext|>", "chat_template": template}))


class Corpus:
    """This repository's Go source, which stands for the files that an agent reads."""

    def __init__(self, tokenizer: Path) -> None:
        files = sorted((Path(__file__).parents[2] / "router").rglob("*.go"))
        self.text = "".join(f.read_text() for f in files)[:600_000]
        self.starts = [start for start, _ in Tokenizer.from_file(str(tokenizer)).encode(self.text).offsets]

    def excerpt(self, draw: random.Random, tokens: int) -> str:
        first = draw.randrange(len(self.starts) - tokens)
        return self.text[self.starts[first]:self.starts[first + tokens]]


@dataclass
class Turn:
    seconds: float  # to the first byte of the response's body
    prompt: int
    cached: int
    worker: str  # this and the basis are "" without kvcluster
    basis: str
    predicted: int = 0


class Agent:
    """One conversation. Agents of one seed differ only in their name, which keeps their caches apart."""

    def __init__(self, corpus: Corpus, name: str, seed: int, system: str = "You are a coding agent.", reasons: bool = False) -> None:
        self.corpus, self.draw, self.reasons = corpus, random.Random(seed), reasons
        self.messages: list[dict[str, Any]] = [{"role": "system", "content": f"{name}. {system}"}, {"role": "user", "content": f"Do task {seed}."}]
        self.turns: list[Turn] = []

    def work(self, tokens: int) -> None:
        """Add about this many tokens, as tool calls of up to 2,000. A tenth are user messages instead."""
        for done in range(0, tokens, 2000):
            add = self.continue_with_user if self.draw.random() < 0.1 else self.call_tool
            add(min(tokens - done, 2000))

    def reply(self, **fields: Any) -> None:
        if self.reasons:
            fields["reasoning_content"] = self.corpus.excerpt(self.draw, 40)
        self.messages.append({"role": "assistant", **fields})

    def continue_with_user(self, tokens: int) -> None:
        self.reply(content="Done.")
        self.messages.append({"role": "user", "content": self.corpus.excerpt(self.draw, tokens)})

    def call_tool(self, tokens: int) -> None:
        call, function = f"call{len(self.messages)}", {"name": "read", "arguments": json.dumps({"offset": len(self.messages)})}
        self.reply(content="", tool_calls=[{"id": call, "type": "function", "function": function}])
        self.messages.append({"role": "tool", "tool_call_id": call, "content": self.corpus.excerpt(self.draw, tokens)})

    def ask(self, port: int) -> Turn:
        body = json.dumps({"model": MODEL, "messages": self.messages, "tools": TOOLS, "tool_choice": "none", "max_tokens": 8, "ignore_eos": True,
                           "stream": True, "stream_options": {"include_usage": True}}).encode()
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=300)) as connection:
            began = time.monotonic()
            connection.request("POST", "/v1/chat/completions", body, {"Content-Type": "application/json"})
            response = connection.getresponse()
            text = response.read(1)
            seconds = time.monotonic() - began
            events = (text + response.read()).decode().strip().split("\n\n")
        if response.status != 200 or events[-1] != "data: [DONE]":
            raise RuntimeError(f"port {port} responded with {response.status}: {events[-1]:.500}")
        usage = json.loads(events[-2].removeprefix("data: "))["usage"]
        cached = (usage.get("prompt_tokens_details") or {}).get("cached_tokens", 0)
        worker, basis, predicted = (response.getheader(f"X-Kvcluster-{name}", "") for name in ("Worker", "Basis", "Predicted-Tokens"))
        self.turns.append(Turn(seconds, usage["prompt_tokens"], cached, worker, basis, int(predicted or 0)))
        return self.turns[-1]
