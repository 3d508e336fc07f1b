"""What the Raft log carries: the commands that change the control plane, and their answers.

A log entry holds one `Batch`: everything one turn of the leader's loop had to say. Each batch carries
`at`, the leader's time, which is the only time the plane knows.

Law: a command is plain data. Functions, arguments and results stay in the object store; what travels is
a reference and a size.
"""

from __future__ import annotations

from collections import deque
from enum import IntEnum
from functools import cached_property
from typing import Any, TypeAlias

import msgspec

from agentflow._util.text import short_repr
from agentflow.core.control.graph import dependents, ranks
from agentflow.core.control.identity import BeginEra, DiskSeen
from agentflow.core.origin import Origin
from agentflow.ids import AttemptId, NodeId, RunId, TaskId


class Settlement(IntEnum):
    """How one attempt ended, as its worker reports it."""

    COMPLETED = 0
    FAILED = 1
    RETURNED = 2
    """The worker never began it and gives it back."""
    DECLINED = 3
    """The worker could not begin it: somebody else has a lock that it wants. The task waits its turn again."""
    POSTPONED = 4
    """Its function says that the time has not come, and how long to wait (`NotYet`)."""
    SKIPPED = 5
    """Its function says that there is nothing to do (`TaskSkipped`)."""
    LOST = 6
    """The outcome of its batch is lost, for example because the process died. The task runs again, alone."""


_COMPLETED = Settlement.COMPLETED


class AttemptState(IntEnum):
    """The life of one attempt, as the plane's tables keep it."""

    RUNNING = 0
    COMPLETED = 1
    FAILED = 2
    CANCELLED = 3
    LOST = 4
    TIMED_OUT = 5
    POSTPONED = 6
    SKIPPED = 7


class ErrorReport(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An exception as plain text: what may travel and be kept without pinning any data.

    `retry` is the worker's word on whether this kind of error is worth another try (`retry_on=`).
    """

    type: str
    message: str
    traceback: str = ""
    retry: bool = True


class RetryDelay(msgspec.Struct, frozen=True, array_like=True):
    """Seconds to wait before the n-th retry: `min(max, base * factor**(n-1))`, less up to `jitter` of it."""

    base: float = 0.0
    factor: float = 2.0
    maximum: float = 60.0
    jitter: float = 0.0


class TaskOptions(msgspec.Struct, frozen=True, array_like=True, gc=False, omit_defaults=True):
    """What a task asks for. Many tasks share one; a submission lists each once.

    `retry_late` says whether a try that took too long is worth another (`retry_on=`).
    """

    priority: int = 2
    group: str | None = None
    retries: int = 0
    timeout: float | None = None
    backoff: RetryDelay = RetryDelay()
    when: str = "all_success"
    duration: float = 0.0
    resources: tuple[tuple[str, float], ...] = ()
    requires: tuple[tuple[str, str | float | bool], ...] = ()
    locks: tuple[str, ...] = ()
    retry_late: bool = True


class TaskKind(IntEnum):
    """What a worker does for a task."""

    CALL = 0
    """Call the task's own function."""
    EXPAND = 1
    """List the items of a value; one task an item is then added."""
    ITEM = 2
    """Call the expander's function on one of its items."""
    GATHER = 3
    """Collect the results of the items into a list."""
    JOIN = 4
    """Take over the value of the tasks that it grew into."""
    INPUT = 5
    """Stand for a task of another run; no worker sees it."""
    STREAMED_ITEM = 6
    """Call the expander's function on the result of an item of the map before; see `added_tasks.stream_items`."""
    STREAMED_EXPAND = 7
    """Do nothing: the items were added without this expander."""
    OPTIONAL_GATHER = 8
    """Collect the results of the items if all are still there. No task takes the list, so none is kept for it."""


class Tick(msgspec.Struct, frozen=True, array_like=True):
    """One time of a schedule, in seconds since 1970. `work` is a digest of what is scheduled, or empty for any work."""

    schedule: str
    due: float
    work: str = ""


class SubmitRun(msgspec.Struct, frozen=True, tag="submit", array_like=True, dict=True):
    """Start a run. Tasks are numbered by their position in `ids`.

    `key` makes the submission idempotent: a second one with the same key answers with the first's run.
    `payload` refers to the functions and arguments in the object store. `expands` pairs an expander task
    with the task that gathers its items' results.

    `keep` lists tasks whose values stay; of the others' values, when no task needs them any more, as many
    bytes stay as `budget` says (-1: all). `taken` gives tasks the values of attempts of other runs, and
    `sources` names the other runs' tasks whose ends are to be theirs.

    `level` is 0 for what people submit, and one more than its own for what a task submits. `origin` is where a workflow
    from git comes from.

    `order` gives each task its place, from 1, in the order in which the run's ready tasks start; without it they start
    as they became ready. `functions` numbers the function of each task, and is empty if all have the same. `streams` pairs
    the gatherer of a map with the expander of a map over it. Logs of disk format 1 have none of the three.

    `tick` says that a schedule submits the run; see `ticks`.
    """

    key: str
    name: str
    ids: tuple[TaskId, ...]
    dependencies: tuple[tuple[int, ...], ...]
    options: tuple[TaskOptions, ...]
    option_of: tuple[int, ...] = ()
    payload: str = ""
    expands: tuple[tuple[int, int], ...] = ()
    keep: tuple[int, ...] = ()
    budget: int = -1
    taken: tuple[tuple[int, AttemptId], ...] = ()
    sources: tuple[tuple[int, RunId, TaskId], ...] = ()
    level: int = 0
    origin: Origin | None = None
    order: tuple[int, ...] = ()
    functions: tuple[int, ...] = ()
    streams: tuple[tuple[int, int], ...] = ()
    tick: Tick | None = None

    @cached_property
    def dependents(self) -> tuple[list[int], list[int]]:
        """Who waits for each task; shared by all who apply this, and changed by nobody."""
        return dependents(self.dependencies)

    @cached_property
    def ranks(self) -> tuple[float, ...]:
        """How far each task is from the end, empty without estimates or with an `order`; shared like `dependents`."""
        options, size = self.options, len(self.ids)
        if self.order:
            return ()
        if size == 1:
            return (options[0].duration,) if options[0].duration else ()
        if not any(each.duration for each in options):
            return ()
        offsets = self.dependents[0]
        if self.option_of:
            durations = [options[option].duration for option in self.option_of]
        else:
            durations = [options[0].duration] * size
        behind = [offsets[task + 1] - offsets[task] for task in range(size)]
        return tuple(ranks(durations, self.dependencies, behind))


class CancelRun(msgspec.Struct, frozen=True, tag="cancel", array_like=True):
    """Cancel every task of a run that is not settled."""

    run: RunId


class RetryRun(msgspec.Struct, frozen=True, tag="retry", array_like=True):
    """Run tasks of a run again: those named, or all that did not complete, or every one.

    The answer is how many changes of the run there are then, how many tasks were asked for, and every task
    that changed.

    `lost` has, for each named task, the attempt whose value a reader did not find. Then a task runs again only if that is
    still its value, so that many readers cause one computation.
    """

    run: RunId
    tasks: tuple[TaskId, ...] = ()
    everything: bool = False
    lost: tuple[AttemptId, ...] = ()


class ForgetRun(msgspec.Struct, frozen=True, tag="forget", array_like=True):
    """Drop a finished run from the tables; its values may be released."""

    run: RunId


class RegisterWorker(msgspec.Struct, frozen=True, tag="register", array_like=True):
    """A worker offers its slots. A higher `epoch` is a new life: what the old one ran is lost.

    `takes_batches` says that a slot can be given several brief tasks at once; see `batching`. `ahead` is set only in
    logs of disk format 1; see `prefetch`.
    """

    worker: NodeId
    epoch: int
    group: str = "default"
    slots: int = 4
    cpu_cores: float = 1.0
    memory_load: float = 0.0
    resources: tuple[tuple[str, float], ...] = ()
    attributes: tuple[tuple[str, str | float | bool], ...] = ()
    ahead: int = 0
    takes_batches: bool = False


class WorkerLost(msgspec.Struct, frozen=True, tag="lost", array_like=True):
    """The leader declares a worker dead: its heartbeats stopped, or it left."""

    worker: NodeId
    epoch: int
    reason: str = ""


class DrainWorker(msgspec.Struct, frozen=True, tag="drain", array_like=True):
    """The worker finishes what it runs and takes nothing new."""

    worker: NodeId


class RemoveWorker(msgspec.Struct, frozen=True, tag="remove", array_like=True):
    """Forget a worker; what it still runs goes elsewhere."""

    worker: NodeId


class Grown(msgspec.Struct, frozen=True, array_like=True):
    """Tasks that a task added while it ran: a workflow that it returned in the place of a value.

    Positions are the workflow's own; the value of its `ends` becomes the task's. The other fields are those of `SubmitRun`.
    """

    ids: tuple[TaskId, ...]
    dependencies: tuple[tuple[int, ...], ...]
    options: tuple[TaskOptions, ...]
    option_of: tuple[int, ...]
    expands: tuple[tuple[int, int], ...]
    ends: tuple[int, ...]
    order: tuple[int, ...] = ()
    functions: tuple[int, ...] = ()
    streams: tuple[tuple[int, int], ...] = ()


class Completion(msgspec.Struct, frozen=True, array_like=True, gc=False, omit_defaults=True):
    """A worker's report on one attempt.

    `items` is the number of items an expander found, -1 for every other task. `lost` names dependencies
    whose values were not there; the attempt failed for no other reason. `grown` are tasks that it added.
    `pause` is how many seconds a postponed task waits. `is_unstored` says that the value never reached the store,
    because a later task of the batch consumed it. `lost_values` has the attempts that made the values in `lost`; only
    workers of a cluster of processes tell them, and logs of disk format 1 have none.
    """

    attempt: AttemptId
    settlement: Settlement
    started: float
    finished: float
    cpu: float = 0.0
    bytes: int = 0
    error: ErrorReport | None = None
    stdout: str = ""
    items: int = -1
    lost: tuple[int, ...] = ()
    grown: Grown | None = None
    pause: float = 0.0
    is_unstored: bool = False
    lost_values: tuple[AttemptId, ...] = ()

    @property
    def has_value(self) -> bool:
        """Whether the attempt returned a value, and not a workflow."""
        return self.settlement is _COMPLETED and self.grown is None


class Report(msgspec.Struct, frozen=True, tag="report", array_like=True, gc=False):
    """What a worker finished since it last heard an acknowledgement."""

    worker: NodeId
    epoch: int
    completions: tuple[Completion, ...]


class Waits(msgspec.Struct, frozen=True, tag="waits", array_like=True, gc=False):
    """Which attempts of a worker wait for runs, each with the run: what they occupy is lent meanwhile.

    It tells all of them. Those that it does not name have come back.
    """

    worker: NodeId
    epoch: int
    runs: tuple[tuple[AttemptId, RunId], ...]


class KeySet(msgspec.Struct, frozen=True, tag="set", array_like=True):
    """Write a key."""

    key: str
    value: Any


class KeyGet(msgspec.Struct, frozen=True, tag="get", array_like=True):
    """Read a key. The leader answers from its tables, without a log entry: see `nodes.reading`."""

    key: str


class KeyCas(msgspec.Struct, frozen=True, tag="cas", array_like=True):
    """Write a key if it holds `expected` (None: if it does not exist)."""

    key: str
    expected: Any
    value: Any


LoggedCommand: TypeAlias = (
    SubmitRun | CancelRun | RetryRun | ForgetRun | DrainWorker | RemoveWorker | KeySet | KeyCas
)
ClientCommand: TypeAlias = LoggedCommand | KeyGet


class ClientOp(msgspec.Struct, frozen=True, tag="client", array_like=True, gc=False):
    """A client's numbered command; it takes effect once however often it is sent (thesis 6.3).

    Answers to numbers below `floor` will not be asked for again and may be forgotten.
    """

    client: NodeId
    number: int
    floor: int
    command: LoggedCommand


Op: TypeAlias = ClientOp | RegisterWorker | WorkerLost | Report | Waits | BeginEra | DiskSeen


class Batch(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One log entry: the leader's time, and what happened by then.

    `step` is the part of the time since the last batch that did not pass: a clock was set, or the leader has another one.
    Logs of disk format 1 have no steps.
    """

    at: float
    ops: tuple[Op, ...] = ()
    step: float = 0.0


class Denied(msgspec.Struct, frozen=True, array_like=True):
    """A command was refused by the plane: the error's class name, its message and its facts."""

    error: str
    message: str
    facts: dict[str, Any] = {}


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Batch)


def encode(batch: Batch) -> bytes:
    """Give the bytes that go into the log.

    Examples
    --------
    >>> decode(encode(Batch(at=1.5, ops=(WorkerLost("worker-1", 1),)))).ops[0].worker
    'worker-1'
    """
    return _encoder.encode(batch if batch.step else (batch.at, batch.ops))


def check_writable(batch: Batch) -> None:
    """Raise what would be raised if these bytes were written, or read back; nothing is kept of it."""
    _decoder.decode(_encoder.encode(batch))


_read: deque[tuple[bytes, Batch]] = deque(maxlen=8)


def decode(data: bytes) -> Batch:
    """Read a log entry's bytes back.

    The masters of one process apply the same bytes soon one after the other, and a batch cannot be changed:
    what was read for one serves all.
    """
    for known, batch in tuple(_read):
        if known is data:
            return batch
    batch = _decoder.decode(data)
    _read.append((data, batch))
    return batch


def in_words(command: ClientCommand) -> str:
    """Say what a command asks.

    Examples
    --------
    >>> in_words(KeySet("x", 1)), in_words(KeyGet("x")), in_words(KeyCas("x", 1, 2))
    ('set x = 1', 'get x', 'cas x: 1 → 2')
    """
    tag = str(command.__struct_config__.tag)
    if isinstance(command, KeyGet):
        return f"{tag} {command.key}"
    if isinstance(command, KeySet):
        return f"{tag} {command.key} = {short_repr(command.value, 40)}"
    if isinstance(command, KeyCas):
        return f"{tag} {command.key}: {short_repr(command.expected, 40)} → {short_repr(command.value, 40)}"
    if isinstance(command, SubmitRun):
        return f"{tag} {short_repr(command.name, 40)}"
    return tag


def key_call(command: ClientCommand) -> tuple[str, tuple[Any, ...]] | None:
    """Give the method of a client that makes this command on a key, and its arguments; None for other commands.

    Examples
    --------
    >>> key_call(KeyCas("x", 1, 2))
    ('cas', ('x', 1, 2))
    """
    if isinstance(command, KeySet | KeyGet | KeyCas):
        return str(command.__struct_config__.tag), msgspec.structs.astuple(command)
    return None
