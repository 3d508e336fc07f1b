"""The places of a lock with several holders: each is a row of its own, `api#1` to `api#5`.

Law: there is a place for each holder and no more, so two rows never make one holder too many, whoever asks at once.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Sequence
from typing import Final

from agentflow._util import numeric
from agentflow.errors import InvalidConfig
from agentflow.locks.checks import KEY_BYTES
from agentflow.locks.info import LockInfo

__all__ = ["checked_holders", "free_places", "place", "place_range"]

MOST_HOLDERS: Final = 10_000


def place(key: str, number: int) -> str:
    """The key of one place.

    Examples
    --------
    >>> place("api", 3)
    'api#3'
    """
    return f"{key}#{number}"


def place_range(key: str) -> tuple[str, str]:
    """Two keys between which all places of a lock are, in the order of their bytes.

    Examples
    --------
    >>> low, high = place_range("api")
    >>> low < "api#1" < "api#10000" < high < "api2"
    True
    """
    return f"{key}#", f"{key}$"


def free_places(key: str, holders: int, holder: str, between: Iterable[LockInfo]) -> Sequence[str] | LockInfo:
    """The keys to try, or the lease that ends first if all places are taken.

    Parameters
    ----------
    key : str
        The lock.
    holders : int
        How many may hold it.
    holder : str
        Who asks. A place that it has already, from a request whose answer was lost, is the only one to try; else its name
        decides where it begins, so that those who ask at once do not all try the same place.
    between : iterable of LockInfo
        What is held in `place_range(key)`.

    Examples
    --------
    >>> free_places("api", 1, "w1/41/c0ffee", [])
    ['api#1']
    """
    taken = {info.key: info for info in between if info.key.removeprefix(f"{key}#").isdecimal()}
    mine = [info.key for info in taken.values() if info.holder == holder]
    if mine:
        return mine
    if len(taken) >= holders:  # also if callers with a larger limit have them
        return min(taken.values(), key=lambda info: info.remaining_s)
    free = [name for number in range(1, holders + 1) if (name := place(key, number)) not in taken]
    begin = zlib.crc32(holder.encode()) % len(free)
    return free[begin:] + free[:begin]


def checked_holders(key: str, holders: int) -> int:
    """The number of holders as an `int`, if there can be so many."""
    found = numeric.whole(holders)
    if found is None or not 1 <= found <= MOST_HOLDERS:
        raise InvalidConfig(
            f"holders is {holders!r}; it must be a whole number from 1 to {MOST_HOLDERS}",
            field="holders",
            value=holders,
        )
    if found > 1 and len(place(key, found).encode()) > KEY_BYTES:
        raise InvalidConfig(
            f"a lock's key has {len(key.encode())} bytes of UTF-8, too many for a lock with {found} holders, which adds "
            f"a number to it; the limit is {KEY_BYTES}. Shorten it, or use a digest of it",
            field="key",
            value=key,
        )
    return found
