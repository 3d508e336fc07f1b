"""Holds the two decisions about each function of a run: where its calls run, and which variables they see.

`RunsOn` is the first decision and `Variables` the second. Both start from the function's `executor=`:

    executor=      runs_on      variables
    "threads"      THREADS      SHARED
    "processes"    PROCESSES    COPIED
    "auto"         EITHER       COPIED
    none           BY_WORKER    SHARED, COPIED or BY_WORKER, as the executors of the workers require

Only the decisions of "auto" change afterwards. For example, in `cluster.map(score, rows, executor="auto")`:

- If `score` uses a global lock, which cannot be pickled, `placer` calls `share_variables` at submission. The placement
  becomes THREADS and SHARED.
- If a new process fails to import a module that `score` needs, the process pool calls `settle` during the run. The
  placement becomes THREADS and stays COPIED, because earlier calls have had copies.
- If a result cannot be sent back from a process, `Work.stay_on_threads` in `worker/work.py` calls `settle` likewise, and
  the affected calls run again on threads.
- If nothing of the kind happens, it stays EITHER, and the pool decides for each batch.

`placer` creates the placements of a workflow, and stores them as `Placements` in the workflow's `CallTable`. Workers,
the process pool and `run.explain()` read them there. A call's *position* is its index in that table, and an *order* is
the masters' instruction to a worker to run one task.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from agentflow.core.control.commands import CALLS, SubmitRun, TaskOptions
from agentflow.core.control.rules import Rules
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.order_range import calls_of, columns_of
from agentflow.execution.placement.choice import Choice, Job
from agentflow.execution.snapshots.contents import CallContents
from agentflow.execution.snapshots.snapshot import PickledFunction
from agentflow.ids import AttemptId
from agentflow.serialization.constants import NO_CONSTANTS, Constants

if TYPE_CHECKING:
    from agentflow.execution.module_variables.offering import Offered
    from agentflow.execution.snapshots.thread_copies import ThreadCopies

MAP_BATCH_GROWTH: Final = 256
"""`Rules.growth` for independent calls: a batch has at most this many tasks for each call that has been measured."""

LONGEST_BATCH_SECS: Final = 1.0
"""`Rules.longest_secs` for processes, where a batch costs more to start than on a thread."""

SMALL_ARGUMENT_BYTES: Final = 16 * 1024
"""Calls with larger arguments get no long batches, because a process holds all arguments of a batch at once."""


class RunsOn(enum.Enum):
    """Where the next calls of a function run. Each value is the `executor=` that starts in that state."""

    THREADS = "threads"
    PROCESSES = "processes"
    EITHER = "auto"
    """The process pool decides for each batch, from measurements; see `choice`."""
    BY_WORKER = None
    """No `executor=` applies, so each call uses the executor of the worker that gets it."""


class Variables(enum.Enum):
    """Which globals and closure variables the calls of a function see."""

    SHARED = enum.auto()
    """The program's own. After a call has run `seen.append(x)`, the program finds `x` in `seen`."""
    COPIED = enum.auto()
    """Copies, on a thread as in a process. The program's `seen` stays empty."""
    BY_WORKER = enum.auto()
    """The program's own on the workers that have threads, and copies on the others."""


class Location(enum.IntEnum):
    """Where a worker has made a call. Reports list the locations in this order."""

    THREAD = enum.auto()
    PROCESS = enum.auto()
    """A process that agentflow started."""
    EXECUTOR = enum.auto()
    """An executor that the user gave, other than a pool of threads."""


class Launch(NamedTuple):
    """Where the calls of one function in one batch went, for `run.explain()`, `run.check()` and the hints on errors.

    It lasts as long as the run. For consecutive items of a map both sequences are ranges, so that it needs little memory.
    """

    location: Location
    attempts: Sequence[AttemptId]
    tasks: Sequence[int]
    """For each attempt, the position of its task in the run."""


class Capture(NamedTuple):
    """The result of pickling a function and searching the arguments of its calls."""

    contents: CallContents
    constants: Constants
    snapshot: PickledFunction | None
    """None if there is nothing to copy, as for a function that a process can import."""
    offered: Offered | None = None
    """The variables of the user's imported modules, if the calls use any."""


@dataclass(frozen=True, eq=False)
class Needs:
    """What the calls of "auto" need besides their snapshot, to behave alike on threads and in processes.

    Each submission and each retry has its own, so the pool records by identity which ones a process has checked.
    """

    imports: Sequence[str] = ()
    """The modules that a process must be able to import."""
    module_variables: Sequence[tuple[str, str]] = ()
    """The variables of the user's imported modules, as (module, name). A process must have the program's values."""
    class_copies: bool = False
    """Whether each thread needs its own copies of the program's classes, because they hold data."""


@dataclass(eq=False, kw_only=True)
class FunctionPlacement:
    """The decisions for the calls of one function in a run, and the snapshot that goes with them.

    Any thread may read the fields without a lock. Only the methods of this class assign them, except `lacks_set_up`.
    """

    # --- Fixed at submission --------------------------------------------------------------------------------

    name: str
    function: object
    """A key that is equal for the same code in any run. The pool keeps its measurements under it."""
    positions: Sequence[int]
    options: TaskOptions
    """Those of its first call. The others differ only in options that do not affect a placement."""
    asked: str | None
    """The `executor=` of the calls, or "auto" if they have none and any worker that may get them has that executor."""
    has_local_processes: bool
    """Whether some call may go to another process on this machine. Other machines cannot read a snapshot's files."""

    # --- The decisions; see `settle` and `share_variables` --------------------------------------------------

    runs_on: RunsOn
    variables: Variables
    why: str
    """The reason for `runs_on`. It completes the sentence "The calls ran on threads (or in processes), because ..."."""

    # --- What was found in the calls; see `set_needs`, `set_snapshot` and `drop_snapshot` -------------------

    job: Job
    """The number and size of the calls, for the rule of `choice`."""
    argument_bytes: float = 0.0
    """The mean size of one call's arguments."""
    needs: Needs = field(default_factory=Needs)
    snapshot: PickledFunction | None = None
    offered: Offered | None = None
    thread_copies: ThreadCopies | None = None
    """Set if a call that runs on a thread must use a copy of the snapshot."""
    constants: Constants = NO_CONSTANTS
    """The objects that keep their identity in pickles, such as a global `MISSING = object()`.

    `result is MISSING` then holds even for a result from a process. They outlast the snapshot, because a stored result
    refers to them.
    """
    is_as_submitted: bool = False
    """Whether every call sees the variables as they were at submission, whatever the program has assigned since."""

    # --- What has happened; see `note_measured` and `record_launch` -----------------------------------------

    ended_on_threads: int = 0
    ended_in_processes: int = 0
    """These two count only the calls that ended while `runs_on` was EITHER."""
    launches: dict[AttemptId, Launch] = field(default_factory=dict)
    """Where each batch went, by its first attempt. Any thread may add an entry, so iterate over a copy."""
    lacks_set_up: bool = False
    """Whether calls on threads have lacked what the initializer has set up. `worker.missing_set_up` assigns it."""

    @property
    def takes_snapshot(self) -> bool:
        """Whether the function is pickled at submission, and again before a retry."""
        return self.has_local_processes and self.variables is not Variables.SHARED

    @property
    def batch_key(self) -> tuple[object, ...]:
        """A key that is equal for functions whose calls can be in one batch, which runs on one thread or process."""
        return self.asked, self.runs_on, self.variables is Variables.COPIED

    @property
    def is_mostly_in_processes(self) -> bool:
        """Whether `executor=` has taken most calls to processes."""
        return self.runs_on is RunsOn.PROCESSES or self.ended_in_processes > self.ended_on_threads

    def settle(self, runs_on: RunsOn, why: str) -> None:
        """Change where the further calls run. They see the same variables as before."""
        self.runs_on = runs_on
        self.why = why

    def share_variables(self, why: str) -> None:
        """Run the calls on threads with the program's own variables. Call it only at submission or before a retry."""
        self.settle(RunsOn.THREADS, why)
        self.drop_snapshot()
        self.variables = Variables.SHARED

    def set_needs(self, needs: Needs) -> None:
        """Record what the calls need. Call it before `set_snapshot`, which makes the threads' copies accordingly."""
        self.needs = needs

    def set_snapshot(self, capture: Capture, *, is_as_submitted: bool) -> None:
        """Make the calls use a new snapshot."""
        from agentflow.execution.snapshots.thread_copies import ThreadCopies

        contents = capture.contents
        snapshot = capture.snapshot
        snapshot_bytes = snapshot.size_bytes if snapshot else 0
        self.job = self.job._replace(shared_bytes=contents.argument_bytes + snapshot_bytes)
        self.argument_bytes = contents.argument_bytes / len(self.positions)
        self.constants = capture.constants
        self.snapshot = snapshot
        self.offered = capture.offered
        self.is_as_submitted = is_as_submitted
        if snapshot and contents.objects and self.variables is Variables.COPIED:
            self.thread_copies = ThreadCopies(
                snapshot,
                is_in_arguments=bool(contents.passed),
                is_nested=contents.has_nested_code,
                copies_classes=self.needs.class_copies,
            )

    def drop_snapshot(self) -> None:
        """Free the snapshot and the threads' copies of it."""
        self.is_as_submitted = False
        self.snapshot = None
        self.offered = None
        self.thread_copies = None

    def note_measured(self, calls: int, choice: Choice, *, is_on_thread: bool) -> None:
        """Count calls that have ended, and keep the pool's latest choice as the reason. Hold the admission gate's lock."""
        if is_on_thread:
            self.ended_on_threads += calls
        else:
            self.ended_in_processes += calls
        # The last calls of a job are always few, so ALONE must not replace the reason that held for the others.
        has_reason = self.why != Choice.UNMEASURED.value
        keeps_reason = has_reason and choice is Choice.ALONE
        if self.runs_on is RunsOn.EITHER and not keeps_reason:
            self.why = choice.value

    def record_launch(self, first_attempt: AttemptId, location: Location, orders: Sequence[Order]) -> None:
        """Record where a batch has gone. If it moves later, the new entry replaces this one."""
        self.launches[first_attempt] = Launch(location, *columns_of(orders, "attempt", "task"))


@dataclass(eq=False)
class Placements:
    """The placements of one workflow's functions. Any thread may read it.

    A run has several workflows if its tasks return further ones. Each of those has its own `Placements`.
    """

    own: list[FunctionPlacement]
    """The placements of this workflow."""
    by_position: Sequence[FunctionPlacement | None]
    """The placement of each task. It is empty if all tasks have `own[0]`, so that a long map needs no list."""
    cores: int
    """The number of this machine's cores."""
    of_run: list[FunctionPlacement] = field(default_factory=list)
    """The placements of all workflows of the run. Their `Placements` share this list."""

    def at(self, position: int) -> FunctionPlacement | None:
        """Return the placement of a call, or None for a task that calls no function of the user."""
        return self.by_position[position] if self.by_position else self.own[0]

    def of(self, orders: Sequence[Order]) -> list[FunctionPlacement]:
        """Return the distinct placements of a batch."""
        if orders[0].kind not in CALLS:
            return []
        if not self.by_position:
            return self.own
        distinct = dict.fromkeys(map(self.at, calls_of(orders)))
        return [placement for placement in distinct if placement is not None]

    def constants_of(self, orders: Sequence[Order]) -> Constants:
        """Return the constants of a batch's functions."""
        # The task that joins the chunks of a map has no placement, and may get the results of any function.
        placements = self.of(orders) or self.own
        return Constants.union(placement.constants for placement in placements)

    def offered_for(self, orders: Sequence[Order]) -> list[Offered]:
        """Return the module variables of a batch's functions."""
        return [offered for placement in self.of(orders) if (offered := placement.offered)]

    def rules_for(self, run: SubmitRun) -> Rules:
        """Return the rules by which the masters should batch the calls, if some of them may leave the threads."""
        if len({placement.batch_key for placement in self.own}) > 1:
            return replace(run.rules, mixes_functions=False)
        placement = self.own[0]
        # `placer` sets `is_as_submitted` only if the calls have "auto", or if all of them go to processes on this machine.
        may_use_processes = placement.is_as_submitted and placement.runs_on is not RunsOn.THREADS
        if not may_use_processes or any(run.dependencies):
            return run.rules
        # Independent calls in processes get larger batches, which are divided among the cores instead of the slots.
        rules = replace(run.rules, growth=MAP_BATCH_GROWTH, cores=self.cores)
        if placement.asked:
            # After `trusted_count` measured calls, the masters batch even if that leaves slots idle. One is enough here,
            # because the pool has fewer processes than the workers have slots.
            rules = replace(rules, trusted_count=1)
        if placement.argument_bytes < SMALL_ARGUMENT_BYTES:
            rules = replace(rules, longest_secs=LONGEST_BATCH_SECS)
        return rules

    def count_alike(self, orders: Sequence[Order]) -> int:
        """Return how many orders at the start of a batch can run together. The worker returns the rest to the masters.

        For example, a batch has calls of `parse, parse, save, parse`. If both functions began as EITHER, and `save`
        has since been settled on threads, the answer is 2.
        """
        may_differ = bool(self.by_position) and any(placement.asked for placement in self.of(orders))
        if not may_differ:
            return len(orders)
        keys = [placement.batch_key if placement else None for placement in map(self.at, calls_of(orders))]
        for count, key in enumerate(keys):
            if key != keys[0]:
                return count
        return len(keys)

    def close(self) -> None:
        """Free the snapshots, because the run has ended."""
        for placement in self.of_run:
            placement.drop_snapshot()


def rules_on_threads(run: SubmitRun, *, cores: int, slots: int) -> Rules:
    """Return the rules by which the masters should batch calls that all run on this process's threads.

    Most slots serve only calls that wait. Independent calls that compute are divided among the cores, in few batches.
    """
    # With fewer slots there is little to gain, and each would be given a second batch; see `queue.next_batches`.
    has_spare_slots = slots >= 2 * cores
    if any(run.dependencies) or not has_spare_slots:
        return run.rules
    # So many of the first calls report together if all of them compute; see `admission.first_reports`.
    trusted_count = min(run.rules.trusted_count, slots - cores)
    return replace(run.rules, growth=MAP_BATCH_GROWTH, cores=cores, trusted_count=trusted_count)
