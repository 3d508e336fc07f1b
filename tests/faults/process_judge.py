"""The checkers of the cluster's fault test. Each is a function of the evidence alone, and returns a `Verdict`.

Checkers read notes that were recorded at the source: by clients before each request and after its reply,
and by tasks when they ran. The state that the masters report is checked too, but never trusted.
"""

from __future__ import annotations

import math
import re
from collections import defaultdict
from dataclasses import dataclass, field
from functools import cached_property

import process_flows

from agentflow.check import History, Operation, TaskFact, Verdict, check_linearizable, judge_scheduling
from agentflow.check.verdict import violated
from agentflow.core.record import Record

TOLD = ("invoke", "return", "fail", "info")
GROWTH_BYTES = 200e6
GROWTH_FILES = 100
"""How much more memory and open files a process may have at the end of a run than when it had warmed up."""

WARM_UP_S = 10.0
"""So old is a process when it has loaded what it needs."""


@dataclass
class Recovery:
    """How long after the faults were mended a majority led again, how long it may take, and who never came back."""

    storm: int
    took_s: float
    limit_s: float
    missed: list[str] = field(default_factory=list)


@dataclass
class Sample:
    """What one process held at one instant."""

    at: float
    node: str
    pid: int
    memory_bytes: int
    files: int


@dataclass
class Evidence:
    """All that the judges look at."""

    notes: list[dict] = field(default_factory=list)
    """Those of clients and tasks; after the faults also what a last client found."""
    facts: list[TaskFact] = field(default_factory=list)
    """What the masters say became of each task."""
    own: Verdict = field(default_factory=lambda: Verdict("cluster"))
    """What the cluster's own judges say."""
    recoveries: list[Recovery] = field(default_factory=list)
    samples: list[Sample] = field(default_factory=list)
    left: list[str] = field(default_factory=list)
    """What was still there after the end."""

    def noted(self, *kinds):
        return [note for note in self.notes if note["what"] in kinds]

    def is_doubtful(self, note):
        """Whether a rollback may have undone what a note says: it came after the backup began, and before the restore."""
        return any(each["safe_until"] <= note["at"] <= each["at"] for each in self.rollbacks)

    @cached_property
    def rollbacks(self):
        return self.noted("rollback")

    def history(self, notes=None):
        """What clients saw of the keys, by default up to a rollback; a position in it is an instant."""
        if notes is None:
            end = min((each["at"] for each in self.rollbacks), default=math.inf)
            notes = [note for note in self.noted(*TOLD) if note["at"] < end]
        told = sorted(notes, key=lambda note: (note["at"], note["what"] != "invoke"))
        return History.from_records(
            (
                Record(at, note["at"], note["process"], note["what"], payload=note)
                for at, note in enumerate(told)
            ),
            whole=True,
        )


# --- keys -------------------------------------------------------------------------------------------------


def clients_see_one_order(evidence):
    """Whatever clients saw of the keys can be explained by one order."""
    return check_linearizable(evidence.history(), "kv")


def no_acknowledged_write_is_lost(evidence):
    """The last read of a key gives the last write, or one that may have come after it."""
    promise = "no acknowledged write lost"
    # The outcome of a write that a rollback may have undone is as good as unknown.
    told = [
        {**note, "what": "info"} if note["what"] == "return" and evidence.is_doubtful(note) else note
        for note in evidence.noted(*TOLD)
    ]
    for key, operations in evidence.history(told).partition().items():
        writes = [each for each in operations if is_write(each)]
        reads = [each for each in operations if each.function == "get" and not each.is_pending]
        last = max(reads, key=lambda each: each.invoked, default=None)
        if last is None:
            continue
        before = [each for each in writes if each.returned < last.invoked]
        newest = max(before, key=lambda each: each.invoked, default=None)
        seen = next((each for each in writes if written(each) == last.result), None)
        if seen is None and last.result is not None:
            return violated(promise, f"{key} was read as {last.result!r}, which nobody wrote there", last)
        if newest is not None and (seen is None or seen.returned < newest.invoked):
            words = (
                f"{key} was read as {last.result!r} after the write of {written(newest)!r} was acknowledged"
            )
            return violated(promise, words, last, (newest,))
    return Verdict(promise)


def is_write(operation: Operation):
    """Whether it may have changed the key."""
    return operation.function == "set" or (
        operation.function == "cas" and (operation.is_pending or operation.result)
    )


def written(operation: Operation):
    return operation.argument if operation.function == "set" else operation.argument[1]


# --- runs -------------------------------------------------------------------------------------------------


def no_acknowledged_run_is_lost(evidence):
    """Every run that the masters took has one name, and gives its results to all who ask."""
    promise = "no acknowledged run lost"
    excused, names, last = {note["key"] for note in given_up(evidence)}, {}, {}
    for note in sorted(evidence.noted("submitted", "results", "failed"), key=lambda note: note["at"]):
        # A rollback may make a run vanish, but it is no reason for a task to fail.
        if evidence.is_doubtful(note) and not note.get("error", "").startswith(
            ("TaskFailed", "UpstreamFailed")
        ):
            continue
        if last.setdefault(note["key"], note)["what"] != "failed" and note["what"] != "submitted":
            last[note["key"]] = note
        first = names.setdefault(note["key"], note)
        if first["run"] != note["run"]:
            words = f"{note['key']} was taken as {first['run']} and again as {note['run']}"
            return violated(promise, words, note, (first,))
    for key, note in last.items():
        if note["what"] != "results" and key not in excused:
            said = (
                f"somebody got no results: {note['error']}" if "error" in note else "nobody got its results"
            )
            return violated(promise, f"{note['run']} ({key}) was taken, and {said}", note, (names[key],))
    return Verdict(promise)


def earlier_chapters_stay(evidence):
    """Keys and runs that were read at the end of an earlier chapter have the same values."""
    promise = "old keys and runs keep their values"
    for note in evidence.noted("witness"):
        if note["found"] != note["before"]:
            return violated(promise, f"{note['name']} was {note['before']!r}, and is {note['found']!r}", note)
    return Verdict(promise)


def given_up(evidence):
    """The failures that clusters promise: of a task during which three workers died, whoever killed them."""
    return [
        note
        for note in evidence.noted("failed")
        if re.search("workers (died|were lost) while they ran", note["error"])
    ]


def completions_are_applied_once(evidence):
    """All who take a task's value take that of one execution, which was really made.

    A value may be computed again after a power cut or a rollback, which can have lost it.
    """
    promise = "each completion applied once"
    executions = {note["act"]: note for note in evidence.noted("executed")}
    applied, losses = {}, [note["at"] for note in evidence.noted("power cut", "rollback")]
    for key, task, act, note in taken_values(evidence, executions):
        made = executions.get(act)
        if made is None or (made["key"], made["task"]) != (key, task):
            return violated(
                promise, f"{key}/{task} has a value of {act}, which is none of its executions", note
            )
        first, other = applied.setdefault((key, task, sum(at < made["at"] for at in losses)), (act, note))
        if first != act:
            words = f"{key}/{task} was completed by execution {first}, and again by {act}"
            return violated(promise, words, note, (other,))
    return Verdict(promise, facts={"tasks": len(applied), "executions": len(executions)})


def taken_values(evidence, executions):
    """Whose execution's value was taken for each task: by clients, and by the tasks whose own values counted."""
    counted = {}
    for note in evidence.noted("results"):
        for task, (_, act) in note["results"].items():
            counted[act] = executions.get(act)
            yield note["key"], task, act, note
    for note in filter(None, counted.values()):
        inputs = process_flows.inputs_of(note["key"])[note["task"]]
        for task, act in zip(inputs, note["took"], strict=True):
            yield note["key"], task, act, note


def the_masters_agree(evidence):
    """What the masters say of attempts: each task ended once, by its newest attempt."""
    return judge_scheduling(evidence.facts, settled=False)


def its_own_judges_find_nothing_broken(evidence):
    """`cluster.check()` names no broken promise; it may not know of all, as the trace is bounded."""
    promise = "nothing broken for cluster.check()"
    if not evidence.own.is_violated:
        return Verdict(promise, facts={"outcome": evidence.own.outcome})
    return violated(promise, evidence.own.explanation, evidence.own.first_bad)


def values_are_right(evidence):
    """Every result is what its function gives for its inputs."""
    promise = "results are those of the functions"
    for note in evidence.noted("results"):
        found = {task: value for task, (value, _) in note["results"].items()}
        if found != (right := process_flows.expected(note["key"])):
            wrong = [task for task in right if found.get(task) != right[task]]
            words = f"{note['key']} gave {found} and not {right}: {', '.join(wrong)}"
            return violated(promise, words, note)
    return Verdict(promise)


# --- the processes ------------------------------------------------------------------------------------------


def a_majority_leads_again_in_time(evidence):
    """After each storm somebody leads within two election time-outs."""
    promise = "a leader soon after healing"
    for each in evidence.recoveries:
        if each.took_s > each.limit_s:
            words = f"after storm {each.storm} nobody led for {each.took_s:.2f} s, and {each.limit_s:.2f} s are allowed"
            return violated(promise, words, each)
    return Verdict(promise)


def everybody_comes_back(evidence):
    """After each storm the cluster has all its nodes again."""
    promise = "all nodes back after healing"
    for each in evidence.recoveries:
        if each.missed:
            return violated(promise, f"after storm {each.storm} nobody heard {', '.join(each.missed)}", each)
    return Verdict(promise)


def nothing_grows_without_bound(evidence):
    """A process that has warmed up keeps its memory and its open files within bounds."""
    promise = "memory and files bounded"
    lives = defaultdict(list)
    for sample in evidence.samples:
        lives[sample.node, sample.pid].append(sample)
    for (node, pid), samples in lives.items():
        warm = [each for each in samples if each.at >= samples[0].at + WARM_UP_S]
        if not warm:
            continue
        first, last = warm[0], warm[-1]
        for what, before, after, most in (
            ("bytes of memory", first.memory_bytes, last.memory_bytes, GROWTH_BYTES),
            ("open files", first.files, last.files, GROWTH_FILES),
        ):
            if after - before > most:
                words = (
                    f"{node} ({pid}) had {before:,} {what}, and {after:,} {last.at - first.at:.0f} s later"
                )
                return violated(promise, words, last, (first,))
    return Verdict(promise)


def nothing_is_left(evidence):
    """Once it was told to end, no process, thread or port is there."""
    promise = "nothing left behind"
    if evidence.left:
        return violated(promise, ", ".join(evidence.left))
    return Verdict(promise)


JUDGES = (
    clients_see_one_order,
    no_acknowledged_write_is_lost,
    no_acknowledged_run_is_lost,
    earlier_chapters_stay,
    completions_are_applied_once,
    the_masters_agree,
    its_own_judges_find_nothing_broken,
    values_are_right,
    a_majority_leads_again_in_time,
    everybody_comes_back,
    nothing_grows_without_bound,
    nothing_is_left,
)


def judged(evidence):
    """The verdict on a whole run; its parts are those of the judges."""
    return Verdict.combine([judge(evidence) for judge in JUDGES], "a cluster of processes")
