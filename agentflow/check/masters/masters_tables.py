"""Checks the masters' replicated state: replicas agree, commands take effect once, and completed tasks really ran.

The state is never trusted by itself: it is compared between masters and with the trace.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from agentflow.check.scheduling import TaskFact, judge_scheduling
from agentflow.check.verdict import Outcome, Verdict, kept, violated
from agentflow.core.control.commands import AttemptState, ClientOp, KeyCas, KeySet, decode
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import RunState, StateCode
from agentflow.core.raft.events import EntriesApplied
from agentflow.core.raft.messages import NORMAL, Entry
from agentflow.core.record import Record
from agentflow.ids import AttemptId, Index, NodeId, RunId


class Held(NamedTuple):
    """The state of one master at one moment.

    Attributes
    ----------
    applied : int
        The index of the last entry that it had applied.
    plane : Plane
        Its control plane.
    image : bytes
        The serialized plane, by which masters are compared.
    """

    applied: Index
    plane: Plane
    image: bytes


def judge_tables(
    records: Sequence[Record], masters: Mapping[NodeId, Held], *, whole: bool = True
) -> list[Verdict]:
    """Check the state of the masters at one moment.

    Parameters
    ----------
    records : sequence of Record
        The trace up to that moment; `send` and `deliver` records may be left out.
    masters : mapping
        The state of each master that is up.
    whole : bool
        Whether the trace is complete from its start.

    Examples
    --------
    >>> from agentflow.core.control.snapshot import save
    >>> held = Held(0, Plane(), save(Plane()))
    >>> judge_tables([], {"m1": held, "m2": held._replace(image=b"other")})[0].explanation
    'm1 and m2 have applied the same 0 entries and differ'
    """
    newest = max(masters.values(), key=lambda each: each.applied, default=None)
    plane = Plane() if newest is None else newest.plane
    keys = {node_id: (each.applied, each.plane.keys) for node_id, each in masters.items()}
    return [
        _judge_replicas(masters, records[-1] if records else None),
        judge_once(records, keys),
        Verdict.combine([judge_tasks(plane), _judge_executions(plane, records, whole=whole)], "tasks"),
    ]


def _judge_replicas(masters: Mapping[NodeId, Held], last: Record | None) -> Verdict:
    """Compare the tables of masters that have applied the same entries."""
    promise = "replicas agree"
    first: dict[Index, tuple[NodeId, bytes]] = {}
    for node_id, (applied, _, image) in masters.items():
        other, theirs = first.setdefault(applied, (node_id, image))
        if image != theirs:
            text = f"{other} and {node_id} have applied the same {applied} entries and differ"
            return violated(promise, text, last, nodes=(other, node_id))
    return Verdict(promise)


def judge_tasks(plane: Plane) -> Verdict:
    """Check the history of all tasks, as recorded in one master's control plane."""
    settled = bool(plane.runs) and all(run.done for run in plane.runs.values())
    return judge_scheduling(task_facts(plane), settled=settled)


def _judge_executions(plane: Plane, records: Sequence[Record], *, whole: bool) -> Verdict:
    """Check that each attempt started once, and that a completed one started on its recorded worker."""
    promise = "completed by its worker"
    done: dict[AttemptId, Record] = {}
    for record in records:
        if record.kind == "execute":
            for attempt in record.payload:
                if (other := done.get(attempt)) is not None:
                    text = f"attempt {attempt} was started by {other.node} and again by {record.node}"
                    return violated(promise, text, record, (other,))
                done[attempt] = record
    for run in plane.runs.values():
        for row in run.history:
            begun = done.get(row.attempt)
            if begun is None and not whole:
                continue
            if row.state is AttemptState.COMPLETED and (begun is None or begun.node != row.worker):
                text = f"attempt {row.attempt} is completed by {row.worker}, which never started it"
                return violated(promise, text, begun or (records[-1] if records else None))
    return kept(promise, whole=whole)


# --- each command takes effect once -------------------------------------------------------------------------

PROMISE: Final = "each command takes effect once"
_WRITES: Final = (KeySet, KeyCas)


class _ReferenceStore:
    """A key-value store that deduplicates retries by remembering every command.

    The masters' sessions discard old commands and pass through snapshots, but their keys must still equal
    these (Raft thesis, section 6.3).
    """

    def __init__(self) -> None:
        self.keys: dict[str, Any] = {}
        self.retried: dict[str, tuple[str, Record]] = {}
        """For each key, a description of the last retried command and the record that applied it."""
        self._done: set[tuple[NodeId, int]] = set()
        self._floors: dict[NodeId, int] = {}

    def take(self, entry: Entry, record: Record) -> None:
        if entry.kind is NORMAL and entry.data:
            for op in decode(entry.data).ops:
                if isinstance(op, ClientOp):
                    self._take(op, record)

    def _take(self, op: ClientOp, record: Record) -> None:
        command, name = op.command, (op.client, op.number)
        if name in self._done or op.number < self._floors.get(op.client, 0):
            if isinstance(command, _WRITES):
                self.retried[command.key] = (f"command {op.number} of {op.client}", record)
            return
        self._done.add(name)
        if op.floor > self._floors.get(op.client, 0):
            self._floors[op.client] = op.floor
        if isinstance(command, KeyCas) and self.keys.get(command.key) != command.expected:
            return
        if isinstance(command, _WRITES):
            self.keys[command.key] = command.value


def judge_once(
    records: Iterable[Record], tables: Mapping[NodeId, tuple[Index, Mapping[str, Any]]]
) -> Verdict:
    """Check that each command took effect once, by comparing the masters' keys with a replay of the log.

    Parameters
    ----------
    records : iterable of Record
        The complete trace.
    tables : mapping
        For each master, its applied index and its keys.

    Examples
    --------
    >>> judge_once([], {"m1": (0, {})}), judge_once([], {"m1": (0, {"x": 1})})
    (<Verdict ok: each command takes effect once>, <Verdict violated: each command takes effect once: m1
    holds x = 1 after entry 0, but replaying the log gives nothing>)
    """
    applied: dict[Index, tuple[Entry, Record]] = {}
    for record in records:
        if record.kind == "apply" and isinstance(record.payload, EntriesApplied):
            for entry in record.payload.entries:
                if entry.index not in applied:
                    applied[entry.index] = entry, record
    store, index = _ReferenceStore(), 0
    for node, (upto, held) in sorted(tables.items(), key=lambda table: table[1][0]):
        while index < upto:
            index += 1
            if index not in applied:
                return Verdict(PROMISE, Outcome.UNKNOWN, f"the trace does not contain entry {index}")
            store.take(*applied[index])
        for key in _differing(held, store.keys):
            has = f"{node} holds {_describe_key(held, key)} after entry {upto}"
            text = f"{has}, but replaying the log gives {_describe_key(store.keys, key)}"
            if key not in store.retried:
                return violated(PROMISE, text, node=node, key=key)
            command, record = store.retried[key]
            return violated(PROMISE, f"{text}; {command} was retried", record, node=node, key=key)
    return Verdict(PROMISE)


def _differing(held: Mapping[str, Any], wanted: Mapping[str, Any]) -> Iterator[str]:
    pack = msgspec.msgpack.encode  # compares encodings, because NaN is not equal to itself
    for key in sorted({*held, *wanted}):
        if (key in held) != (key in wanted) or pack(held[key]) != pack(wanted[key]):
            yield key


def _describe_key(keys: Mapping[str, Any], key: str) -> str:
    return f"{key} = {keys[key]!r}" if key in keys else "nothing"


# --- the history of each task -------------------------------------------------------------------------------


def task_facts(plane: Plane) -> Iterable[TaskFact]:
    """Yield the facts about every task in a control plane, in order.

    Placeholders for the tasks of other runs are left out: they have no attempts, and only their latest state is recorded.
    """
    started: dict[RunId, list[TaskFact]] = {run: [] for run in plane.runs}
    for attempt, live in plane.live.items():
        fact = TaskFact(
            live.assigned, "started", live.run.id, live.run.ids[live.task], attempt, batch=live.batch
        )
        started[live.run.id].append(fact)
    for run in plane.runs.values():
        placeholders = {run.ids[task] for task in run.borrowed}
        # A map whose items were listed again may have had others before.
        relisted = set(run.gather_of.values()) if run.reopened else set()
        for task, name in enumerate(run.ids):
            if name in placeholders:
                continue
            strict = run.option(task).when == "all_success" and task not in relisted
            ends = run.grafts[task].ends if task in run.grafts else ()
            first = [each for each in run.dependencies[task] if each not in ends and each not in run.borrowed]
            required = [each for each in first if not run.option(each).returns_error] if strict else []
            needs = tuple(run.ids[each] for each in required)
            yield TaskFact(run.submitted_at, "submitted", run.id, name, deps=needs)
        yield from (fact for fact in _facts_of(run, started[run.id]) if fact.task not in placeholders)


_END = {StateCode.FAILED: "failed", StateCode.CANCELLED: "cancelled", StateCode.SKIPPED: "skipped"}


def _facts_of(run: RunState, started: list[TaskFact]) -> Iterable[TaskFact]:
    """Return the starts and ends of a run's attempts in the order in which the masters decided them.

    Ends are stored in order, and starts are ordered by attempt id. The two are merged by the masters'
    time, which can have ties; then the end goes first, because it may have enabled the starts.
    """
    ends: list[TaskFact] = []
    at = run.submitted_at
    returned_workflows = {attempt for _, _, attempt in run.within}
    for row in run.history:
        name = run.ids[row.task]
        started.append(TaskFact(row.assigned, "started", run.id, name, row.attempt, batch=row.batch))
        # A task that returned a workflow is completed by the later attempt that joins its results.
        done = row.state is AttemptState.COMPLETED and row.attempt not in returned_workflows
        mine = done and run.value[row.task] == row.attempt
        at = max(at, row.assigned, run.settled_at[row.task] if mine else 0.0)
        ends.append(TaskFact(at, "completed" if done else "lost", run.id, name, row.attempt))
    for each in run.reopened:
        started += [TaskFact(each.at, "reopened", run.id, run.ids[task], each.attempt) for task in each.tasks]
    # Put each reopening before the attempts that follow it.
    started.sort(key=lambda fact: (fact.attempt, fact.kind != "started"))
    over = [
        TaskFact(run.settled_at[task], _END[StateCode(run.state[task])], run.id, name)
        for task, name in enumerate(run.ids)
        if StateCode(run.state[task]) in _END
    ]
    over.sort(key=lambda fact: fact.time)
    taken = [
        TaskFact(run.settled_at[task], "taken", run.id, name)
        for task, name in enumerate(run.ids)
        if run.value[task] >= 0 and not run.tries[task]
    ]
    # A task that was reopened before its first attempt had reused a result, at an unrecorded time.
    first = {task: each.attempt for each in reversed(run.reopened) for task in reversed(each.tasks)}
    for row in run.history:
        if row.attempt <= first.get(row.task, -1):
            del first[row.task]
    taken += [TaskFact(run.submitted_at, "taken", run.id, run.ids[task]) for task in first]
    taken.sort(key=lambda fact: fact.time)
    return heapq.merge(taken, _merged(started, ends), over, key=lambda fact: fact.time)


def _merged(started: list[TaskFact], ends: list[TaskFact]) -> Iterable[TaskFact]:
    begun: set[int] = set()
    at = 0
    for end in ends:
        while at < len(started) and (started[at].time < end.time or end.attempt not in begun):
            yield started[at]
            if started[at].kind == "started":
                begun.add(started[at].attempt)
            at += 1
        yield end
    yield from started[at:]
