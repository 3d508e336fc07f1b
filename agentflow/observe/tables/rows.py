"""Reads the rows of the tables from the control plane, the masters and the trace.

Call these functions inside `Source.read`, which keeps the cluster's state from changing.
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias

from agentflow._util.speed_changes import SpeedChange
from agentflow.backends.run_duration import elapsed_secs
from agentflow.backends.started import Started
from agentflow.backends.telemetry import Telemetry
from agentflow.backends.waiting import Account
from agentflow.backends.waiting.depths import depths
from agentflow.core.control.commands import (
    AttemptState,
    CallsEnded,
    CallsMade,
    ClientOp,
    Overdue,
    RegisterWorker,
    Report,
    WorkerLost,
    decode,
    describe_command,
)
from agentflow.core.control.identity import BeginEra, DiskSeen
from agentflow.core.control.placement import WorkerState
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import SETTLED, AttemptRow, RunState, StateCode
from agentflow.core.nodes.master import Master
from agentflow.core.raft.confchange import ChangeKind, ConfigChange, decode_change
from agentflow.core.raft.messages import Entry, EntryKind, Stored
from agentflow.core.record import Record
from agentflow.errors.text_secrets import mask_urls
from agentflow.ids import AttemptId, NodeId, RunId, TaskId, in_order
from agentflow.observe.tables import schemas
from agentflow.task_output.live_output import LiveOutput

if TYPE_CHECKING:
    from agentflow.locks import LockInfo
    from agentflow.transport.tcp import Tally


class Source(Protocol):
    """The interface through which tables read a cluster or a simulation."""

    @property
    def began(self) -> float:
        """Unix time at which it started."""
        ...

    @property
    def speed_changes(self) -> tuple[SpeedChange, ...]:
        """When the speed of its clock changed."""
        ...

    @property
    def now(self) -> float:
        """Seconds since the start."""
        ...

    def read(self, fn: Callable[[], Any]) -> Any:
        """Call `fn` while the cluster's state cannot change, and return its result."""
        ...

    def plane(self) -> Plane:
        """Return the control plane to read from."""
        ...

    def records(self) -> Iterable[Record]:
        """Return the trace."""
        ...

    def own_nodes(self) -> Mapping[NodeId, bool]:
        """Return the custom nodes, each with whether it is alive."""
        ...

    def masters_up(self) -> dict[NodeId, Master | None]:
        """Return each master's state machine, or None for a master that is down."""
        ...

    def stored(self, master: NodeId) -> Stored | None:
        """Return the log on a master's disk, or None if it cannot be read."""
        ...

    def refusals(self) -> Mapping[NodeId, Sequence[Tally]]:
        """Return the peers that each node process has rejected."""
        ...

    def heartbeat_ages(self) -> dict[NodeId, float]:
        """Return the seconds since the leader's last heartbeat from each worker."""
        ...

    def telemetry(self) -> Telemetry:
        """Return the source of the workers' live output, progress, CPU and memory."""
        ...

    def names_of(self, run: RunId) -> Mapping[TaskId, str]:
        """Return the names of a run's tasks, where they differ from the ids."""
        ...

    def lock_rows(self) -> list[LockInfo]:
        """Query the database for the locks that are currently held; if it is down, warn and return what is known."""
        ...


def refused_rows(source: Source) -> Iterator[tuple[Any, ...]]:
    """Yield the rows of the `refused` table."""
    for node, tallies in source.refusals().items():
        for each in tallies:
            last_s = each.time - source.began
            yield (
                each.reason,
                each.count,
                ", ".join(each.peers),
                node,
                each.detail,
                each.address,
                last_s,
                last_s,
            )


# --- rows of the control plane ----------------------------------------------------------------------------


def _runs(plane: Plane, only: RunId | None) -> list[RunState]:
    if only is None:
        return list(plane.runs.values())
    return [plane.runs[only]] if only in plane.runs else []


def state_of_run(counts: Sequence[int]) -> str:
    """Return a run's state, given the number of its tasks in each state.

    Examples
    --------
    >>> state_of_run((0, 0, 1, 5, 1, 0, 0, 0)), state_of_run((0, 0, 0, 6, 1, 0, 0, 0))
    ('RUNNING', 'FAILED')
    """
    if sum(counts[state] for state in SETTLED) < sum(counts):
        return "RUNNING"
    worst = (state for state in (StateCode.FAILED, StateCode.CANCELLED) if counts[state])
    return next(worst, StateCode.COMPLETED).name


def run_rows(source: Source) -> Iterator[tuple[Any, ...]]:
    """Yield the rows of the `runs` table."""
    outcomes = (StateCode.COMPLETED, StateCode.FAILED, StateCode.CANCELLED, StateCode.SKIPPED)
    for run in source.plane().runs.values():
        finished = max(run.finished_at, run.submitted_at) if run.done else None
        took = elapsed_secs(run, source.now)
        yield (
            *(run.id, run.name, state_of_run(run.counts), run.submitted_at, finished, took),
            *(len(run.ids), *(run.counts[state] for state in outcomes)),
            *(run.submitted_at, finished, run.origin.commit if run.origin else None),
        )


def final_output(row: AttemptRow, telemetry: Telemetry) -> tuple[str, LiveOutput | None]:
    """Return the output of an attempt that has ended, and its last live report unless it completed.

    The masters have no output of an attempt that was killed, so that is taken from its worker.
    """
    stdout = row.stdout and mask_urls(row.stdout)  # release 0.9 stored it unmasked
    if row.state is AttemptState.COMPLETED:
        return stdout, None
    live = telemetry.output(row.worker, row.attempt)
    return stdout or ("" if live is None else live.text), live


def _progress(live: LiveOutput | None) -> float | None:
    return None if live is None else live.progress


def task_rows(source: Source, only: RunId | None) -> Iterator[tuple[Any, ...]]:
    """Yield the rows of the `tasks` table."""
    plane, telemetry = source.plane(), source.telemetry()
    calls = Started(plane, telemetry.unstarted())
    running = calls.running()
    live = {(each.run.id, each.task): each for each in running.values()}
    attempts = dict(zip(live, map(plane.live.carrier_of, running), strict=True))
    for run in _runs(plane, only):
        states = calls.states(run)
        last = {row.task: row for row in run.history}
        names = source.names_of(run.id)
        for task, name in enumerate(run.ids):
            options, row, now = run.option(task), last.get(task), live.get((run.id, task))
            started = None if row is None or now else row.started
            finished = None if row is None or now else row.finished
            ready = run.ready_at[task] if run.ready_at[task] >= 0 else None
            error = run.errors.get(task)
            if now is not None:
                progress = _progress(telemetry.output(now.worker.id, attempts[run.id, task]))
            elif run.state[task] == StateCode.COMPLETED:
                progress = 1.0
            else:
                progress = 0.0 if row is None else _progress(final_output(row, telemetry)[1])
            yield (
                name,
                StateCode(states[task]).name,
                now.worker.id if now else row.worker if row else None,
                None if started is None or finished is None else finished - started,
                None if started is None or ready is None else max(0.0, started - ready),
                run.tries[task] - (states[task] != run.state[task]),  # without one that has not started
                f"{error.type}: {error.message}" if error else None,
                run.id,
                names.get(name, name),
                schemas.PRIORITIES[options.priority - 1],
                options.group,
                run.submitted_at,
                run.submitted_at,
                ready,
                now.assigned if now else started,
                finished,
                row.bytes if row is not None and row.state is AttemptState.COMPLETED else None,
                run.function_name(task) or None,
                progress,
                run.is_cached(task, row),
            )


def attempt_rows(source: Source, only: RunId | None) -> Iterator[tuple[Any, ...]]:
    """Yield the rows of the `attempts` table: finished attempts in order of finishing, then running ones."""
    plane, telemetry = source.plane(), source.telemetry()
    running = Started(plane, telemetry.unstarted()).running()
    for run in _runs(plane, only):
        for row in run.history:
            stdout, output = final_output(row, telemetry)
            yield (
                run.ids[row.task],
                row.number,
                row.state.name,
                row.worker,
                row.finished - row.started,
                f"{row.error.type}: {row.error.message}" if row.error else None,
                stdout,
                row.cpu,
                row.started,
                row.finished,
                row.assigned,
                row.result_bytes,
                run.id,
                row.attempt,
                run.function_name(row.task, row.attempt) or None,
                1.0 if row.state is AttemptState.COMPLETED else _progress(output),
                row.peak_bytes or None,
            )
        for attempt, live in running.items():
            if live.run is run:
                output = telemetry.output(live.worker.id, plane.live.carrier_of(attempt))
                # As when the call has ended, only its first row has the text.
                stdout = "" if output is None or live.is_carried else output.text
                yield (
                    *(run.ids[live.task], live.number, "RUNNING", live.worker.id, None, None),
                    *(stdout, None, None, None, live.assigned, None, run.id),
                    *(attempt, run.function_name(live.task, attempt) or None, _progress(output), None),
                )


def function_rows(plane: Plane, only: RunId | None) -> list[tuple[Any, ...]]:
    """Return the rows of the `functions` table, the most time-consuming first."""
    by_name: dict[str, list[AttemptRow]] = {}
    for run in _runs(plane, only):
        for row in run.history:
            if name := run.function_name(row.task, row.attempt):
                by_name.setdefault(name, []).append(row)
    took = {name: [row.finished - row.started for row in rows] for name, rows in by_name.items()}
    totals = {name: sum(each) for name, each in took.items()}
    whole = sum(totals.values())
    return [
        (
            *(name, len(took[name]), total, total / whole if whole else None, total / len(took[name])),
            *(max(took[name]), sum(row.cpu for row in by_name[name])),
            max(row.peak_bytes for row in by_name[name]) or None,
        )
        for name, total in sorted(totals.items(), key=lambda each: -each[1])
    ]


def error_rows(run: RunState | None) -> Iterator[tuple[Any, ...]]:
    """Yield the rows of the `errors` table, the most frequent first."""
    if run is None:
        return
    counts: Counter[tuple[str, str]] = Counter()
    first: dict[tuple[str, str], str] = {}
    for task, error in run.failed_with.items():
        kind = (error.type, error.message)
        counts[kind] += 1
        first.setdefault(kind, run.ids[task])
    for kind, count in counts.most_common():
        yield (*kind, count, first[kind])


def standing_of(worker: WorkerState, started: Started) -> str:
    """Return a worker's status: `OFFLINE`, `DRAINING`, `BUSY` or `ACTIVE`."""
    if not worker.alive or worker.error:
        return "OFFLINE"
    if worker.draining:
        return "DRAINING"
    return "BUSY" if started.busy_slots(worker) >= worker.slots else "ACTIVE"


def worker_rows(source: Source) -> Iterator[tuple[Any, ...]]:
    """Yield the rows of the `workers` table."""
    ages, usages = source.heartbeat_ages(), source.telemetry().usage()
    started = Started(source.plane(), source.telemetry().unstarted())
    for worker in sorted(source.plane().workers.values(), key=lambda each: in_order(each.id)):
        usage = usages.get(worker.id) if worker.alive else None
        yield (
            worker.id,
            standing_of(worker, started),
            worker.group,
            started.busy_slots(worker),
            worker.slots,
            worker.load,
            ages.get(worker.id) if worker.alive else None,
            worker.error or worker.reason or None,
            None if worker.alive else worker.lost_at,
            worker.registered_at,
            *((None,) * 3 if usage is None else (usage.cpu_percent, usage.memory_bytes, usage.shares_memory)),
        )


# --- rows of the masters ----------------------------------------------------------------------------------


def node_rows(source: Source) -> Iterator[tuple[Any, ...]]:
    """Yield the rows of the `nodes` table: the masters, then the custom nodes."""
    for node_id, master in source.masters_up().items():
        if master is None:
            yield (node_id, False, None, None, None, None, None, None)
        else:
            raft = master.raft
            yield (
                node_id,
                True,
                str(raft.role),
                raft.term,
                raft.leader,
                raft.commit,
                raft.applied,
                raft.last_index,
            )
    for node_id, is_alive in source.own_nodes().items():
        yield (node_id, is_alive, None, None, None, None, None, None)


def log_rows(source: Source, newest: int = 0) -> Iterator[tuple[Any, ...]]:
    """Yield the rows of the `log` table; with `newest`, only that many from the end of each log."""
    for node_id, master in source.masters_up().items():
        entries: Sequence[Entry] = ()
        commit = applied = base_term = 0
        if master is not None:
            log = master.raft.log
            entries, commit, applied = log.entries(log.first, log.last + 1), log.commit, log.applied
            base_term = log.base_term
        elif (stored := source.stored(node_id)) is not None:
            entries, commit, base_term = stored.entries, stored.hard_state.commit, stored.snapshot.term
        for position in range(len(entries))[-newest:]:
            entry = entries[position]
            previous_term = entries[position - 1].term if position else base_term
            index, (kind, summary) = entry.index, describe(entry, previous_term)
            known = (index <= commit, index <= applied)
            yield (node_id, index, entry.term, kind, summary, *known, master is not None)


def describe(entry: Entry, previous_term: int) -> tuple[str, str]:
    """Return a log entry's kind and a summary of its contents."""
    if entry.kind is not EntryKind.NORMAL:
        return "configuration", _describe_change(decode_change(entry.data))
    if not entry.data:
        # Within a term, an empty entry is the seal of `raft.membership.seal_if_due`.
        return "no-op", "a term begins" if entry.term > previous_term else "completes a membership change"
    parts: Counter[str] = Counter()
    for op in decode(entry.data).ops:
        if isinstance(op, Report):
            parts["completions"] += len(op.completions)
        elif isinstance(op, ClientOp):
            parts[describe_command(op.command)] += 1
        elif isinstance(op, RegisterWorker | WorkerLost):
            parts[f"{op.__struct_config__.tag} {op.worker}"] += 1
        elif isinstance(op, CallsMade | CallsEnded):
            parts["limited calls"] += len(op.attempts)
        elif isinstance(op, Overdue):
            parts["timeouts"] += len(op.attempts)
        elif isinstance(op, BeginEra | DiskSeen):
            parts["an era begins" if isinstance(op, BeginEra) else f"disk of {op.master}"] += 1
    return "batch", ", ".join(
        f"{name} ×{count}" if count > 1 else name for name, count in parts.items()
    ) or "time"


def _describe_change(change: ConfigChange) -> str:
    if change.leaves_joint:
        return "leaves the joint configuration"
    verbs = {
        ChangeKind.VOTER: "becomes a voter",
        ChangeKind.LEARNER: "becomes a learner",
        ChangeKind.REMOVE: "leaves",
        ChangeKind.UPDATE: "stays",
    }
    members = ", ".join(f"{each.node} {verbs[each.kind]}" for each in change.changes)
    return f"enters a joint configuration: {members}" if change.enters_joint else members


# --- rows of the trace ------------------------------------------------------------------------------------


def event_row(record: Record) -> tuple[Any, ...]:
    """Return one row of the `events` table."""
    return (
        record.time,
        record.node,
        record.kind,
        record.source or None,
        record.destination or None,
        record.type or None,
        record.payload,
        record.seq,
        None if record.cause < 0 else record.cause,
        record.lamport,
        record.time,
        None if record.message < 0 else record.message,
    )


def event_columns(records: Sequence[Record]) -> list[list[Any]]:
    """Return the `events` table by column, which is faster than by row for this largest table."""
    times = [record.time for record in records]
    return [
        times,
        [record.node for record in records],
        [record.kind for record in records],
        [record.source or None for record in records],
        [record.destination or None for record in records],
        [record.type or None for record in records],
        [record.payload for record in records],
        [record.seq for record in records],
        [None if record.cause < 0 else record.cause for record in records],
        [record.lamport for record in records],
        times,
        [None if record.message < 0 else record.message for record in records],
    ]


def message_rows(records: Iterable[Record]) -> list[tuple[Any, ...]]:
    """Return the rows of the `messages` table. A duplicated message is delivered when its first copy arrives."""
    sent: dict[int, Record] = {}
    delivered: dict[int, tuple[str, float, str | None]] = {}
    dropped: dict[int, tuple[str, float, str | None]] = {}
    for record in records:
        if record.kind == "send":
            sent[record.message] = record
        elif record.kind == "deliver" and record.message in sent:
            delivered.setdefault(record.message, ("delivered", record.time, None))
        elif record.kind == "drop" and record.message in sent:
            dropped.setdefault(record.message, ("dropped", record.time, str(record.payload)))
    fate = dropped | delivered
    what = len(schemas.EVENT_COLUMNS)
    return [
        (*row[:what], *fate.get(number, ("in flight", None, None)), *row[what:])
        for number, row in ((number, event_row(record)) for number, record in sent.items())
    ]


def queue_rows(source: Source) -> Iterator[tuple[Any, ...]]:
    """Yield the rows of the `queue` table."""
    account = Account(source.plane(), source.telemetry().unstarted())
    before: tuple[float, int, int] | None = None
    for time, by_priority, oldest_s, entered in depths(account, source.records(), source.now):
        left = entered - sum(by_priority)
        rate_in = rate_out = None
        if before is not None:
            span, left = time - before[0], max(left, before[2])
            rate_in, rate_out = (entered - before[1]) / span, (left - before[2]) / span
        before = (time, entered, left)
        yield (time, sum(by_priority), oldest_s, rate_in, rate_out, *by_priority, time)


MEMORY_COLUMNS = {"run": "str", "name": "str", "values": "int64", "bytes": "int64", "released": "int64"}
"""Columns of `cluster.memory()`, with their types."""


def memory_rows(plane: Plane, is_gone: Callable[[RunId, AttemptId], bool]) -> Iterator[tuple[Any, ...]]:
    """Yield one row for each run: the number and size of its stored results, and the number released."""
    for run in plane.runs.values():
        sizes = {row.attempt: row.bytes for row in run.history}
        made = [
            run.value[task]
            for task, state in enumerate(run.state)
            if state == StateCode.COMPLETED and task not in run.released
        ]
        kept = [attempt for attempt in made if not is_gone(run.id, attempt)]
        held = sum(sizes.get(attempt, 0) for attempt in kept)
        yield (run.id, run.name, len(kept), held, len(run.released) + len(made) - len(kept))


# --- requests to custom nodes -------------------------------------------------------------------------------

_Row: TypeAlias = tuple[Any, ...]


@dataclasses.dataclass
class _Request:
    asked: Record
    answered: Record | None = None
    delays: int | None = None
    messages: int = 0


class CausalChains:
    """Follows the causal chains in a trace from each request to its reply, messages and decisions.

    An event belongs to the request at the start of its chain. A timer starts a new chain, so heartbeats and
    retransmissions belong to no request.

    Parameters
    ----------
    records : iterable of Record
        The trace.
    nodes : collection of str
        The nodes whose requests are followed.

    Examples
    --------
    >>> trace = [
    ...     Record(0, 0.0, "a", "ask", type="1", payload="x"),
    ...     Record(1, 0.0, "a", "send", cause=0, source="a", destination="b"),
    ...     Record(2, 0.1, "b", "deliver", cause=1, source="a", destination="b"),
    ...     Record(3, 0.1, "b", "send", cause=2, source="b", destination="a"),
    ...     Record(4, 0.3, "a", "deliver", cause=3, source="b", destination="a"),
    ...     Record(5, 0.3, "a", "answer", cause=4, type="1", payload="done"),
    ... ]
    >>> CausalChains(trace, "ab").requests()
    [('a', 'x', 'done', 0.3, 2, 2, 0.0, 0.3, 0)]
    """

    def __init__(self, records: Iterable[Record], nodes: Collection[NodeId]) -> None:
        self._nodes = nodes
        self._requests: dict[int, _Request] = {}
        self._by_token: dict[str, _Request] = {}
        self._decisions: list[_Row] = []
        self._chains: dict[int, tuple[_Request, int]] = {}
        """For each event caused by a request: the request, and the number of message delays since."""
        self._writes: dict[tuple[NodeId, str], int] = {}
        for record in records:
            self._take(record)

    def requests(self) -> list[_Row]:
        """Return the rows of the `requests` table."""
        return [self._request_row(each) for each in self._requests.values()]

    def decisions(self) -> list[_Row]:
        """Return the rows of the `decisions` table."""
        return self._decisions

    def _take(self, record: Record) -> None:
        kind, chain = record.kind, self._chains.get(self._cause(record))
        if kind == "ask" and record.node in self._nodes:
            request = self._requests[record.seq] = self._by_token[record.type] = _Request(record)
            chain = request, 0
        elif kind == "answer" and record.type in self._by_token:
            request = self._by_token.pop(record.type)
            request.answered = record
            request.delays = chain[1] if chain and chain[0] is request else None
        elif kind == "decide":
            since = (
                (record.time - chain[0].asked.time, chain[1], chain[0].asked.seq) if chain else (None,) * 3
            )
            self._decisions.append(
                (record.node, record.payload, *since[:2], record.time, record.seq, since[2])
            )
        if chain is not None:
            request, delays = chain
            is_between = record.source != record.destination
            request.messages += kind == "send" and is_between
            self._chains[record.seq] = request, delays + (kind == "deliver" and is_between)

    def _cause(self, record: Record) -> int:
        """Return the sequence number of a record's cause. A completed disk write is caused by its start."""
        if record.kind == "persist":
            self._writes[record.node, record.type] = record.seq
        elif record.kind == "persisted" and record.cause < 0:
            return self._writes.get((record.node, record.type), -1)
        return record.cause

    @staticmethod
    def _request_row(request: _Request) -> _Row:
        asked, answered = request.asked, request.answered
        reply, at = (None, None) if answered is None else (answered.payload, answered.time)
        latency = None if at is None else at - asked.time
        return (
            *(asked.node, asked.payload, reply, latency, request.delays, request.messages),
            *(asked.time, at, asked.seq),
        )
