"""Chat through kvcluster proxy with the openai client, against two vllm serve processes and three nodes."""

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
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import openai
from nodes import HTTP, Cluster, wait_for
from scenario import BLOCK, events_config
from tokenizers import Tokenizer, models, pre_tokenizers

MODEL, KEY = "chat", "test-key"
START_TIMEOUT = 900  # seconds; the first start compiles vLLM's Python files
FRESH_WORDS = itertools.count(1000)


def write_model(directory: Path) -> None:
    """Add a word-level tokenizer to the model's configuration, so that nothing is downloaded."""
    shutil.copytree(Path(__file__).parent / "model", directory)
    special = ["<unk>", "<bos>", "<eos>", "<system>", "<user>", "<assistant>"]
    vocabulary = special + [f"w{i}" for i in range(len(special), 65536)]
    tokenizer = Tokenizer(models.WordLevel({word: i for i, word in enumerate(vocabulary)}, unk_token="<unk>"))
    tokenizer.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    tokenizer.save(str(directory / "tokenizer.json"))
    template = "{% for m in messages %}<{{ m.role }}> {{ m.content }} {% endfor %}{% if add_generation_prompt %}<assistant>{% endif %}"
    config = {"tokenizer_class": "PreTrainedTokenizerFast", "unk_token": "<unk>", "eos_token": "<eos>", "chat_template": template}
    (directory / "tokenizer_config.json").write_text(json.dumps(config))


def start(stack: ExitStack, log: Path, command: list[str]) -> subprocess.Popen[bytes]:
    with log.open("w") as out:
        process = stack.enter_context(subprocess.Popen(command, stdout=out, stderr=out, start_new_session=True))
    stack.callback(kill, process)
    return process


def kill(process: subprocess.Popen[bytes]) -> None:
    """Kill the process and its children."""
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def await_http(process: subprocess.Popen[bytes], url: str) -> None:
    deadline = time.monotonic() + START_TIMEOUT
    while process.poll() is None and time.monotonic() < deadline:
        with suppress(OSError), HTTP.open(url, timeout=10):
            return
        time.sleep(0.5)
    raise RuntimeError(f"{url} did not come up (exit code {process.returncode})")


def words(count: int) -> str:
    return " ".join(f"w{next(FRESH_WORDS)}" for _ in range(count))


@dataclass
class Turn:
    worker: str
    basis: str
    predicted: int
    cached: int
    prompt: int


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
        worker, basis, predicted = (raw.headers[f"x-kvcluster-{name}"] for name in ("worker", "basis", "predicted-tokens"))
        self.turns.append(Turn(worker, basis, int(predicted), cached or 0, usage.prompt_tokens))
        return self.turns[-1]


def check_follow_ups(client: openai.OpenAI, system: str) -> None:
    """Every follow-up must find its previous prompt cached, exactly as predicted."""
    chats = [Chat(client, system, stream=i % 2 == 1, salt="tenant" if i >= 6 else None) for i in range(8)]
    for _ in range(3):
        for chat in chats:
            chat.ask()
        time.sleep(2)  # a user's pause, during which the events reach the index
    pairs = [pair for chat in chats for pair in itertools.pairwise(chat.turns)]
    for before, turn in pairs:
        assert turn.worker == before.worker and turn.predicted == turn.cached >= before.prompt // BLOCK * BLOCK, (before, turn)
    workers = Counter(chat.turns[0].worker for chat in chats)
    assert len(workers) == 2, workers
    cached, prompt = sum(t.cached for _, t in pairs), sum(t.prompt for _, t in pairs)
    print(f"ok   {len(pairs)} follow-ups: {cached} of {prompt} tokens cached, all as predicted; chats per worker {sorted(workers.values())}", flush=True)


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


def run(stack: ExitStack, binary: Path, directory: Path, port: int) -> None:
    write_model(directory / "model")
    (directory / "key").write_text(KEY)
    engines = {}
    for own in port + 20, port + 24:
        engines[f"http://127.0.0.1:{own}"] = start(stack, directory / f"vllm{own}.log", [
            str(Path(sys.executable).parent / "vllm"), "serve", str(directory / "model"), f"--served-model-name={MODEL}", f"--api-key={KEY}",
            "--host=127.0.0.1", f"--port={own}", f"--block-size={BLOCK}", "--num-gpu-blocks-override=2000", "--max-model-len=2048", "--enforce-eager",
            "--enable-prefix-caching", "--enable-prompt-tokens-details", "--kv-events-config", json.dumps(events_config("vllm", own + 1))])
    for url, process in engines.items():
        await_http(process, url + "/health")
    cluster = Cluster(stack, binary, directory, port, 3)
    common = ["--server=" + ",".join(f"127.0.0.1:{p}" for p in cluster.nodes), f"--engine-key-file={directory}/key"]
    for url in engines:
        subprocess.run([str(binary), "register", url, *common], check=True)
    address = f"127.0.0.1:{port + 16}"
    timeouts = ["--index-timeout=5s", "--tokenize-timeout=30s"]  # all processes compete for the same cores
    await_http(start(stack, directory / "proxy.log", [str(binary), "proxy", f"--listen={address}", *common, *timeouts]), f"http://{address}/ready")
    http = openai.DefaultHttpxClient(trust_env=False)
    client = stack.enter_context(openai.OpenAI(base_url=f"http://{address}/v1", api_key=KEY, max_retries=0, timeout=120, http_client=http))
    assert [model.id for model in client.models.list()] == [MODEL]
    system = words(64)
    wait_for("active streams", lambda: all(s["status"] == "active" for s in cluster.streams().values()))
    check_follow_ups(client, system)
    check_node_kill(client, system, cluster)
    check_follow_ups(client, system)
    kill(next(iter(engines.values())))
    workers = {Chat(client, system, i % 2 == 1).ask().worker for i in range(6)}
    assert len(workers) == 1, workers
    print("ok   6 requests after a killed engine, none failed")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True, help="kvcluster binary to check")
    parser.add_argument("--port", type=int, default=16300, help="first of 30 loopback ports")
    args = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="kvcluster-chat-"))
    print(f"logs are in {directory} and are kept on failure", flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with ExitStack() as stack:
        run(stack, args.binary, directory, args.port)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
