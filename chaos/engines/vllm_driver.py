"""Scenarios for vLLM's EngineCore, run in this process. The truth is get_computed_blocks."""

import itertools
import os
import random
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import recovery
from scenario import BLOCK, Chats, Check, Prompt, Scenario, events_config, span
from vllm import SamplingParams
from vllm.config import KVEventsConfig, KVTransferConfig
from vllm.engine.arg_utils import EngineArgs
from vllm.lora.request import LoRARequest
from vllm.multimodal.inputs import MultiModalFeatureSpec, PlaceholderRange
from vllm.v1.core.kv_cache_utils import resolve_block_hashes
from vllm.v1.engine.core import EngineCore
from vllm.v1.executor.uniproc_executor import UniProcExecutor
from vllm.v1.request import Request

MAX_STEPS = 20000


class Engine:
    def __init__(self, port: int, layers: str = "full", blocks: int = 500, lookahead: int = 0, buffer: int = 10000, **args: Any) -> None:
        os.environ["NOMODEL_LAYERS"] = layers
        config = EngineArgs(
            model=str(Path(__file__).parent / "model"), block_size=BLOCK, num_gpu_blocks_override=blocks, max_model_len=2048,
            enable_prefix_caching=True, enforce_eager=True, skip_tokenizer_init=True, async_scheduling=False,
            kv_events_config=KVEventsConfig(**events_config("vllm", port, buffer_steps=buffer)), **args,
        ).create_engine_config()
        config.num_hash_lookahead_tokens = lookahead  # normally set by an EAGLE or MTP drafter
        self.core = EngineCore(config, UniProcExecutor, False)
        self.cache = self.core.scheduler.kv_cache_manager
        self.publisher = self.core.scheduler.kv_event_publisher
        self.lookahead, self.ids = lookahead, itertools.count()

    def request(self, p: Prompt) -> Any:
        extra = {"kv_cache_report_mode": "full"} if p.full_report else None
        params = SamplingParams(max_tokens=p.output, temperature=0, ignore_eos=True, prompt_logprobs=p.logprobs, extra_args=extra)
        images = p.image and [MultiModalFeatureSpec(data=None, modality="image", identifier=p.image[0], mm_position=PlaceholderRange(*p.image[1:]))]
        return Request(
            request_id=f"r{next(self.ids)}", prompt_token_ids=p.tokens, sampling_params=params, pooling_params=None, cache_salt=p.salt,
            mm_features=images, lora_request=p.lora and LoRARequest(p.lora, 1, "v1"), block_hasher=self.core.request_block_hasher,
        )

    def run(self, *prompts: Prompt) -> list[int]:
        """Serve the prompts concurrently and return the last one's output."""
        requests = [self.request(p) for p in prompts]
        for request in requests:
            if request.mm_features:  # a text model schedules no encoder, so call the cache manager directly
                blocks, hit, _ = self.cache.get_computed_blocks(request)
                self.cache.allocate_slots(request, request.num_tokens - hit, hit, blocks)
                self.cache.free(request)
                request = self.request(Prompt([1], output=1))  # only a step publishes
            self.core.scheduler.add_request(request)
        for _ in range(MAX_STEPS):
            if not self.core.scheduler.has_requests():
                return list(requests[-1].output_token_ids)
            self.core.step()
        raise TimeoutError(f"requests did not finish in {MAX_STEPS} steps")

    def check(self, p: Prompt) -> Check:
        request = self.request(replace(p, full_report=False, logprobs=None))
        truth = self.cache.get_computed_blocks(request)[1]
        # vLLM always recomputes the last token. With look-ahead that token is part of a block hash.
        query = p if self.lookahead else replace(p, tokens=p.tokens[:-1])
        return Check(query, truth, full_attention=self.full_attention(request))

    def full_attention(self, request: Any) -> int | None:
        """Return the leading tokens in the full-attention group, or None unless it is the only one of a hybrid model."""
        kinds = [kind for kind, _ in self.cache.kv_cache_event_metadata]
        if len(kinds) == 1 or kinds.count("full_attention") != 1:
            return None
        group = kinds.index("full_attention")
        size = self.cache.coordinator.single_type_managers[group].block_size
        pool = self.cache.block_pool
        hashes = resolve_block_hashes(request.block_hashes, pool.hash_block_size, size)
        blocks = min(len(hashes), (request.num_tokens - 1) // size)
        held = itertools.takewhile(lambda i: pool.get_cached_block(hashes[i], [group]), range(blocks))
        return size * len(list(held))


Steps = Callable[[Engine], Iterator[Check]]


def chat(requests: int = 200, copies: int = 1, whole: bool = False, **load: Any) -> Steps:
    """With whole, the query has every token of the prompt, as a gateway's does, and the truth is that of a longer prompt."""

    def steps(engine: Engine) -> Iterator[Check]:
        chats = Chats(**load)
        for _ in range(requests):
            prompt = chats.ask()
            yield engine.check(replace(prompt, tokens=[*prompt.tokens, 0]) if whole else prompt)
            chats.answered(engine.run(*[prompt] * copies))

    return steps


def offload(**load: Any) -> Steps:
    """The truth is the number of tokens that the scheduler did not compute."""

    def steps(engine: Engine) -> Iterator[Check]:
        chats = Chats(**load)
        for _ in range(200):
            prompt = chats.ask()
            check = replace(engine.check(prompt), tier="cpu")
            yield check
            chats.answered(engine.run(prompt))
            check.truth = engine.core.model_executor.driver_worker.worker.reused

    return steps


def host(**extra: Any) -> dict[str, Any]:
    extra["cpu_bytes_to_use"] = 2 << 20
    config = KVTransferConfig(kv_connector="OffloadingConnector", kv_role="kv_both", kv_connector_extra_config=extra)
    return {"blocks": 200, "kv_transfer_config": config}


def hot_duplicate(engine: Engine) -> Iterator[Check]:
    hot = Prompt(span(1, 1001), output=1)
    for _ in range(2):
        engine.run(Prompt(span(1, 32), output=1))
    for i in range(40):
        engine.run(hot)
        engine.run(Prompt(span(2000 + 400 * i, 400), output=1))
        yield engine.check(hot)


def late_report(engine: Engine) -> Iterator[Check]:
    """A report covers blocks from before the registration and blocks from after it."""
    short, long = Prompt(span(1, 129), output=1), Prompt(span(1, 257), output=1)
    for prompt in short, *(Prompt(span(1000 * i, 129), output=1) for i in (1, 2, 3)):
        engine.run(prompt)
    yield engine.check(Prompt(span(9000, 129)))  # the worker is registered here
    engine.run(long)
    engine.run(replace(long, full_report=True))
    yield engine.check(long)
    for i in range(8):
        engine.run(Prompt(span(10000 + 400 * i, 400), output=1))
        yield engine.check(long)
    engine.run(short)
    yield engine.check(long)


def hot_logprobs(engine: Engine) -> Iterator[Check]:
    """The second copy of a prompt looks like a report, and outlives the first or is outlived by it."""
    hot = Prompt(span(1, 129), output=1)
    engine.run(hot)
    engine.run(replace(hot, logprobs=1))
    for i in range(8):
        engine.run(hot)
        engine.run(Prompt(span(2000 + 400 * i, 400), output=1))
        yield engine.check(hot)


def branch(engine: Engine) -> Iterator[Check]:
    engine.run(Prompt(span(1, 1000), output=1))
    yield engine.check(Prompt(span(1, 1000)))
    yield engine.check(Prompt(span(1, 800) + span(5000, 50)))


def junctions(block: int, output: int) -> Steps:
    """Questions about shared documents, follow-ups, repeats and edits. The models of this cache are checked against the recordings."""

    def steps(engine: Engine) -> Iterator[Check]:
        draw = random.Random(Chats.seed)
        system = span(100, 2 * block + 3)
        documents = [system + span(1000 * i, draw.randint(3 * block, 6 * block)) for i in range(1, 9)]
        earlier: list[tuple[list[int], list[int]]] = []  # prompts and their outputs
        for i in range(100):
            question = span(10000 + 500 * i, draw.randint(2, 2 * block))
            tokens = draw.choice(documents) + question
            if earlier and draw.random() < 0.6:
                prompt, answer = draw.choice(earlier)
                tokens = draw.choice([prompt + answer + question, prompt, prompt[: draw.randint(1, len(prompt))] + question])
            request = Prompt(tokens, output=output)
            yield engine.check(request)
            earlier.append((tokens, engine.run(request)))

    return steps


def long_branch(engine: Engine) -> Iterator[Check]:
    engine.run(Prompt(span(1, 993), output=1))
    yield engine.check(Prompt(span(1, 993)))
    yield engine.check(Prompt(span(1, 800) + span(5000, 200)))


def lost_window(full_report: bool) -> Steps:
    """A short prefix loses its window. A plain model then loads it, and one with a drafter hits it."""

    def steps(engine: Engine) -> Iterator[Check]:
        def evict(blocks: set[int]) -> None:
            engine.cache.evict_blocks(blocks)
            engine.run(Prompt([9000], output=1))  # only a step publishes

        short = Prompt(span(1, 33), output=1)
        engine.run(short)
        hashes = engine.request(short).block_hashes
        window, full = ({engine.cache.block_pool.get_cached_block(h, [group])[0].block_id for h in hashes} for group in (0, 1))
        evict(window)
        engine.run(Prompt(span(1, 32) + span(5000, 200), output=1, full_report=full_report))
        evict(full)
        yield engine.check(short)

    return steps


def salted_offload(engine: Engine) -> Iterator[Check]:
    for length, reset in (129, False), (513, False), (513, True):
        if reset:
            engine.core.reset_prefix_cache()
        prompt = Prompt(span(1, length), salt="s", output=2)
        engine.run(prompt)
        yield engine.check(prompt)
        yield replace(engine.check(replace(prompt, salt=None)), tier="cpu")


def one_image(engine: Engine) -> Iterator[Check]:
    for first, offset in (1, 20), (3000, 0):
        prompt = Prompt(span(first, 1001), image=("ab" * 32, offset, 64))
        engine.run(prompt)
        for image in prompt.image, ("cd" * 32, offset, 64), None:
            yield engine.check(replace(prompt, image=image))


PLAIN, REPORT = Prompt(), Prompt(full_report=True)
SALTS = (PLAIN, Prompt(salt="s"))
IMAGES = (Prompt(image=("ab" * 32, 96, 64)), Prompt(image=("cat.png", 100, 64)))
WINDOW = {"layers": "swa:128,full", "blocks": 800}
SHORT_WINDOW = {"layers": "swa:72,full", "blocks": 300}
MAMBA = {"layers": "mamba,full", "blocks": 600}
DEEPSEEK = {"layers": "full@256,swa:128@64,swa:8@4,swa:128@8", "blocks": 500, "max_num_batched_tokens": 512}
GEMMA = {"layers": "swa:128@16,full@64", "blocks": 300}
# vLLM recomputes a prompt from the root when its window is gone, although the full-attention blocks are cached.
# A shared system prompt would prevent that, because its window stays in use.
REWINDS = chat(300, system=4, longest=1500, again=0.05, edit=0.2, rewind=0.15)
STEPS = {"blocks": 300, "max_num_batched_tokens": 256}
SCENARIOS = {
    "chat": Scenario(chat(500)),
    "salt-lora": Scenario(chat(edit=0.2, kinds=(*SALTS, Prompt(lora="a"), Prompt(lora="a", salt="a"))), recorded=False),
    "concurrent": Scenario(chat(copies=2, again=0.1, edit=0.2)),
    "logprobs": Scenario(chat(kinds=(PLAIN,) * 5 + (Prompt(logprobs=1),))),
    "logprobs-no-reports": Scenario(chat(100, copies=2, again=0.2, kinds=(PLAIN, Prompt(logprobs=1))), exact=1, no_full_reports=True),
    "full-report": Scenario(chat(again=0.1, kinds=(REPORT, REPORT, PLAIN))),
    "images": Scenario(chat(100, kinds=IMAGES), recorded=False),
    "eagle": Scenario(chat(100, system=192, edit=0.2, kinds=(PLAIN, *IMAGES)), {"lookahead": 1}),
    "window": Scenario(chat(again=0.1, edit=0.2), WINDOW),
    "window-dense": Scenario(chat(edit=0.2), WINDOW | {"prefix_cache_retention_interval": 16}),
    "window-report": Scenario(chat(again=0.1, edit=0.2, kinds=(REPORT, PLAIN)), WINDOW),
    "mamba": Scenario(chat(again=0.1, edit=0.2), MAMBA),
    # These caches are large enough to evict nothing.
    "junctions-window": Scenario(junctions(BLOCK, 40), {"layers": "swa:40,full", "blocks": 4000}, exact=1),
    "junctions-mamba": Scenario(junctions(BLOCK, 40), MAMBA | {"blocks": 4000}, exact=1),
    "junctions-large-blocks": Scenario(junctions(128, 1), {"layers": "mamba@128,full@128", "blocks": 2000}, block=128, exact=1),
    "three-groups": Scenario(chat(edit=0.2, kinds=SALTS), {"layers": "full,swa:64,swa:256", "blocks": 1000}),
    "deepseek": Scenario(chat(system=520, longest=1500, again=0.1, edit=0.2), DEEPSEEK, block=256),
    "gemma": Scenario(chat(system=512, again=0.1, edit=0.2), GEMMA, block=64),
    "half-blocks": Scenario(chat(again=0.1, edit=0.2), {"layers": "swa:1024@16,full@32", "blocks": 600}, block=32),
    "double-blocks": Scenario(chat(again=0.1, edit=0.2), {"layers": "swa:1024@32,full@16", "blocks": 600}),
    "rewind": Scenario(REWINDS, STEPS | {"layers": "swa:512,full"}),
    "rewind-full-first": Scenario(REWINDS, STEPS | {"layers": "full,swa:1024,swa:1024", "blocks": 450}, recorded=False),
    "rewind-half-blocks": Scenario(REWINDS, STEPS | {"layers": "swa:1024@16,full@32", "blocks": 220}, block=32),
    "rewind-double-blocks": Scenario(REWINDS, STEPS | {"layers": "full@16,swa:512@32", "blocks": 220}, recorded=False),
    "two-full": Scenario(REWINDS, STEPS | {"layers": "full@16,full@64", "blocks": 180}),
    "two-full-window": Scenario(REWINDS, STEPS | {"layers": "swa:128@16,full@32,full@16"}),
    "two-full-mamba": Scenario(chat(120, again=0.1, edit=0.2), MAMBA | {"layers": "mamba@32,full@32,full@16"}),
    "two-full-larger": Scenario(REWINDS, STEPS | {"layers": "swa:128@16,full@32,full@64"}, block=32, recorded=False),
    "deepseek-mixed": Scenario(chat(copies=2, again=0.1, edit=0.2, kinds=(REPORT, *SALTS)), DEEPSEEK, block=256, recorded=False),
    "gemma-mixed": Scenario(chat(copies=2, again=0.1, edit=0.2, kinds=(REPORT, *SALTS)), GEMMA, block=64, recorded=False),
    "gemma-dense": Scenario(chat(edit=0.2), GEMMA | {"layers": "full@64,swa:100@16", "prefix_cache_retention_interval": 64}, block=64, recorded=False),
    "gemma-eagle": Scenario(chat(edit=0.2), GEMMA | {"lookahead": 1}, block=64),
    "gemma-offload": Scenario(offload(), host() | GEMMA | {"blocks": 170}, block=64, recorded=False),
    # A drafter's window is published like any other, but a prompt that continues for long enough does not need it.
    "drafter": Scenario(chat(again=0.1, edit=0.2), {"layers": "full,dflash:128", "blocks": 800}, exact=0.75, recorded=False),
    # The node recomputes the hashes of answers. After a failover it lacks their digests for one turn of each conversation.
    "mamba-only": Scenario(chat(again=0.1, edit=0.2), {"layers": "mamba", "blocks": 100}, exact=0.95),
    "window-only": Scenario(chat(longest=850), {"layers": "swa:1024"}),
    "window-only-long": Scenario(chat(), {"layers": "swa:256"}),
    "window-only-steps": Scenario(chat(whole=True, system=600, edit=0.2), {"layers": "swa:64", "blocks": 150, "max_num_batched_tokens": 256}),
    "local": Scenario(chat(again=0.1, edit=0.2, kinds=(REPORT, PLAIN)), {"layers": "local:2048,full", "blocks": 800}),
    # vLLM does not publish the attention chunk size, so blocks before the last chunk are required too.
    "local-long": Scenario(chat(again=0.1, edit=0.2, kinds=(REPORT, PLAIN)), {"layers": "local:256,full", "blocks": 800}, exact=0.5, recorded=False),
    "window-only-dense": Scenario(chat(), {"layers": "swa:256", "prefix_cache_retention_interval": BLOCK}, recorded=False),
    "offload": Scenario(offload(kinds=SALTS), host()),
    "offload-described": Scenario(offload(kinds=SALTS), host(self_describing_kv_events=True)),
    "offload-chunks": Scenario(offload(kinds=SALTS, edit=0.2), host(block_size=64, self_describing_kv_events=True)),
    "offload-window": Scenario(offload(), host() | {"layers": "swa:128,full", "blocks": 300}),
    "offload-short-window": Scenario(offload(), host() | SHORT_WINDOW),
    # These compare the device's scores. A load of a prefix that fits into the window looks like a report.
    "loads": Scenario(chat(again=0.1, edit=0.2, kinds=(REPORT, PLAIN)), host() | SHORT_WINDOW, recorded=False),
    "loads-no-reports": Scenario(chat(system=40, edit=0.2, rewind=0.15), host() | SHORT_WINDOW, no_full_reports=True, recorded=False),
    "offload-mamba": Scenario(offload(edit=0.2), host(block_size=64, self_describing_kv_events=True) | MAMBA | {"blocks": 300}),
    "offload-report": Scenario(offload(again=0.1, kinds=(REPORT, PLAIN)), host(), recorded=False),
    "mtp": Scenario(chat(100, system=192, edit=0.2), {"lookahead": 3}),
    "window-eagle": Scenario(chat(100, edit=0.2, copies=2), WINDOW | {"lookahead": 1}),
    **recovery.scenarios(chat),
    "min-duplicate": Scenario(hot_duplicate),
    "min-late-report": Scenario(late_report, {"blocks": 150, "buffer": 3}),
    "min-logprobs-no-reports": Scenario(hot_logprobs, {"blocks": 150}, no_full_reports=True),
    "min-offload": Scenario(salted_offload, host(self_describing_kv_events=True)),
    "min-window": Scenario(branch, WINDOW),
    "min-drafter": Scenario(long_branch, WINDOW | {"layers": "dflash:128,full"}, exact=0.5),
    "min-not-drafter": Scenario(long_branch, WINDOW),
    "min-short-load": Scenario(lost_window(full_report=False), host() | WINDOW, no_full_reports=True),
    "min-short-report": Scenario(lost_window(full_report=True), host() | WINDOW | {"layers": "dflash:128,full"}),
    "min-mamba": Scenario(branch, MAMBA),
    "min-window-only": Scenario(branch, {"layers": "swa:1024"}),
    "min-eagle": Scenario(branch, {"lookahead": 1}),
    "min-image": Scenario(one_image),
}
