"""How much masters that are processes take: their commands and their tables have to fit into frames.

Law: the client refuses, before it sends anything. What makes the tables smaller is always taken.
"""

from __future__ import annotations

import warnings
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec

from agentflow._util.tracebacks import level_of_caller
from agentflow._util.versions import PYTHON, differences
from agentflow.core.control.commands import ClientCommand, KeyCas, KeySet, SubmitRun
from agentflow.errors import InvalidConfig, QueueFull, Refused
from agentflow.ids import NodeId

__all__ = ["MAKE_ROOM", "TABLES_BYTES", "WorkerVersions", "check_sizes"]

COMMAND_BYTES: Final = 60_000_000
"""The longest command. A client's frame has room for it, and for what is sent along."""

TABLES_BYTES: Final = 300_000_000
"""Tables past this size take nothing new. They can triple before they are measured again, and a master's frame holds that."""

MAKE_ROOM: Final = (
    "release runs that are needed no more (run.release() for some of cluster.runs), or set large keys to None"
)

_encode: Final = msgspec.msgpack.Encoder().encode


def check_sizes(commands: Iterable[ClientCommand], tables_bytes: int) -> None:
    """Refuse commands of which one is too long, or adds to tables that are too large.

    Raises
    ------
    InvalidConfig
        If a command is too long.
    QueueFull
        If the tables are full.
    """
    for command in commands:
        if type(command) is SubmitRun:
            what, instead = "the workflow", "submit it in parts, or with map(chunksize=...)"
        elif (type(command) is KeySet or type(command) is KeyCas) and command.value is not None:
            what, instead = (
                "the value",
                "keep it in a file or as the result of a task, and its name in the key",
            )
        else:
            continue
        if (size := len(_encode(command))) > COMMAND_BYTES:
            raise InvalidConfig(
                f"{what} takes {size:,} bytes in the masters' log, and {COMMAND_BYTES:,} are allowed; {instead}",
                field="work" if type(command) is SubmitRun else "value",
            )
        if tables_bytes > TABLES_BYTES:
            raise QueueFull(
                f"{what} was not sent: the masters' tables have {tables_bytes:,} bytes, and take nothing new past "
                f"{TABLES_BYTES:,}; {MAKE_ROOM}, and try again in half a minute",
                limit=TABLES_BYTES,
            )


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
