"""Grade every mutant of two solutions of each built-in exercise.

    python tests/mutants/lab_mutation.py [EXERCISE ...] [--only FILE] [--jobs N] [--more-seeds N]

A mutant must lose points and replay as failed, or be listed as harmless with a reason. A harmless one must pass with more
seeds too. Each line that names a mutant is a disagreement, and makes the exit status 1. `--only` takes such an output,
and grades its mutants again.
"""

import argparse
import importlib
import multiprocessing
import os
import resource
import signal
import sys
from collections import Counter
from pathlib import Path

from source_mutants import class_of

from agentflow.labs import exercises
from agentflow.labs.exercises.failures import VERDICTS, check_result, simulation_in

CPU_SECS = 15
"""One run of a correct solution needs less than a tenth of this, so a run that reaches it is in an endless loop."""
MEMORY_BYTES = 3 * 2**30

_catches = Counter()
"""How often each test has caught a mutant of each method in this process. The likeliest test runs first."""


class Endless(BaseException):
    """A run has used `CPU_SECS`. Unlike an `Exception`, this passes through the simulator."""


def fails(test, node, seed):
    """Return whether a class fails one run. This is several times faster than a student process."""
    try:
        failure = check_result(test.scenario(node, seed), test.properties, test.decisions)
    except VERDICTS:
        return True
    return failure is not None and failure.blame == "solution"


def verdict_of(job):
    """Return "caught", "passes", or what else happened to a mutant."""
    name, title, source, class_name, more_seeds = job
    node = class_of(source, class_name)
    method = title.partition(":")[0]
    tests = sorted(exercises.get(name).tests, key=lambda test: -_catches[method, test.name])
    public = sorted(((test, seed) for test in tests for seed in test.seeds), key=lambda run: run[1])
    for test, seed in public + [(test, 1000 + each) for each in range(more_seeds) for test in tests]:
        signal.setitimer(signal.ITIMER_VIRTUAL, CPU_SECS)
        try:
            if fails(test, node, seed):
                _catches[method, test.name] += 1
                signal.setitimer(signal.ITIMER_VIRTUAL, 3 * CPU_SECS)  # its check replays it once more
                replay = exercises.get(name).replay(node, test.name, seed)
                if not simulation_in(replay).check().is_violated:
                    return f"fails {test.name!r} with seed {seed}, but its replay does not"
                return "caught" if seed in test.seeds else f"fails {test.name!r} only with seed {seed}"
        except (Endless, MemoryError):  # the grader's limits stop these too
            return "caught"
        except Exception as error:
            # Only the grader knows whether the solution is to blame, as it is for a node that has raised.
            if exercises.check(name, node, test=test.name, seeds=[seed]).points[0] == 0:
                return "caught"
            return f"makes {test.name!r} raise {error!r} with seed {seed}"
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
    return "passes"


def set_limits():
    def stop(number, frame):
        raise Endless

    signal.signal(signal.SIGVTALRM, stop)
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))


def measure(pool, name, solution, options):
    """Grade the mutants of a solution, print the disagreements and the counts, and return whether all agree."""
    sources = solution.mutants()
    harmless = solution.harmless_titles()
    if options.only:
        lines = options.only.read_text()
        sources = {title: each for title, each in sources.items() if f"{solution.name} | {title} |" in lines}
    # If the solution itself failed, every mutant would count as caught.
    verdict = pool.apply(verdict_of, [(name, "", solution.source, solution.class_name, options.more_seeds)])
    if verdict != "passes":
        sys.exit(f"{solution.name} is not a correct solution: {verdict}")
    jobs = [
        (name, title, source, solution.class_name, options.more_seeds if title in harmless else 0)
        for title, source in sources.items()
    ]
    counts = Counter()
    for title, verdict in zip(sources, pool.imap(verdict_of, jobs), strict=True):
        if verdict == ("passes" if title in harmless else "caught"):
            counts[verdict] += 1
        else:
            remark = ", but is listed as harmless" if title in harmless else ""
            print(f"{solution.name} | {title} | {verdict}{remark}", flush=True)
    print(
        f"{solution.name}: {len(jobs)} mutants, {counts['caught']} lose points, {counts['passes']} are harmless",
        flush=True,
    )
    return counts.total() == len(jobs)


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("names", nargs="*", default=exercises.names(), metavar="EXERCISE")
    parser.add_argument("--only", type=Path, metavar="FILE")
    parser.add_argument("--jobs", type=int, default=os.cpu_count())
    parser.add_argument("--more-seeds", type=int, default=1)
    options = parser.parse_args()
    os.environ["PYTHONHASHSEED"] = "0"  # as in a student process
    with multiprocessing.get_context("spawn").Pool(options.jobs, set_limits) as pool:
        agreements = [
            measure(pool, name, solution, options)
            for name in options.names
            for solution in importlib.import_module(f"mutated.{name}").SOLUTIONS
        ]
    return 0 if all(agreements) else 1


if __name__ == "__main__":
    sys.exit(main())
