"""Among tasks whose scores tie, the one with the longest chain behind it goes first."""

import math

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentflow.core.control.commands import (
    Batch,
    ClientOp,
    Completion,
    DrainWorker,
    ErrorReport,
    Grown,
    Report,
    Settlement,
    SubmitRun,
    TaskOptions,
)
from agentflow.core.control.plane import Plane
from agentflow.core.control.rules import RULES
from agentflow.core.control.runs import StateCode
from agentflow.core.control.snapshot import load, save

BASE = {1: 250, 2: 500, 3: 750, 4: 1000}
BOOM = ErrorReport("ValueError", "boom")


def lasting(**secs):
    return {task: TaskOptions(duration=duration) for task, duration in secs.items()}


def drain(bench):
    """Finish attempts one by one, a second each; give the names in the order of their start."""
    names = []
    while placed := bench.take():
        for start in placed:
            names.append(start.run.ids[start.task])
            bench.report(start, at=bench.plane.at + 1)
    return names


def test_of_tasks_that_become_ready_together_the_longest_chain_goes_first(bench):
    bench.workers(slots=1)
    flow = {"top": [], "short": ["top"], "chain": ["top"], "tail": ["chain"], "long": ["top"]}
    bench.submit(flow, lasting(top=1, short=2, chain=1, tail=3, long=2.5))
    assert drain(bench) == ["top", "chain", "long", "short", "tail"]


def test_without_estimates_those_that_become_ready_together_go_in_order_of_submission(bench):
    bench.workers(slots=1)
    run = bench.submit({"top": [], "short": ["top"], "chain": ["top"], "tail": ["chain"]})
    assert bench.plane.runs[run].ranks == ()
    assert drain(bench) == ["top", "short", "chain", "tail"]


def test_a_longer_chain_that_comes_later_does_not_overtake(bench):
    bench.workers(slots=1)
    bench.submit({"busy": []})
    bench.submit({"short": []}, lasting(short=1), at=1.0)
    bench.submit({"long": []}, lasting(long=1000), at=1.25)
    assert drain(bench) == ["busy", "short", "long"]


def test_of_two_runs_of_one_instant_the_one_with_estimates_goes_first_and_the_others_keep_their_order(bench):
    bench.workers(slots=1)
    bench.submit({"busy": []})
    bench.submit({"a": [], "b": []}, at=1.0)
    bench.submit({"short": [], "long": []}, lasting(short=1, long=2), at=1.0)
    bench.submit({"c": []}, at=1.0)
    assert drain(bench) == ["busy", "long", "short", "a", "b", "c"]


def test_a_tie_between_groups_goes_to_the_longest_chain_too(bench):
    bench.register("worker-1", 1, group="gpu", slots=1)
    bench.submit({"busy": []})
    options = {"short": TaskOptions(duration=1), "long": TaskOptions(duration=2, group="gpu")}
    bench.submit({"short": [], "long": []}, options, at=1.0)
    assert drain(bench) == ["busy", "long", "short"]


def test_the_items_of_a_late_map_rank_with_what_comes_after_them(bench):
    bench.workers(slots=1)
    options = lasting(over=2, gather=0, end=5, other=3, long=100)
    bench.submit(
        {"long": [], "over": ["long"], "gather": ["over"], "end": ["gather"], "other": ["over"]},
        options,
        expands=((1, 2),),
    )
    (long,) = bench.take()
    bench.report(long)
    (over,) = bench.take()
    bench.report(over, items=2)
    ranks = dict(zip(over.run.ids, over.run.ranks, strict=True))
    assert ranks == {
        "long": 107,
        "over": 7,
        "gather": 5,
        "end": 5,
        "other": 3,
        "gather[0]": 7,
        "gather[1]": 7,
    }
    assert drain(bench) == ["gather[0]", "gather[1]", "other", "gather", "end"]


@pytest.mark.parametrize("estimated", [True, False])
def test_tasks_that_a_task_added_rank_with_what_comes_after_it(bench, estimated):
    bench.workers(slots=1)
    run = bench.submit({"grows": [], "end": ["grows"]}, lasting(grows=1, end=4) if estimated else None)
    (grows,) = bench.take()
    grown = Grown(
        ids=("short", "chain", "tail"),
        dependencies=((), (), (1,)),
        options=(TaskOptions(duration=1), TaskOptions(duration=2)),
        option_of=(0, 0, 1),
        expands=(),
        ends=(0, 2),
    )
    bench.report(grows, grown=grown)
    after = 4 if estimated else 0
    assert bench.plane.runs[run].ranks[2:] == [1 + after, 3 + after, 2 + after]
    assert drain(bench)[:2] == ["grows/chain", "grows/short"]


def test_a_task_that_is_given_back_stands_where_it_stood(bench):
    bench.workers(1, slots=4)
    bench.submit({name: [] for name in "abcdef"}, lasting(a=1, b=2, c=3, d=4, e=5, f=6))
    given_back = {start.run.ids[start.task]: start for start in bench.take()}
    assert list(given_back) == ["f", "e", "d", "c"]
    bench.client(DrainWorker("worker-1"))
    for name in "dfc":
        bench.report(given_back[name], Settlement.RETURNED)
    waiting = [ticket.run.ids[ticket.task] for ticket, _ in bench.plane.queue.tickets()]
    assert waiting == ["f", "d", "c", "b", "a"]


# --- against a slow model ---------------------------------------------------------------------------------


class Model:
    """The order on a worker of the group "gpu" as it is written down, without the turns of priorities."""

    def __init__(self, flows):
        self.flows = flows
        self.ready = []  # (run, task, since, order)
        self.entered = 0

    def rank(self, run, task):
        flow = self.flows[run]
        chains = [self.rank(run, other) for other in range(len(flow)) if task in flow[other][0]]
        return flow[task][2] + max(chains, default=0)

    def enter(self, run, task, at):
        self.entered += 1
        self.ready.append((run, task, at, self.entered))

    def next(self, failures):
        def merit(entry):
            run, task, since, order = entry
            score = BASE[self.flows[run][task][1]] - 10 * since - 50 * failures.get((run, task), 0)
            is_of_own_group = self.flows[run][task][3] == "gpu"
            return is_of_own_group, score, self.rank(run, task), -order

        best = max(self.ready, key=merit, default=None)
        if best is not None:
            self.ready.remove(best)
        return best


@st.composite
def flows(draw):
    size = draw(st.integers(1, 8))
    urgent = st.sampled_from([2, 2, 2, 1, 3, 4])
    return [
        (
            draw(st.sets(st.integers(0, task - 1), max_size=3)) if task else set(),
            draw(urgent),
            draw(st.sampled_from([0, 0, 0.5, 1, 2, 7])),
            draw(st.sampled_from([None, None, "gpu"])),
        )
        for task in range(size)
    ]


@pytest.mark.slow
@settings(max_examples=120, deadline=None)
@given(
    st.lists(flows(), min_size=1, max_size=3),
    st.integers(1, 3),
    st.randoms(use_true_random=False),
    st.booleans(),
)
def test_tasks_start_in_the_order_of_a_slow_model(bench_type, flows, slots, rng, does_time_pass):
    # Different priorities take turns as time passes, which `queue/test_turns.py` tests. Here only one of the two varies.
    if does_time_pass:
        flows = [[(before, 2, *rest) for before, _, *rest in flow] for flow in flows]
    bench, model = bench_type(), Model(flows)
    bench.register("worker-1", 1, group="gpu", slots=slots)
    failures, running, waiting, names = {}, {}, {}, {}

    def expect(at):
        """Take from the model as many as fit, and compare."""
        started = bench.take()
        told = [(names[start.run.id], start.task) for start in started]
        expected = []
        while len(running) + len(expected) < slots and (best := model.next(failures)) is not None:
            expected.append(best[:2])
        assert told == expected
        running.update((each, start) for each, start in zip(told, started, strict=True))

    at = 0.0
    for number, flow in enumerate(flows):
        # Higher priorities are inherited, which is another rule with tests of its own: here none waits for
        # a more urgent one.
        for task, (before, priority, *_) in enumerate(flow):
            assert all(other < task for other in before)
            if any(flow[other][1] < priority for other in before):
                flow[task] = (before, min(flow[other][1] for other in before), *flow[task][2:])
        options = {
            str(task): TaskOptions(priority=priority, retries=2, duration=duration, group=group)
            for task, (_, priority, duration, group) in enumerate(flow)
        }
        if does_time_pass:
            at += rng.choice([0.0, 0.0, 0.25])
        for task, (before, *_) in enumerate(flow):
            waiting[number, task] = set(before)
        run = bench.submit(
            {str(t): [str(b) for b in sorted(flow[t][0])] for t in range(len(flow))}, options, at=at
        )
        names[run] = number
        for task in range(len(flow)):
            if not flow[task][0]:
                model.enter(number, task, at)
        expect(at)
    while running:
        if does_time_pass:
            at += rng.choice([0.0, 0.25, 5.0, 25.0, 74.75, 75.0])
        ended = rng.sample(sorted(running), rng.randint(1, len(running)))
        completions = []
        for run, task in ended:
            start = running.pop((run, task))
            if failures.get((run, task), 0) < 2 and rng.random() < 0.2:
                completions.append(Completion(start.attempt, Settlement.FAILED, 0.0, 0.0, error=BOOM))
                failures[run, task] = failures.get((run, task), 0) + 1
                model.enter(run, task, at)
                continue
            completions.append(Completion(start.attempt, Settlement.COMPLETED, 0.0, 0.0))
            for other in range(len(flows[run])):
                if task in waiting[run, other]:
                    waiting[run, other].discard(task)
                    if not waiting[run, other]:
                        model.enter(run, other, at)
        cut = rng.randint(0, len(completions))
        parts = (tuple(completions[:cut]), tuple(completions[cut:]))
        bench.apply(*(Report("worker-1", 1, part) for part in parts), at=at)
        expect(at)
    assert not model.ready
    assert all(run.done and not run.counts[StateCode.FAILED] for run in bench.plane.runs.values())


@settings(max_examples=60, deadline=None)
@given(st.lists(flows(), min_size=1, max_size=1), st.randoms(use_true_random=False))
def test_ranks_are_the_longest_chains_whatever_the_order_of_submission(bench_type, flows, rng):
    bench, model = bench_type(), Model(flows)
    (flow,) = flows
    order = rng.sample(range(len(flow)), len(flow))
    run = bench.submit(
        {str(task): [str(before) for before in flow[task][0]] for task in order},
        {str(task): TaskOptions(duration=flow[task][2]) for task in order},
    )
    expected = [model.rank(0, task) for task in order]
    found = list(bench.plane.runs[run].ranks)
    assert found == (expected if any(each[2] for each in flow) else [])


def test_a_chain_of_fifty_thousand_is_ranked_without_recursion_and_kept_in_an_image():
    size = 50_000
    plane = Plane()
    command = SubmitRun(
        "",
        "chain",
        tuple(map(str, range(size))),
        tuple((i - 1,) if i else () for i in range(size)),
        (TaskOptions(duration=1.0),),
        rules=RULES,
    )
    plane.apply(Batch(0.0, (ClientOp("c", 1, 1, command),)))
    (run,) = load(save(plane)).runs.values()
    assert math.isclose(run.ranks[0], size)
    assert run.ranks[-1] == 1.0
