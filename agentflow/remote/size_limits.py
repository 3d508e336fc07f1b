"""How much masters that are processes take: their commands and their tables have to fit into frames.

Law: the client refuses, before it sends anything. What makes the tables smaller is always taken.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from agentflow.core.control.commands import ClientCommand, KeyCas, KeySet, SubmitRun
from agentflow.errors import InvalidConfig, QueueFull

__all__ = ["MAKE_ROOM", "TABLES_BYTES", "check_sizes"]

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
