"""Lets a benchmark take an older commit as its other side, so that a slowdown is seen before it is merged."""

from __future__ import annotations

import argparse
import contextlib
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]

SLOWER = 1.2
"""A smaller ratio is within the noise of a shared machine."""


def parse_options(description: str, *, rounds: int, flags: Iterable[str] = ()) -> argparse.Namespace:
    """Read the command line of such a benchmark."""
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", default="", help="comma-separated keys of the jobs to run")
    parser.add_argument("--rounds", type=int, default=rounds)
    for flag in flags:
        parser.add_argument(flag, action="store_true")
    either = parser.add_mutually_exclusive_group()
    either.add_argument("--write", action="store_true")
    either.add_argument("--against", metavar="COMMIT")
    return parser.parse_args()


def chosen(jobs: Iterable[Any], only: str) -> list[Any]:
    """Return the jobs that `--only` names. A wrong key must not pass for a comparison that found no slowdown."""
    by_key = {job.key: job for job in jobs}
    keys = only.split(",") if only else list(by_key)
    if unknown := [key for key in keys if key not in by_key]:
        raise SystemExit(f"there is no job {unknown[0]!r}; choose from {', '.join(by_key)}")
    return [by_key[key] for key in keys]


@dataclass
class Comparison:
    """A commit, the folder with its package, and the jobs that were faster there."""

    commit: str
    source: Path
    slower: list[str] = field(default_factory=list)

    def report(self, job: str, ratio: float) -> None:
        """Print the time of a job in this checkout, as a multiple of its time in the commit."""
        print(f"{job}: {ratio:.2f} times the time of {self.commit}", flush=True)
        if ratio > SLOWER:
            self.slower.append(job)


@contextlib.contextmanager
def comparison(commit: str | None) -> Iterator[Comparison | None]:
    """Unpack a commit, if one is given. At the end, exit with an error if a job has become slower."""
    if commit is None:
        yield None
        return
    archive = subprocess.check_output(["git", "archive", commit, "agentflow"], cwd=ROOT)
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
        yield (found := Comparison(commit, Path(folder)))
    if found.slower:
        raise SystemExit(f"slower than {commit}: {'; '.join(found.slower)}")
