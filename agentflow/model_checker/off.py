"""The nodes, links and timers that are switched off in one stage of a search.

Invariant: nothing is discarded. Messages stay in flight and timers stay set, for a later stage.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

import msgspec

from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId

_EXAMPLE: Final = "{'nodes': ['a'], 'links': [('a', 'b')], 'timers': ['b', ('c', 'ping')]}"


class Off(msgspec.Struct, frozen=True):
    """The nodes, one-way links and timers that take no steps. A timer's name is None for all of a node's."""

    nodes: frozenset[NodeId] = frozenset()
    links: frozenset[tuple[NodeId, NodeId]] = frozenset()
    timers: frozenset[tuple[NodeId, Any]] = frozenset()

    def __bool__(self) -> bool:
        return bool(self.nodes or self.links or self.timers)

    @property
    def names(self) -> set[NodeId]:
        """The nodes that are mentioned."""
        return {
            *self.nodes,
            *(end for link in self.links for end in link),
            *(node for node, _ in self.timers),
        }

    def has_link(self, source: NodeId, destination: NodeId) -> bool:
        """Return whether the messages from one node to another stay in flight."""
        return destination in self.nodes or (source, destination) in self.links

    def has_timer(self, node: NodeId, name: Any) -> bool:
        """Return whether a timer is off."""
        return (node, None) in self.timers or (node, name) in self.timers


def checked_off(given: Any, nodes: Collection[NodeId]) -> Off:
    """Validate `off=`.

    Examples
    --------
    >>> checked_off({"timers": ["a"]}, ["a", "b"]).has_timer("a", "ping")
    True
    """
    if given is None:
        return Off()
    if not isinstance(given, Mapping) or not given.keys() <= {"nodes", "links", "timers"}:
        raise InvalidConfig(f"off takes a dict such as {_EXAMPLE}, not {given!r}", field="off")
    off = Off(
        frozenset(_listed(given, "nodes", str)),
        frozenset(_listed(given, "links", tuple[str, str])),
        frozenset(
            (each, None) if isinstance(each, str) else each
            for each in _listed(given, "timers", str | tuple[str, str])
        ),
    )
    if unknown := sorted(off.names.difference(nodes)):
        raise InvalidConfig(
            f"off: no node is called {unknown[0]!r}; there are: {', '.join(nodes)}", field="off"
        )
    return off


def _listed(given: Mapping[str, Any], key: str, kind: Any) -> list[Any]:
    items = given.get(key, ())
    try:
        return msgspec.convert(items, list[kind])
    except msgspec.ValidationError:
        raise InvalidConfig(
            f"off[{key!r}] takes a list as in {_EXAMPLE}, not {items!r}", field="off"
        ) from None
