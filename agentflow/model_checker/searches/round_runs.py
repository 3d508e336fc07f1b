"""Simulations and steps for a search of rounds: the replay of a counterexample, and random runs within the budgets."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from itertools import pairwise

from agentflow.check.properties import Property
from agentflow.model_checker.counterexample import Diverged, Step, new_simulation
from agentflow.model_checker.effects import effects_of
from agentflow.model_checker.searches.round_search import Stage
from agentflow.model_checker.space import Space
from agentflow.simulation.model_driver import ARRIVAL
from agentflow.simulation.simulation import Simulation, world_of


def round_steps(space: Space, stages: Sequence[Stage]) -> Iterator[Step]:
    """Yield the requests, the adversary's choices and the ends of rounds. Messages that must arrive are left out."""
    names, messages, system = space.names, space.locals.messages, space.problem.system
    tells = iter(space.problem.tells)
    for before, stage in pairwise(stages):
        effects = effects_of(space.locals, [(before.global_state[node], move) for node, move in stage.moves])
        if stage.ended > before.ended:
            for at, number in enumerate(before.in_flight):
                sent = messages[number]
                is_up = space.locals.is_up(before.global_state[space.locals.goes_to[number]])
                is_lost, is_from_twin = at in stage.lost or not is_up, not system.is_correct(sent.source)
                if is_from_twin or (is_lost and not system.is_correct(sent.destination)):
                    yield Step("lose" if is_lost else "deliver", sent.destination, sent.source, sent.message)
            yield Step("round", "", what=stage.ended, effects=effects)
        elif not stage.crashed:
            name, request = next(tells)
            yield Step("tell", name, what=request, effects=effects)
        else:
            after = next((each for each in stages if each.ended > stage.ended), stage)
            lost = [messages[stage.in_flight[at]] for at in after.lost]
            for node in stage.crashed:
                missed = dict.fromkeys(each.destination for each in lost if each.source == names[node])
                yield Step("stop", names[node], what=tuple(missed) or None)


def replayed_rounds(space: Space, stages: Sequence[Stage], eventually: Sequence[Property]) -> Simulation:
    """Return a simulation that has made the same choices, or raise `Diverged`.

    If `eventually` properties are given, it runs on until they are due.
    """
    sim = new_simulation(space, space.problem.seed, None, eventually)
    for node, move in (each for stage in stages for each in stage.moves):
        if move.draws:
            sim.fix_draws(space.names[node], *move.draws)
    sim.hold()
    sim.run_for(0)
    tells = iter(space.problem.tells)
    for before, stage in pairwise(stages):
        if stage.ended > before.ended:
            sim.run_to(before.ended + ARRIVAL)
            pending = [sent for _, sent in world_of(sim).driver.pending()]
            if len(pending) != len(before.in_flight):
                counts = (
                    f"{len(before.in_flight)} messages in the search, but {len(pending)} in the simulation"
                )
                raise Diverged(space, f"round {stage.ended} had {counts}")
            for at, sent in enumerate(sorted(pending, key=lambda sent: (sent.source, sent.destination))):
                (sim.drop if at in stage.lost else sim.deliver)(sent)
            sim.run_to(stage.ended)
        elif not stage.crashed:
            sim.tell(*next(tells))
        else:
            sim.run_to(stage.ended + ARRIVAL / 2)
            for node in stage.crashed:
                sim.kill(space.names[node])
    if eventually:
        sim.release()
        return _run_out(sim, eventually)
    # Nothing happens before the next messages are due. This leaves room in the diagram for the last round's decisions.
    return sim.run_to(max(sim.now, stages[-1].ended + ARRIVAL / 3))


def random_rounds(space: Space, seed: int, eventually: Sequence[Property]) -> Simulation:
    """Return a finished simulation in which random nodes crash in random rounds."""
    problem, rng = space.problem, random.Random(f"{seed}/rounds")
    sim = new_simulation(space, seed, None, eventually)
    for name in rng.sample(space.names, min(problem.crash, space.size)):
        sim.fault("crash", name, at=rng.randrange(problem.system.rounds + 1) + ARRIVAL / 2)
    for node, request in problem.tells:
        sim.tell(node, request)
    return _run_out(sim.run_to(problem.system.rounds + 1), eventually)


def _run_out(sim: Simulation, eventually: Sequence[Property]) -> Simulation:
    """Let the deadlines of the `eventually` properties pass, so that `check` has a verdict on them."""
    return sim.run_for(max((each.within for each in eventually), default=0.0))
