"""A run as a picklable value: its settings, the actions taken on it, and how far it ran.

Playing a recipe reproduces the run in any process. It refers to the user's functions and classes.
"""

from __future__ import annotations

import dataclasses
import math
import sys
from collections.abc import Callable, Mapping
from typing import Any, Protocol, Self

import msgspec

from agentflow.core.control.commands import SubmitRun
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.ids import RunId
from agentflow.objects.base import ObjectStore
from agentflow.objects.memory import MemoryStore
from agentflow.simulation.replaying.journal import Act
from agentflow.simulation.replaying.replay import replay
from agentflow.simulation.spec import Spec
from agentflow.simulation.world import World


class Playable(Protocol):
    """The interface that a recipe needs from a simulation; see `agentflow.simulation.simulation`."""

    judged: bool

    @classmethod
    def _around(cls, world: World) -> Self: ...

    def _begin_here(self, acts: list[Act]) -> None: ...


@dataclasses.dataclass(frozen=True)
class Recipe:
    """Everything that is needed to reproduce a run.

    Parameters
    ----------
    kind : type
        The class of the simulation.
    spec : Spec
        Its settings.
    acts : tuple of Act
        The external actions.
    payloads : dict
        The functions and arguments of the submitted workflows.
    step, now : int, float
        How far it ran.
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
        """Reproduce the run, and return its world.

        Parameters
        ----------
        only_faults : frozenset of int, optional
            The numbers of the planned faults to inject; by default all.
        acts : tuple of Act, optional
            Actions to apply instead of the recorded ones.
        changed_at : float
            The time from which the run may differ. Later actions are applied at their recorded time
            instead of their recorded step, because the steps no longer correspond.
        judged : bool
            Check the run as it proceeds, and raise at the first violation.
        prepare : callable, optional
            Called with the world before the first event.
        """
        world = World(self.spec, runner=runner_with(self.payloads))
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


def runner_with(payloads: Mapping[str, Any]) -> CallRunner:
    """Return a call runner that has the payloads of workflows submitted to another world."""
    store = MemoryStore()
    for key, table in payloads.items():
        store.put(("payload", key), table)
    return CallRunner(store)


def payloads_of(acts: list[Act], objects: ObjectStore) -> dict[str, Any]:
    """Return the payloads of the submitted workflows, by key."""
    found: dict[str, Any] = {}
    for act in acts:
        for arg in act.args:
            if isinstance(arg, SubmitRun) and ("payload", arg.payload) in objects:
                found[arg.payload] = objects.get(("payload", arg.payload))
    return found


def runs_of(acts: list[Act]) -> set[RunId]:
    """Return the runs that a client is watching."""
    return {act.args[1].run for act in acts if act.target == "requests" and act.name == "watch"}
