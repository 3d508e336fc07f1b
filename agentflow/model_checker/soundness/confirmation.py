"""Confirms what a search has found in a simulation, and finds the cause when the two disagree.

Invariant: a path that its simulation does not confirm ends in an error, never in a violation or a pass.
"""

from __future__ import annotations

from agentflow.check.properties import complaint_of
from agentflow.check.shared_state import SHARING
from agentflow.check.step_properties import StepProperty
from agentflow.core.machine import CRASH_NOTICE
from agentflow.errors import AgentflowError, InvalidConfig
from agentflow.model_checker.counterexample import Diverged
from agentflow.model_checker.invariants import DEADLOCK, GOAL
from agentflow.model_checker.soundness.audit import audit
from agentflow.model_checker.space import Space
from agentflow.runtime.runaway import Endless
from agentflow.simulation.simulation import Simulation, world_of
from agentflow.simulation.states import is_quiet


def confirm(space: Space, sim: Simulation, violation: str) -> None:
    """Raise `Diverged` unless the simulation of a path shows its violation, which may be `GOAL`."""
    if not _shows(space, sim, violation):
        found = "the goal" if violation == GOAL else repr(violation.splitlines()[0])
        raise Diverged(space, f"the search found {found}, and the simulation does not show it")


def _shows(space: Space, sim: Simulation, violation: str) -> bool:
    if violation.startswith(f"{SHARING}: "):  # the audit has seen it in the nodes themselves; it has no path
        return True
    goal, state = space.problem.goal, sim.state
    if goal and violation == GOAL:
        return complaint_of(goal, state) == ""
    if violation.startswith(DEADLOCK):
        return is_quiet(world_of(sim)) and not all(each.answers for each in state.asked)
    if named := [each for each in sim.properties if violation.startswith(f"{each.name}: ")]:
        # The last state comes first, because `check` runs the nodes again and has no verdict if their trace differs.
        of_states = [each for each in named if each.is_safety and not isinstance(each, StepProperty)]
        if any(each.complaint(state) for each in of_states):
            return True
        return any(each.promise == named[0].name for each in sim.check().violations())
    # The simulator checks the rest without a property: decisions, and nodes that misbehave.
    return sim.check().is_violated or _is_misaddressed(space, sim) or _stands_still(sim)


def _is_misaddressed(space: Space, sim: Simulation) -> bool:
    """Return whether a message was sent on no link, which `check` sees only once it is due."""
    links = space.problem.system.links(space.problem.topology, space.names)
    return any(
        each.destination not in (each.source, *links[each.source])
        for each in sim.trace
        if each.kind == "send" and each.type != CRASH_NOTICE  # the failure detector needs no link
    )


def _stands_still(sim: Simulation) -> bool:
    """Return whether timers of 0 seconds would follow each other without end."""
    try:
        sim.branch().run_for(0)
    except Endless:
        return True
    return False


def nondeterminism(space: Space) -> tuple[str, ...]:
    """Return what the user's code does that may keep a simulation from repeating a path of the space."""
    obstacles = space.observer.obstacles
    # The limits of a search are obstacles too, but explain no divergence.
    before = dict(obstacles)
    obstacles.clear()
    found = audit(space, lambda: False).obstacles
    obstacles.update(before)
    return found


def divergence_error(diverged: Diverged) -> AgentflowError:
    """Return the error for the user, which says whose fault the divergence is."""
    fact = f"explore has no verdict, because a simulation did not repeat its steps: {diverged}"
    if causes := nondeterminism(diverged.space):
        return InvalidConfig(f"{fact}. The likely cause: {'; '.join(causes)}", field="nodes")
    return AgentflowError(
        f"{fact}. The nodes seem deterministic, so unless a property depends on more than the state that it is given, "
        "this is a bug in agentflow. Please report it with this call, and use sweep meanwhile"
    )
