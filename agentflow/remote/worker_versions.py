"""Compares this program's Python and libraries with those of the workers, before it submits work.

Law: only a submission is refused or warned of, so a program of any Python can look at a cluster. A worker that is not
connected yet is compared at a later submission, and itself refuses bytecode that it cannot run.
"""

from __future__ import annotations

import warnings
from collections import defaultdict
from collections.abc import Callable, Mapping

from agentflow._util.tracebacks import level_of_caller
from agentflow._util.versions import PYTHON, differences
from agentflow.errors import Refused
from agentflow.ids import NodeId

__all__ = ["WorkerVersions"]


class WorkerVersions:
    """Refuses work that no worker can run, and warns once of each other difference.

    Parameters
    ----------
    ours : mapping
        This program's versions.
    """

    def __init__(self, ours: Mapping[str, str]) -> None:
        self._ours = ours
        self._reported: set[tuple[str, str]] = set()

    def check(self, workers: Mapping[NodeId, Mapping[str, str]], has_bytecode: Callable[[], bool]) -> None:
        """Compare the workers' versions; `has_bytecode` tells whether the submission sends code by value."""
        found: dict[tuple[str, str], list[NodeId]] = defaultdict(list)
        for worker, theirs in workers.items():
            if theirs != self._ours:
                for difference in differences(self._ours, theirs).items():
                    found[difference].append(worker)
        pythons = {version: nodes for (name, version), nodes in found.items() if name == PYTHON}
        if pythons and sum(map(len, pythons.values())) == len(workers) and has_bytecode():
            facts = " and ".join(_fact(PYTHON, version, nodes) for version, nodes in pythons.items())
            raise Refused(
                f"this program runs Python {self._ours[PYTHON]}, but {facts}. Lambdas and the functions and classes of a "
                "notebook or script are sent as bytecode, which another release cannot run, so nothing was submitted. Use "
                "the workers' Python, restart the workers with this one, or define the functions in a module"
            )
        for (name, version), nodes in found.items():
            if (name, version) not in self._reported:
                risk = (
                    "tasks fail there if they need a lambda, or a function or class of a notebook or script"
                    if name == PYTHON
                    else "its objects may not unpickle there, or may behave differently"
                )
                warnings.warn(
                    f"this program has {name} {self._ours[name]}, but {_fact(name, version, nodes)}: {risk}. Use the "
                    "same version for programs and workers",
                    RuntimeWarning,
                    stacklevel=level_of_caller(),
                )
                self._reported.add((name, version))


def _fact(name: str, version: str, workers: list[NodeId]) -> str:
    first, *rest = sorted(workers)
    who = (
        f"{first} and {len(rest)} more {'worker' if len(rest) == 1 else 'workers'} have"
        if rest
        else f"{first} has"
    )
    return f"{who} {name} {version}"
