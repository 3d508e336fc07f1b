"""The last line in the log of a node's process, from which a home learns why the node is down."""

from __future__ import annotations

import re
from typing import Final

from agentflow.ids import NodeId

_ENDED: Final = "has ended"
_FAILED: Final = "failed"

_ERROR: Final = re.compile(rf"(?:^(?:\w+\.)*|{_ENDED}: \S+ {_FAILED}: )([A-Z]\w+: .+)")
"""Matches the last line of a traceback, or the line in which a node logs its failure."""


def describe_end(process: str, reason: str) -> str:
    """Return the message that a process logs last."""
    return f"{process} {_ENDED}: {reason}" if reason else f"{process} {_ENDED}"


def describe_failure(node: NodeId, error: str) -> str:
    """Return the reason for the end of a process whose node has raised an error."""
    return f"{node} {_FAILED}: {error}"


def error_in(line: str) -> str:
    """Return the error that the last line of a log reports, or "".

    Examples
    --------
    >>> error_in("12:00:00 INFO master-1 has ended: master-1 failed: OSError: the disk is full")
    'OSError: the disk is full'
    >>> error_in(describe_end("master-1", describe_failure("master-1", "OSError: the disk is full")))
    'OSError: the disk is full'
    >>> error_in(describe_end("master-1", ""))
    ''
    """
    found = _ERROR.search(line)
    return "" if found is None else found[1]
