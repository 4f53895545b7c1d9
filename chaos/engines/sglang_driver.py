"""Scenarios for SGLang's radix caches and publisher. The driver replaces the scheduler; the truth is match_prefix."""

import json
import time
import types
from array import array
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import recovery
import sglang_stubs  # noqa: F401
from scenario import BLOCK, Chats, Check, Prompt, Scenario, events_config

# isort: split
from sglang.srt.disaggregation.kv_events import EventPublisherFactory, KVEventBatch
from sglang.srt.mem_cache.base_prefix_cache import (
    EvictParams,
    InsertParams,
    MatchPrefixParams,
)
from sglang.srt.mem_cache.events import KvEventLoraNames
from sglang.srt.mem_cache.radix_cache import RadixCache, RadixKey
from sglang.test.kits.unified_radix_cache.config import CacheConfig
from sglang.test.kits.unified_radix_cache.fixtures import build_fixture

CAPACITY = 8000  # tokens


class Engine:
    def __init__(self, port: int, form: str = "default", classic: bool = False, eagle: bool = False, buffer: int = 10000) -> None:
        self.loras, self.eagle = KvEventLoraNames(), eagle
        config = CacheConfig(page_size=BLOCK, kv_size=1 << 20, num_layers=2, full_attention_layer_ids=(1,), head_num=1, head_dim=8, is_eagle=eagle)
        fixture, self.allocator, _ = build_fixture(config, True, form == "dynamo", kv_event_lora_names=self.loras)
        # The fixture uses the Python tree core. A new instance uses the server's default, the Rust core.
        self.cache = (RadixCache if classic else type(fixture))(fixture.cache_init_params)
        self.publisher = EventPublisherFactory.create(json.dumps(events_config("sglang", port, bind=True, format=form, buffer_steps=buffer)))

    def key(self, p: Prompt) -> Any:
        extra = p.lora and p.lora.ljust(32, "0")
        if extra:
            self.loras.register(types.SimpleNamespace(extra_key=extra, lora_id=extra), p.lora)
        return RadixKey(array("q", p.tokens), extra_key=extra, cache_salt=p.salt)

    def run(self, p: Prompt) -> None:
        whole = (len(p.tokens) - self.eagle) // BLOCK * BLOCK
        key = self.key(replace(p, tokens=p.tokens[: whole + self.eagle]))
        self.cache.insert(InsertParams(key=key, value=self.allocator.alloc(whole)))
        if (excess := self.cache.evictable_size() - CAPACITY) > 0:
            self.cache.evict(EvictParams(num_tokens=excess))
        self.publish()

    def publish(self) -> None:
        if events := self.cache.take_events():
            self.publisher.publish(KVEventBatch(ts=time.time(), events=events))

    def check(self, p: Prompt) -> Check:
        self.publish()
        return Check(p, self.cache.match_prefix(MatchPrefixParams(key=self.key(p))).device_prefix_len)


def chat(requests: int = 200, flush_at: int | None = 150, **load: Any) -> Callable[[Engine], Iterator[Check]]:
    def steps(engine: Engine) -> Iterator[Check]:
        chats = Chats(again=0.1, edit=0.2, **load)
        for i in range(requests):
            if i == flush_at:
                engine.cache.reset()
            prompt, answer = chats.ask(), chats.words(40)
            yield engine.check(prompt)
            engine.run(prompt)
            engine.run(replace(prompt, tokens=prompt.tokens + answer))
            chats.answered(answer)

    return steps


NAMESPACES = (Prompt(), Prompt(salt="s"), Prompt(lora="a"), Prompt(lora="a", salt="s"))
SCENARIOS = {
    "chat": Scenario(chat(500, flush_at=None)),
    "classic": Scenario(chat(), {"classic": True}, recorded=False),
    "eagle": Scenario(chat(system=192), {"eagle": True}, recorded=False),
    "salt-lora": Scenario(chat(kinds=NAMESPACES)),
    "salt-lora-dynamo": Scenario(chat(kinds=NAMESPACES), {"form": "dynamo"}, recorded=False),
    **recovery.scenarios(lambda requests: chat(requests, flush_at=None)),
}
