"""The fingerprints of a workflow's calls at submission, which are stored with every run.

`retry`, `check()` and freed results notice edited code by them, and `reuse=` finds the unchanged tasks.
"""

from __future__ import annotations

from collections.abc import Iterable
from types import FunctionType
from typing import Final, NotRequired, TypedDict

from agentflow.core.scheduling import Call, Workflow
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.scheduling.workflow import calls_in, has_uniform_arguments
from agentflow.execution.fingerprints.argument_strings import WITHOUT_CODE
from agentflow.execution.fingerprints.calls import Fingerprint, Fingerprinter, Mark
from agentflow.execution.task_context.task_seeds import seeds_of
from agentflow.ids import TaskId
from agentflow.introspection.code_reading import reading_of

FORMAT: Final = 2
"""The version of stored marks.

Format 1 (bytes, or a dict of bytes by task) missed some changes and is not trusted.
"""


NO_MARK: Final = (b"", b"", "the earlier run has no fingerprints that this version of agentflow can compare")


class CodeMarks(TypedDict):
    """The marks of a workflow's calls. They are stored with the run, so they consist of built-in types, and their keys must stay."""

    format: int
    usual: Mark
    """The mark of all tasks that are not in `others`. The tasks of a large map share one."""
    others: dict[TaskId, Mark]
    retries: NotRequired[list[CodeMarks]]
    """The marks at retries, where they differed."""
    seeds: NotRequired[dict[TaskId, bytes]]
    """The label of each `task_seed=`."""


def marks_of(flow: Workflow, fingerprinter: Fingerprinter | None = None) -> CodeMarks:
    """Return the marks of a workflow's calls in their current state; see `Fingerprinter`."""
    fingerprinter = fingerprinter or Fingerprinter()
    marks: dict[TaskId, Mark] = {}
    mark: Mark = NO_MARK
    fn, is_plain = None, WITHOUT_CODE.issuperset
    calls = calls_in(flow)
    pairs: Iterable[tuple[TaskId, Call]]
    if type(calls) is CallColumns:
        pairs, is_uniform = zip(flow, map(calls.__getitem__, range(len(calls))), strict=True), True
    else:
        pairs, is_uniform = flow.calls.items(), bool(flow.maps) and len({id(call.fn) for call in calls}) == 1
    is_uniform = is_uniform and has_uniform_arguments(flow)
    for task, call in pairs:
        # In a large map nearly every call is like the one before it.
        has_plain_arguments = is_plain(map(type, call.args)) and is_plain(map(type, call.kwargs.values()))
        if call.fn is not fn or not has_plain_arguments:
            mark = fingerprinter.mark(call)
            fn = call.fn if has_plain_arguments and fingerprinter.is_shared(mark) else None
        marks[task] = mark
        if is_uniform and fingerprinter.is_shared(mark):
            break  # the other calls have the same code, and their data is hashed only if it is compared
    found: CodeMarks = {
        "format": FORMAT,
        "usual": mark,
        "others": {task: own for task, own in marks.items() if own is not mark},
    }
    if seeds := seeds_of(flow):
        found["seeds"] = {task: seed.label for task, seed in seeds.items()}
    return found


def note_retry(marks: CodeMarks | None, flow: Workflow) -> None:
    """Record the code with which tasks run again, so that `reuse=` does not take their results for the original's."""
    if marks is not None and is_readable(marks):
        now, retries = marks_of(flow), marks.get("retries", [])
        if now != marks and now not in retries:
            marks["retries"] = [*retries, now]


def has_other_code(marks: CodeMarks | None, task: TaskId, call: Call, fingerprinter: Fingerprinter) -> bool:
    """Return whether a stored call's code, or the data that it reads, certainly differs from all that its task ran with."""
    before = _earlier_fingerprints(marks, task, call, fingerprinter)
    if not before:
        return False
    now = fingerprinter.complete(fingerprinter.mark(call), call)
    return not now.incomparable_reason and all(fingerprint.code != now.code for fingerprint in before)


def has_same_code(
    marks: CodeMarks | None, task: TaskId, call: Call, fingerprinter: Fingerprinter
) -> bool | None:
    """Return whether a stored call's code and the data that it reads equal all that its task ran with; None if unknown."""
    before = _earlier_fingerprints(marks, task, call, fingerprinter)
    if not before:
        return None
    now = fingerprinter.complete(fingerprinter.mark(call), call)
    return not now.incomparable_reason and all(fingerprint.code == now.code for fingerprint in before)


def _earlier_fingerprints(
    marks: CodeMarks | None, task: TaskId, call: Call, fingerprinter: Fingerprinter
) -> list[Fingerprint]:
    """Return a task's fingerprints at its submission and its retries, or none if any is incomparable."""
    if marks is None or not is_readable(marks):
        return []
    earlier = [taken["others"].get(task, taken["usual"]) for taken in (marks, *marks.get("retries", ()))]
    before = [fingerprinter.complete(mark, call) for mark in earlier]
    return [] if any(fingerprint.incomparable_reason for fingerprint in before) else before


def is_readable(marks: object) -> bool:
    """Return whether stored marks have the format that this version can compare."""
    return isinstance(marks, dict) and marks.get("format") == FORMAT


def differing_part(old: Call, new: Call) -> str:
    """Return which part of a call certainly differs: "function", "arguments", or an empty string.

    Here, calls count as equal when in doubt. Only a function's own code is compared, since the objects that
    it refers to may change between two attempts to submit the same work.
    """
    if isinstance(old.fn, FunctionType) and isinstance(new.fn, FunctionType):
        is_same = reading_of(old.fn.__code__).digest == reading_of(new.fn.__code__).digest
    else:
        is_same = type(old.fn) is type(new.fn) and name_of(old.fn) == name_of(new.fn)
    if not is_same:
        return "function"
    arguments = (Call(abs, call.args, call.kwargs) for call in (old, new))
    before, after = map(Fingerprinter(is_thorough=True).data_digest, arguments)
    if before and after and before != after and not _are_equal(old, new):
        return "arguments"
    return ""


def _are_equal(old: Call, new: Call) -> bool:
    """Return whether the arguments compare equal, as two dicts with different key orders do."""
    try:
        return bool(old.args == new.args and old.kwargs == new.kwargs)
    except Exception:  # arrays compare element by element
        return False
