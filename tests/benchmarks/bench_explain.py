"""Plant a bottleneck, check that `run.explain()` names it, follow its advice, and time both runs.

    python tests/benchmarks/bench_explain.py [--only gil,chain] [--write]

Where the advice contains options, the second run takes them from the sentence. It needs two idle cores.
"""

import argparse
import random
import re
import sys
import time

from figures_page import write_rows

import agentflow as af

HEADER = "| Planted bottleneck | Advice | Before | After |"
LEAST_GAIN = 1.15


def options_in(advice):
    """Return the keyword arguments that a sentence recommends."""
    found = re.findall(r'(\w+)=(?:"(\w+)"|(\d+))', advice)
    return {name: text or int(number) for name, text, number in found}


def compute(steps):
    """Hold the GIL."""
    return sum(each * each for each in range(steps))


def gil(start, advice):
    """Pure Python on threads: `executor="processes"`."""
    return start().map(compute, [1_000_000] * 100, **options_in(advice))


def slots(start, advice):
    """Many calls that wait: the `max_tasks=` that it gives."""
    return start(**options_in(advice)).map(time.sleep, [0.2] * 128)


def tiny_calls(start, advice):
    """50,000 tiny calls: the `chunksize=` that it gives."""
    return start().map(abs, range(50_000), **options_in(advice))


def other_run(start, advice):
    """Behind an earlier run: `priority="urgent"`."""
    cluster = start()
    cluster.map(time.sleep, [0.25] * 128)
    return cluster.map(time.sleep, [0.1] * 8, **options_in(advice))


def straggler(start, advice):
    """One long call among 30 short ones: split it."""
    return start().map(time.sleep, [0.1] * 30 + ([0.2] * 10 if advice else [2.0]))


def chain(start, advice):
    """Ten steps in a row: a shorter chain."""
    flow, steps = af.Workflow("steps"), []
    for number in range(10):
        is_first = bool(advice) and number == 5
        steps.append(flow.add(time.sleep, 0.15, id=f"step{number}", after=[] if is_first else steps[-1:]))
    return start().submit(flow)


def retries(start, advice):
    """Calls that fail twice: prevent the failures."""

    def fetch(page):
        time.sleep(0.4)
        if not advice and af.current_task().number < 3:
            raise ConnectionError("reset by peer")

    return start().map(fetch, range(8), retries=2, backoff=af.Backoff(base_secs=0.05))


def copying(start, advice):
    """Every call gets one large list: refer to it."""
    data, cluster = [{"id": each, "tags": [each]} for each in range(30_000)], start()

    def look_up(item, data):
        return sum(each["id"] for each in random.Random(item).sample(data, 100))

    if advice:
        return cluster.map(lambda item: look_up(item, data), range(60))
    return cluster.map(look_up, range(60), data=data)


def global_state(start, advice):
    """Calls of `random.seed()`: `random.Random(seed)`."""

    def draw(seed):
        rng = random.Random() if advice else random
        rng.seed(seed)
        time.sleep(0.1)
        return rng.random()

    return start().map(draw, range(16))


def rate_limit(start, advice):
    """Five calls a second: a higher `rate_limit=`."""
    return start().map(time.sleep, [0.01] * 15, rate_limit="20/s" if advice else "5/s")


def max_running(start, advice):
    """Two calls at once: a higher `max_running=`."""
    return start().map(time.sleep, [0.2] * 16, max_running=8 if advice else 2)


def lock(start, advice):
    """One lock for all tasks: separate keys."""
    flow = af.Workflow("writes")
    for number in range(8):
        flow.add(time.sleep, 0.2, locks=[f"table{number}" if advice else "tables"])
    return start().submit(flow)


def resource(start, advice):
    """One GPU for all tasks: another worker."""
    cluster = start()
    for _ in range(2 if advice else 1):
        cluster.add_worker(resources={"gpu": 1})
    return cluster.map(time.sleep, [0.2] * 8, resources={"gpu": 1})


PLANTED = [gil, slots, tiny_calls, other_run, straggler, chain, retries, copying, global_state]
PLANTED += [rate_limit, max_running, lock, resource]


def measure(job, advice=""):
    """Return the seconds that a job takes on a new cluster, and its explanation."""
    started = []

    def start(**options):
        started.extend([af.Cluster(**options), time.perf_counter()])
        return started[0]

    run = job(start, advice)
    cluster, began = started
    with cluster:
        assert run.wait(progress=False).ok
        secs, explanation = time.perf_counter() - began, run.explain()
        for each in list(cluster.runs.values()):
            each.wait(progress=False)
    return secs, explanation


def main():
    """Print each explanation and both times. Fail if a cause is wrong or its advice does not help."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", type=lambda text: text.split(","))
    parser.add_argument("--write", action="store_true", help="put the times into README.md")
    given, rows, wrong = parser.parse_args(), [], []
    for job in PLANTED:
        if given.only and job.__name__ not in given.only:
            continue
        before, advice = measure(job)
        after, then = measure(job, advice)
        print(
            f"{job.__name__}: {before:.2f} s -> {after:.2f} s\n  before: {advice}\n  after:  {then}",
            flush=True,
        )
        rows.append([*job.__doc__.rstrip(".").split(": "), f"{before:.2f} s", f"{after:.2f} s"])
        if advice.bottleneck != job.__name__ or before < LEAST_GAIN * after:
            wrong.append(job.__name__)
    if wrong:
        sys.exit(f"wrong cause, or no gain: {', '.join(wrong)}")
    if given.write:
        write_rows(HEADER, rows)


if __name__ == "__main__":
    main()
