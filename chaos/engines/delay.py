"""What routing costs agent conversations on two vLLM API servers that compute no model. Fails if a limit is exceeded."""

import argparse
import itertools
import json
import os
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import templates
from agents import MODEL, Agent, Corpus, Turn, write_model
from nodes import Cluster, wait_for
from scenario import BLOCK, events_config
from servers import VLLM, await_http, start

CONTEXT = 140_000
FIRST_TURNS = 25
LONG_FIRST_TURN = 100_000  # tokens from which LIMITS also bound the wait of a first turn
# The highest time to first byte and API CPU, over those of a direct request.
LIMITS = {"proxy": (1.15, 1.3), "four proxies": (1.2, 1.6)}
MAX_REUSE_LOSS = 1.0  # percentage points
# On a busy machine, a timeout would hide a part of the wait, or eject an engine.
PATIENT = ("--tokenize-timeout=60s", "--index-timeout=5s", "--probe-timeout=60s")


def cpu_seconds(processes: list[subprocess.Popen[bytes]]) -> float:
    """Return the CPU time of all threads, without child processes such as vLLM's engine core."""
    return sum(time.clock_gettime(~p.pid << 3 | 2) for p in processes)  # as clock_getcpuclockid(3) makes it


Arm = list[int]  # one way to the engines: the ports that take turns


class Site:
    """Two engines and an index node. Closing stack ends them."""

    def __init__(self, stack: ExitStack, args: argparse.Namespace, layers: str, tokens: int, model: str = "model", *flags: str) -> None:
        self.args, self.directory = args, Path(tempfile.mkdtemp(dir=args.directory))
        self.ports = [next(args.ports) for _ in range(2)]
        self.urls = [f"http://127.0.0.1:{port}" for port in self.ports]
        os.environ["NOMODEL_LAYERS"] = layers
        self.engines = [start(stack, self.directory / f"vllm{port}.log", [
            VLLM, "serve", str(args.directory / model), f"--served-model-name={MODEL}", "--host=127.0.0.1", f"--port={port}", "--enforce-eager",
            f"--block-size={BLOCK}", f"--num-gpu-blocks-override={tokens // BLOCK}", f"--max-model-len={min(CONTEXT, tokens // 2)}",
            "--max-num-batched-tokens=8192", "--enable-prefix-caching", "--enable-prompt-tokens-details", *flags,
            "--kv-events-config", json.dumps(events_config("vllm", port + 1))]) for port in self.ports]
        for url, process in zip(self.urls, self.engines):
            await_http(process, url + "/health")
        cluster = Cluster(stack, args.binary, self.directory, next(args.ports), 1)
        self.server = f"--server=127.0.0.1:{min(cluster.nodes)}"
        for url in self.urls:
            subprocess.run([str(args.binary), "register", url, self.server], check=True, stdout=subprocess.DEVNULL)
        wait_for("active streams", lambda: all(s["status"] == "active" for s in cluster.streams().values()))

    def proxies(self, stack: ExitStack, count: int, *flags: str, binary: Path | None = None) -> Arm:
        arm = [next(self.args.ports) for _ in range(count)]
        peers = ",".join(f"127.0.0.1:{port + 1}" for port in arm)
        for port in arm:
            process = start(stack, self.directory / f"proxy{port}.log", [
                str(binary or self.args.binary), "proxy", self.server, f"--listen=127.0.0.1:{port}", f"--metrics-listen=127.0.0.1:{port + 1}", f"--load-peers={peers}", *flags])
            await_http(process, f"http://127.0.0.1:{port + 1}/ready")
        return arm

    def smg(self, stack: ExitStack) -> Arm:
        port = next(self.args.ports)
        process = start(stack, self.directory / "smg.log", [
            str(self.args.smg), "launch", "--policy=cache_aware", "--disable-tokenizer-autoload", "--log-level=warn", "--host=127.0.0.1", f"--port={port}",
            "--prometheus-host=127.0.0.1", f"--prometheus-port={port + 1}", "--worker-urls", *self.urls])
        await_http(process, f"http://127.0.0.1:{port}/readiness")
        return [port]

    def settled_cpu(self) -> float:
        """Return the API processes' CPU time once they are idle, so that a refresh counts for the turn that began it."""
        before, deadline = cpu_seconds(self.engines), time.monotonic() + 60
        while time.monotonic() < deadline:
            time.sleep(0.15)
            before, last = cpu_seconds(self.engines), before
            if before - last < 0.005:
                return before
        raise TimeoutError("the API servers stayed busy for 60 s without a request")


def reuse(turns: list[Turn]) -> float:
    return 100 * sum(t.cached for t in turns) / sum(t.prompt for t in turns)


def bases(turns: list[Turn]) -> str:
    return ", ".join(f"{count} {basis}" for basis, count in Counter(t.basis for t in turns if t.basis).most_common())


def measure_delay(site: Site, corpus: Corpus, arms: dict[str, Arm], size: int, turns: int, tools_only: bool = False) -> Iterator[str]:
    """Hold one conversation through each arm, turn by turn in random order. It grows from 0.7 to 1.3 times size. Yield the misses."""
    agents = {name: Agent(corpus, f"{name}, {size}", size, reasons=tools_only) for name in arms}
    api, order = dict.fromkeys(arms, 0.0), random.Random(size)
    spent = site.settled_cpu()
    for turn in range(turns + 1):
        for name in order.sample(list(arms), len(arms)):
            arm, agent = arms[name], agents[name]
            (agent.call_tool if tools_only else agent.work)(int(0.6 * size / turns if turn else 0.7 * size))
            agent.ask(arm[turn % len(arm)])
            spent, before = site.settled_cpu(), spent
            if turn:
                api[name] += spent - before
    direct = agents["direct"].turns[1:]
    print(f"\n{turns} later turns of {direct[0].prompt} to {direct[-1].prompt} tokens; load average {os.getloadavg()[0]:.1f}")
    print(f"{'':13} {'first byte':>10}  {'over direct (quartiles)':23} {'API CPU':>8} {'over direct':>11} {'reuse':>6}  scored by")
    for name, agent in agents.items():
        later, cpu = agent.turns[1:], api[name] / api["direct"]
        low, delay, high = statistics.quantiles(t.seconds / d.seconds for t, d in zip(later, direct))
        print(f"{name:13} {1000 * statistics.median(t.seconds for t in later):7.0f} ms  {f'{delay:.2f} ({low:.2f} to {high:.2f})':23} "
              f"{1000 * api[name] / turns:5.0f} ms {cpu:11.2f} {reuse(later):5.1f}%  {bases(later)}", flush=True)
        if name in LIMITS and (delay > LIMITS[name][0] or cpu > LIMITS[name][1] or reuse(later) < reuse(direct) - MAX_REUSE_LOSS):
            yield f"{name} at {size} tokens: {delay:.2f} times the wait and {cpu:.2f} times the CPU (limits {LIMITS[name]}), and {reuse(later):.1f}% reuse"


def measure_first_turns(site: Site, corpus: Corpus, arms: dict[str, Arm], size: int) -> Iterator[str]:
    """Begin conversations of that size through each arm, in random order. Each finds idle engines. Yield the misses."""
    waits: dict[str, list[float]] = {name: [] for name in arms}
    api, order = dict.fromkeys(arms, 0.0), random.Random(size)
    for seed, port in enumerate(itertools.chain(*arms.values()), FIRST_TURNS):  # a proxy checks its first head against the whole prompt
        agent = Agent(corpus, f"warm-up, {size}, {port}", seed)
        agent.work(size)
        agent.ask(port)
    spent = site.settled_cpu()
    for seed in range(FIRST_TURNS):
        for name in order.sample(list(arms), len(arms)):
            agent = Agent(corpus, f"{name}, {size}, first turn {seed}", seed)
            agent.work(size)
            waits[name].append(agent.ask(arms[name][seed % len(arms[name])]).seconds)
            spent, before = site.settled_cpu(), spent
            api[name] += spent - before
    print(f"\n{FIRST_TURNS} first turns of {size} tokens\n{'':13} {'first byte':>10}  {'over direct (quartiles)':23} {'API CPU':>8}")
    for name, seconds in waits.items():
        low, delay, high = statistics.quantiles(s / d for s, d in zip(seconds, waits["direct"]))
        print(f"{name:13} {1000 * statistics.median(seconds):7.0f} ms  {f'{delay:.2f} ({low:.2f} to {high:.2f})':23} "
              f"{1000 * api[name] / FIRST_TURNS:5.0f} ms", flush=True)
        if name in LIMITS and size >= LONG_FIRST_TURN and delay > LIMITS[name][0]:
            yield f"{name}, first turns of {size} tokens: {delay:.2f} times the wait (limit {LIMITS[name][0]})"


def measure_bursts(site: Site, corpus: Corpus, arm: Arm) -> Iterator[str]:
    """Send the turns of eight long conversations at once. The first burst is of new ones, and overwhelms the tokenizers."""
    agents = [Agent(corpus, "burst", seed) for seed in range(8)]
    with ThreadPoolExecutor(len(agents)) as pool:
        for tokens in 100_000, 1000, 1000, 1000:
            for agent in agents:
                agent.work(tokens)
            list(pool.map(lambda agent: agent.ask(arm[0]), agents))
    later = [turn for agent in agents for turn in agent.turns[1:]]
    lost = sum(turn.cached < 0.99 * before.prompt for agent in agents for before, turn in itertools.pairwise(agent.turns))
    print(f"\nbursts of eight 100,000-token conversations: {lost} of {len(later)} later turns left their cache; scored by {bases(later)}", flush=True)
    if lost:
        yield f"{lost} turns left their cache in bursts"


def play(corpus: Corpus, arm: Arm, name: str, seed: int) -> list[Turn]:
    """Play 400 turns. Twelve conversations are open at a time, and need more memory than the engines have."""
    draw, seeds, turns = random.Random(seed), itertools.count(1000 * seed), []
    system = corpus.excerpt(draw, 500)
    agents = [Agent(corpus, name, next(seeds), system) for _ in range(12)]
    for n in range(400):
        i = draw.randrange(len(agents))
        agents[i].work(150 if agents[i].turns else 1500)
        turns.append(agents[i].ask(arm[n % len(arm)]))
        if len(agents[i].turns) > 2 and draw.random() < 0.1 or len(agents[i].turns) == 20:
            agents[i] = Agent(corpus, name, next(seeds), system)
    return turns


def measure_reuse(site: Site, corpus: Corpus, arms: dict[str, Arm], title: str) -> Iterator[str]:
    """Play the same turns through each arm. Where new conversations happen to go changes the reuse, so several seeds are averaged."""
    found: dict[str, list[float]] = {name: [] for name in arms}
    for seed, (name, arm) in itertools.product(range(1, site.args.seeds + 1), arms.items()):
        turns = play(corpus, arm, f"{title}, {name}, {seed}", seed)
        found[name].append(reuse(turns))
        print(f"{title}, seed {seed}, {name}: {reuse(turns):.1f}% reuse; scored by {bases(turns)}", flush=True)
    remembered, exact = statistics.mean(found["remembered"]), statistics.mean(found["exact"])
    print(summary := f"{title}: {remembered:.1f}% reuse, and {exact:.1f}% with exact tokenizing", flush=True)
    if remembered < exact - MAX_REUSE_LOSS:
        yield summary


def measure_template(args: argparse.Namespace, corpus: Corpus, name: str) -> Iterator[str]:
    """Compare predictions with hits and reuse with exact tokenizing. Then time the tool calls of one long task."""
    template = templates.read_template(name)
    write_model(args.directory / name, args.tokenizer, CONTEXT, template)
    templates.add_markers(args.directory / name / "tokenizer.json", template)
    with ExitStack() as stack:
        site = Site(stack, args, "full", 1_000_000, name, "--enable-scale-out")
        arms = {"exact": site.proxies(stack, 1, *PATIENT, "--conversation-memory=0"), "proxy": site.proxies(stack, 1, *PATIENT)}
        if args.baseline:
            arms["baseline"] = site.proxies(stack, 1, *PATIENT, binary=args.baseline)
        found = {arm: templates.play(corpus, ports[0], f"{name}, {arm}", 1, 120) + templates.play_reminders(corpus, ports[0], f"{name}, {arm}", 8)
                 for arm, ports in arms.items()}
        for arm, turns in found.items():
            misses = list(templates.judge(f"{name}, {arm}, {reuse(turns):.1f}% reuse ({bases(turns)})", turns))
            yield from misses if arm != "baseline" else []
        if reuse(found["proxy"]) < reuse(found["exact"]) - MAX_REUSE_LOSS:
            yield f"{name}: {reuse(found['proxy']):.1f}% reuse, and {reuse(found['exact']):.1f}% with exact tokenizing"
        status = subprocess.run([str(args.binary), "status", site.server], check=False, capture_output=True, text=True).stdout
        print(f"{name}: status {'warns' if 'rewrites earlier turns' in status else 'does not warn'} of the template", flush=True)
        del arms["exact"]
        yield from measure_delay(site, corpus, {"direct": site.ports[:1], **arms}, min(args.sizes), args.turns, tools_only=True)


def run(args: argparse.Namespace) -> Iterator[str]:
    write_model(args.directory / "model", args.tokenizer, CONTEXT)
    corpus = Corpus(args.tokenizer)
    if {"delay", "first-turns", "bursts"} & set(args.only):
        with ExitStack() as stack:
            site = Site(stack, args, "full", 1_000_000)
            if {"delay", "first-turns"} & set(args.only):
                with ExitStack() as routers:
                    arms = {"direct": site.ports[:1], "smg": site.smg(routers),
                            "proxy": site.proxies(routers, 1, *PATIENT), "four proxies": site.proxies(routers, 4, *PATIENT)}
                    for size in args.sizes:
                        if "delay" in args.only:
                            yield from measure_delay(site, corpus, arms, size, args.turns)
                        yield from measure_first_turns(site, corpus, arms, size)
            if "bursts" in args.only:
                yield from measure_bursts(site, corpus, site.proxies(stack, 1))
    for name in args.templates if "templates" in args.only else ():
        yield from measure_template(args, corpus, name)
    for title, layers, tokens in ("eviction", "full", 16_000), ("hybrid", "mamba,full", 18_000):
        if title in args.only:
            with ExitStack() as stack:
                site = Site(stack, args, layers, tokens)
                for count in args.replicas:
                    with ExitStack() as routers:
                        arms = {"exact": site.proxies(routers, count, *PATIENT, "--conversation-memory=0"), "remembered": site.proxies(routers, count, *PATIENT)}
                        yield from measure_reuse(site, corpus, arms, f"{title}, replicas {count}")


def main() -> None:
    parts = ["delay", "first-turns", "bursts", "templates", "eviction", "hybrid"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True, help="kvcluster binary to measure")
    parser.add_argument("--baseline", type=Path, help="another kvcluster binary, whose proxy runs beside it in templates")
    parser.add_argument("--templates", nargs="+", default=templates.TEMPLATES, help="names of trl's chat templates")
    parser.add_argument("--smg", type=Path, required=True, help="smg program")
    parser.add_argument("--tokenizer", type=Path, required=True, help="tokenizer.json of a model")
    parser.add_argument("--only", nargs="+", choices=parts, default=parts, help="parts to run; delay includes first-turns")
    parser.add_argument("--sizes", nargs="+", type=int, default=[32_000, 100_000], help="mean tokens of a prompt, 1,000 to 100,000")
    parser.add_argument("--turns", type=int, default=32, help="later turns of a conversation, 4 to 100")
    parser.add_argument("--replicas", nargs="+", type=int, choices=range(1, 9), default=[1, 4], help="proxies in eviction and hybrid")
    parser.add_argument("--seeds", type=int, choices=range(1, 21), default=4, help="repetitions of eviction and hybrid")
    args = parser.parse_args()
    if not (1000 <= min(args.sizes) and max(args.sizes) <= 100_000 and 4 <= args.turns <= 100):
        parser.error("expected --sizes from 1000 to 100000, and --turns from 4 to 100")
    args.directory, args.ports = Path(tempfile.mkdtemp(prefix="kvcluster-delay-")), itertools.count(16400, 4)
    print(f"logs are in {args.directory} and are kept on failure", flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    if misses := list(run(args)):
        sys.exit("\n".join(f"FAIL {miss}" for miss in misses))
    shutil.rmtree(args.directory)


if __name__ == "__main__":
    main()
