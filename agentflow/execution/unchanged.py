"""Which tasks of a workflow are those of an earlier one: same fingerprint, same inputs, same trigger rule.

Law: in doubt a task has changed. Computing it again costs time; reusing it wrongly gives a wrong result.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Mapping
from types import FunctionType
from typing import Final, TypedDict

from agentflow._util.tracebacks import level_of_caller
from agentflow.core.scheduling import Call, MapHandle, TaskDependencyGraph, TaskHandle, Workflow
from agentflow.core.scheduling.argument_search import ATOMS
from agentflow.core.scheduling.task_options import name_of
from agentflow.execution.code_reading import reading_of
from agentflow.execution.fingerprint import Fingerprinter, Mark
from agentflow.ids import TaskId

__all__ = ["CodeMarks", "ComputedAgain", "is_other", "marks_of", "unchanged", "warn_of_doubts"]

FORMAT: Final = 2
"""Of stored marks. Format 1 was bytes, or a dict of bytes by task; those missed changes and are not trusted."""

_WITHOUT_CODE: Final = ATOMS | {TaskHandle, MapHandle}
_NO_MARK: Final = (b"", b"", "the earlier run has no fingerprints that this version of agentflow can compare")


class CodeMarks(TypedDict):
    """The marks of a workflow's calls. They are stored with the run, so they are builtin types."""

    format: int
    usual: Mark
    """The mark of all tasks that are not in `others`: those of a large map have the same."""
    others: dict[TaskId, Mark]


def marks_of(flow: Workflow, *, is_thorough: bool = False) -> CodeMarks:
    """Record a workflow's calls as they are now; see `Fingerprinter`."""
    fingerprinter = Fingerprinter(is_thorough=is_thorough)
    marks: dict[TaskId, Mark] = {}
    mark: Mark = _NO_MARK
    fn, is_plain = None, _WITHOUT_CODE.issuperset
    for task, call in flow.calls.items():
        # In a large map nearly every call is like the one before it.
        has_plain_arguments = is_plain(map(type, call.args)) and is_plain(map(type, call.kwargs.values()))
        if call.fn is not fn or not has_plain_arguments:
            mark = fingerprinter.mark(call)
            fn = call.fn if has_plain_arguments and fingerprinter.is_shared(mark) else None
        marks[task] = mark
    return {
        "format": FORMAT,
        "usual": mark,
        "others": {task: each for task, each in marks.items() if each is not mark},
    }


def unchanged(
    old: Workflow,
    new: Workflow,
    *,
    was: CodeMarks | None = None,
    now: CodeMarks | None = None,
    call_of: Callable[[TaskId], Call | None] | None = None,
    doubts: dict[TaskId, str] | None = None,
) -> Iterator[TaskId]:
    """Yield the tasks of `new` that would compute what they did in `old`, each after its dependencies.

    Maps that expand late are never among them, nor are results of other runs.

    Parameters
    ----------
    old, new : Workflow
        The two workflows.
    was, now : CodeMarks, optional
        Their marks; by default they are taken now.
    call_of : callable, optional
        Returns the copy of a task's call that was made when `old` was submitted; by default the call in `old`.
    doubts : dict, optional
        Receives the reason for each task that is left out only because it cannot be compared.

    Examples
    --------
    >>> def flow(second):
    ...     made = Workflow("sums")
    ...     made.add(sum, [made.add(abs, -1, id="one"), second], id="total")
    ...     return made
    >>> list(unchanged(flow(2), flow(3))), list(unchanged(flow(2), flow(2)))
    (['one'], ['one', 'total'])
    """
    new.validate()
    was, now = marks_of(old) if was is None else was, marks_of(new, is_thorough=True) if now is None else now
    call_of = old.calls.get if call_of is None else call_of
    fingerprinter = Fingerprinter(is_thorough=True)
    same: set[TaskId] = set()
    late = {*old.expansions, *new.expansions, *old.sources, *new.sources}
    for task in TaskDependencyGraph.from_workflow(new).get_execution_order():
        if task not in old or task in late or task not in new.calls:
            continue
        earlier, node = old.tasks[task], new.tasks[task]
        if node.when != earlier.when or set(node.dependencies) != set(earlier.dependencies):
            continue
        if not same.issuperset(node.dependencies) or (call := call_of(task)) is None:
            continue
        before = fingerprinter.complete(_mark_at(was, task), call)
        after = fingerprinter.complete(_mark_at(now, task), new.calls[task])
        if before.data and after.data and before.data != after.data:
            continue
        if before.doubt or after.doubt:
            if doubts is not None:
                doubts[task] = after.doubt or before.doubt
        elif before == after:
            same.add(task)
            yield task


def _mark_at(marks: CodeMarks, task: TaskId) -> Mark:
    if not isinstance(marks, dict) or marks.get("format") != FORMAT:
        return _NO_MARK
    return marks["others"].get(task, marks["usual"])


def is_other(old: Call, new: Call) -> str:
    """Say which part of a call surely differs: `function`, `arguments`, or neither (an empty string).

    Here two calls are the same in doubt. Of a function only its own code counts: what it refers to may change between two
    tries to submit one piece of work.
    """
    if isinstance(old.fn, FunctionType) and isinstance(new.fn, FunctionType):
        is_same = reading_of(old.fn.__code__).digest == reading_of(new.fn.__code__).digest
    else:
        is_same = type(old.fn) is type(new.fn) and name_of(old.fn) == name_of(new.fn)
    if not is_same:
        return "function"
    before, after = map(Fingerprinter(is_thorough=True).data_digest, (old, new))
    if before and after and before != after and not _are_equal(old, new):
        return "arguments"
    return ""


def _are_equal(old: Call, new: Call) -> bool:
    """Whether the arguments compare equal, as dicts in another order do."""
    try:
        return bool(old.args == new.args and old.kwargs == new.kwargs)
    except Exception:  # arrays compare element by element
        return False


class ComputedAgain(UserWarning):
    """Tasks of a run given as `reuse=` are computed again, because it is unknown whether they are the same."""


def warn_of_doubts(doubts: Mapping[TaskId, str]) -> None:
    """Warn once of tasks that are computed again only because they cannot be compared, with the first one's reason."""
    if doubts:
        task, reason = next(iter(doubts.items()))
        more = f" (so are {len(doubts) - 1:,} more)" if len(doubts) > 1 else ""
        warnings.warn(
            f"{task!r} is computed again in spite of reuse={more}: {reason}",
            ComputedAgain,
            stacklevel=level_of_caller(),
        )
