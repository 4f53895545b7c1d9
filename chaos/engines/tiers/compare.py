"""Compare kvcluster's scores with the lookups of LMCache and Mooncake, or record their events and hit lengths."""

import argparse
import shutil
import sys
import tempfile
import time
from collections import Counter, defaultdict
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from nodes import Cluster, wait_for
from scenario import BLOCK, Chats
from setups import SETUPS, Engine, Setup
from workload import Prefixes, Truth, Workload

PHASE = 80  # requests before the first fault, and after each
RECORDED = 50  # requests
RECOVERY = 30  # seconds from a fault to the next comparison
SETTLING = 15  # the same after a change of the set-up; Mooncake suspects a dead client from 10 to 30 s after its death
MIN_EXACT = 0.95
NODE_PORT = 18100  # Mooncake's clients take random ports from 15000 to 17000


@dataclass(frozen=True)
class Score:
    """Tokens in the compared tier, and the directions in which the response doubts them."""

    tokens: int
    too_low: bool
    too_high: bool


class Observer:
    """A cluster that follows a set-up, and the comparisons of its scores."""

    def __init__(self, cluster: Cluster, setup: Setup, replay: bool = True) -> None:
        self.cluster, self.setup, self.replay = cluster, setup, replay
        self.phase = ""  # the latest fault; empty until the workers are registered
        self.queried = Prefixes(BLOCK)
        self.counts: dict[tuple[str, str], Counter[str]] = defaultdict(Counter)  # by phase and model
        self.doubts: dict[tuple[str, str], Counter[str]] = defaultdict(Counter)  # the reasons in responses
        self.problems: dict[str, set[str]] = defaultdict(set)  # of /status, by phase

    def register(self, phase: str) -> None:
        self.phase = phase
        for body in self.setup.registrations(self.replay):
            self.cluster.call("/register", body)
        wait_for("the streams", lambda: all(stream["status"] == "active" for stream in self.cluster.streams().values()))

    def scores(self, tokens: list[int], sequences: dict[str, int]) -> dict[str, Score]:
        streams = self.cluster.streams()
        # A stream without replay has no position until its next batch.
        self.cluster.catch_up({name: last for name, last in sequences.items() if streams[name].get("acknowledged_sequence", -1) >= 0})

        def score(engine: Engine) -> Score:
            def unmarked() -> Any:
                response = self.cluster.call("/query", {"model_name": engine.model, "token_ids": tokens})
                return not (response.get("partial") or response.get("stale")) and response

            response = wait_for("a complete response", unmarked)
            doubts = [d for d in response.get("doubts", []) if d.get("all") or engine.scored in d["instances"]]
            self.doubts[self.phase, engine.model].update(doubt["reason"] for doubt in doubts)
            too_low, too_high = (any(doubt.get(direction) for doubt in doubts) for direction in ("too_low", "too_high"))
            return Score(int(response["instances"].get(engine.scored, {}).get("cpu", 0)), too_low, too_high)

        return {engine.model: score(engine) for engine in self.setup.engines}

    def count(self, tokens: list[int], scores: dict[str, Score], truths: dict[str, Truth]) -> None:
        for engine in self.setup.engines:
            response, truth = scores[engine.model], truths[engine.model]
            score = response.tokens
            counts = self.counts[self.phase, engine.model]
            counts["beyond_device"] += truth.score > truth.on_device
            counts["evicted"] += truth.score < truth.ever_stored
            # After a fault, only an engine or an earlier query can tell a node the tokens of a pool's hashes.
            unseen = truth.score > max(truth.on_device, self.queried.longest(tokens))
            counts["unmarked"] += score < truth.score and not response.too_low or score > truth.score and not response.too_high
            if score == truth.score:
                counts["exact"] += 1
            elif self.setup.changes:
                counts["high" if score > truth.score else "low"] += 1
            elif score > truth.score:
                counts["unannounced" if not engine.announces_removals and score <= truth.ever_stored else "high"] += 1
            else:
                counts["unseen" if self.setup.master and self.phase != "steady" and unseen else "low"] += 1
        self.queried.add(tokens)
        self.problems[self.phase].update(problem["kind"] for problem in self.cluster.call("/status").get("problems") or [])

    def report(self) -> bool:
        passed = True
        for (phase, model), counts in self.counts.items():
            exact = counts["exact"] >= MIN_EXACT * (counts["exact"] + counts["low"])
            warned = bool(self.problems[phase] & {"unusable_stores", "orphans"})
            # Without a replay, the chunks that LMCache stored before are unknown, and the status must say so.
            ok = counts["high"] == 0 and (exact and "unusable_stores" not in self.problems[phase] if self.replay else exact or warned)
            if self.setup.changes:
                ok = counts["unmarked"] == 0 and counts["exact"] >= MIN_EXACT * (counts["exact"] + counts["low"] + counts["high"])
            names = ("exact", "high", "low", "unmarked", "unannounced", "unseen", "beyond_device", "evicted")
            columns = " ".join(f"{name}={count}" for name, count in [*((name, counts[name]) for name in names), *self.doubts[phase, model].items()])
            print(f"{'ok  ' if ok else 'FAIL'} {model:20} {phase:14} nodes={self.cluster.size} {columns}", *sorted(self.problems[phase]), flush=True)
            passed &= ok
        return passed

    def evictions(self, engine: Engine) -> int:
        return sum(counts["evicted"] for (_, model), counts in self.counts.items() if model == engine.model)


def play(workload: Workload, observers: list[Observer], requests: int) -> None:
    observers = [observer for observer in observers if observer.phase]
    for _ in range(requests):
        tokens = workload.ask()

        def measure(tokens: list[int] = tokens) -> Any:
            """The programs evict in the background, so a comparison needs equal lookups before and after it."""
            truths = workload.truths(tokens)
            sequences = workload.publish()
            scores = [observer.scores(tokens, sequences) for observer in observers]
            return workload.truths(tokens) == truths and (truths, scores)

        truths, scores = wait_for("a pause in the evictions", measure)
        workload.record(tokens, truths)
        for observer, own in zip(observers, scores, strict=True):
            observer.count(tokens, own, truths)
        workload.serve(tokens)


def compare(setup: Setup, binary: Path) -> bool:
    def observer(index: int, size: int, replay: bool = True) -> Observer:
        return Observer(Cluster(setup.stack, binary, setup.directory, NODE_PORT + 20 * index, size), setup, replay)

    for remote in [*(engine.remote for engine in setup.engines), *setup.bystanders]:
        remote.call("flush")  # waits until it has started
    single, three = observer(0, 1), observer(1, 3)
    observers = [single, three]
    workload = Workload(setup)
    single.register("steady")
    three.register("steady")
    play(workload, observers, PHASE)

    for phase, change in setup.changes.items():
        change()
        single.phase = three.phase = phase
        time.sleep(SETTLING)
        play(workload, observers, PHASE)
    if setup.changes:
        return all([single.report(), three.report()])

    observers += [observer(2, 1)] if setup.master else [observer(2, 1), observer(3, 1, replay=False)]
    three.cluster.kill_busiest()
    three.phase = "node-kill"
    single.cluster.restart(setup.stack, setup.directory / "restarted.log")
    single.phase = "node-restart"
    for joining in observers[2:]:
        joining.register("late-start" if joining.replay else "late-no-replay")
    time.sleep(RECOVERY)
    play(workload, observers, PHASE)

    if setup.master:
        setup.master.restart()
        workload.stored.clear()
        for each in observers:
            each.phase = "master-restart"
        time.sleep(RECOVERY)
        play(workload, observers, PHASE)

    passed = [each.report() for each in observers]  # every observer prints its report
    for engine in setup.engines:
        if engine.evicts and not single.evictions(engine):
            print(f"FAIL {engine.model}: no prompt was evicted from its tier")
            passed.append(False)
    return all(passed)


def record(setup: Setup, directory: Path) -> bool:
    workload = Workload(setup)
    play(workload, [], RECORDED)
    workload.save(directory)
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("setups", nargs="*", help=f"default: {' '.join(SETUPS)}")
    parser.add_argument("--seed", type=int, default=Chats.seed, help="of the chats")
    mode = parser.add_mutually_exclusive_group(required=True)
    mode.add_argument("--binary", type=Path, help="kvcluster binary to check")
    mode.add_argument("--record", type=Path, help="directory for recordings")
    args = parser.parse_intermixed_args()
    if unknown := set(args.setups) - set(SETUPS):
        parser.error(f"unknown set-ups {sorted(unknown)}: choose from {', '.join(SETUPS)}")
    Chats.seed = args.seed
    failed = False
    for name in args.setups or SETUPS:
        directory = Path(tempfile.mkdtemp(prefix="kvcluster-tiers-"))
        print(f"{name}: logs are in {directory} and are kept on failure", flush=True)
        with ExitStack() as stack:
            setup = Setup(stack, directory)
            SETUPS[name](setup)
            passed = compare(setup, args.binary) if args.binary else record(setup, args.record)
        if passed:
            shutil.rmtree(directory)
        failed |= not passed
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
