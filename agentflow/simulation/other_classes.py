"""The same run with other classes: the same seed, and the same done to it at the same times.

Law: as long as the runs are alike, what is done falls between the same two events as before; from then on, it is done
at the same instant.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from agentflow._util.tracebacks import level_of_caller
from agentflow.core.record import Record
from agentflow.deploy.custom_nodes import NodeFactory, as_defined_now, check_factory
from agentflow.errors import InvalidConfig, Refused
from agentflow.ids import NodeId
from agentflow.simulation.determinism import compare
from agentflow.simulation.journal import Act
from agentflow.simulation.replay import advance
from agentflow.simulation.script import call_of
from agentflow.simulation.world import World

SHOWN = 5
"""As many acts that were left out are named in a warning."""


def warn_of_left_out(skipped: Sequence[str]) -> None:
    """Name what could not be done again, if there is any."""
    if skipped:
        more = len(skipped) - SHOWN
        shown = "; ".join(skipped[:SHOWN]) + (f"; and {more} more" if more > 0 else "")
        warnings.warn(f"what no longer fits was left out: {shown}", stacklevel=level_of_caller())


class ClassChoice:
    """Which class each node gets in the place of its own."""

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
        self.renewed: dict[str, None] = {}
        """The classes that were defined again since the run was made."""

    def __call__(self, node_id: NodeId, make: NodeFactory) -> NodeFactory:
        """Return the factory that replaces `make` for a node."""
        if (chosen := self.nodes.get(node_id) or self.classes.get(_name_of(make))) is not None:
            return chosen
        if (defined := as_defined_now(make)) is not make:
            self.renewed[_name_of(make)] = None
        return defined

    def script_line(self) -> str:
        """Write the call that chooses so."""
        note = f"  # {', '.join(self.renewed)} was defined again before this" if self.renewed else ""
        line = call_of("again", *([self.nodes] if self.nodes else []), **self.classes)
        return f"sim = {line}{note}"


def _name_of(make: Any) -> str:
    return str(getattr(getattr(make, "func", make), "__name__", make))  # of a partial, that of its class


class ActPlayer:
    """Does in one world what was done in another, as far as it fits."""

    def __init__(self, world: World, before: Sequence[Record], choose: ClassChoice) -> None:
        self._world = world
        self._before = before
        self._choose = choose
        self._compared = 0
        self._is_same = True
        self.done: list[Act] = []
        self.skipped: list[str] = []

    def play(self, acts: Iterable[Act], *, time: float, step: int) -> None:
        """Do all acts, and go on to the end of the run."""
        for act in acts:
            self._go(act.now, act.step)
            self._do(act)
        self._go(time, step)

    def is_same(self) -> bool:
        """Whether nothing has differed so far."""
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
            number, why = self._place_of(args[0])
            args = (number,)
        here = msgspec.structs.replace(act, step=world.driver.steps, now=world.driver.now, args=args)
        target = world if act.target == "world" else getattr(world, act.target)
        world.acted += 1
        try:
            getattr(target, act.name)(*args, **act.kwargs)
        except Refused as error:  # what was refused the first time is in no journal
            world.acted -= 1
            self.skipped.append(f"{act!r}: {why or error}")
            return
        except Exception:
            pass  # it raised the first time too, or is a node's own mistake, which the trace has
        self.done.append(here)

    def _place_of(self, number: int) -> tuple[int, str]:
        """Return the number of the message that takes the place of one, and what to say if it is not under way.

        As many messages of its type went the same way before it.
        """
        sent = [record for record in self._before if record.kind == "send"]
        meant = next(record for record in sent if record.message == number)
        way = (meant.source, meant.destination, meant.type)
        earlier = sum(record.message < number for record in sent if _way_of(record) == way)
        ours = [
            record.message for record in self._world.trace if record.kind == "send" and _way_of(record) == way
        ]
        why = f"no such {meant.type} from {meant.source} to {meant.destination} is under way"
        return ours[earlier] if earlier < len(ours) else -1, why


def _way_of(sent: Record) -> tuple[NodeId, NodeId, str]:
    return sent.source, sent.destination, sent.type
