"""The tasks of a dead worker's batches run again in smaller batches, and only one that kills its worker fails."""

import math
import random

import pytest

from agentflow.core.control.commands import (
    AttemptState,
    Batch,
    CancelRun,
    ClientOp,
    Completion,
    RegisterWorker,
    Report,
    Settlement,
    SubmitRun,
    TaskOptions,
)
from agentflow.core.control.plane import Plane
from agentflow.core.control.rules import RULES
from agentflow.core.control.runs import StateCode
from agentflow.core.control.snapshot import load, save

PAIRS = tuple((task - 1,) if task % 2 else () for task in range(400))


class Map:
    """A run on one worker, which restarts when it dies."""

    def __init__(self, count, slots=1, dependencies=None, **more):
        self.plane, self.slots = Plane(), slots
        ids = tuple(map(str, range(count)))
        run = SubmitRun("", "map", ids, dependencies or ((),) * count, (TaskOptions(),), rules=RULES, **more)
        self.apply(RegisterWorker("w", 1, slots=slots, takes_batches=True), ClientOp("c", 1, 1, run))
        self.run = self.plane.runs["run-1"]

    def apply(self, *ops):
        self.plane.apply(Batch(self.plane.at + 0.01, ops))

    def first_batch(self):
        while not self.plane.live:
            self.apply()
        attempt, first = next(iter(self.plane.live.items()))
        return {
            each: live
            for each, live in self.plane.live.items()
            if (live.batch or each) == (first.batch or attempt)
        }

    def complete(self, attempts):
        ends = tuple(Completion(each, Settlement.COMPLETED, 0.0, 0.0) for each in attempts)
        self.apply(Report("w", self.plane.workers["w"].epoch, ends))

    def reach_batch_of(self, size):
        while len(batch := self.first_batch()) < size:
            self.complete(batch)
        return batch

    def kill(self):
        again = RegisterWorker("w", self.plane.workers["w"].epoch + 1, slots=self.slots, takes_batches=True)
        self.apply(again)
        self.plane.check_invariants()

    def reload(self):
        self.plane = load(save(self.plane))
        self.run = self.plane.runs["run-1"]

    def finish(self, poison, *, reloads=False):
        """Run the rest, in which the tasks in `poison` kill their worker. Return the number of deaths."""
        deaths = 0
        while not self.run.done:
            if reloads:
                self.reload()
            batch = self.first_batch()
            if poison & {live.task for live in batch.values()}:
                deaths += 1
                self.kill()
            else:
                self.complete(batch)
        return deaths

    def failed(self):
        return {task for task, state in enumerate(self.run.state) if state != StateCode.COMPLETED}

    def lose_a_batch_twice(self):
        self.reach_batch_of(100)
        self.kill()
        batch = self.first_batch()
        while any(live.number == 1 for live in batch.values()):
            self.complete(batch)
            batch = self.first_batch()
        self.kill()
        return batch


def test_a_lost_batch_runs_again_in_smaller_ones_and_its_attempts_are_shown_as_lost():
    job, sizes = Map(6000), []
    lost = job.reach_batch_of(2000)
    job.kill()
    while not job.run.done:
        batch = job.first_batch()
        sizes.append(sum(live.number == 2 for live in batch.values()))
        job.complete(batch)
    assert sum(sizes) == 2000
    assert max(sizes) == RULES.lost_tasks
    assert sum(map(bool, sizes)) == math.ceil(2000 / RULES.lost_tasks)
    assert {row.attempt for row in job.run.history if row.state is AttemptState.LOST} == lost.keys()
    assert not job.run.failures


@pytest.mark.parametrize("seed", range(6))
def test_only_the_tasks_that_kill_their_worker_fail(seed):
    rng = random.Random(seed)
    job, poison = Map(700, slots=rng.randint(1, 3)), set(rng.sample(range(700), 2))
    assert job.finish(poison) <= 2 * 3
    assert job.failed() == poison
    assert not job.run.failures


@pytest.mark.parametrize("slots", [1, 4])
@pytest.mark.parametrize("poison", [0, 30, 400, 699])
def test_an_item_kills_three_workers_and_its_error_says_so(poison, slots):
    job = Map(700, slots=slots)
    assert job.finish({poison}) == 3
    assert job.failed() == {poison}
    assert job.run.errors[poison].message.startswith("3 workers died")


def test_a_task_that_follows_its_dependency_in_a_batch_kills_three_workers():
    job = Map(400, dependencies=PAIRS, order=tuple(range(1, 401)))
    assert job.finish({301}) == 3
    assert job.failed() == {301}


def test_the_suspects_of_a_batch_are_tested_without_a_pause():
    job = Map(300)
    suspects = {live.task for live in job.lose_a_batch_twice().values()}
    assert len(suspects) == RULES.lost_tasks
    while suspects:
        [(attempt, live)] = job.plane.live.items()
        suspects.remove(live.task)
        job.complete([attempt])


def test_cancelled_suspects_do_not_run():
    job = Map(300)
    job.lose_a_batch_twice()
    job.apply(ClientOp("c", 2, 1, CancelRun(job.run.id)))
    assert job.run.done
    assert not job.plane.live
    assert not job.plane.tables.suspects


def test_a_batch_that_is_lost_beside_one_that_was_lost_before_also_runs_in_batches_again():
    job = Map(300, slots=2)
    job.reach_batch_of(16)
    job.kill()
    while len({live.number for live in job.plane.live.values()}) < 2:
        job.complete(job.first_batch())
    new = {live.task for live in job.plane.live.values() if live.number == 1}
    job.kill()
    job.finish(set())
    batches = {row.batch or row.attempt for row in job.run.history if row.task in new and row.number == 2}
    assert len(batches) < len(new) / 2


def test_a_master_that_loads_snapshots_makes_the_same_attempts():
    first, second = Map(200, slots=2), Map(200, slots=2)
    first.finish({150})
    second.finish({150}, reloads=True)
    assert list(first.run.history) == list(second.run.history)


def test_a_lost_task_still_waits_for_its_dependency_in_the_batch():
    job = Map(400, dependencies=PAIRS, order=tuple(range(1, 401)))
    lost = job.reach_batch_of(40)
    job.kill()
    job.apply()
    readers = [live.task for live in list(lost.values())[1:] if live.task % 2]
    assert {job.run.state[task] for task in readers} == {StateCode.PENDING}
