"""Scenarios in which kvcluster misses the announcement of the system prompts."""

from collections.abc import Callable, Iterator
from typing import Any

from scenario import Check, Scenario

Steps = Callable[[Any], Iterator[Check]]

BEFORE, AFTER = 100, 400  # requests before and after the fault


def lose_batch(steps: Steps) -> Steps:
    """Skip a sequence number, so that the stream has a gap that no replay closes."""

    def lossy(engine: Any) -> Iterator[Check]:
        for i, check in enumerate(steps(engine)):
            yield check
            if i == BEFORE:
                engine.publisher._event_queue.join()
                next(engine.publisher._seq_gen)

    return lossy


def scenarios(chat: Callable[..., Steps]) -> dict[str, Scenario]:
    """chat takes the number of requests."""
    steps = chat(BEFORE + AFTER)
    return {
        "late": Scenario(steps, {"buffer": 20}, exact=0.95, late=BEFORE, recorded=False),
        "loss": Scenario(lose_batch(steps), exact=0.95, late=BEFORE, recorded=False),
    }
