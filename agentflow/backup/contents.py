"""Which stored values belong to a run, and what they are called in a backup."""

from __future__ import annotations

from collections.abc import Iterator
from typing import IO, NamedTuple, Protocol

from agentflow.core.control.commands import AttemptState
from agentflow.core.control.runs import RunState
from agentflow.core.nodes.messages import growth_of
from agentflow.objects import Key

__all__ = ["Item", "PackedValues", "items_of"]


class PackedValues(Protocol):
    """A store whose values can be copied as bytes."""

    def open_packed(self, key: Key) -> IO[bytes]:
        """Open a value's bytes; raise `FileNotFoundError` if there is none."""
        ...

    def put_packed(self, key: Key, packed: IO[bytes]) -> None:
        """Write a value from its bytes."""
        ...


class Item(NamedTuple):
    """A value that a run refers to. Its `member` name in a backup never stands for other contents; its `key` may."""

    member: str
    key: Key
    is_irreplaceable: bool = False
    """Whether an open run fails without it; other values are computed again."""


def items_of(run: RunState) -> Iterator[Item]:
    """Yield a run's functions and arguments, then its results, then the exceptions of its failed attempts."""
    yield Item(f"calls/{run.id}", ("payload", run.payload), is_irreplaceable=True)
    for _, _, attempt in run.within:
        yield Item(f"workflows/{attempt}", ("payload", growth_of(attempt)), is_irreplaceable=True)
    for task, attempt in enumerate(run.value):
        if attempt >= 0 and task not in run.released:
            yield Item(f"results/{attempt}", ("value", attempt), is_irreplaceable=task in run.borrowed)
    for row in run.history:
        if row.state is AttemptState.FAILED:
            yield Item(f"errors/{row.attempt}", ("error", row.attempt))
