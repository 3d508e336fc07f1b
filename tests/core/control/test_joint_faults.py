"""Maps with `batch_size=` under random faults. The bench checks the invariants and a snapshot after each entry."""

import math
import random

import pytest
from joint_maps import BAD_ROW, embed, items_of, report_of, submit, take_calls
from msgspec.structs import replace

import agentflow as af
from agentflow.backends.started import Started
from agentflow.core.control.commands import (
    CALLS,
    AttemptState,
    CallsEnded,
    CancelRun,
    DrainWorker,
    ErrorReport,
    MarkUnhealthy,
    Overdue,
    RegisterWorker,
    Reprioritize,
    ResumeWorker,
    RetryRun,
    Settlement,
    TaskKind,
    WorkerLost,
)
from agentflow.core.control.rules import RULES
from agentflow.core.control.runs import StateCode
from agentflow.execution.submission.compile import compile_growth
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.observe.waiting.time_left import TimeLeft

PAUSE = ErrorReport("HTTPError", "429", http_status=429, retry_after_secs=2.0, is_of_whole_call=True)
OUTAGE = ErrorReport("HTTPError", "500", http_status=500)
FLAGGED = ErrorReport("HTTPError", "403", http_status=403, is_of_whole_call=True, may_be_of_row=True)

LIMITS = (
    {"max_running": 1},
    {"rate_limit": "2/s"},
    {"locks": ["db"]},
    {"resources": {"gpu": 1}},
    {"timeout": 30},
    {"retries": 1},
    {"retries": 2, "backoff": af.Backoff(base_secs=1.0, jitter=0.5)},
    {"duration": 5},
)

FAULTY_STEPS = 60
MAX_STEPS = 3000


async def ask(rows):
    return rows


def grow():
    """Stands for a task that returns a workflow."""


def random_flow(rng, *, may_grow=True):
    """Return a chain of maps. They may share a function, and begin with a list that a task computes."""
    flow = af.Workflow("rows")
    items = flow.add(list, id="list") if rng.random() < 0.3 else range(rng.randint(1, 10))
    for stage in range(rng.choice([1, 2, 2, 3])):
        if not stage and rng.random() < 0.4:
            items = flow.map(abs, items, id="plain")
        options = {name: value for each in LIMITS if rng.random() < 0.2 for name, value in each.items()}
        function = rng.choice([embed, embed, embed, ask])
        if function is ask:
            options["concurrency"] = 2
        items = flow.map(function, items, id=f"map{stage}", batch_size=rng.randint(1, 5), **options)
    for number in range(rng.choice([0, 0, 0, 2]) if may_grow else 0):
        flow.add(grow, id=f"grow{number}")
    return flow


class Story:
    """The users and the workers of one seed."""

    def __init__(self, bench, seed):
        self.bench, self.plane, self.rng = bench, bench.plane, random.Random(seed)
        self.bad = {item for item in range(10) if self.rng.random() < (seed % 4) / 4}
        self.rules = replace(RULES, failed_halves=self.rng.choice([4, RULES.failed_halves]))
        self.calls = []
        self.time_left = {}
        self.clock_steps = [500.0, self.rng.choice([-500.0, 500.0])]
        self.epochs = {"w1": 0, "w2": 0}
        for worker in self.epochs:
            self.register(worker)
        self.submit()

    def play(self):
        faults = [
            *[self.end_well] * 12,
            *[self.end_badly] * 4,
            *[self.lose_input] * 2,
            self.submit,
            self.lose_worker,
            self.change_worker,
            self.change_run,
            self.pass_time,
        ]
        for _ in range(FAULTY_STEPS):
            self.step(self.rng.choice(faults))
        for worker in self.epochs:
            self.bench.client(ResumeWorker(worker))
        for _ in range(MAX_STEPS):
            if all(run.done for run in self.plane.runs.values()):
                return
            self.step(self.finish)
        raise AssertionError("the runs do not end")

    def step(self, action):
        for call in take_calls(self.bench):
            check_call(call)
            self.calls.append(call)
        self.calls = [call for call in self.calls if call[0].attempt in self.plane.live]
        action()
        for run in self.plane.runs.values():
            check_failures(run)
            # The estimate has no other test that meets so many odd states.
            time_left = self.time_left.setdefault(run.id, TimeLeft())
            estimate = time_left.estimate(self.plane, run, Started(self.plane), self.plane.at, is_moving=True)
            assert estimate is None or 0 < estimate < math.inf

    def finish(self):
        if self.calls:
            self.end_well()
        elif given_up := [each for worker in self.epochs for each in self.plane.caps.given_up_on(worker)]:
            self.bench.apply(CallsEnded(tuple(given_up)))
        else:
            assert self.plane.deadline < math.inf, "deadlock"
            self.bench.apply(at=self.plane.deadline)

    # --- the ends of calls --------------------------------------------------------------------------------

    def end_well(self):
        """End a call as its function does."""
        if not self.calls:
            return
        call = self.rng.choice(self.calls)
        run, task = call[0].run, call[0].task
        if run.kind(task) is TaskKind.EXPAND:
            self.report(call, items=self.rng.choice([3, 7, 7, 7]))
        elif run.function_name(task, call[0].attempt) == "grow":
            grown, _ = compile_growth(random_flow(self.rng, may_grow=False), CallerSettings.capture())
            self.report(call, grown=grown)
        elif is_row(run, task) and self.bad.intersection(items_of(call)):
            self.report(call, Settlement.FAILED, error=BAD_ROW)
        else:
            self.report(call)

    def end_badly(self):
        if not self.calls:
            return
        call = self.rng.choice(self.calls)
        has_timeout = call[0].run.option(call[0].task).timeout is not None
        if has_timeout and self.rng.random() < 0.3:
            self.bench.apply(Overdue(tuple(start.attempt for start in call)))
            return
        settlement, details = self.rng.choice(
            [
                (Settlement.FAILED, {"error": PAUSE}),
                (Settlement.FAILED, {"error": OUTAGE}),
                (Settlement.FAILED, {"error": FLAGGED}),
                (Settlement.RETURNED, {"has_failed_alone": is_row(call[0].run, call[0].task)}),
                (Settlement.POSTPONED, {"pause": 1.0}),
                (Settlement.RETURNED, {}),
                (Settlement.DECLINED, {}),
                (Settlement.TIMED_OUT if has_timeout else Settlement.LOST, {}),
            ]
        )
        self.report(call, settlement, **details)

    def lose_input(self):
        readers = [call for call in self.calls if call[0].run.dependencies[call[0].task]]
        if readers:
            call = self.rng.choice(readers)
            start = self.rng.choice(call)
            lost = (self.rng.choice(start.run.dependencies[start.task]),)
            self.report(call, Settlement.FAILED, error=ErrorReport("ObjectLost", ""), lost=lost)

    def report(self, call, *args, **details):
        self.bench.apply(report_of(self.bench, call, *args, **details))

    # --- other events -------------------------------------------------------------------------------------

    def submit(self):
        if len(self.plane.runs) < 3:
            flow = random_flow(self.rng)
            share = self.rng.choice([0, 0, 0.6])
            hits = [task for task in flow.calls if task.startswith("map0[") and self.rng.random() < share]
            submit(self.bench, flow, hits=hits, rules=self.rules)

    def register(self, worker):
        self.epochs[worker] += 1
        slots = self.rng.choice([1, 2])
        self.bench.apply(RegisterWorker(worker, self.epochs[worker], slots=slots, resources=(("gpu", 1.0),)))

    def lose_worker(self):
        worker = self.rng.choice(list(self.epochs))
        self.bench.apply(WorkerLost(worker, self.epochs[worker], is_excused=self.rng.random() < 0.3))
        self.register(worker)

    def change_worker(self):
        worker = self.rng.choice(list(self.epochs))
        commands = [DrainWorker(worker, True), MarkUnhealthy(worker, "hot"), *[ResumeWorker(worker)] * 3]
        self.bench.client(self.rng.choice(commands))

    def change_run(self):
        run = self.rng.choice(list(self.plane.runs.values()))
        task, priority = (self.rng.choice(run.ids),), self.rng.randint(1, 4)
        commands = self.rng.choice(
            [
                [CancelRun(run.id)],
                [CancelRun(run.id), RetryRun(run.id)],
                [RetryRun(run.id, everything=self.rng.random() < 0.5)],
                [RetryRun(run.id, task)],
                [Reprioritize(run.id, priority, self.rng.choice([None, task]))],
            ]
        )
        for command in commands:
            self.bench.client(command)

    def pass_time(self):
        step = self.clock_steps.pop() if self.clock_steps and self.rng.random() < 0.5 else 0.0
        self.bench.apply(at=self.plane.at + step + self.rng.choice([0.0, 0.4, 3.0]), step=step)


def is_row(run, task):
    return run.kind(task) in CALLS and run.option(task).joint is not None


def check_call(call):
    run, task = call[0].run, call[0].task
    assert len(call) <= (run.option(task).joint.size if is_row(run, task) else 1)
    assert len({(start.run.id, start.run.ids[start.task].rpartition("[")[0]) for start in call}) == 1


def check_failures(run):
    """Require that no row is blamed for a call that it shared, unless halving has reached its bound."""
    last = {row.task: row for row in run.history}
    for task, error in run.errors.items():
        halving = run.halvings.get(run.function(task))
        has_given_up = halving is None or run.rules.failed_halves < RULES.failed_halves
        if error == BAD_ROW and run.state[task] == StateCode.FAILED and not has_given_up:
            assert last[task].state is AttemptState.FAILED
            assert not last[task].batch, f"{run.ids[task]} has failed in company"


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("seed", [*range(8), 115])
def test_every_run_ends_and_only_rows_that_stand_alone_are_blamed(bench, seed):
    Story(bench, seed).play()


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, 1000, 100))
def test_that_holds_for_many_seeds(bench_type, first):
    for seed in range(first, first + 100):
        Story(bench_type(), seed).play()
