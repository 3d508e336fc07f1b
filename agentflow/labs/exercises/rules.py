"""The safety rules of the labs as properties, for students' own simulations and searches.

They run the code with which a testbed checks a graded run, and find the nodes by the names in the statements. The
rules for Raft and views need the whole run, so they cannot be called on one state.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from agentflow.check import Property, State
from agentflow.check.step_properties import at_every_step
from agentflow.errors import InvalidConfig
from agentflow.labs.exercises.raft_monitor import Applied, Finding, Group, Replica, read_applied, read_replica
from agentflow.labs.exercises.runner import Test


def with_rules(tests: Sequence[Test], *rules: Property) -> tuple[Test, ...]:
    """Return a lab's tests with its rules as their properties. A scenario that returns None is not checked twice."""
    return tuple(msgspec.structs.replace(test, properties=rules) for test in tests)


@at_every_step
def raft_rules(start: State) -> _ListingGroup:
    """Check all nodes as one Raft group that applies the committed commands in order (lab 3)."""
    return _ListingGroup(sorted(start.down))


@at_every_step
def raft_rules_of_servers(start: State) -> _Groups:
    """Check the servers as one Raft group (lab 4)."""
    return _Groups([_named(start, "s.*", "servers s1, s2, ...")])


@at_every_step
def raft_rules_of_groups(start: State) -> _Groups:
    """Check the servers of each group as a Raft group (lab 5)."""
    if start.down == ("controller",):  # the first test has no servers
        return _Groups([])
    groups: dict[str, list[str]] = {}
    for name in _named(start, "g.+[abc]", "servers g1a, g1b, g1c, g2a, ..."):
        groups.setdefault(name[:-1], []).append(name)
    return _Groups(list(groups.values()))


@at_every_step
def view_rules(start: State) -> Views:
    """Check that each view may follow the previous one (lab 2)."""
    _named(start, "v", "view service v")
    return Views()


def _named(start: State, pattern: str, expected: str) -> list[str]:
    """Return the names that match a pattern. If there are none, raise, because a rule would hold without checking."""
    names = sorted(name for name in start.down if re.fullmatch(pattern, name))
    if not names:
        raise InvalidConfig(
            f"the lab's rules apply to none of {', '.join(start.down)}; as in the statement, name the {expected}",
            field="nodes",
        )
    return names


class _Groups:
    """A `StepMonitor` of Raft groups, which ignores all other nodes."""

    def __init__(self, groups: Sequence[Sequence[str]]) -> None:
        self._group_of: dict[str, Group] = {}
        for names in groups:
            self._group_of |= dict.fromkeys(names, Group(names, {}))

    def read(self, name: str, node: Any) -> Replica | str | None:
        return read_replica(node) if name in self._group_of else None

    def step(self, name: str, reading: Replica | str | None) -> str:
        return _complaint(self._group_of[name].step(name, reading)) if name in self._group_of else ""


class _ListingGroup:
    """A `StepMonitor` of one Raft group whose state machines list their commands."""

    def __init__(self, names: Sequence[str]) -> None:
        self._group = Group(names, {})

    def read(self, name: str, node: Any) -> tuple[Replica | str, Applied | str]:
        return read_replica(node), read_applied(node)

    def step(self, name: str, reading: tuple[Replica | str, Applied | str] | None) -> str:
        replica, applied = reading or (None, [])
        complaint = _complaint(self._group.step(name, replica))
        return complaint or _complaint(self._group.check_applied(name, applied))


def _complaint(finding: Finding) -> str:
    if finding.violation and finding.advice:
        return f"{finding.violation}\n{finding.advice}"
    return finding.violation


class Views:
    """A `StepMonitor` of the view service of lab 2; `view` is its latest view."""

    def __init__(self) -> None:
        self.view: tuple[Any, ...] = (0, None, None)

    def read(self, name: str, node: Any) -> tuple[Any, ...] | None:
        """Return the view of the view service, and None for any other node."""
        return view_of(node) if name == "v" else None

    def step(self, name: str, reading: tuple[Any, ...] | None) -> str:
        """Return what is wrong with a change of the view, or ""."""
        if reading is None or reading == self.view:
            return ""
        old, self.view = self.view, reading
        number, primary, backup = self.view
        change = f"the view changed from {old} to {self.view}"
        if number != old[0] + 1 or self.view[1:] == old[1:]:
            return f"{change}; the next view has the next number, and other servers"
        if primary in (None, backup) or (old[0] and primary not in old[1:]):
            return f"{change}; its primary must be the previous primary or backup, and not its own backup"
        return ""


def view_of(service: Any) -> tuple[Any, ...]:
    """Return the view of a view service as a tuple."""
    view = tuple(service.view) if isinstance(service.view, Iterable) else ()
    is_view = len(view) == 3 and isinstance(view[0], int)
    assert is_view, f"self.view of v is {service.view!r}, not (number, primary, backup)"
    return view
