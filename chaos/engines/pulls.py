"""Move prompts between three vllm serve processes behind kvcluster proxy, with the shipped settings for pulls.

The lookups, the host tier and NIXL's copies are vLLM's own. The model-free worker skips the copies between device and
host, so the checks read cached_tokens and not the answers. run.sh gives this script its own network and /dev/shm.
"""

import argparse
import itertools
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from chat import MODEL, write_model
from nodes import HTTP, Cluster, wait_for
from servers import VLLM, await_http, kill, start

SETTINGS = Path(__file__).parents[2] / "deploy/engines"
NODE_PORT, PROXY = 8090, "127.0.0.1:8080"
# The engines have the addresses of three machines. The last one has another pull port than vLLM's default.
HOSTS, OTHER_PULL_PORT = ("127.0.0.11", "127.0.0.12", "127.0.0.13"), 7777
BLOCK, DEVICE_BLOCKS, HOST_BLOCKS = 64, 320, 512
PAGE_BYTES = 4096  # what a block of this model takes in the host tier
PREFILL_RATE = 10000  # tokens a second
REFRESH = 3  # seconds in which the proxy sees a drain or a new engine
EVENT_DELAY = 0.2  # seconds in which a response's blocks reach the host tier and the index

MIN_DRAINED_SHARE, MIN_EXACT_SHARE, MAX_NAMED_SECONDS = 0.9, 0.98, 3
FIRST_TOKENS = itertools.count(100)


def fresh(length: int) -> list[int]:
    """Return tokens that share no block with earlier ones."""
    first = next(FIRST_TOKENS)
    return [first] + [1000 + (first * 7 + i) % 60000 for i in range(length - 1)]


def fresh_text(length: int) -> str:
    return " ".join(f"w{token}" for token in fresh(length))


@dataclass
class Reply:
    worker: str
    predicted: int  # -1 = none
    cached: int
    text: str


def post(address: str, path: str, body: dict[str, Any], trace: str = "") -> Reply:
    data = json.dumps({"model": MODEL, "ignore_eos": True, "temperature": 0, **body}).encode()
    headers = {"Content-Type": "application/json", "X-Trace-Id": trace} if trace else {"Content-Type": "application/json"}
    with HTTP.open(urllib.request.Request(f"http://{address}{path}", data, headers), timeout=120) as response:
        answer = json.load(response)
    details = answer["usage"].get("prompt_tokens_details") or {}
    text = answer["choices"][0].get("message", {}).get("content", "")
    return Reply(response.headers.get("X-Kvcluster-Worker", ""), int(response.headers.get("X-Kvcluster-Predicted-Tokens", -1)), details.get("cached_tokens", 0), text)


def complete(address: str, prompt: list[int], trace: str = "") -> Reply:
    return post(address, "/v1/completions", {"prompt": prompt, "max_tokens": 1}, trace)


class Chat:
    """A conversation about a long text of its own."""

    def __init__(self) -> None:
        self.messages = [{"role": "system", "content": fresh_text(2500)}]

    def ask(self) -> Reply:
        self.messages.append({"role": "user", "content": fresh_text(60)})
        reply = post(PROXY, "/v1/chat/completions", {"messages": self.messages, "max_tokens": 128})
        self.messages.append({"role": "assistant", "content": reply.text})
        return reply


class Site:
    """The engines, a node and a proxy. Workers are named by their engines' addresses."""

    def __init__(self, stack: ExitStack, binary: Path, directory: Path) -> None:
        self.stack, self.binary, self.directory = stack, binary, directory
        write_model(directory / "model")
        self.workers = [f"{host}:8000" for host in HOSTS]
        self.engines = {worker: self.start_engine(worker, "vllm-pulls.json") for worker in self.workers}
        for worker, process in self.engines.items():
            await_http(process, f"http://{worker}/health")
        self.cluster = Cluster(stack, binary, directory, NODE_PORT, 1)
        for worker in self.workers[:-1]:
            self.run("register", f"http://{worker}")
        self.run("register", f"http://{self.workers[-1]}", f"--pull-address=:{OTHER_PULL_PORT}")
        wait_for("active streams", lambda: all(s["status"] == "active" for s in self.cluster.streams().values()))
        timeouts = ["--index-timeout=5s", "--tokenize-timeout=30s"]  # all processes compete for the same cores
        command = [str(binary), "proxy", f"--listen={PROXY}", f"--server=127.0.0.1:{NODE_PORT}", f"--access-log={directory}/access.log", *timeouts]
        await_http(start(stack, directory / "proxy.log", command), f"http://{PROXY}/ready")

    def start_engine(self, worker: str, settings: str, *flags: str, logprob: float = -5) -> subprocess.Popen[bytes]:
        host = worker.partition(":")[0]
        transfer = json.loads((SETTINGS / settings).read_text())
        transfer["kv_connector_extra_config"]["cpu_bytes_to_use"] = HOST_BLOCKS * PAGE_BYTES
        environment = [f"VLLM_P2P_SIDE_CHANNEL_HOST={host}", f"NOMODEL_TOKEN_SECONDS={1 / PREFILL_RATE}", f"NOMODEL_LOGPROB={logprob}"]
        if host == HOSTS[-1]:
            environment.append(f"VLLM_P2P_SIDE_CHANNEL_PORT={OTHER_PULL_PORT}")
        command = [
            "env", *environment, VLLM, "serve", str(self.directory / "model"), f"--served-model-name={MODEL}", f"--host={host}", "--port=8000",
            f"--block-size={BLOCK}", f"--num-gpu-blocks-override={DEVICE_BLOCKS}", "--max-model-len=4096", "--enforce-eager",
            "--enable-prefix-caching", "--enable-prompt-tokens-details", *flags,
            "--kv-events-config", (SETTINGS / "vllm-free-ports.json").read_text(), "--kv-transfer-config", json.dumps(transfer)]
        return start(self.stack, self.directory / f"{host}-{settings}.log", command)

    def run(self, *arguments: str) -> str:
        command = [str(self.binary), *arguments, f"--server=127.0.0.1:{NODE_PORT}"]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=120).stdout

    def drain(self, worker: str, *flags: str) -> None:
        self.run("drain", worker, *flags)
        time.sleep(REFRESH)

    def logged(self, trace: str) -> dict[str, Any]:
        """Return the access log's line for a request."""

        def find() -> dict[str, Any] | None:
            lines = (self.directory / "access.log").read_text().split("\n")[:-1]
            return next((line for line in map(json.loads, lines) if line.get("trace_id") == trace), None)

        return dict(wait_for(f"the log's line for {trace}", find))


def verdict(ok: bool, text: str) -> bool:
    print(f"{'ok  ' if ok else 'FAIL'} {text}", flush=True)
    return ok


def converse(chats: list[Chat]) -> list[Reply]:
    """Give each chat one turn, a few at a time, and pause as a user does."""
    with ThreadPoolExecutor(3) as pool:
        replies = list(pool.map(Chat.ask, chats))
    time.sleep(2)
    return replies


def check_drain(site: Site) -> bool:
    """The conversations of a drained engine must keep the hits that equal ones have without a drain."""
    chats = [Chat() for _ in range(15)]
    converse(chats)
    homes = [reply.worker for reply in converse(chats)]
    worker = max(site.workers, key=homes.count)
    control = converse([chat for chat, home in zip(chats, homes, strict=True) if home != worker])
    undrained = sum(reply.cached for reply in control) / len(control)
    site.drain(worker)
    wait_for("the conversations in the drain's report", lambda: f"yet to pull: {homes.count(worker)}\n" in site.run("drain", worker))
    moved = converse([chat for chat, home in zip(chats, homes, strict=True) if home == worker])
    share = sum(reply.cached for reply in moved) / len(moved) / undrained
    site.run("drain", worker, "--wait=30s")
    site.drain(worker, "--undo")
    ok = share >= MIN_DRAINED_SHARE and all(reply.worker != worker for reply in moved)
    return verdict(ok, f"drain: {len(moved)} conversations moved, with {share:.3f} of the {undrained:.0f} cached tokens that a turn has without a drain")


def check_predictions(site: Site) -> bool:
    """Ask about more documents than the caches hold, while each engine in turn is drained."""
    draw = random.Random(1)
    documents = [fresh(draw.randrange(2000, 3900)) for _ in range(48)]
    asked = [0] * len(documents)  # the longest part of each that an engine has computed
    replies: list[Reply] = []
    evicted = 0
    for worker in site.workers * 2:
        site.drain(worker)
        for _ in range(35):
            i = draw.randrange(len(documents))
            length = draw.randrange(1500, len(documents[i]))
            replies.append(complete(PROXY, documents[i][:length] + fresh(draw.randrange(20, 60)), f"document-{len(replies)}"))
            evicted += replies[-1].cached <= min(length, asked[i]) - BLOCK
            asked[i] = max(asked[i], length)
            time.sleep(EVENT_DELAY)
        site.run("drain", worker, "--undo")
    time.sleep(REFRESH)
    exact = sum(reply.predicted == reply.cached for reply in replies)
    too_high = sum(reply.predicted > reply.cached for reply in replies)
    pulls = sum(site.logged(f"document-{i}").get("pulled_tokens", 0) > 0 for i in range(len(replies)))
    ok = exact >= MIN_EXACT_SHARE * len(replies) and too_high == 0 and min(pulls, evicted) >= len(replies) / 10
    return verdict(ok, f"predictions: {exact} of {len(replies)} exact, {too_high} too high; {pulls} pulls, and {evicted} requests after an eviction")


def check_failed_source(site: Site, worker: str, fault: signal.Signals) -> bool:
    """Ask for prompts that only a drained engine holds, four a second, while that engine is frozen or dead."""
    prompts = [fresh(1100) for _ in range(25)]
    for prompt in prompts:
        complete(worker, prompt)
    site.drain(worker)
    pulled = complete(PROXY, prompts.pop(), f"{fault.name}-before").cached

    def ask(i: int) -> tuple[float, float]:
        time.sleep(i / 4)
        sent = time.monotonic()
        complete(PROXY, prompts[i], f"{fault.name}-{i}")  # an error ends the script
        return sent - began, time.monotonic() - sent

    os.killpg(site.engines[worker].pid, fault)
    began = time.monotonic()
    with ThreadPoolExecutor(len(prompts)) as pool:
        times = list(pool.map(ask, range(len(prompts))))
    if fault == signal.SIGSTOP:
        os.killpg(site.engines[worker].pid, signal.SIGCONT)
        site.drain(worker, "--undo")
    named = [sent for i, (sent, _) in enumerate(times) if site.logged(f"{fault.name}-{i}").get("source")]
    last = max(named, default=0)
    ok = pulled > 0 and last <= MAX_NAMED_SECONDS
    return verdict(ok, f"{fault.name}: none of {len(times)} requests failed, and the slowest took {max(took for _, took in times):.1f} s; "
                       f"{len(named)} named the source, the last after {last:.1f} s; {pulled} tokens pulled before the fault")


def check_update(site: Site, worker: str) -> bool:
    """Restart an engine at its address with new weights, with another revision, and as it was. Only the last may be a source."""

    def cached_after_restart(*flags: str, logprob: float = -5) -> int:
        kill(site.engines[worker])
        site.engines[worker] = site.start_engine(worker, "vllm-pulls.json", *flags, logprob=logprob)
        await_http(site.engines[worker], f"http://{worker}/health")
        site.run("unregister", worker)  # the engine has chosen new ports for its events
        site.run("register", f"http://{worker}", f"--pull-address=:{OTHER_PULL_PORT}")
        wait_for("an active stream", lambda: site.cluster.streams()[worker]["status"] == "active")
        prompts = [fresh(1100) for _ in range(8)]
        for prompt in prompts:
            complete(worker, prompt)
        site.drain(worker)
        cached = 0
        for prompt in prompts:
            time.sleep(1)
            cached += complete(PROXY, prompt).cached
        return cached

    tuned = cached_after_restart(logprob=-4)
    revised = cached_after_restart("--revision=other")
    same = cached_after_restart()
    return verdict(tuned == revised == 0 < same, f"update: {tuned} tokens pulled from new weights, {revised} from another revision, and {same} from the same")


def check_host_tier(site: Site, worker: str) -> bool:
    """Start a killed engine with the settings for a host tier alone, and push a prompt off its device."""
    kill(site.engines[worker])
    await_http(site.start_engine(worker, "vllm-host-tier.json"), f"http://{worker}/health")
    site.run("unregister", worker)
    site.run("register", f"http://{worker}")
    wait_for("an active stream", lambda: site.cluster.streams()[worker]["status"] == "active")
    prompt = fresh(2049)
    complete(worker, prompt)
    for _ in range(DEVICE_BLOCKS * BLOCK // 2048 + 1):
        complete(worker, fresh(2049))
    time.sleep(2)
    score = site.cluster.call("/query", {"model_name": MODEL, "token_ids": prompt})["instances"].get(worker, {})
    cached = complete(worker, prompt).cached
    ok = score.get("gpu") == 0 and score.get("cpu") == cached == 2048
    return verdict(ok, f"host tier without pulls: scored {score.get('gpu')} on the device and {score.get('cpu')} with host memory; {cached} cached")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True, help="kvcluster binary to check")
    args = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="kvcluster-pulls-"))
    print(f"logs are in {directory} and are kept on failure", flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with ExitStack() as stack:
        site = Site(stack, args.binary, directory)
        results = [
            check_drain(site),
            check_predictions(site),
            check_failed_source(site, site.workers[0], signal.SIGSTOP),
            check_failed_source(site, site.workers[-1], signal.SIGKILL),
            check_update(site, site.workers[-1]),
            check_host_tier(site, site.workers[-1]),
        ]
    if not all(results):
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
