"""Drives a control plane through hours of virtual time, with workers that only report."""

import heapq
import itertools
import math
from typing import NamedTuple

import msgspec

from agentflow.core.control.commands import (
    Batch,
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
from agentflow.core.control.snapshot import load, save

LOW, MEDIUM, HIGH, URGENT = 1, 2, 3, 4
HOUR = 3600.0


class Began(NamedTuple):
    name: str
    priority: int
    ready: float
    at: float
    ends: float


class Load:
    """Submits runs to a plane at given times, and completes each task after its `duration`."""

    def __init__(self, *workers, slots=1, rules=RULES):
        self.plane, self.rules, self.events, self.numbers = Plane(), rules, [], itertools.count(1)
        self.awaited = {}
        for worker in workers or [RegisterWorker("w", 1, slots=slots, cpu_cores=slots)]:
            self.add(0.0, worker)

    def add(self, at, op):
        heapq.heappush(self.events, (at, next(self.numbers), op))

    def submit(self, at, name, priority, count, secs, *, width=None, own_locks=False, polls=None, **more):
        """With `width`, the tasks form so many chains. They last until the run that they `polls` is done, unknown to the plane."""
        option = TaskOptions(priority=priority, duration=secs, **more)
        if own_locks:
            options = [msgspec.structs.replace(option, locks=(f"{name}{i}",)) for i in range(count)]
            self.submit_each(at, name, options, range(count), width)
        else:
            self.submit_each(at, name, [option], [0] * count, width)
        if polls:
            self.awaited[name] = polls

    def submit_each(self, at, name, options, option_of, width=None):
        count = len(option_of)
        before = tuple((i - width,) if width and i >= width else () for i in range(count))
        ids = tuple(map(str, range(count)))
        work = SubmitRun("", name, ids, before, tuple(options), tuple(option_of), rules=self.rules)
        self.add(at, ClientOp("c", next(self.numbers), 1, work))

    def run(self, *, reload_every=0, watch=lambda plane, starts: None):
        began, polling = [], []
        for step in itertools.count():
            if reload_every and step % reload_every == 0:
                self.plane = load(save(self.plane))
            deadline = self.plane.deadline
            if self.events and self.events[0][0] <= deadline:
                now, _, *ops = heapq.heappop(self.events)
            elif deadline < math.inf:
                now, ops = deadline, []
            else:
                break
            self.plane.apply(Batch(now, tuple(ops)))
            assigned = self.plane.take_effects()[0]
            watch(self.plane, assigned)
            for start in assigned:
                run, task = start.run, start.task
                ends = now + run.option(task).duration
                began.append(Began(run.name, run.priority(task), run.ready_at[task], now, ends))
                if run.name in self.awaited:
                    polling.append(start)
                else:
                    self._complete(start, now, ends)
            for start in [each for each in polling if self._is_done(self.awaited[each.run.name])]:
                polling.remove(start)
                self._complete(start, now, now + start.run.option(start.task).duration)
        assert [run.name for run in self.plane.runs.values() if not run.done] == [], "deadlock"
        return began

    def _complete(self, start, now, ends):
        self.add(ends, Report(start.worker, 1, (Completion(start.attempt, Settlement.COMPLETED, now, ends),)))

    def _is_done(self, name):
        return any(run.name == name and run.done for run in self.plane.runs.values())


def starts(began, name):
    return [each.at for each in began if each.name == name]
