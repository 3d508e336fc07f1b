"""Checks the execution of task graphs.

A task starts only after its dependencies have completed, and is completed by exactly one attempt, its
newest. When a run is over, every task has ended. The facts can come from the trace, the control plane's
tables or a worker's own records.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from agentflow.check.facts import check_kind, record_violation, summarize
from agentflow.check.verdict import Verdict, violated
from agentflow.ids import AttemptId, RunId, TaskId


class TaskFact(msgspec.Struct, frozen=True):
    """An event that concerns one task.

    Parameters
    ----------
    time : float
        When it happened. Facts must be given in order.
    kind : str
        For the task: `submitted`, `failed`, `cancelled`, `skipped`, `taken` (it reuses a result of
        another run) or `reopened` (it has ended and will run again). For an attempt: `started`,
        `completed` (its result was accepted), `refused` (its result was rejected) or `lost` (it was
        abandoned).
    run, task : str
        The ids of the run and the task.
    attempt : int
        The id of the attempt, or -1.
    deps : tuple of str
        For `submitted`: the tasks that must complete before this one starts.
    batch : int
        For `started`: the attempt's batch, or 0. An attempt may start together with dependencies that
        precede it in its batch, but must complete after them.
    """

    time: float
    kind: str
    run: RunId
    task: TaskId
    attempt: AttemptId = -1
    deps: tuple[TaskId, ...] = ()
    batch: AttemptId = 0


class _Task:
    def __init__(self, fact: TaskFact) -> None:
        self.submitted = fact
        """Its submission, or the first fact about it if the submission is missing."""
        self.attempts: dict[AttemptId, TaskFact] = {}
        self.newest: AttemptId = -1
        self.over: set[AttemptId] = set()
        self.end: TaskFact | None = None

    @property
    def is_submitted(self) -> bool:
        """Whether its submission was seen, and therefore all later facts too."""
        return self.submitted.kind == "submitted"


class SchedulingJudge:
    """Checks facts about tasks incrementally, and keeps the first violation of each property.

    Parameters
    ----------
    whole : bool
        Whether the facts are complete from the start. If not, nothing that a missing fact could explain
        is a violation, and a property without a violation is unknown.

    Examples
    --------
    >>> judge = SchedulingJudge()
    >>> judge.feed(TaskFact(0, "submitted", "run-1", "a"))
    >>> judge.feed(TaskFact(1, "started", "run-1", "a", attempt=1))
    >>> judge.finish()
    <Verdict violated: no task lost: run-1/a was submitted and never ended; its newest attempt is 1>
    """

    subject = "tasks"
    kinds = frozenset(
        {
            "submitted",
            "started",
            "completed",
            "refused",
            "lost",
            "failed",
            "cancelled",
            "skipped",
            "taken",
            "reopened",
        }
    )
    promises = ("submitted once", "inputs first", "attempts fenced", "completed once", "no task lost")

    def __init__(self, *, whole: bool = True) -> None:
        self.whole = whole
        self.bad: dict[str, Verdict] = {}
        """The first violation of each property."""
        self._tasks: dict[tuple[RunId, TaskId], _Task] = {}
        self._attempts: dict[AttemptId, TaskFact] = {}
        self._completed: set[AttemptId] = set()
        self._follows: dict[AttemptId, list[TaskFact]] = {}
        """For each batched attempt, the attempts earlier in its batch that it depends on."""

    def feed(self, fact: TaskFact) -> Verdict | None:
        """Process the next fact; return its violation if that is the first of its property."""
        check_kind(fact.kind, self.kinds, self.subject)
        task = self._tasks.get((fact.run, fact.task))
        known = len(self.bad)
        if task is None and not self.whole and fact.kind != "submitted":
            task = self._tasks[fact.run, fact.task] = _Task(fact)
        if fact.kind == "submitted":
            # A task that failed or was cancelled may be submitted again.
            if task is not None and task.is_submitted and (task.end is None or task.end.kind == "completed"):
                self._blame("submitted once", fact, "was submitted twice", task.submitted)
            else:
                self._tasks[fact.run, fact.task] = _Task(fact)
        elif task is None:
            self._blame("submitted once", fact, f"is {fact.kind} and was never submitted")
        elif fact.kind == "started":
            self._start(task, fact)
        elif fact.kind in ("completed", "refused", "lost"):
            self._report(task, fact)
        elif fact.kind == "reopened":
            task.end = None
        elif fact.kind == "taken":
            task.end = msgspec.structs.replace(fact, kind="completed")
        elif task.end is not None and task.end.kind == "completed":
            self._blame("completed once", fact, f"is {fact.kind} after it was completed", task.end)
        else:
            task.end = fact
        return list(self.bad.values())[-1] if len(self.bad) > known else None

    def finish(self, *, settled: bool = True) -> Verdict:
        """Return the verdict on all facts. With `settled`, all runs are over, so every task must have ended."""
        if settled:
            for (run, name), task in self._tasks.items():
                if task.end is None and task.is_submitted:
                    newest = f"; its newest attempt is {task.newest}" if task.attempts else ""
                    text = f"{run}/{name} was submitted and never ended{newest}"
                    evidence = (task.submitted, *task.attempts.values())
                    self.bad.setdefault(
                        "no task lost", violated("no task lost", text, task.submitted, evidence)
                    )
        return summarize(self.bad, self.promises, self.subject, whole=self.whole)

    def _start(self, task: _Task, fact: TaskFact) -> None:
        other = self._attempts.setdefault(fact.attempt, fact)
        if other is not fact:
            text = f"started as attempt {fact.attempt}, which already belongs to {other.run}/{other.task}"
            self._blame("attempts fenced", fact, text, other)
        if task.end is not None:
            self._blame("completed once", fact, f"was started after it was {task.end.kind}", task.end)
        for each in task.submitted.deps:
            dependency = self._tasks.get((fact.run, each))
            if not self.whole and (dependency is None or not dependency.is_submitted):
                continue
            newest = None if dependency is None else dependency.attempts.get(dependency.newest)
            if fact.batch and newest is not None and newest.batch == fact.batch:
                self._follows.setdefault(fact.attempt, []).append(newest)
            elif dependency is not None and dependency.end is not None and dependency.end.kind == "completed":
                continue
            elif dependency is not None and 0 < fact.batch < fact.attempt:
                # An attempt that its worker returned leaves no record. Its follower must then not complete.
                self._follows.setdefault(fact.attempt, []).append(dependency.submitted)
            else:
                self._blame("inputs first", fact, f"was started before {each} was completed", task.submitted)
                break
        task.attempts[fact.attempt] = fact
        task.newest = fact.attempt

    def _report(self, task: _Task, fact: TaskFact) -> None:
        started = task.attempts.get(fact.attempt)
        if started is None and not task.is_submitted:
            # The attempt started before the first fact, so it is older than all known attempts.
            started = task.attempts[fact.attempt] = fact
            task.newest = max(task.newest, fact.attempt)
        if started is None:
            text = f"has a report of attempt {fact.attempt}, which was never started for it"
            self._blame("attempts fenced", fact, text)
        elif fact.kind != "completed":
            task.over.add(fact.attempt)
        elif task.end is not None:
            text = f"was completed by attempt {fact.attempt} after it was {task.end.kind}"
            self._blame("completed once", fact, text, task.end)
        elif fact.attempt != task.newest or fact.attempt in task.over:
            why = "given up" if fact.attempt in task.over else f"followed by attempt {task.newest}"
            text = f"was completed by attempt {fact.attempt}, which had been {why}"
            self._blame("attempts fenced", fact, text, started)
        else:
            task.end = fact
            self._completed.add(fact.attempt)
            for before in self._follows.pop(fact.attempt, ()):
                if before.attempt not in self._completed:
                    self._blame(
                        "inputs first", fact, f"was completed before {before.task} in its batch", before
                    )

    def _blame(self, promise: str, fact: TaskFact, text: str, *evidence: TaskFact) -> None:
        record_violation(self.bad, promise, fact, f"{fact.run}/{fact.task} {text}", *evidence)


def judge_scheduling(facts: Iterable[TaskFact], *, settled: bool = True, whole: bool = True) -> Verdict:
    """Check the facts about the tasks of some runs.

    Parameters
    ----------
    facts : iterable of TaskFact
        In order.
    settled : bool
        Whether the runs are over.
    whole : bool
        Whether the facts are complete; not if they come from a trace whose oldest records are missing.

    Examples
    --------
    >>> judge_scheduling([
    ...     TaskFact(0, "submitted", "run-1", "a"),
    ...     TaskFact(0, "submitted", "run-1", "b", deps=("a",)),
    ...     TaskFact(1, "started", "run-1", "a", attempt=1),
    ...     TaskFact(2, "started", "run-1", "b", attempt=2),
    ... ], settled=False)
    <Verdict violated: inputs first: run-1/b was started before a was completed (t=2 s)>
    """
    judge = SchedulingJudge(whole=whole)
    for fact in facts:
        judge.feed(fact)
    return judge.finish(settled=settled)
