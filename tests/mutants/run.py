"""Apply each mutant to the core, one at a time, and check that a test detects it.

    python tests/mutants/run.py [NAME ...] [--list]

A mutant's *killers* are the tests that should detect it. All must pass on the unmodified core, and at
least one must fail with the mutant. A mutant that cannot be applied, or whose tests cannot be collected,
counts as alive. The exit status is 0 only if all mutants are killed.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import re
import resource
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import in_batches  # noqa: F401 - enters its mutants
import subtle  # noqa: F401 - enters its mutants
from catalogue import MUTANTS, SUBTLE, Mutant

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]

LIMIT_S = 300
"""Processor time after which the tests of a mutant count as endless: how fast the machine is does not matter then."""

_FAILED = re.compile(r"^(?:FAILED|ERROR) (\S+)", re.MULTILINE)
_ENDED = re.compile(r"^pytest ended with (\d+)\n\Z", re.MULTILINE)
"""The last line of the tests' process: on a busy machine the server that forked it may lose its exit status."""

_PROCESSES = multiprocessing.get_context("forkserver")
"""Each mutant has a process of its own, which finds imported what takes long and is none of agentflow's."""
_PROCESSES.set_forkserver_preload(["hypothesis", "psutil", "pytest"])


@dataclass
class Outcome:
    killed: bool
    by: str


def run_tests(tests: list[str], mutant: str, output: str) -> None:
    """Run the tests in this process, which is to do nothing else, with agentflow as that mutant."""
    import pytest

    with open(output, "w") as file:
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)
    os.chdir(ROOT)
    limit_s = LIMIT_S if mutant else 10 * LIMIT_S
    resource.setrlimit(resource.RLIMIT_CPU, (limit_s, limit_s + 10))
    # pytest loads no plugin that it does not need.
    os.environ.update(AGENTFLOW_MUTANT=mutant, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    # The run without a mutant compiles for all others.
    sys.dont_write_bytecode = bool(mutant)
    sys.path[:0] = [str(HERE), str(ROOT)]
    # The limit is on processor time: on a busy machine a timeout would kill a mutant that no test has noticed.
    options = ["-q", "--no-header", "-rfE", "-p", "pytest_timeout", "--timeout=0", "-p", "mutant_hook"]
    print(f"pytest ended with {int(pytest.main([*options, *tests]))}", flush=True)


def run(tests: list[str], mutant: str = "") -> tuple[int | None, str]:
    """Run the tests in a process of their own; give its exit status, None if it came to no end, and what it printed."""
    with tempfile.NamedTemporaryFile("r") as output:
        process = _PROCESSES.Process(target=run_tests, args=(tests, mutant, output.name))
        process.start()
        process.join()
        said = output.read()
        if ended := _ENDED.search(said):
            return int(ended[1]), said[: ended.start()]
        return None if process.exitcode == -signal.SIGXCPU else process.exitcode, said


def try_to_kill(mutant: Mutant) -> Outcome:
    """Run the killers until one fails."""
    said = "nobody noticed"
    for killer in mutant.killers:
        status, output = run([killer], mutant.name)
        if status is None:
            return Outcome(True, f"{killer} (does not come to an end)")
        failed = _FAILED.search(output)
        if status == 1 and failed:
            return Outcome(True, failed[1])
        if status not in (0, 1):
            lines = output.strip().splitlines()
            said = f"{killer} could not be run: {lines[-1] if lines else status}"
    return Outcome(False, said)


def check_original(mutants: list[Mutant]) -> list[str]:
    """Return what the killers print if some fail on the core as it is: they would prove nothing."""
    status, output = run(sorted({killer for mutant in mutants for killer in mutant.killers}))
    return (output.splitlines()[-100:] or [f"status {status}"]) if status != 0 else []


def main() -> int:
    parser = argparse.ArgumentParser(description="Check that a test detects every mutant.")
    parser.add_argument("names", nargs="*", help="the mutants to try; by default all")
    parser.add_argument("--list", action="store_true", help="list the mutants and exit")
    options = parser.parse_args()
    unknown = sorted(set(options.names) - set(MUTANTS))
    if unknown:
        parser.error(f"no such mutant: {', '.join(unknown)}")
    chosen = [MUTANTS[name] for name in options.names] if options.names else list(MUTANTS.values())
    if options.list:
        for mutant in chosen:
            print(f"{mutant.mistake:2d} {mutant.name:36s} {mutant.what}")
        return 0
    start = time.monotonic()
    alive = 0
    with ThreadPoolExecutor(os.cpu_count() or 1) as pool:
        original = pool.submit(check_original, chosen)
        for mutant, outcome in zip(chosen, pool.map(try_to_kill, chosen), strict=True):
            alive += not outcome.killed
            verb = "killed by" if outcome.killed else "ALIVE:"
            print(f"{mutant.mistake:2d} {mutant.name:36s} {verb} {outcome.by}", flush=True)
    if broken := original.result():
        print("these fail without any mutant, and so prove nothing:", *broken, sep="\n  ")
        return 1
    mistakes = len({mutant.mistake for mutant in chosen} - {SUBTLE})
    print(
        f"{len(chosen) - alive} killed, {alive} alive; {mistakes} classic mistakes, "
        f"{time.monotonic() - start:.0f} s"
    )
    return 1 if alive else 0


if __name__ == "__main__":
    sys.exit(main())
