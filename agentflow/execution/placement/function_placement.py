"""Where the functions of a run are called, and why."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from agentflow.core.control.commands import CALLS, SubmitRun
from agentflow.core.control.rules import Rules
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.order_range import calls_of
from agentflow.execution.placement.choice import Job
from agentflow.execution.placement.locations import Launch
from agentflow.execution.placement.snapshot import Snapshot
from agentflow.execution.placement.thread_copies import ThreadCopies
from agentflow.ids import AttemptId
from agentflow.serialization.constants import NO_CONSTANTS, Constants

LONGEST_BATCH_SECS: Final = 1.0

SMALL_ARGUMENT_BYTES: Final = 1 << 14
"""Calls with larger arguments get no long batches, because a process holds all arguments of a batch at once."""


@dataclass(eq=False)
class FunctionPlacement:
    """The calls of one function in a run. The gate's lock guards the counts; other fields change in one assignment."""

    name: str
    function: object
    """Equal for the same code in any run."""
    positions: Sequence[int]
    asked: str | None
    """Their `executor=`, or else the cluster's "auto"."""
    executor: str | None
    """Either "threads" or "processes", "auto" if that depends on measurements, or None if it is left to their worker."""
    job: Job
    may_copy: bool
    may_share: bool
    """Whether a call may get copies of the program's variables, and whether one may get the variables themselves."""
    is_captured: bool
    """Whether it gets a snapshot, provided that it has code which cannot be imported."""
    why: str = "executor= says so"
    snapshot: Snapshot | None = None
    thread_copies: ThreadCopies | None = None
    """Set if its calls on threads have copies of the program's variables."""
    constants: Constants = NO_CONSTANTS
    """Those of the snapshot. They outlast it, because a result in a file refers to them when it is read."""
    copies_classes: bool = False
    """Whether its threads need copies of the program's classes too."""
    is_as_submitted: bool = False
    """Whether every call has the variables of the submission. A retry takes them afresh."""
    argument_bytes: float = 0.0
    """For each call."""
    modules: Sequence[tuple[str, str]] = ()
    imports: Sequence[str] = ()
    """See `SharedState.of_modules` and `SharedState.imports`."""
    on_threads: int = 0
    in_processes: int = 0
    """The calls that have ended, while `executor` was "auto"."""
    launches: dict[AttemptId, Launch] = field(default_factory=dict)
    """Where its batches went, by their first attempts. Any thread sets an entry, and readers take a copy."""

    @property
    def batch_key(self) -> tuple[object, ...]:
        """What the calls of one batch must have in common."""
        return self.asked, self.executor, self.may_share

    def settle(self, executor: str, why: str) -> None:
        """Run all further calls in one place."""
        self.executor = executor
        self.why = why

    def drop_snapshot(self) -> None:
        """Free the snapshot and its copies."""
        self.is_as_submitted = False
        self.snapshot = None
        self.thread_copies = None

    @property
    def is_mostly_in_processes(self) -> bool:
        """Whether its option has taken most calls to processes."""
        return self.executor == "processes" or self.in_processes > self.on_threads


@dataclass(eq=False)
class Placements:
    """The placements of one workflow. Any thread may read it."""

    own: list[FunctionPlacement]
    by_position: Sequence[FunctionPlacement | None]
    """Empty if all tasks have the same."""
    cores: int
    """Those of the machine."""
    of_run: list[FunctionPlacement] = field(default_factory=list)
    """Those of the submitted workflow and of all that its tasks have returned, which share this list."""

    def at(self, position: int) -> FunctionPlacement | None:
        """Return the placement of a call; None for a task without a function."""
        return self.by_position[position] if self.by_position else self.own[0]

    def of(self, orders: Sequence[Order]) -> list[FunctionPlacement]:
        """Return the distinct placements of a batch."""
        if orders[0].kind not in CALLS:
            return []
        if not self.by_position:
            return self.own
        return list(filter(None, dict.fromkeys(map(self.at, calls_of(orders)))))

    def constants_of(self, orders: Sequence[Order]) -> Constants:
        """Return the constants of a batch's functions. The task that joins the chunks of a map has those of all."""
        return Constants.union(placement.constants for placement in self.of(orders) or self.own)

    def rules_for(self, run: SubmitRun) -> Rules:
        """Return the rules by which the masters should batch the calls."""
        if len({placement.batch_key for placement in self.own}) > 1:
            return replace(run.rules, mixes_functions=False)
        placement = self.own[0]
        may_use_processes = placement.is_as_submitted and placement.executor != "threads"
        if not may_use_processes or any(run.dependencies):
            return run.rules
        # A batch costs more in a process than on a thread, and there are only as many processes as cores.
        rules = replace(run.rules, growth=64, cores=self.cores)
        if placement.asked:
            # The pool has fewer processes than the workers have slots, so idle slots cost nothing.
            rules = replace(rules, trusted_count=1)
        if placement.argument_bytes < SMALL_ARGUMENT_BYTES:
            rules = replace(rules, longest_secs=LONGEST_BATCH_SECS)
        return rules

    def count_alike(self, orders: Sequence[Order]) -> int:
        """Return how many of the first orders of a batch can run together."""
        if not (self.by_position and any(placement.asked for placement in self.of(orders))):
            return len(orders)
        keys = [placement and placement.batch_key for placement in map(self.at, calls_of(orders))]
        return next((at for at, key in enumerate(keys) if key != keys[0]), len(keys))

    def close(self) -> None:
        """Free the snapshots, because the run has ended."""
        for placement in self.of_run:
            placement.drop_snapshot()
