"""A simulated workload that passes large values between short tasks, and checks the results.

It covers the cases that `WorkflowLoad` omits: batches, values that are consumed within their batch, values that
are released and recomputed, and streaming maps. Every task destroys its arguments, so a value that two
readers share is detected.
"""

from __future__ import annotations

import dataclasses
import functools
import math
import random
from typing import Any, Final

import msgspec

from agentflow.backends.worker_spec import WorkerSpec
from agentflow.check.verdict import Verdict, violated
from agentflow.core.control.commands import SubmitRun
from agentflow.core.control.poison import is_about_deaths
from agentflow.core.control.rules import LARGE_BYTES
from agentflow.core.nodes.client import Watch
from agentflow.core.nodes.messages import Progress
from agentflow.core.scheduling import Workflow
from agentflow.errors import ObjectLost
from agentflow.execution.submission.compile import compile_flow
from agentflow.ids import CLIENT, AttemptId
from agentflow.simulation.world import World

GROUP: Final = "data"
BRIEF_SECS: Final = 0.02
SLOW_SECS: Final = 0.7
"""Long enough to cut a batch short."""


@dataclasses.dataclass
class Block:
    """A mutable number whose reported size is `nbytes`."""

    numbers: list[int]
    nbytes: int = LARGE_BYTES


def mix(salt: int, *blocks: Block) -> Block:
    """Combine blocks and empty them. The result reuses the first block, like an in-place operation."""
    number = salt
    for block in blocks:
        number = (number * 31 + block.numbers.pop()) % 1_000_003
    result = blocks[0] if blocks else Block([])
    result.numbers.append(number)
    result.nbytes = LARGE_BYTES if salt % 7 else 100
    return result


def split(block: Block, count: int) -> list[Block]:
    """Return the items of a map."""
    return [Block([block.numbers[0] + i]) for i in range(count)]


def step(block: Block) -> Block:
    """Process one item of a map."""
    return mix(1, block)


def join(blocks: list[Block]) -> Block:
    """Combine the results of a map."""
    return mix(2, *blocks)


def grow(block: Block) -> Workflow:
    """Return a workflow in place of a value."""
    flow = Workflow("grown")
    flow.add(step, flow.add(step, block, group=GROUP), group=GROUP)
    return flow


@dataclasses.dataclass
class _Run:
    """The client's view of one run: the expected results and the attempts that produced them, by task index."""

    ids: tuple[str, ...]
    expected: dict[int, int]
    attempts: dict[int, AttemptId] = dataclasses.field(default_factory=dict)
    has_failed: bool = False


class DataLoad:
    """Submits random graphs with `keep=False` to dedicated workers that run batches.

    Parameters
    ----------
    workers, slots : int
        The number of workers to add, and of slots on each.
    until : float
        The time after which no more graphs are submitted.

    Attributes
    ----------
    started, finished : int
        The number of runs that the masters accepted, and that have ended.
    """

    def __init__(self, workers: int = 2, slots: int = 1, *, until: float = math.inf) -> None:
        self.workers, self.slots, self.until = workers, slots, until
        self.started = self.finished = self._submitted = 0
        self._wrong: list[str] = []

    def __repr__(self) -> str:
        return f"af.simulation.data_load.DataLoad({self.workers}, {self.slots}, until=float('{self.until}'))"

    def begin(self, world: World, rng: random.Random) -> None:
        """Add the workers and schedule the first submission."""
        self._world, self._rng = world, rng
        self._name = f"load-{len(world.loads)}"
        for _ in range(self.workers):
            world.deployment.add_worker(WorkerSpec(GROUP, self.slots, executor="threads"))
        world.driver.after(rng.uniform(0.0, 1.0), self._next)

    def judge(self) -> Verdict:
        """Return whether every finished run produced the same values as a plain loop."""
        promise = "results are those of the functions"
        return violated(promise, self._wrong[0]) if self._wrong else Verdict(promise)

    def _next(self) -> None:
        world, rng = self._world, self._rng
        if world.driver.now >= self.until:
            return
        if self.started - self.finished < 3:
            self._submitted += 1
            key = f"{self._name}/{self._submitted}"
            flow, numbers = _draw_graph(rng)
            kept = rng.sample(sorted(numbers), 2)
            command, table = compile_flow(flow, key=key, payload=key, keep=kept)
            world.runner.objects.put(("payload", key), table)
            run = _Run(command.ids, {at: numbers[command.ids[at]] for at in command.keep})
            taken = functools.partial(self._on_accepted, run)
            world.requests.command(CLIENT, _with_durations(command, rng), 5.0, callback=taken)
        world.driver.after(rng.uniform(0.3, 1.5), self._next)

    def _on_accepted(self, run: _Run, run_id: Any, final: bool) -> None:
        if isinstance(run_id, str):  # otherwise the masters could not be reached in time
            self.started += 1
            watch = Watch(run_id, len(run.ids))
            self._world.requests.ask(CLIENT, watch, callback=functools.partial(self._on_progress, run))

    def _on_progress(self, run: _Run, update: Any, final: bool) -> None:
        """Delete released values, as a client does, and check the kept ones when the run ends."""
        if not isinstance(update, Progress):
            self._wrong.append(f"a run was lost: {update!r}")
            return
        run.attempts.update(zip(update.tasks, update.values, strict=True))
        for task in update.released:
            self._world.runner.objects.delete(("value", run.attempts[task]))
        for task, failure in update.errors.items():
            run.has_failed = True
            if not is_about_deaths(failure.report.message):  # the only failure that is allowed
                self._wrong.append(f"task {task} of {update.run} failed: {failure.report.message}")
        if update.done:
            self.finished += 1
            for task, number in () if run.has_failed else run.expected.items():
                try:
                    found = self._world.runner.objects.get(("value", run.attempts[task])).numbers
                except ObjectLost as error:
                    found = error
                if found != [number]:
                    self._wrong.append(f"{run.ids[task]!r} of {update.run} gave {found!r} and not [{number}]")


def _draw_graph(rng: random.Random) -> tuple[Workflow, dict[str, int]]:
    """Return a random workflow, and the expected number in each of its blocks."""
    flow = Workflow("data")
    numbers: dict[str, int] = {}
    handles: list[Any] = []
    reach = rng.choice((1, 3, 10, 100))
    for salt in range(rng.randint(10, 80)):
        near = handles[-reach:]
        inputs = rng.sample(near, min(len(near), rng.choice((0, 1, 1, 1, 2))))
        blocks = [Block([numbers[each.id]]) for each in inputs]
        shape = rng.random() if inputs else 1.0
        if shape < 0.04:
            count = rng.randint(0, 12)
            items = flow.add(split, inputs[0], count, group=GROUP)
            mapped = flow.map(step, flow.map(step, items, group=GROUP), group=GROUP)
            handle = flow.add(join, mapped, group=GROUP)
            result = join([step(step(each)) for each in split(blocks[0], count)])
        elif shape < 0.045:
            handle, result = flow.add(grow, inputs[0], group=GROUP), step(step(blocks[0]))
        else:
            retries = int(rng.random() < 0.05)
            handle, result = flow.add(mix, salt, *inputs, group=GROUP, retries=retries), mix(salt, *blocks)
        numbers[handle.id] = result.numbers[0]
        handles.append(handle)
    return flow, numbers


def _with_durations(command: SubmitRun, rng: random.Random) -> SubmitRun:
    """Make most tasks short and a few slow.

    The durations are set on the command, because in the workflow they would switch its order to the
    critical path.
    """
    options = tuple(
        msgspec.structs.replace(each, duration=secs)
        for each in command.options
        for secs in (BRIEF_SECS, SLOW_SECS)
    )
    expanders = dict(command.expands)
    option_of = tuple(
        2 * option + (rng.random() < 0.02 and task not in expanders)
        for task, option in enumerate(command.option_of or (0,) * len(command.ids))
    )
    return msgspec.structs.replace(command, options=options, option_of=option_of)
