"""The `Disk` protocol, and the validation of what is written and read.

Invariant: a disk holds a snapshot and the entries that directly follow it, without gaps, with terms that
never decrease, and with a commit index within that range. A write that would violate this is rejected before
anything changes, and a node does not start from a disk that violates it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol, runtime_checkable

import msgspec

from agentflow.core.raft.messages import HardState, Stored, Write
from agentflow.errors import InvalidConfig, InvariantViolated, StorageFailed
from agentflow.ids import Index


@runtime_checkable
class Disk(Protocol):
    """Stores a node's state across crashes.

    It is used by one node, one call at a time, though possibly from different threads.
    """

    blocking: bool
    """Whether `save` waits for a device, and must therefore run in a separate thread."""

    def load(self) -> Stored:
        """Return a master's stored state; raise `StorageFailed` if it is damaged."""
        ...

    def save(self, write: Write) -> None:
        """Make a write durable atomically before returning, or raise `StorageFailed`."""
        ...

    def load_stable(self) -> dict[str, Any]:
        """Return the values from the last `save_stable`, or `{}`."""
        ...

    def save_stable(self, values: Mapping[str, Any]) -> None:
        """Replace the stored values, durably and atomically.

        Values are plain data: None, bool, numbers, str, bytes, lists and dicts of them. Tuples and sets
        come back as lists. Other values raise `InvalidConfig`.
        """
        ...

    def close(self) -> None:
        """Close the files; their contents stay."""
        ...


def check_write(write: Write, base: Index, last: Index, follows: bool) -> Index:
    """Validate a write against a log with the indices (`base`, `last`]; return the last index after it.

    `follows` is whether the log continues the write's snapshot: it has an entry with that index and term, or
    starts right after them. Only the ends of the log are checked, so this takes constant time.
    """
    if write.snapshot is not None:
        taken = write.snapshot.index
        if taken < base:
            raise _misfit(f"the snapshot at {taken} is older than the one kept, at {base}")
        base, last = taken, last if follows else taken
    if write.entries:
        first, end = write.entries[0].index, write.entries[-1].index
        if end - first + 1 != len(write.entries):
            raise _misfit(f"entries {first} to {end} are not contiguous")
        if first > last + 1:
            raise _misfit(f"entry {first} would leave a gap after {last}")
        last = max(base, end)
    if write.compact_to > base:
        raise _misfit(f"compacting to {write.compact_to}: the snapshot covers only {base}")
    if write.hard_state is not None and write.hard_state.commit > last:
        raise _misfit(f"commit {write.hard_state.commit} is beyond the last entry, {last}")
    return last


def check_stored(stored: Stored, name: str) -> Stored:
    """Return `stored` if a node may safely start from it, else raise `StorageFailed`.

    Parameters
    ----------
    stored : Stored
        The contents of the disk.
    name : str
        The disk's name, for the message.

    Raises
    ------
    StorageFailed
        If the log has a gap, a decreasing term, or a commit index beyond its end.

    Examples
    --------
    >>> from agentflow.core.raft.messages import Entry
    >>> _ = check_stored(Stored(entries=(Entry(index=1, term=1), Entry(index=3, term=1))), "m1.db")
    Traceback (most recent call last):
    ...
    agentflow.errors.StorageFailed: m1.db holds entry 3 where entry 2 belongs; ...
    """
    expected, term = stored.snapshot.index + 1, stored.snapshot.term
    for entry in stored.entries:
        if entry.index != expected:
            raise damaged(name, f"holds entry {entry.index} where entry {expected} belongs")
        if entry.term < term:
            raise damaged(name, f"holds entry {entry.index} of term {entry.term} after one of term {term}")
        expected, term = expected + 1, entry.term
    state = stored.hard_state
    if state.commit >= expected:
        raise damaged(name, f"says that entry {state.commit} is committed but ends at entry {expected - 1}")
    # A node set up from a first snapshot may not have voted or counted a term yet.
    if state != HardState() and state.term < term:
        raise damaged(name, f"is at term {state.term} but holds an entry of term {term}")
    return stored


def damaged(name: str, fact: str) -> StorageFailed:
    """Return the error for a disk whose contents are damaged."""
    advice = "do not start from it: remove this node from the cluster and let it rejoin with an empty disk"
    return StorageFailed(f"{name} {fact}; {advice}", path=name, reason=fact)


def failed(name: str, reason: str, **facts: Any) -> StorageFailed:
    """Return the error for a failed read or write."""
    advice = "restart the node once the cause is removed"
    return StorageFailed(f"{name}: {reason}; {advice}", path=name, reason=reason, **facts)


def pack(values: Mapping[str, Any]) -> bytes:
    """Encode stable values; raise `InvalidConfig` with the key of any that is not plain data.

    Examples
    --------
    >>> unpack(pack({"term": 3, "votes": ("a", "b")}))
    {'term': 3, 'votes': ['a', 'b']}
    >>> pack({"lock": object()})
    Traceback (most recent call last):
    ...
    agentflow.errors.InvalidConfig: stable value 'lock' is not plain data (...); store only numbers, ...
    """
    try:
        data = msgspec.msgpack.encode(dict(values))
        unpack(data)
    except (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError):
        for key, value in values.items():
            try:
                unpack(msgspec.msgpack.encode({key: value}))
            except (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
                fact = f"stable value {key!r} is not plain data ({error})"
                advice = "store only numbers, strings, bytes, lists and dicts"
                raise InvalidConfig(f"{fact}; {advice}", field=key) from error
        raise
    return data


def unpack(data: bytes) -> dict[str, Any]:
    """Decode the result of `pack`."""
    return msgspec.msgpack.decode(data, type=dict[str, Any])


def _misfit(fact: str) -> InvariantViolated:
    return InvariantViolated(f"a write that would break the log was refused: {fact}")
