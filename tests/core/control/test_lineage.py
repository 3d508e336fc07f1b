"""A run never mixes two executions of a task, whatever fails, is lost or is retried."""

import random
from collections import Counter

import msgspec
import pytest

from agentflow.check.masters.masters_tables import judge_tasks
from agentflow.core.control.added_tasks import origin_of
from agentflow.core.control.commands import (
    CALLS,
    CancelRun,
    ErrorReport,
    Grown,
    RegisterWorker,
    RetryRun,
    Settlement,
    TaskKind,
    TaskOptions,
)
from agentflow.core.control.rules import RULES
from agentflow.core.control.runs import StateCode
from agentflow.core.nodes.orders import orders_for

BOOM = ErrorReport("ValueError", "boom")
SHAPES = [
    Grown(("a", "b"), ((), (0,)), (TaskOptions(),), (), (), (1,)),
    Grown(("a", "m/items", "m"), ((), (0,), (1,)), (TaskOptions(),), (), ((1, 2),), (2,)),
]


class World:
    """Plays the workers and the user of two random runs, and records from which attempts each attempt descends."""

    def __init__(self, bench, seed):
        self.bench, self.rng = bench, random.Random(seed)
        self.epoch, self.running, self.ancestors, self.made = 0, [], {}, {}
        self.restart_worker()
        first = self.submit([])
        self.runs = [first, self.submit([(first.id, name) for name in self.rng.sample(first.ids, 2)])]

    def restart_worker(self):
        self.epoch += 1
        self.bench.apply(RegisterWorker("worker-1", self.epoch, slots=3, takes_batches=True))

    def submit(self, sources):
        rng, tasks, options, expands = self.rng, {f"in{at}": [] for at in range(len(sources))}, {}, []
        streams = []
        for number in range(rng.randint(3, 7)):
            name, earlier = f"t{number}", [each for each in tasks if "/" not in each]
            needs = rng.sample(earlier, min(len(earlier), rng.randint(0, 3)))
            if needs and rng.random() < 0.3:
                if expands:
                    streams.append((source := expands[-1][1], len(tasks)))
                    needs = list(dict.fromkeys([list(tasks)[source], *needs]))
                expands.append((len(tasks), len(tasks) + 1))
                tasks[f"{name}/items"], needs = needs, [f"{name}/items"]
            elif needs and rng.random() < 0.2:
                options[name] = TaskOptions(when=rng.choice(["all_done", "one_success", "always"]))
            tasks[name] = needs
        run = self.bench.submit(
            tasks,
            options,
            rules=msgspec.structs.replace(RULES, large_bytes=8),
            keep=(len(tasks) - 1,),
            budget=rng.choice([-1, 0, 0, 15]),
            expands=tuple(expands),
            streams=tuple(streams),
            order=rng.choice([(), tuple(range(1, len(tasks) + 1))]),
            sources=tuple((at, *source) for at, source in enumerate(sources)),
        )
        return self.bench.plane.runs[run]

    def receive_orders(self):
        slots, live = {}, self.bench.plane.live
        for start in self.bench.take():
            slots.setdefault(live[start.attempt].batch or start.attempt, []).append(start)
        for starts in slots.values():
            orders = orders_for(starts, live[starts[0].attempt].batch)
            for start, order in zip(starts, orders, strict=True):
                run = start.run
                inputs = order.inputs if run.inputs(start.task) else ()
                assert not any(order.base + each in run.released for each, _ in inputs)
                is_join = order.kind is TaskKind.JOIN
                maker = run.grafts[start.task].attempt if is_join else origin_of(run, start.task)[1]
                parents = {maker, *(each for _, each in order.inputs)} - {-1}
                self.ancestors[start.attempt] = parents.union(*map(self.ancestors.get, parents))
            self.running.append(list(zip(starts, orders, strict=True)))
        self.running = [slot for slot in self.running if slot and slot[0][0].attempt in live]

    def end_attempt(self, trouble):
        rng, report = self.rng, self.bench.report
        start, order = rng.choice(self.running).pop(0)
        if any(each not in self.made for _, each in order.inputs):
            report(start, Settlement.RETURNED)
        elif order.inputs and start.run.inputs(start.task) and rng.random() < trouble:
            task, value = rng.choice(order.inputs)
            report(start, Settlement.FAILED, lost=(order.base + task,), lost_values=(value,))
        elif rng.random() < trouble:
            report(
                start, rng.choice([Settlement.FAILED, Settlement.POSTPONED, Settlement.SKIPPED]), error=BOOM
            )
        elif order.kind in CALLS and start.task % 3 == 1 and order.id.count("/") < 2 and rng.random() < 0.9:
            report(start, grown=SHAPES[rng.random() < 0.2])
        else:
            self.made[start.attempt] = (start.run.id, start.task)
            report(
                start,
                bytes=rng.randint(1, 9),
                items=rng.randint(0, 3) if order.kind is TaskKind.EXPAND else -1,
            )

    def interfere(self):
        run = self.rng.choice(self.runs)
        named = RetryRun(run.id, (self.rng.choice(run.ids),))
        everything = RetryRun(run.id, everything=True)
        if command := self.rng.choice([named, named, RetryRun(run.id), everything, CancelRun(run.id), None]):
            self.bench.client(command)
        else:
            self.restart_worker()

    def step(self, trouble):
        self.receive_orders()
        if self.rng.random() < trouble:
            self.interfere()
        elif self.running:
            self.end_attempt(trouble)
        self.receive_orders()
        self.bench.apply(at=self.bench.plane.at + 1)
        for run in self.runs:
            self.check(run)

    def check(self, run):
        values = {each for each in run.value if each >= 0}
        used = values.union(*map(self.ancestors.get, values))
        executions = Counter(self.made[each] for each in used if each in self.made)
        assert set(executions.values()) <= {1}
        unfinished = [task for task, state in enumerate(run.state) if state != StateCode.COMPLETED]
        readers = Counter(each for task in unfinished for each in run.inputs(task))
        assert not run.needed or run.needed == [readers[task] for task in range(len(run.ids))]

    def finish(self):
        for _ in range(500):
            if all(run.done for run in self.runs):
                return
            self.step(trouble=0)
        pytest.fail("a run never ends")


@pytest.mark.parametrize("seed", [*range(12), 310, 402])
def test_all_values_of_a_run_descend_from_one_execution_of_each_task(bench, seed):
    world = World(bench, seed)
    for _ in range(80):
        world.step(trouble=0.12)
    world.finish()
    for run in world.runs:
        bench.client(RetryRun(run.id))
        world.finish()
        assert not run.failed_with
    assert judge_tasks(bench.plane)


def test_the_largest_value_is_released_first(bench):
    bench.workers()
    run = bench.submit({"a": [], "b": ["a"], "c": ["b"], "d": ["c"]}, keep=(3,), budget=100)
    for size in (1, 90, 20, 1):
        bench.report(*bench.take(), bytes=size)
    assert list(bench.plane.runs[run].released) == [1]


def test_a_retry_of_nothing_leaves_the_time_at_which_the_run_finished(bench):
    bench.workers()
    run = bench.submit({"a": []})
    bench.report(*bench.take(), at=5.0)
    bench.client(RetryRun(run), at=9.0)
    assert bench.plane.runs[run].finished_at == 5.0
