"""Whatever one does with a run and its cluster, in whatever order: mended and tried again, it comes to what it is worth."""

import random

import pytest

import agentflow as af
from agentflow.core.control.runs import SETTLED

LONG = 5000.0


class Step:
    """A task's function: it tells what it was given, lists things, or brings tasks of its own; what is broken raises."""

    def __init__(self, name, kind, broken):
        self.name, self.kind, self.broken = name, kind, broken
        self.__name__ = name

    def __call__(self, *given):
        if self.name in self.broken:
            raise ValueError(self.name)
        if self.kind == "list":
            return [f"{self.name}.{i}" for i in range(3)]
        if self.kind == "grow":
            return self._more(*given)
        return f"{self.name}({', '.join(map(str, given))})"

    def _more(self, *given):
        flow = af.Workflow(self.name)
        listed = flow.add(Step(f"{self.name}.list", "list", self.broken), *given, id="list")
        told = flow.map(Step(f"{self.name}.item", "tell", self.broken), listed, id="items")
        flow.add(Step(f"{self.name}.end", "tell", self.broken), told, id="end")
        return flow


def draw_flow(rng, broken):
    flow, made, lists = af.Workflow("drawn"), [], []
    for i in range(rng.randint(3, 9)):
        options = {"id": f"t{i}"}
        if rng.random() < 0.2:
            options["retries"] = rng.randint(0, 2)
        if rng.random() < 0.1:
            options["resources"] = {"cpu": rng.choice([0.1, 0.3, 1, 2])}
        if rng.random() < 0.1:
            options["when"] = rng.choice(["all_done", "none_failed"])
        given = rng.sample(made, min(len(made), rng.randint(0, 2)))
        kind = rng.choice(["list", "grow", "tell", "each", "each listed"])
        if kind == "each listed" and lists:
            handle = flow.map(Step(f"t{i}", "tell", broken), rng.choice(lists), *given, **options)
        elif kind == "each":
            handle = flow.map(Step(f"t{i}", "tell", broken), [1, 2], *given, **options)
        else:
            handle = flow.add(Step(f"t{i}", kind, broken), *given, **options)
        if kind == "list":
            lists.append(handle)
        made.append(handle)
    return flow


# --- what one can do: each gives the run to go on with ------------------------------------------------------------


def pass_time(rng, sim, run):
    sim.run_for(rng.uniform(0, 4))
    return run


def wait(rng, sim, run):
    return run.wait(LONG)


def cancel(rng, sim, run):
    run.cancel()
    return run


def retry(rng, sim, run):
    run.retry(failed_only=rng.random() < 0.5)
    return run


def retry_some(rng, sim, run):
    tasks = run.frames.tasks()
    settled = list(tasks.task[tasks.state.isin([state.name for state in SETTLED])])
    if settled:
        run.retry(tasks=rng.sample(settled, min(len(settled), 2)))
    return run


def reuse(rng, sim, run):
    return sim.submit(run.flow, reuse=run)


def kill_the_leader(rng, sim, run):
    leader = sim.leader
    if leader and len(sim.masters) > 1:
        sim.kill(leader)
        sim.run_for(1)
        sim.restart(leader)
    return run


def kill_a_worker(rng, sim, run):
    worker = rng.choice(list(sim.workers))
    sim.kill(worker)
    sim.run_for(rng.uniform(0, 15))
    sim.restart(worker)
    return run


def change_a_worker(rng, sim, run):
    sim.add_worker()
    sim.remove_worker(rng.choice(list(sim.workers)), drain=rng.random() < 0.5)
    return run


def lose_values(rng, sim, run):
    made = list(run.values_made().values())
    for attempt in rng.sample(made, min(len(made), 2)):
        sim.discard(attempt)
    return run


ACTS = (
    pass_time,
    wait,
    cancel,
    retry,
    retry_some,
    reuse,
    kill_the_leader,
    kill_a_worker,
    change_a_worker,
    lose_values,
)


# The first `reuse=` has no record of files, and a `Step` reaches `af.Workflow`, which is not known to only compute.
@pytest.mark.ci_cases(10)
@pytest.mark.filterwarnings("ignore:.* the earlier run has no record of them")
# A generated map may get another of the same length as a constant.
@pytest.mark.filterwarnings("ignore:flow.map.*does not zip")
@pytest.mark.parametrize("seed", range(60))
def test_a_run_comes_to_what_it_is_worth_whatever_was_done_to_it(seed):
    rng, broken = random.Random(seed), set()
    sim = af.Simulation(masters=rng.choice([1, 3]), workers=rng.randint(1, 3), seed=seed)
    flow = draw_flow(rng, broken)
    worth = sim.submit(flow, keep=True).wait(LONG).results()

    broken.update(rng.sample(list(flow.tasks), rng.randint(0, 2)))
    run = sim.submit(flow, keep=rng.choice([None, True, False]))
    for act in rng.choices(ACTS, k=rng.randint(2, 8)):
        run = act(rng, sim, run)
        sim.plane().check_invariants()
        if rng.random() < 0.3:
            broken.clear()

    broken.clear()
    run.wait(LONG)
    for _ in range(5):
        if not run.ok:
            run.retry().wait(LONG)
    assert run.ok, run.results(errors="return")
    for task, value in run.results(errors="skip").items():
        # Who asked to run beside a failure was told then what was missing.
        assert value == worth[task] or "Missing" in str(value)
    assert sim.check()
