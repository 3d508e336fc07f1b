"""Says in one line whether the masters' logs agree.

A status has only the end of each log, so this relies on Raft's guarantees (figure 3 of the paper), and says
"at least" or "may" where they leave the answer open.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from agentflow._util.text import plural
from agentflow.observe.status.statuses import MasterStatus

MAX_NAMED: Final = 2


def describe_logs(masters: Sequence[MasterStatus]) -> str:
    """Say that the logs agree, or which masters lack entries of the most up-to-date log.

    Examples
    --------
    >>> ahead = MasterStatus("a", last=9, tail=((9, 1),))
    >>> describe_logs([ahead, MasterStatus("b", last=6, tail=((6, 1),)), MasterStatus("c", "down")])
    'b lacks 3 entries; c is down'
    """
    known = [each for each in masters if _has_known_log(each)]
    if not known:
        return "unknown while no master is up"
    newest = max(known, key=lambda each: (_last_term(each), each.last, each.role == "leader"))
    differences = [(each.id, _difference(each, newest)) for each in known if each is not newest]
    found = [f"{name} {text}" for name, text in differences if text]
    absent = [f"{each.id} is {each.state}" for each in masters if not _has_known_log(each)]
    if len(absent) > 1:
        absent = [f"{len(absent)} masters are not up"]
    entries = plural(newest.last, "entry", "entries")
    if found:
        return _joined(found + absent)
    if len(known) == 1:
        return _joined([f"{newest.id} has {entries}", *absent])
    if absent:
        return _joined([f"{len(known)} masters agree", *absent])
    return f"all {len(known)} masters agree on {entries}"


def _has_known_log(master: MasterStatus) -> bool:
    # A master that was paused before it reported anything has no term.
    return master.state == "up" or (master.state == "paused" and master.term > 0)


def _last_term(master: MasterStatus) -> int:
    """Return the term of the last entry. If a snapshot has replaced it, return an upper bound."""
    if master.tail:
        return master.tail[-1][1]
    return master.term if master.last else 0


def _difference(master: MasterStatus, newest: MasterStatus) -> str:
    """Say how a log differs from the newest, or return "" if they are equal."""
    missing = newest.last - master.last
    entries = plural(missing, "entry", "entries")
    if _is_prefix(master, newest):
        return f"lacks {entries}" if missing else ""
    terms = dict(newest.tail)
    if missing < 0 or any(terms.get(index, term) != term for index, term in master.tail):
        return f"differs from {newest.id}"
    return f"lacks at least {entries}" if missing else f"may differ from {newest.id}"


def _is_prefix(master: MasterStatus, newest: MasterStatus) -> bool:
    """Whether the newest log is known to begin with a master's whole log."""
    if master.last <= min(master.commit, newest.commit):
        return True
    # Two entries of one term come from the log of the same leader.
    later_terms = {term for index, term in newest.tail if index >= master.last}
    return bool(master.tail) and _last_term(master) in later_terms


def _joined(parts: Sequence[str]) -> str:
    rest = len(parts) - MAX_NAMED
    return "; ".join(parts[:MAX_NAMED]) + (f", and {rest} more" if rest > 0 else "")
