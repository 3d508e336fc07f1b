"""Reads from a custom node what `state=` and `edges=` of a picture select."""

from __future__ import annotations

import operator
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, TypeAlias

from agentflow._util.numeric import to_builtin
from agentflow.check.node_fields import fields_of
from agentflow.core.custom_nodes.system_model import SystemModel
from agentflow.core.custom_nodes.topology import vertex_name
from agentflow.core.scheduling.check_settings import nearest
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.observe.status.field_selector import MISSING, FieldSelector
from agentflow.observe.status.graph_run import Look, value_text
from agentflow.observe.status.message_labels import brief, short

Selector: TypeAlias = str | Callable[[Any], Any] | None


class NodeReader:
    """Reads values and marked edges. It belongs to the thread that draws.

    `read` runs inside a replay, where an exception would count as the node's, so `check` reports the mistakes.

    Examples
    --------
    >>> class Leaf:
    ...     depth, parent = 2, "b"
    >>> NodeReader("depth", "parent", ["a", "b"], SystemModel()).read("a", Leaf())
    Look(status='up', value='2', marked=('b',), violated='')
    """

    def __init__(
        self, state: Selector, edges: Selector, names: Collection[NodeId], system: SystemModel
    ) -> None:
        self._state, self._edges = _selector(state, "state"), _selector(edges, "edges")
        self._names, self._system = names, system
        self._nodes: dict[NodeId, Any] = {}
        self._statuses: set[str] = set()
        self.strangers: set[str] = set()
        """The values of `edges=` that name no node. They are no error, because -1 may stand for "no parent"."""

    def read(self, name: NodeId, node: Any) -> Look:
        """Return a node's value and marks."""
        self._nodes[name] = node
        value = to_builtin(self._state(node))
        ends = self._ends(self._edges(node))
        marked = {twin for end in ends for twin in self._system.receivers(name, end)} - {name}
        return Look(value="" if _is_blank(value) else value_text(value), marked=tuple(sorted(marked)))

    def _ends(self, value: Any) -> list[NodeId]:
        if _is_blank(value):
            return []
        if vertex_name(value) in self._names:
            return [vertex_name(value)]
        if isinstance(value, Mapping):
            statuses = {repr(to_builtin(each)) for each in value.values()} - {"True", "False", "None"}
            self._statuses |= statuses
            value = [] if statuses else [end for end, is_marked in value.items() if is_marked]
        if isinstance(value, Iterable) and not isinstance(value, str):
            return [end for each in value for end in self._ends(each)]
        self.strangers.add(short(repr(value)))
        return []

    def check(self) -> None:
        """Raise `InvalidConfig` if an argument fitted no node, or if it is unclear which edges are meant."""
        known = sorted({name for node in self._nodes.values() for name in _attributes(node)})
        listed = f"the nodes have: {brief(', '.join(known), 200) or 'no attributes'}"
        for selector in self._state, self._edges:
            near = nearest(selector.asked, known)
            selector.check(f"did you mean {near!r}?" if near else listed)
        if self._statuses:
            name = self._edges.asked if isinstance(self._edges.asked, str) else "edges"
            raise InvalidConfig(
                f"edges= gives a dict with the values {short(', '.join(sorted(self._statuses)))}; choose those that mark "
                f"an edge, as in edges=lambda node: [peer for peer, value in node.{name}.items() if value == ...]",
                field="edges",
            )


def _selector(asked: Selector, argument: str) -> FieldSelector:
    what = "name an attribute of a node, or be a function of a node"
    chosen = (lambda _: None) if asked is None else asked
    return FieldSelector(chosen, argument, what, _attribute, "could not be read from any node")


def _attribute(node: Any, name: str) -> Any:
    """Return an attribute, that of a layer as in `tree.parent`, or an item of `self.stable`."""
    stable, key = getattr(node, "stable", {}), name.removeprefix("stable.")
    return stable[key] if key in stable and not hasattr(node, name) else operator.attrgetter(name)(node)


def _attributes(node: Any) -> set[str]:
    return {*fields_of(node), *map(str, getattr(node, "stable", {}))} - {"stable"}


def _is_blank(value: Any) -> bool:
    return value is MISSING or value is None or value is False
