"""Requests, scenarios and the chat workload shared by all engine drivers."""

import json
import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

BLOCK = 16


@dataclass(frozen=True)
class Prompt:
    tokens: list[int] = field(default_factory=list)
    salt: str | None = None
    lora: str | None = None
    image: tuple[str, int, int] | None = None  # identifier, offset, length
    output: int = 40
    full_report: bool = False
    logprobs: int | None = None


@dataclass
class Check:
    """One query and the engine's own hit length. A scenario may set truth until it yields again."""

    prompt: Prompt
    truth: int = 0
    tier: str = "gpu"
    full_attention: int | None = None  # leading tokens that a hybrid model's full-attention group holds on the device

    def query(self) -> dict[str, Any]:
        p = self.prompt
        items = p.image and [dict(zip(("identifier", "offset", "length"), p.image, strict=True))]
        fields = {"token_ids": p.tokens, "cache_salt": p.salt, "lora_name": p.lora, "multimodal": items}
        return {name: value for name, value in fields.items() if value is not None}


@dataclass
class Scenario:
    steps: Callable[[Any], Iterator[Check]]
    settings: dict[str, Any] = field(default_factory=dict)  # of the engine
    exact: float = 0.99  # minimum share of exact scores
    late: int = 0  # requests served before the worker is registered
    recorded: bool = True
    no_full_reports: bool = False  # the registration option
    block: int = BLOCK  # the registered block size, which is that of the full-attention layers


def events_config(engine: str, port: int, **changes: Any) -> dict[str, Any]:
    """Return the shipped publisher settings, with events on port and replay on port + 1."""
    shipped = json.loads((Path(__file__).parents[2] / f"deploy/engines/{engine}.json").read_text())
    return {**shipped, "endpoint": f"tcp://127.0.0.1:{port}", "replay_endpoint": f"tcp://127.0.0.1:{port + 1}", **changes}


def span(first: int, count: int) -> list[int]:
    return list(range(first, first + count))


class Chats:
    """Twelve conversations below two system prompts.

    again is the share of repeated requests, edit the share that truncate the history, and rewind
    the share that truncate it anywhere and add one token. Each conversation takes its options from one of kinds.
    """

    seed = 1

    def __init__(
        self, system: int = 200, longest: int = 1200, again: float = 0, edit: float = 0, rewind: float = 0, kinds: Sequence[Prompt] = (Prompt(),)
    ) -> None:
        self.random = random.Random(self.seed)
        self.system, self.longest, self.again, self.edit, self.rewind, self.kinds = system, longest, again, edit, rewind, kinds
        self.systems = [self.words(system) for _ in range(2)]
        self.chats = [self.fresh() for _ in range(12)]
        self.current, self.last = 0, Prompt()

    def words(self, count: int) -> list[int]:
        # Consecutive tokens keep recordings small.
        return span(self.random.randrange(100, 40000), count)

    def fresh(self) -> Prompt:
        return replace(self.random.choice(self.kinds), tokens=self.random.choice(self.systems))

    def ask(self) -> Prompt:
        if self.last.tokens and self.random.random() < self.again:
            return self.last
        self.current = self.random.randrange(len(self.chats))
        chat = self.chats[self.current]
        if len(chat.tokens) > self.longest:
            chat = self.fresh()
        history = chat.tokens
        if self.rewind and self.random.random() < self.rewind:
            self.last = replace(chat, tokens=history[: self.random.randint(1, len(history))] + self.words(1))
            return self.last
        if self.random.random() < self.edit:
            history = history[: self.random.randint(min(self.system, len(history)), len(history))]
        self.last = replace(chat, tokens=history + self.words(self.random.randint(20, 90)))
        return self.last

    def answered(self, output: list[int]) -> None:
        self.chats[self.current] = replace(self.last, tokens=self.last.tokens + output)
