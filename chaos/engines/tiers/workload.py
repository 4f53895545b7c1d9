"""Conversations that move between the engines of a set-up, and each program's own hit length for every prompt."""

import gzip
import json
import random
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from main import ranges
from scenario import Chats, Prompt
from setups import Engine, Setup


class Prefixes:
    """A set of prompts, which finds the longest prefix that one of them shares with another, in whole units."""

    def __init__(self, unit: int) -> None:
        self.unit = unit
        self.known: set[int] = set()

    def names(self, tokens: list[int]) -> list[int]:
        return [hash(tuple(tokens[:end])) for end in range(self.unit, len(tokens) + 1, self.unit)]

    def add(self, tokens: list[int]) -> None:
        self.known.update(self.names(tokens))

    def longest(self, tokens: list[int]) -> int:
        return self.unit * sum(name in self.known for name in self.names(tokens))


@dataclass(frozen=True)
class Truth:
    """Leading tokens of one prompt at one engine."""

    score: int  # the right score
    on_device: int
    ever_stored: int  # by the engine's requests, in its tier


@dataclass
class Workload:
    setup: Setup
    chats: Chats = field(default_factory=lambda: Chats(system=600, longest=1800, again=0.05, edit=0.15))
    draw: random.Random = field(default_factory=lambda: random.Random(Chats.seed))
    stored: dict[str, Prefixes] = field(default_factory=dict)
    unrecorded: dict[str, list[bytes]] = field(default_factory=dict)  # batches by stream
    steps: list[dict[str, Any]] = field(default_factory=list)

    def ask(self) -> list[int]:
        """Return the next turn, which has up to three chunks more than the previous one."""
        tokens = self.chats.ask().tokens + self.chats.words(self.draw.choice([0, 0, 200, 700]))
        self.chats.last = Prompt(tokens[:2900])
        return self.chats.last.tokens

    def serve(self, tokens: list[int]) -> None:
        engine = self.draw.choice(self.setup.engines)
        output = engine.remote.call("serve", Prompt(tokens, output=20))
        self.chats.answered(output)
        self.stored_by(engine).add(tokens + output if engine.model.startswith("sglang") else tokens)  # vLLM's connectors omit the output
        for bystander in self.setup.bystanders:
            if self.draw.random() < 0.3:
                bystander.call("serve", Prompt(tokens, output=1))
        if self.setup.master and self.setup.engines[-1].evicts and self.draw.random() < 0.3:
            keys = sorted(self.setup.master.get("/get_all_keys").split())
            for key in self.draw.sample(keys, min(len(keys), 8)):
                self.setup.engines[-1].remote.call("remove", key)

    def stored_by(self, engine: Engine) -> Prefixes:
        return self.stored.setdefault(engine.model, Prefixes(self.setup.unit))

    def truths(self, tokens: list[int]) -> dict[str, Truth]:
        longer = Prompt([*tokens, 0])  # an engine computes the last token itself
        truths = {}
        for engine in self.setup.engines:
            on_device, in_tier = (engine.remote.call(lookup, longer) for lookup in ("on_device", "in_tier"))
            score = in_tier if self.setup.master else max(on_device, in_tier)
            truths[engine.model] = Truth(score, on_device, self.stored_by(engine).longest(tokens))
        return truths

    def publish(self) -> dict[str, int]:
        """Make every program publish its events, and return the latest sequence number of each worker."""
        sequences = {}
        for engine in self.setup.engines:
            engine.remote.call("flush")
            batches = engine.remote.call("published", engine.batches)
            self.unrecorded.setdefault(engine.model, []).extend(batches)
            engine.batches += len(batches)
            sequences[engine.model] = engine.batches - 1
        if self.setup.master:
            latest, batches = self.setup.master.published()
            self.unrecorded.setdefault("master", []).extend(batches)
            sequences |= {engine.scored: latest for engine in self.setup.engines}
        return sequences

    def record(self, tokens: list[int], truths: dict[str, Truth]) -> None:
        batches = {stream: [batch.hex() for batch in batches] for stream, batches in self.unrecorded.items()}
        self.steps.append({"batches": batches, "token_ids": ranges(tokens), "truths": {model: t.score for model, t in truths.items()}})
        self.unrecorded = {}

    def save(self, directory: Path) -> None:
        """Write the formats that package recorded reads."""

        def write(name: str, content: Any) -> None:
            (directory / f"{name}.json.gz").write_bytes(gzip.compress(json.dumps(content).encode(), mtime=0))

        if self.setup.master:
            if self.setup.engines[0].announces_removals and not self.setup.changes:
                write("pools/mooncake", {"pools": [engine.pool for engine in self.setup.engines], "steps": self.steps})
            return
        for engine in self.setup.engines:
            if engine.announces_removals or not engine.evicts:
                model = engine.model
                steps = [{"batches": s["batches"][model], "token_ids": s["token_ids"], "tier": "cpu", "truth": s["truths"][model]} for s in self.steps]
                steps[0]["block_size"] = self.setup.block
                write(model, steps)
