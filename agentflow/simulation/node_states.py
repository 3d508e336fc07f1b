"""The attribute values of custom nodes over a run, for views.

The values are read from a replay, so the simulation's own nodes are not affected.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow._util.data_repr import FIELDS_SHOWN, fields_repr
from agentflow.backends.backend import BackendView
from agentflow.check.node_fields import fields_of
from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.observe.status.field_selector import MISSING, FieldSelector
from agentflow.observe.status.message_labels import brief, short
from agentflow.observe.status.spacetime import Change
from agentflow.runtime.trace import Trace
from agentflow.simulation.replaying.determinism import compare
from agentflow.simulation.simulation import Simulation

Held: TypeAlias = dict[NodeId, dict[str, str]]
"""For each node, its attributes formatted as strings."""

ATTRIBUTES: Final = 12
"""Maximum number of attributes shown for each node."""

RECORDS: Final = 20_000
"""The longest trace that a view replays for values or verdicts that were not explicitly requested."""

_ENDS = frozenset({"crash", "stop", "remove"})


class NodesGone(BaseException):
    """Raised by proxies for nodes in another process after that process has exited, so that no replay is possible."""


class Recorded(NamedTuple):
    """The result of `changes`, saved for a diagram that is drawn when the run cannot be replayed."""

    changes: Sequence[Change]


def changes(
    sim: Simulation, state: str | bool | Callable[[Any], Any], shown: Sequence[Record] | None = None
) -> list[Change]:
    """Return the changes of each node's value as strings, each with the record from which it applies.

    If the replay diverges from the original, as it does when nodes use global variables, the values end there.

    Parameters
    ----------
    sim : Simulation
        The run.
    state : str, callable or True
        The name of an attribute, or of something in `self.stable`; or a function of a node. True selects the attributes
        that each event changed, or nothing if the run has more than `RECORDS` records or its nodes are gone.
    shown : sequence of Record, optional
        The trace that the values are for; by default the simulation's.

    Raises
    ------
    InvalidConfig
        If no node ever had that attribute.

    Examples
    --------
    >>> from agentflow import Simulation
    >>> class Light:
    ...     on, watts = "red", 5
    ...     def on_local(self, msg, ctx): self.on = msg
    >>> sim = Simulation(nodes={"a": Light}, seed=1)
    >>> _ = sim.tell("a", "green")
    >>> [(change.node, change.text) for change in changes(sim, "on")]
    [('a', 'red'), ('a', 'green')]
    >>> [change.text for change in changes(sim, True)]
    ['on=red', 'on=green']
    """
    if state is False or (state is True and len(sim.trace) > RECORDS):
        return []
    if state is not True:
        found, records = _chosen(sim, state)
    else:
        try:
            found, records = _changed_attributes(sim)
        except NodesGone:
            return []
    found += [Change(record.seq, record.node, "") for record in records if record.kind in _ENDS]
    differs = compare(sim.trace.since(0) if shown is None else shown, records.since(0))
    if differs is not None and differs.left is not None:
        found = [change for change in found if change.seq < differs.left.seq]
        found += [Change(differs.left.seq, node, "") for node in dict.fromkeys(each.node for each in found)]
    last: dict[NodeId, str] = {}
    kept = []
    for change in sorted(found, key=lambda each: each.seq):
        if last.get(change.node, "") != change.text:
            last[change.node] = change.text
            kept.append(change)
    return kept


def _chosen(sim: Simulation, state: str | Callable[[Any], Any]) -> tuple[list[Change], Trace]:
    """Replay the run, and read one value from a node after each of its events."""
    what = "name an attribute of a node, be a function of a node, or be True"
    fact = FieldSelector(state, "state", what, _of_node, "could not be read from any node")
    found: list[Change] = []

    def look(machine: CallbackMachine, seq: int) -> None:
        found.append(Change(seq, machine.name, _format(fact(machine.node), state)))

    records = sim.observed(look)
    fact.check()
    return found, records


def _changed_attributes(sim: Simulation) -> tuple[list[Change], Trace]:
    """Replay the run, and list the attributes that each event changed, also a restart; at a start, all that ever change."""
    seen: list[tuple[int, NodeId, dict[str, str]]] = []
    records = sim.observed(lambda machine, seq: seen.append((seq, machine.name, _attributes(machine.node))))
    first: dict[NodeId, dict[str, str]] = {}
    varying = {
        name for _, node, held in seen for name, _ in held.items() ^ first.setdefault(node, held).items()
    }
    ends = [(record.seq, record.node, None) for record in records if record.kind in _ENDS]
    before: dict[NodeId, dict[str, str]] = {}
    down: set[NodeId] = set()
    found = []
    for seq, node, new in sorted([*seen, *ends], key=lambda each: each[0]):
        if new is None:
            down.add(node)
            continue
        old, before[node] = before.get(node, {}), new
        parts = _differences(old, new, varying)
        if node in down and not parts:  # it has lost nothing
            parts = _differences({}, new, varying)
        down.discard(node)
        if parts:
            found.append(Change(seq, node, ", ".join(parts)))
    return found, records


def _differences(old: dict[str, str], new: dict[str, str], names: set[str]) -> list[str]:
    changed = [f"{name}={value}" for name, value in new.items() if name in names and old.get(name) != value]
    return changed + [f"{name} deleted" for name in old if name not in new]


def _of_node(node: Any, name: str) -> Any:
    return getattr(node, name) if hasattr(node, name) else node.stable[name]


def _format(found: Any, state: str | Callable[[Any], Any]) -> str:
    """Format a node's value; a flag that is set is shown by its name."""
    if found is True and isinstance(state, str):
        return state
    return "" if found is MISSING or found is None or found is False else brief(short(found))


def held_by(backend: BackendView, names: Iterable[NodeId], *, is_whole: bool = False) -> Held:
    """Return the formatted attributes of nodes, with the items of `self.stable` last; abbreviated unless `is_whole`.

    Examples
    --------
    >>> from agentflow import Simulation
    >>> from agentflow.cluster.api import backend_of
    >>> class Counter:
    ...     def on_start(self, ctx): self.stable, self.seen = {"count": 3}, []
    >>> held_by(backend_of(Simulation(nodes={"a": Counter}, seed=1).run_for(1)), ["a"])
    {'a': {'seen': '[]', 'stable.count': '3'}}
    """
    found: Held = {}
    for name in names:
        machine = backend.deployment.host.machine(name)
        if isinstance(machine, CallbackMachine):
            held = _attributes(machine.node, is_whole=is_whole)
            found[name] = held if is_whole else dict(itertools.islice(held.items(), ATTRIBUTES))
    return found


def _attributes(node: Any, *, is_whole: bool = False) -> dict[str, str]:
    """Return the formatted public attributes of a node, followed by the items of `self.stable`."""
    own = {name: value for name, value in fields_of(node).items() if name != "stable"}
    kept = {f"stable.{key}": value for key, value in getattr(node, "stable", {}).items()}
    if is_whole:  # strings are not quoted, as with `short`
        return {
            key: fields_repr(value).strip("'")
            for key, value in itertools.islice((own | kept).items(), FIELDS_SHOWN)
        }
    return {brief(str(key)): short(value) for key, value in (own | kept).items()}
