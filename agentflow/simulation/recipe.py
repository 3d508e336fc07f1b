"""A run as a value: what it was made from, what was done to it, and how far it went.

Law: playing a recipe gives the run again, in any process; of the user's things it holds functions and classes.
"""

from __future__ import annotations

import dataclasses
import math
import sys
from collections.abc import Callable, Mapping
from typing import Any, Protocol, Self

import msgspec

from agentflow.core.control.commands import SubmitRun
from agentflow.execution.call_runner import CallRunner
from agentflow.ids import RunId
from agentflow.objects.base import ObjectStore
from agentflow.objects.memory import MemoryStore
from agentflow.simulation.journal import Act, Journal
from agentflow.simulation.replay import replay
from agentflow.simulation.spec import Spec
from agentflow.simulation.world import World


class Playable(Protocol):
    """What a recipe asks of a simulation; see `agentflow.simulation.simulation`."""

    judged: bool

    @classmethod
    def _around(cls, world: World) -> Self: ...

    def _begin_here(self, acts: list[Act]) -> None: ...


@dataclasses.dataclass(frozen=True)
class Recipe:
    """How to make a run again.

    Parameters
    ----------
    kind : type
        The class of the simulation.
    spec : Spec
        What it was made from.
    acts : tuple of Act
        What was done to it.
    payloads : dict
        What the submitted workflows call.
    step, now : int, float
        How far it went.
    """

    kind: type[Playable]
    spec: Spec
    acts: tuple[Act, ...]
    payloads: dict[str, Any]
    step: int
    now: float

    def play(
        self,
        *,
        only_faults: frozenset[int] | None = None,
        acts: tuple[Act, ...] | None = None,
        changed_at: float = math.inf,
        judged: bool = False,
        prepare: Callable[[World], None] | None = None,
    ) -> World:
        """Make the run again and return its world.

        Parameters
        ----------
        only_faults : frozenset of int, optional
            Of the planned faults, by number, those that are to strike.
        acts : tuple of Act, optional
            What to do in place of what was done.
        changed_at : float
            When the run may begin to differ. What is done from then on is done at its time, and not after
            as many steps as before, which are others.
        judged : bool
            Judge it on the way, and raise where a promise is broken.
        prepare : callable, optional
            Gets the world before anything happens in it.
        """
        world = World(self.spec, Journal(), bench=bench_with(self.payloads))
        world.only_faults = only_faults
        sim = self.kind._around(world)
        sim.judged = judged
        if prepare is not None:
            prepare(world)
        done = list(self.acts if acts is None else acts)
        if changed_at <= self.now:
            done = [msgspec.structs.replace(act, step=-1) if act.now >= changed_at else act for act in done]
            replay(world, done, time=self.now, step=sys.maxsize)
        else:
            replay(world, done, time=math.inf, step=self.step)
        world.driver.now = self.now
        sim._begin_here(done)
        return world


def bench_with(payloads: Mapping[str, Any]) -> CallRunner:
    """Return what carries out the calls of workflows that were submitted elsewhere."""
    store = MemoryStore()
    for key, table in payloads.items():
        store.put(("payload", key), table)
    return CallRunner(store)


def payloads_of(acts: list[Act], objects: ObjectStore) -> dict[str, Any]:
    """Return what the submitted workflows call."""
    found: dict[str, Any] = {}
    for act in acts:
        for arg in act.args:
            if isinstance(arg, SubmitRun) and ("payload", arg.payload) in objects:
                found[arg.payload] = objects.get(("payload", arg.payload))
    return found


def runs_of(acts: list[Act]) -> set[RunId]:
    """Return the runs that somebody follows."""
    return {act.args[1].run for act in acts if act.target == "requests" and act.name == "watch"}
