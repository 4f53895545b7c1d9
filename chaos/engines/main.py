"""Compare kvcluster's scores with a real engine's hit lengths, or record the engine's events and hit lengths."""

import argparse
import gzip
import importlib
import json
import shutil
import sys
import tempfile
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from nodes import Cluster
from scenario import BLOCK, Chats, Check, Scenario

KILL_AT = 70  # request number; the caches are evicting by then


class Run:
    """One scenario on its own engine."""

    def __init__(self, name: str, scenario: Scenario, engine: Any, port: int) -> None:
        self.name, self.scenario, self.publisher, self.port = name, scenario, engine.publisher, port
        self.steps = scenario.steps(engine)
        self.sequence = -1
        self.first = 0  # batches that left the replay buffer before the first check
        self.history: list[tuple[list[bytes], Check]] = []  # each check with the batches published before it
        self.scores: dict[int, list[tuple[int, Check]]] = defaultdict(list)  # by cluster size
        self.prefixes: dict[int, list[tuple[int, int]]] = defaultdict(list)  # full-attention prefixes and their truths, likewise

    def advance(self) -> bool:
        check = next(self.steps, None)
        if check is None:
            return False
        self.publisher._event_queue.join()
        fresh = [entry for entry in list(self.publisher._buffer) if entry[0] > self.sequence]
        if fresh:
            if not self.history:
                self.first = fresh[0][0]
            self.sequence = fresh[-1][0]
        self.history.append(([entry[-1] for entry in fresh], check))
        return True

    def ask(self, cluster: Cluster) -> None:
        check = self.history[-1][1]
        score, prefix = cluster.scores(self.name, check)
        self.scores[cluster.size].append((score, check))
        if check.full_attention is not None:
            self.prefixes[cluster.size].append((prefix, check.full_attention))

    def report(self) -> bool:
        passed = True
        for size, scores in self.scores.items():
            passed &= self.compare("scores", size, [(score, check.truth) for score, check in scores])
        for size, prefixes in self.prefixes.items():
            passed &= self.compare("prefixes", size, prefixes)
        return passed

    def compare(self, what: str, size: int, pairs: list[tuple[int, int]]) -> bool:
        exact = sum(got == truth for got, truth in pairs)
        high = sum(got > truth for got, truth in pairs)
        ok = exact >= self.scenario.exact * len(pairs) and high == 0
        print(f"{'ok  ' if ok else 'FAIL'} {self.name:26} {what:8} nodes={size} exact={exact} high={high} low={len(pairs) - exact - high}")
        return ok

    def save(self, directory: Path) -> None:
        """Write the format that package recorded reads."""
        steps = [
            {"batches": [b.hex() for b in batches], "tier": c.tier, "truth": c.truth, **c.query(), "token_ids": ranges(c.prompt.tokens)}
            for batches, c in self.history
        ]
        for step, (_, check) in zip(steps, self.history, strict=True):
            if check.full_attention is not None:
                step["full_attention"] = check.full_attention
        if self.first:
            steps[0]["missed"] = self.first
        if self.scenario.no_full_reports:
            steps[0]["no_full_reports"] = True
        if self.scenario.block != BLOCK:
            steps[0]["block_size"] = self.scenario.block
        (directory / f"{self.name}.json.gz").write_bytes(gzip.compress(json.dumps(steps).encode(), mtime=0))


def ranges(tokens: list[int]) -> list[list[int]]:
    """Compress consecutive tokens to [first, count] pairs."""
    out: list[list[int]] = []
    for token in tokens:
        if out and sum(out[-1]) == token:
            out[-1][1] += 1
        else:
            out.append([token, 1])
    return out


def play(runs: list[Run], clusters: list[Cluster]) -> None:
    """Advance all scenarios in lockstep, so that they share each wait for acknowledgements."""
    step = 0
    while runs := [run for run in runs if run.advance()]:
        registered = [run for run in runs if step >= run.scenario.late]
        for cluster in clusters:
            for run in registered:
                if step == run.scenario.late:
                    cluster.register(run.name, run.port, run.scenario)
            if step == KILL_AT and cluster.size > 1 and registered:
                cluster.kill_busiest()
            cluster.catch_up({run.name: run.sequence for run in registered})
            for run in registered:
                run.ask(cluster)
        step += 1


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("engine", choices=("vllm", "sglang"))
    parser.add_argument("scenarios", nargs="*", help="default: all")
    parser.add_argument("--port", type=int, default=16100, help="first of 200 loopback ports")
    parser.add_argument("--seed", type=int, default=Chats.seed, help="of the chats")
    mode = parser.add_mutually_exclusive_group(required=True)
    mode.add_argument("--binary", type=Path, help="kvcluster binary to check")
    mode.add_argument("--record", type=Path, help="directory for recordings")
    args = parser.parse_intermixed_args()
    Chats.seed = args.seed
    driver = importlib.import_module(f"{args.engine}_driver")
    if unknown := set(args.scenarios) - set(driver.SCENARIOS):
        parser.error(f"unknown scenarios {sorted(unknown)}: choose from {', '.join(driver.SCENARIOS)}")
    directory = Path(tempfile.mkdtemp(prefix="kvcluster-engines-"))
    print(f"node logs are in {directory} and are kept on failure", flush=True)
    with ExitStack() as stack:
        runs = []
        for i, name in enumerate(args.scenarios or driver.SCENARIOS):
            scenario, port = driver.SCENARIOS[name], args.port + 24 + 2 * i
            if args.binary or scenario.recorded:
                runs.append(Run(f"{args.engine}-{name}", scenario, driver.Engine(port, **scenario.settings), port))
                stack.callback(runs[-1].publisher.shutdown)
        play(runs, [Cluster(stack, args.binary, directory, args.port + 4 * size, size) for size in (1, 3) if args.binary])
    if args.record:
        for run in runs:
            run.save(args.record)
    passed = [run.report() for run in runs]  # every run prints its report
    if not all(passed):
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
