"""Checks that a client makes before it sends work to other processes: size limits and version differences.

Commands and the masters' tables must fit into transport frames. The client enforces that before sending
anything, and always allows commands that shrink the tables.

Versions are compared only on submission, so a program on any Python can inspect a cluster. A worker that is not
connected yet is compared at a later submission, and itself rejects bytecode that it cannot run.
"""

from __future__ import annotations

import warnings
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec

from agentflow._util.text import plural
from agentflow.core.control.commands import ClientCommand, KeyCas, KeySet, Reprioritize, RetryRun, SubmitRun
from agentflow.errors import InvalidConfig, QueueFull, Refused
from agentflow.errors.tracebacks import level_of_caller
from agentflow.ids import NodeId
from agentflow.serialization.versions import PYTHON, differences

COMMAND_BYTES: Final = 60_000_000
"""The maximum size of a command. It leaves room for the envelope in a client's frame."""

TABLES_BYTES: Final = 300_000_000
"""The table size above which new work is refused. Tables can triple between measurements and still fit a frame."""

MAKE_ROOM: Final = (
    "release runs that you no longer need (run.release() for some of cluster.runs), or set large keys to None"
)

_encode: Final = msgspec.msgpack.Encoder().encode


def check_sizes(commands: Iterable[ClientCommand], tables_bytes: int) -> None:
    """Check that no command is too large, and that none adds to tables that are full.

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
        elif (type(command) is RetryRun or type(command) is Reprioritize) and command.tasks:
            _check_length(command, "the list of tasks", "name them in parts, or leave out tasks=", "tasks")
            continue
        elif (type(command) is KeySet or type(command) is KeyCas) and command.value is not None:
            what, instead = (
                "the value",
                "keep it in a file or as the result of a task, and its name in the key",
            )
        else:
            continue
        _check_length(command, what, instead, "work" if type(command) is SubmitRun else "value")
        if tables_bytes > TABLES_BYTES:
            raise QueueFull(
                f"{what} was not sent: the masters' tables have {tables_bytes:,} bytes, and accept nothing new past "
                f"{TABLES_BYTES:,}; {MAKE_ROOM}, and try again in half a minute",
                limit=TABLES_BYTES,
            )


def _check_length(command: ClientCommand, what: str, instead: str, field: str) -> None:
    if (size := len(_encode(command))) > COMMAND_BYTES:
        raise InvalidConfig(
            f"{what} takes {size:,} bytes in the masters' log, and {COMMAND_BYTES:,} are allowed; {instead}",
            field=field,
        )


class WorkerVersions:
    """Refuses work that no worker can run, and warns once about each other version difference.

    Parameters
    ----------
    ours : mapping
        This program's versions.
    """

    def __init__(self, ours: Mapping[str, str]) -> None:
        self._ours = ours
        self._reported: set[tuple[str, str]] = set()

    def check(self, workers: Mapping[NodeId, Mapping[str, str]], has_bytecode: Callable[[], bool]) -> None:
        """Compare the workers' versions with ours. `has_bytecode()` is true if the work contains pickled code."""
        found: dict[tuple[str, str], list[NodeId]] = defaultdict(list)
        for worker, theirs in workers.items():
            if theirs != self._ours:
                for difference in differences(self._ours, theirs).items():
                    found[difference].append(worker)
        pythons = {version: nodes for (name, version), nodes in found.items() if name == PYTHON}
        if pythons and sum(map(len, pythons.values())) == len(workers) and has_bytecode():
            facts = " and ".join(_describe(PYTHON, version, nodes) for version, nodes in pythons.items())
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
                    f"this program has {name} {self._ours[name]}, but {_describe(name, version, nodes)}: {risk}. Use the "
                    "same version for programs and workers",
                    RuntimeWarning,
                    stacklevel=level_of_caller(),
                )
                self._reported.add((name, version))


def _describe(name: str, version: str, workers: list[NodeId]) -> str:
    first, *rest = sorted(workers)
    who = f"{first} and {plural(len(rest), 'more worker')} have" if rest else f"{first} has"
    return f"{who} {name} {version}"
