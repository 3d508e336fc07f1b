"""Replays a run with other classes for the custom nodes, using the same seed and the same manual actions.

As long as the two runs agree, each action is placed between the same two events as before. After they
diverge, it is placed at the same virtual time.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from agentflow.backends.custom_nodes import NodeFactory, as_defined_now, check_factory
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig, Refused
from agentflow.errors.tracebacks import level_of_caller
from agentflow.ids import NodeId
from agentflow.simulation.replaying.determinism import compare
from agentflow.simulation.replaying.journal import Act
from agentflow.simulation.replaying.replay import advance
from agentflow.simulation.replaying.script import call_of
from agentflow.simulation.world import World

SHOWN = 5
"""The number of skipped actions that a warning lists."""


def warn_of_left_out(skipped: Sequence[str]) -> None:
    """Warn about the actions that could not be repeated, if there are any."""
    if skipped:
        more = len(skipped) - SHOWN
        shown = "; ".join(skipped[:SHOWN]) + (f"; and {more} more" if more > 0 else "")
        warnings.warn(f"actions that no longer apply were left out: {shown}", stacklevel=level_of_caller())


class ClassChoice:
    """Chooses the replacement class of each node."""

    def __init__(
        self,
        known: Mapping[NodeId, NodeFactory],
        nodes: Mapping[NodeId, NodeFactory] | None,
        classes: Mapping[str, NodeFactory],
    ) -> None:
        if nodes is not None and not isinstance(nodes, Mapping):
            raise InvalidConfig(
                f"again() takes other classes by the names of nodes or classes, as in {{'a': Fixed}}, not {nodes!r}",
                field="nodes",
            )
        self.nodes = dict(nodes or {})
        self.classes = classes
        names = {_name_of(make): None for make in known.values()}
        for there, given, what in ((known, self.nodes, "node"), (names, classes, "class")):
            for name, make in given.items():
                if name not in there:
                    some = ", ".join(map(str, there)) or "none"
                    raise InvalidConfig(
                        f"there is no {what} {name!r} in this run; there are: {some}", field="nodes"
                    )
                check_factory(make, f"{name!r}: ", "nodes")
        self.redefined: dict[str, None] = {}
        """The classes that have been redefined since the original run."""

    def __call__(self, node_id: NodeId, make: NodeFactory) -> NodeFactory:
        """Return the factory that replaces `make` for a node."""
        if (chosen := self.nodes.get(node_id) or self.classes.get(_name_of(make))) is not None:
            return chosen
        if (defined := as_defined_now(make)) is not make:
            self.redefined[_name_of(make)] = None
        return defined

    def script_line(self) -> str:
        """Return the call of `again` that makes this choice."""
        note = f"  # {', '.join(self.redefined)} was redefined before this" if self.redefined else ""
        line = call_of("again", *([self.nodes] if self.nodes else []), **self.classes)
        return f"sim = {line}{note}"


def _name_of(make: Any) -> str:
    return str(getattr(getattr(make, "func", make), "__name__", make))  # a partial is named by its class


class ActPlayer:
    """Repeats the actions of one world in another, skipping those that no longer apply."""

    def __init__(self, world: World, before: Sequence[Record], choose: ClassChoice) -> None:
        self._world = world
        self._before = before
        self._choose = choose
        self._compared = 0
        self._is_same = True
        self.done: list[Act] = []
        self.skipped: list[str] = []

    def play(self, acts: Iterable[Act], *, time: float, step: int) -> None:
        """Repeat all actions, and continue to the end of the original run."""
        for act in acts:
            self._go(act.now, act.step)
            self._do(act)
        self._go(time, step)

    def is_same(self) -> bool:
        """Return whether the traces have been identical so far."""
        if self._is_same:
            fresh = self._world.trace.since(self._compared)
            end = self._compared + len(fresh)
            self._is_same = compare(self._before[self._compared : end], fresh) is None
            self._compared = end
        return self._is_same

    def _go(self, time: float, step: int) -> None:
        if self.is_same():
            advance(self._world, time, step)
        if not self.is_same():
            advance(self._world, time, sys.maxsize)
        self._world.driver.now = time

    def _do(self, act: Act) -> None:
        world, args, why = self._world, act.args, ""
        if act.name in ("add_node", "remake"):
            args = (args[0], self._choose(*args))
        elif act.name in ("deliver", "drop", "duplicate"):
            number, why = self._counterpart(args[0])
            args = (number,)
        here = msgspec.structs.replace(act, step=world.driver.steps, now=world.driver.now, args=args)
        target = world if act.target == "world" else getattr(world, act.target)
        world.acted += 1
        try:
            getattr(target, act.name)(*args, **act.kwargs)
        except Refused as error:  # an action that was refused originally is not in the journal
            world.acted -= 1
            self.skipped.append(f"{act!r}: {why or error}")
            return
        except Exception:
            pass  # it raised originally too, or it is an error in a node, which the trace records
        self.done.append(here)

    def _counterpart(self, number: int) -> tuple[int, str]:
        """Return the number of the message that corresponds to an original, and a reason for skipping it.

        The corresponding message has the same position among those of its type on its link.
        """
        sent = [record for record in self._before if record.kind == "send"]
        original = next(record for record in sent if record.message == number)
        route = (original.source, original.destination, original.type)
        earlier = sum(record.message < number for record in sent if _route(record) == route)
        ours = [
            record.message
            for record in self._world.trace
            if record.kind == "send" and _route(record) == route
        ]
        why = f"no such {original.type} from {original.source} to {original.destination} is in flight"
        return ours[earlier] if earlier < len(ours) else -1, why


def _route(sent: Record) -> tuple[NodeId, NodeId, str]:
    return sent.source, sent.destination, sent.type
