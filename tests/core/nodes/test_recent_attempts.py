"""A worker's memory of its latest attempts."""

import random
import tracemalloc

from agentflow.core.nodes.recent_attempts import RecentAttempts


def test_it_holds_the_attempts_that_were_added_last():
    rng, recent, model = random.Random(0), RecentAttempts(20), []
    for _ in range(500):
        attempt = rng.randrange(60)
        recent.add(attempt)
        if attempt not in model:
            model = [*model, attempt][-20:]
        assert [each for each in range(-1, 61) if each in recent] == sorted(model)


def test_it_has_no_object_for_an_attempt():
    recent = RecentAttempts(5000)
    tracemalloc.start()
    try:
        for attempt in range(1000, 6000):
            recent.add(attempt)
        size, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert size < 20 * len(recent)
