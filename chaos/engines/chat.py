"""Chat through kvcluster proxy with the openai and anthropic clients, against two vllm serve processes and three nodes."""

import argparse
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import anthropic
import openai
from nodes import HTTP, Cluster, wait_for
from scenario import BLOCK, events_config
from servers import VLLM, await_http, kill, start
from tokenizers import Tokenizer, models, pre_tokenizers

MODEL, KEY = "chat", "test-key"
FRESH_WORDS = itertools.count(1000)


def write_model(directory: Path) -> None:
    """Add a word-level tokenizer to the model's configuration, so that nothing is downloaded."""
    shutil.copytree(Path(__file__).parent / "model", directory)
    special = ["<unk>", "<bos>", "<eos>", "<system>", "<user>", "<assistant>"]
    vocabulary = special + [f"w{i}" for i in range(len(special), 65536)]
    tokenizer = Tokenizer(models.WordLevel({word: i for i, word in enumerate(vocabulary)}, unk_token="<unk>"))
    tokenizer.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    tokenizer.save(str(directory / "tokenizer.json"))
    template = (
        "{% for t in tools or [] %}<system> {{ t.function.description }} {% endfor %}"
        "{% for m in messages %}<{{ m.role }}> {{ m.reasoning or '' }} {{ m.content }} {% endfor %}{% if add_generation_prompt %}<assistant>{% endif %}")
    config = {"tokenizer_class": "PreTrainedTokenizerFast", "unk_token": "<unk>", "eos_token": "<eos>", "chat_template": template}
    (directory / "tokenizer_config.json").write_text(json.dumps(config))


def words(count: int) -> str:
    return " ".join(f"w{next(FRESH_WORDS)}" for _ in range(count))


@dataclass
class Turn:
    worker: str
    basis: str
    predicted: int
    cached: int
    prompt: int

    @classmethod
    def of(cls, headers: Any, cached: int | None, prompt: int) -> "Turn":
        worker, basis = (headers[f"x-kvcluster-{name}"] for name in ("worker", "basis"))
        predicted = headers.get("x-kvcluster-predicted-tokens", -1)  # absent without scores
        return cls(worker, basis, int(predicted), cached or 0, prompt)

    def follows(self, before: "Turn") -> bool:
        """Whether this turn found the whole earlier prompt cached, exactly as predicted."""
        return self.worker == before.worker and self.predicted == self.cached >= (before.prompt - 1) // BLOCK * BLOCK


def pause() -> None:
    """Wait as a user does, while the events reach the index."""
    time.sleep(2)


class Chat:
    def __init__(self, client: openai.OpenAI, system: str, stream: bool, salt: str | None = None) -> None:
        self.client, self.stream, self.salt = client, stream, salt
        self.messages: list[Any] = [{"role": "system", "content": system}]
        self.turns: list[Turn] = []

    def ask(self, length: int = 100) -> Turn:
        self.messages.append({"role": "user", "content": words(length)})
        options: dict[str, Any] = {"stream": True, "stream_options": {"include_usage": True}} if self.stream else {}
        raw = self.client.chat.completions.with_raw_response.create(
            model=MODEL, messages=self.messages, max_tokens=8, temperature=0, extra_body={"cache_salt": self.salt}, **options)
        response = raw.parse()
        if self.stream:
            chunks = list(response)
            text, usage = "".join(c.choices[0].delta.content or "" for c in chunks if c.choices), chunks[-1].usage
        else:
            text, usage = response.choices[0].message.content, response.usage
        assert len(text.split()) == 8, text
        self.messages.append({"role": "assistant", "content": text})
        cached = usage.prompt_tokens_details.cached_tokens if usage.prompt_tokens_details else 0
        self.turns.append(Turn.of(raw.headers, cached, usage.prompt_tokens))
        return self.turns[-1]


def check_follow_ups(client: openai.OpenAI, system: str) -> None:
    """Every follow-up must find its previous prompt cached, exactly as predicted."""
    chats = [Chat(client, system, stream=i % 2 == 1, salt="tenant" if i >= 6 else None) for i in range(8)]
    for _ in range(3):
        for chat in chats:
            chat.ask()
        pause()
    pairs = [pair for chat in chats for pair in itertools.pairwise(chat.turns)]
    for before, turn in pairs:
        assert turn.worker == before.worker and turn.predicted == turn.cached >= before.prompt // BLOCK * BLOCK, (before, turn)
    workers = Counter(chat.turns[0].worker for chat in chats)
    assert len(workers) == 2, workers
    cached, prompt = sum(t.cached for _, t in pairs), sum(t.prompt for _, t in pairs)
    print(f"ok   {len(pairs)} follow-ups: {cached} of {prompt} tokens cached, all as predicted; chats per worker {sorted(workers.values())}", flush=True)


def check_rendering(client: openai.OpenAI, route: str) -> None:
    """Repeat requests whose prompt differs from what a plain /tokenize returns."""
    def user(length: int) -> dict[str, str]:
        return {"role": "user", "content": words(length)}

    tool = {"type": "function", "function": {"name": "f", "description": words(100), "parameters": {"type": "object"}}}
    cases: dict[str, tuple[list[Any], dict[str, Any], int]] = {  # messages, options, tokens of the prompt
        "reasoning_content": ([user(60), {"role": "assistant", "content": words(10), "reasoning_content": words(200)}, user(10)], {}, 284),
        "truncate_prompt_tokens": ([user(300)], {"truncate_prompt_tokens": 200}, 200),
        "tool_choice none": ([user(170)], {"tools": [tool], "tool_choice": "none"}, 172),
    }

    def ask(messages: list[Any], options: dict[str, Any]) -> Turn:
        raw = client.chat.completions.with_raw_response.create(model=MODEL, messages=messages, max_tokens=2, extra_body=options)
        usage = raw.parse().usage
        return Turn.of(raw.headers, usage.prompt_tokens_details and usage.prompt_tokens_details.cached_tokens, usage.prompt_tokens)

    first = {name: ask(messages, options) for name, (messages, options, _) in cases.items()}
    pause()
    for name, (messages, options, tokens) in cases.items():
        turn = ask(messages, options)
        assert turn.prompt == tokens and turn.follows(first[name]), (name, first[name], turn)
        print(f"ok   {name} through {route}: {turn.predicted} tokens predicted and cached", flush=True)


def check_responses(client: openai.OpenAI, other: openai.OpenAI) -> None:
    """A repeated input follows its cache, and a previous_response_id its engine, also through another proxy."""
    def ask(via: openai.OpenAI, text: str, stream: bool, previous: str | None = None) -> tuple[str, Turn]:
        raw = via.responses.with_raw_response.create(model=MODEL, input=text, max_output_tokens=16, previous_response_id=previous, stream=stream)
        response = list(raw.parse())[-1].response if stream else raw.parse()
        assert len(response.output_text.split()) == 16, response
        return response.id, Turn.of(raw.headers, response.usage.input_tokens_details.cached_tokens, response.usage.input_tokens)

    cases = [(words(200), i >= 2) for i in range(4)]
    first = [ask(client, text, stream) for text, stream in cases]
    assert len({turn.worker for _, turn in first}) == 2, first
    pause()
    for (text, stream), (name, before) in zip(cases, first):
        assert (turn := ask(client, text, stream)[1]).follows(before), (before, turn)
        for via in client, other:
            turn = ask(via, words(20), stream, name)[1]
            assert turn.worker == before.worker and turn.cached >= before.prompt // BLOCK * BLOCK, (before, turn)
            assert via.responses.retrieve(name).id == name
    print(f"ok   {len(cases)} responses: repeated as predicted; continued and retrieved through two proxies", flush=True)


def check_messages(client: anthropic.Anthropic, by_cache: bool) -> None:
    """Without a render route, the anthropic client is served by load."""
    def ask(system: str, messages: list[Any], stream: bool) -> Turn:
        messages.append({"role": "user", "content": words(100)})
        if stream:
            with client.messages.stream(model=MODEL, system=system, messages=messages, max_tokens=8) as events:
                headers, message = events.response.headers, events.get_final_message()
        else:
            raw = client.messages.with_raw_response.create(model=MODEL, system=system, messages=messages, max_tokens=8)
            headers, message = raw.headers, raw.parse()
        text, usage = message.content[0].text, message.usage
        assert len(text.split()) == 8, message
        messages.append({"role": "assistant", "content": text})
        cached = usage.cache_read_input_tokens or 0
        return Turn.of(headers, cached, usage.input_tokens + cached + (usage.cache_creation_input_tokens or 0))

    chats: list[tuple[str, list[Any], bool]] = [(words(64), [], i >= 2) for i in range(4)]
    first = [ask(*chat) for chat in chats]
    pause()
    for chat, before in zip(chats, first):
        turn = ask(*chat)
        assert turn.follows(before) if by_cache else turn.basis == "no_prompt", (before, turn)
    print(f"ok   {len(chats)} anthropic conversations, routed by {'cache, as predicted' if by_cache else 'load'}", flush=True)


def check_outage(client: openai.OpenAI, name: str, reason: str, switch: Callable[[str, bool], Any]) -> None:
    """While switch has a worker out, the other one serves everything with scores. It returns with its blocks."""
    def metrics() -> str:
        with HTTP.open(str(client.base_url).replace("/v1/", "/metrics"), timeout=30) as response:
            return response.read().decode()

    moved, kept = (Chat(client, system, stream=False) for system in [words(200)] * 2)
    worker = moved.ask().worker
    pause()
    assert (before := kept.ask(300)).worker == worker, (worker, before)
    pause()
    began = time.monotonic()
    switch(worker, True)
    wait_for(f"the {name} worker to be out", lambda: f'rank_out{{rank="0",reason="{reason}",worker="{worker}"}} 1' in metrics())
    noticed = time.monotonic() - began
    turns = [moved.ask(20), *(Chat(client, words(20), i % 2 == 1).ask(20) for i in range(6))]
    assert all(turn.worker != worker and turn.basis in ("cache", "stale") for turn in turns), turns
    switch(worker, False)
    wait_for("the worker to return", lambda: "rank_out{" not in metrics())
    pause()
    assert (turn := kept.ask()).follows(before), (before, turn)
    print(f"ok   a {name} engine was out after {noticed:.1f} s, {len(turns)} requests went elsewhere, and it returned with its cache", flush=True)


def check_node_kill(client: openai.OpenAI, system: str, cluster: Cluster) -> None:
    """Kill the node that the proxy queries, under traffic. Any failed request raises."""
    wait_for("full replication", lambda: not cluster.call("/status").get("cannot_lose"))
    end = time.monotonic() + 15

    def traffic(stream: bool) -> list[str]:
        bases = []
        while time.monotonic() < end:
            bases.append(Chat(client, system, stream).ask(20).basis)
            time.sleep(0.1)
        return bases

    with ThreadPoolExecutor() as pool:
        running = [pool.submit(traffic, stream) for stream in (False, True)]
        time.sleep(3)
        cluster.nodes.pop(min(cluster.nodes)).kill()
        bases = Counter(basis for task in running for basis in task.result())
    print(f"ok   {bases.total()} requests around a killed node, none failed; routed by {dict(bases)}", flush=True)
    wait_for("complete scores", lambda: Chat(client, system, False).ask(1).basis == "cache")


def vllm_command(model: Path, port: int, *flags: str) -> list[str]:
    """The server takes the next two ports for its events."""
    return [
        VLLM, "serve", str(model), f"--served-model-name={MODEL}",
        "--host=127.0.0.1", f"--port={port}", f"--block-size={BLOCK}", "--num-gpu-blocks-override=2000", "--max-model-len=2048", "--enforce-eager",
        "--enable-prefix-caching", "--enable-prompt-tokens-details", "--kv-events-config", json.dumps(events_config("vllm", port + 1)), *flags]


def serve_slowly(directory: Path, port: int, slots: int, decode_rate: float, prefill_rate: float) -> None:
    """Become one server with the speeds of kvcluster mock --chat, for kvbench queue."""
    write_model(directory / "model")
    os.environ["NOMODEL_PASS_SECONDS"] = str(1 / decode_rate)
    os.environ["NOMODEL_TOKEN_SECONDS"] = str(1 / prefill_rate)
    os.execv(VLLM, vllm_command(directory / "model", port, f"--max-num-seqs={slots}"))


def run(stack: ExitStack, binary: Path, directory: Path, port: int) -> None:
    write_model(directory / "model")
    (directory / "key").write_text(KEY)
    engines = {}
    os.environ["VLLM_ENABLE_RESPONSES_API_STORE"] = "1"
    for own, render in (port + 20, ["--enable-scale-out"]), (port + 24, []):
        command = vllm_command(directory / "model", own, f"--api-key={KEY}", "--exclude-tools-when-tool-choice-none", *render)
        engines[f"http://127.0.0.1:{own}"] = start(stack, directory / f"vllm{own}.log", command)
    for url, process in engines.items():
        await_http(process, url + "/health")
    cluster = Cluster(stack, binary, directory, port, 3)
    common = ["--server=" + ",".join(f"127.0.0.1:{p}" for p in cluster.nodes), f"--engine-key-file={directory}/key"]
    for url in engines:
        subprocess.run([str(binary), "register", url, *common], check=True)
    timeouts = ["--index-timeout=5s", "--tokenize-timeout=30s", "--probe-timeout=4s"]  # all processes compete for the same cores

    def proxy(own: int, *flags: str) -> tuple[openai.OpenAI, anthropic.Anthropic]:
        url = f"http://127.0.0.1:{own}"
        await_http(start(stack, directory / f"proxy{own}.log", [str(binary), "proxy", f"--listen=127.0.0.1:{own}", *common, *timeouts, *flags]), url + "/ready")
        options: dict[str, Any] = {"max_retries": 0, "timeout": 120}
        return (stack.enter_context(openai.OpenAI(base_url=url + "/v1", api_key=KEY, http_client=openai.DefaultHttpxClient(trust_env=False), **options)),
                stack.enter_context(anthropic.Anthropic(base_url=url, auth_token=KEY, http_client=anthropic.DefaultHttpxClient(trust_env=False), **options)))

    def freeze(worker: str, out: bool) -> None:
        os.killpg(engines[f"http://{worker}"].pid, signal.SIGSTOP if out else signal.SIGCONT)

    def drain(worker: str, out: bool) -> None:
        subprocess.run([str(binary), "drain", worker, common[0], *([] if out else ["--undo"])], check=True)

    client, _ = proxy(port + 16)
    # Only the first engine has render routes.
    (rendered, rendered_messages), (tokenized, unrendered_messages) = (proxy(port + 17 + i, f"--tokenizer-url={url}") for i, url in enumerate(engines))
    assert [model.id for model in client.models.list()] == [MODEL]
    system = words(64)
    wait_for("active streams", lambda: all(s["status"] == "active" for s in cluster.streams().values()))
    check_follow_ups(client, system)
    check_rendering(rendered, "the render route")
    check_rendering(tokenized, "/tokenize")
    check_responses(rendered, client)
    check_messages(rendered_messages, by_cache=True)
    check_messages(unrendered_messages, by_cache=False)
    check_outage(client, "drained", "draining", drain)
    check_outage(client, "frozen", "probe", freeze)
    check_node_kill(client, system, cluster)
    check_follow_ups(client, system)
    kill(next(iter(engines.values())))
    workers = {Chat(client, system, i % 2 == 1).ask().worker for i in range(6)}
    assert len(workers) == 1, workers
    print("ok   6 requests after a killed engine, none failed")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    task = parser.add_mutually_exclusive_group(required=True)
    task.add_argument("--binary", type=Path, help="kvcluster binary to check")
    task.add_argument("--serve", type=Path, metavar="DIR", help="check nothing; write the model to DIR, and run one slow server")
    parser.add_argument("--slots", type=int, default=8, help="requests that the slow server runs at once")
    parser.add_argument("--decode-rate", type=float, default=4, help="its passes a second")
    parser.add_argument("--prefill-rate", type=float, default=4000, help="its prompt tokens a second")
    parser.add_argument("--port", type=int, default=16300, help="first of 30 loopback ports")
    args = parser.parse_args()
    if args.serve:
        serve_slowly(args.serve, args.port, args.slots, args.decode_rate, args.prefill_rate)
    directory = Path(tempfile.mkdtemp(prefix="kvcluster-chat-"))
    print(f"logs are in {directory} and are kept on failure", flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with ExitStack() as stack:
        run(stack, args.binary, directory, args.port)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
