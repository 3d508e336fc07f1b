"""What runs on a cluster and the public queue and registry serve the same tasks, in one order, on the same workers.

They differ only in how tasks of different priorities age: a cluster lets its priorities take turns.
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentflow.core.control.commands import (
    Batch,
    ClientOp,
    Completion,
    ErrorReport,
    RegisterWorker,
    Report,
    Settlement,
    SubmitRun,
    TaskOptions,
)
from agentflow.core.control.plane import Plane
from agentflow.core.control.rules import RULES
from agentflow.core.scheduling import (
    HealthCheckConfig,
    TaskNode,
    TaskPriority,
    TaskQueue,
    WorkerInfo,
    WorkerRegistry,
    WorkerResources,
)

MEMORY = 1024
EVER = HealthCheckConfig(1e6, 1e6, 1e6)


class Cluster:
    """The control plane, told what happens."""

    def __init__(self, workers):
        self.plane, self.number, self.running = Plane(), 0, {}
        for name, (slots, cores, used) in workers.items():
            self.apply(0.0, RegisterWorker(name, 1, slots=slots, cpu_cores=cores, memory_load=used))

    def apply(self, now, op):
        self.plane.apply(Batch(now, (op,)))
        starts, _, _ = self.plane.take_effects()
        placed = [(start.run.ids[start.task], start.worker) for start in starts]
        self.running |= {task: start for (task, _), start in zip(placed, starts, strict=True)}
        return placed

    def submit(self, now, tasks):
        self.number += 1
        options = tuple(
            TaskOptions(priority=priority, retries=retries) for priority, retries in tasks.values()
        )
        work = SubmitRun(
            "", "flow", tuple(tasks), ((),) * len(tasks), options, tuple(range(len(tasks))), rules=RULES
        )
        return self.apply(now, ClientOp("c", self.number, 1, work))

    def end(self, now, task, fails):
        start = self.running.pop(task)
        how, error = (Settlement.FAILED, ErrorReport("E", "")) if fails else (Settlement.COMPLETED, None)
        return self.apply(
            now, Report(start.worker, 1, (Completion(start.attempt, how, now, now, error=error),))
        )


class ByHand:
    """The public queue and registry, used as a program of one's own would."""

    def __init__(self, workers):
        self.queue, self.registry, self.running = TaskQueue(), WorkerRegistry(EVER), {}
        for name, (slots, cores, used) in workers.items():
            free = MEMORY * (1 - used)
            has = WorkerResources(cores, MEMORY, free, max_tasks=slots)
            self.registry.register(WorkerInfo(name, resources=has), now=0.0)

    def place(self, now):
        placed = []
        while (task := self.queue.peek(now=now)) and (worker := self.registry.find_worker(task, now=now)):
            self.registry.assign(worker.id, self.queue.dequeue(now=now), now=now)
            self.running[task.id] = worker.id, task
            placed.append((task.id, worker.id))
        return placed

    def submit(self, now, tasks):
        for name, (priority, retries) in tasks.items():
            self.queue.enqueue(TaskNode(name, priority=priority, retries=retries), now=now)
        return self.place(now)

    def end(self, now, task, fails):
        worker, node = self.running.pop(task)
        self.registry.release(worker, task, now=now)
        if fails:
            self.queue.retry(node, now=now)
        return self.place(now)


WORKERS = st.lists(
    st.tuples(st.integers(1, 3), st.sampled_from([1.0, 2.0, 4.0]), st.sampled_from([0.0, 0.25, 0.5])),
    min_size=1,
    max_size=3,
)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("priorities", "steps"),
    [([TaskPriority.MEDIUM], [0.0, 0.0, 0.25, 5.0, 30.0]), (list(TaskPriority), [0.0])],
    ids=["one priority as time passes", "all priorities at one time"],
)
@settings(max_examples=60, deadline=None)
@given(data=st.data(), offers=WORKERS)
def test_both_schedulers_serve_in_the_same_order(priorities, steps, data, offers):
    submissions = st.lists(st.tuples(st.sampled_from(priorities), st.integers(0, 2)), min_size=1, max_size=6)
    workers = {f"worker-{i}": offer for i, offer in enumerate(offers)}
    cluster, by_hand = Cluster(workers), ByHand(workers)
    now, made = 0.0, 0
    for _ in range(data.draw(st.integers(1, 25))):
        now += data.draw(st.sampled_from(steps))
        if cluster.running and data.draw(st.booleans()):
            task, fails = data.draw(st.sampled_from(sorted(cluster.running))), data.draw(st.booleans())
            assert cluster.end(now, task, fails) == by_hand.end(now, task, fails)
        else:
            tasks = {
                f"t{made + i}": (int(p), retries) for i, (p, retries) in enumerate(data.draw(submissions))
            }
            made += len(tasks)
            assert cluster.submit(now, tasks) == by_hand.submit(now, tasks)
