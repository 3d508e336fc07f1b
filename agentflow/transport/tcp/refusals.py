"""Records refused connections and messages for the log, the metrics and `diagnose`.

Memory use is bounded, and each reason is logged at most once a minute, however many refusals there are.
"""

from __future__ import annotations

import logging
import time
from collections import Counter, deque
from collections.abc import Callable
from enum import StrEnum
from typing import Final

import msgspec

_log = logging.getLogger("agentflow")

NEWEST: Final = 100
"""How many individual refusals are kept."""

NAMED: Final = 10
"""How many peers are remembered for each reason."""

QUIET_S: Final = 60.0
"""The minimum interval between log lines for the same reason."""


class Reason(StrEnum):
    """Why a connection was refused or closed. The values are used as metric labels."""

    NO_CERTIFICATE = "no certificate"
    STRANGE_AUTHORITY = "certificate of another authority"
    EXPIRED = "expired certificate"
    EARLY = "certificate not valid yet"
    NOT_A_NODE = "certificate names no node of this cluster"
    NOT_TLS = "not TLS 1.3"
    TURNED_AWAY = "turned away by the other side"
    SILENT = "no hello in time"
    CROWD = "too many connections without a hello"
    FULL = "too many peers"
    OTHER_VERSION = "another version"
    OTHER_CLUSTER = "another cluster"
    OTHER_HISTORY = "another history"
    LOST_DISK = "lost or older disk"
    OTHER_FOUNDERS = "other founders"
    OTHER_OBJECTS = "another place for values"
    FALSE_NAME = "not who it says it is"
    NAMESAKE = "another process has its name"
    BAD_FRAME = "bad frame"
    CUT_OFF = "cut off in a frame"
    UNREADABLE = "unreadable message"
    TOO_LONG = "message too long to send"
    NOT_PERMITTED = "not permitted to say this"


_EXPIRED: Final = "run `agentflow certs` again and copy its folder to that node"
_CLOCKS: Final = "the clocks of the two machines differ"
_RELEASES: Final = "use one release of agentflow on all nodes"
_NAMES: Final = "stop one of the two, or give it a different name and certificate"
_ADVICE: Final = {
    Reason.EXPIRED: _EXPIRED,
    Reason.EARLY: _CLOCKS,
    Reason.OTHER_VERSION: _RELEASES,
    Reason.NAMESAKE: _NAMES,
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "its own certificate has expired: run `agentflow certs` again and copy the folder here",
}
"""Advice by reason or, if the peer refused us, by the reason that it sent."""


def advice_on(reason: Reason, detail: str) -> str:
    """Return the advice for a refusal, prefixed with "; ", or "" if there is none.

    Examples
    --------
    >>> advice_on(Reason.TURNED_AWAY, "another version")
    '; use one release of agentflow on all nodes'
    """
    advice = _ADVICE.get(detail if reason is Reason.TURNED_AWAY else reason)
    return f"; {advice}" if advice else ""


class Refusal(msgspec.Struct, frozen=True):
    """One refusal: its Unix time, the peer if known, the peer's address, and the reason."""

    time: float
    peer: str
    address: str
    reason: Reason
    detail: str = ""


class Tally(msgspec.Struct, frozen=True, array_like=True):
    """The refusals for one reason: their count, the peers (newest first), and the details of the newest."""

    reason: str
    count: int
    peers: tuple[str, ...]
    time: float
    address: str
    detail: str


class Refusals:
    """Counts refusals and keeps the newest.

    Examples
    --------
    >>> refusals = Refusals("master-1", clock=lambda: 0.0)
    >>> refusals.add(Reason.SILENT, address="127.0.0.1:4000")
    >>> refusals.counts[Reason.SILENT], refusals.newest[-1].address
    (1, '127.0.0.1:4000')
    """

    def __init__(self, node_id: str, clock: Callable[[], float] = time.time) -> None:
        self.counts: Counter[Reason] = Counter()
        self.newest: deque[Refusal] = deque(maxlen=NEWEST)
        self._node_id = node_id
        self._clock = clock
        self._logged: dict[Reason, tuple[float, int]] = {}
        self._last: dict[Reason, dict[str, Refusal]] = {}
        """For each reason, the last refusal of each recent peer, by name or host."""

    def add(self, reason: Reason, *, peer: str = "", address: str = "", detail: str = "") -> None:
        """Record a refusal, and log it unless its reason was logged recently."""
        now = self._clock()
        self.counts[reason] += 1
        refusal = Refusal(now, peer, address, reason, detail)
        self.newest.append(refusal)
        last, key = self._last.setdefault(reason, {}), peer or address.rpartition(":")[0]
        last.pop(key, None)
        last[key] = refusal
        if len(last) > NAMED:
            del last[next(iter(last))]
        logged_at, logged_count = self._logged.get(reason, (-QUIET_S, 0))
        if 0 <= now - logged_at < QUIET_S:
            return
        count = self.counts[reason]
        self._logged[reason] = (now, count)
        who = f"{peer} at {address}" if peer and address else peer or address or "an unknown peer"
        since = (
            f"; {count - logged_count - 1} others since the last such line"
            if count - logged_count > 1
            else ""
        )
        did = "was refused by" if reason is Reason.TURNED_AWAY else "refused"
        why = f"{reason.value} ({detail})" if detail else reason.value
        advice = advice_on(reason, detail)
        facts = {"node": self._node_id, "peer": peer, "reason": reason.value}
        _log.warning("%s %s %s: %s%s%s", self._node_id, did, who, why, advice, since, extra=facts)

    def tallies(self) -> tuple[Tally, ...]:
        """Return a summary for each reason that has occurred."""
        found = []
        for reason, last in self._last.items():
            newest = next(reversed(last.values()))
            count, peers = self.counts[reason], tuple(reversed(last))
            found.append(Tally(reason, count, peers, newest.time, newest.address, newest.detail))
        return tuple(found)
