"""Types of the identifiers in messages and in the log.

Ids come from counters or from users, never from `uuid`, `hash` or set order, so two runs with the same
seed produce the same ids.
"""

from __future__ import annotations

import re
from typing import Final, TypeAlias

NodeId: TypeAlias = str
"""A node on the network: `master-1`, `worker-3`, `agent-a`."""

Term: TypeAlias = int
"""A Raft term. Terms number the elections and only increase."""

Index: TypeAlias = int
"""A position in the Raft log; the first entry has index 1."""

RunId: TypeAlias = str
"""One execution of a workflow: `run-1`."""

TaskId: TypeAlias = str
"""A task's name within its workflow."""

AttemptId: TypeAlias = int
"""One attempt at a task. Attempts are numbered across the cluster, so a late result of an old attempt can be
rejected.
"""

CLIENT: Final[NodeId] = "notebook"
"""The id of the client node that sends the requests of the user's own program."""

_DIGITS: Final = re.compile("([0-9]+)")


def in_order(name: str) -> tuple[str | tuple[int, str], ...]:
    """Return a key for natural sorting, with `worker-2` before `worker-10`.

    Examples
    --------
    >>> sorted(["worker-10", "worker-2", "gpu-1"], key=in_order)
    ['gpu-1', 'worker-2', 'worker-10']
    """
    parts = _DIGITS.split(name)
    # Compare by length and then by digits, because `int` rejects numbers with thousands of digits.
    return tuple(
        (len(part.lstrip("0")), part.lstrip("0")) if at % 2 else part for at, part in enumerate(parts)
    )
