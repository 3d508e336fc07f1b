"""Finds the tasks that are unchanged since an earlier workflow, by looking up their keys among those of that workflow.

The keys are made as for the cache (`cache.keys`), but only when `reuse=` asks, from the marks of the submission. The
results were not hashed, so the key of a task stands for its result in the keys of later tasks.

When in doubt, a task counts as changed. Recomputing it only costs time, but reusing it wrongly gives a wrong
result.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable, Mapping
from types import FunctionType
from typing import Final, NotRequired, TypedDict

from agentflow.core.scheduling import Call, Workflow
from agentflow.core.scheduling.batch_sizes import tasks_with_batch_size
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.scheduling.workflow import calls_in, has_uniform_arguments
from agentflow.errors.tracebacks import level_of_caller
from agentflow.execution.cache.entry_files import digest_of
from agentflow.execution.cache.fingerprints.argument_strings import WITHOUT_CODE
from agentflow.execution.cache.fingerprints.calls import Fingerprint, Fingerprinter, Mark
from agentflow.execution.cache.keys import JOINT, CallDigests, CallKey, combine_digests, number_inputs
from agentflow.execution.cache.plan import in_order
from agentflow.execution.task_context.task_seeds import seeds_of
from agentflow.ids import TaskId
from agentflow.introspection.code_reading import reading_of

FORMAT: Final = 2
"""The version of stored marks.

Format 1 (bytes, or a dict of bytes by task) missed some changes and is not trusted.
"""

_NO_MARK: Final = (b"", b"", "the earlier run has no fingerprints that this version of agentflow can compare")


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
    mark: Mark = _NO_MARK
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
    if marks is not None and _is_readable(marks):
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
    if marks is None or not _is_readable(marks):
        return []
    earlier = [taken["others"].get(task, taken["usual"]) for taken in (marks, *marks.get("retries", ()))]
    before = [fingerprinter.complete(mark, call) for mark in earlier]
    return [] if any(fingerprint.incomparable_reason for fingerprint in before) else before


def unchanged(
    old: Workflow,
    new: Workflow,
    *,
    was: CodeMarks | None = None,
    now: CodeMarks | None = None,
    call_of: Callable[[TaskId], Call | None] | None = None,
    reasons: dict[TaskId, str] | None = None,
    maps: dict[TaskId, TaskId] | None = None,
) -> dict[TaskId, TaskId]:
    """Return the tasks of `new` in dependency order, each with the task of `old` that computes the same result.

    References to other runs' results are never included.

    Parameters
    ----------
    old, new : Workflow
        The two workflows.
    was, now : CodeMarks, optional
        Their marks; by default they are taken now.
    call_of : callable, optional
        Returns the copy of a task's call that was made when `old` was submitted; by default the call in
        `old`.
    reasons : dict, optional
        Receives the reason for each task that is left out only because it cannot be compared.
    maps : dict, optional
        Receives for each dynamic map an earlier one that makes the same call, though perhaps for other items.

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
    fingerprinter = Fingerprinter(is_thorough=True)
    was = marks_of(old) if was is None else was
    now = marks_of(new, fingerprinter) if now is None else now
    call_of = call_of or old.calls.get
    retries = was.get("retries", []) if _is_readable(was) else []
    earlier, *retried = (_Keys(old, marks, call_of, fingerprinter) for marks in (was, *retries))
    task_with = {
        key: task for task, key in earlier.keys.items() if all(keys.keys.get(task) == key for keys in retried)
    }
    later = _Keys(new, now, new.calls.get, fingerprinter)
    same = {task: task_with[key] for task, key in later.keys.items() if key in task_with}
    if maps is not None and not retried:
        for task, key in later.map_keys.items():
            # The same task is preferred, and no earlier map serves two.
            for candidate in (same.get(task, task), *earlier.map_keys):
                if earlier.map_keys.get(candidate) == key and candidate not in maps.values():
                    maps[task] = candidate
                    break
    if reasons is not None:
        # An incomparable call has no key, so only its id tells which earlier task the user expects it to be.
        for task, after in later.fingerprints.items():
            before = earlier.fingerprints.get(task)
            if task in same or before is None:
                continue
            reason = after.incomparable_reason or before.incomparable_reason
            has_other_data = before.data and after.data and before.data != after.data
            if reason and not has_other_data and same.keys() >= set(new.tasks[task].dependencies):
                reasons[task] = reason
    return same


class _Keys:
    """The `fingerprints` of a workflow's calls when its marks were taken, and the `keys` of their results, in order."""

    def __init__(
        self,
        flow: Workflow,
        marks: CodeMarks,
        call_of: Callable[[TaskId], Call | None],
        fingerprinter: Fingerprinter,
    ) -> None:
        self.fingerprints: dict[TaskId, Fingerprint] = {}
        self.keys: dict[TaskId, bytes] = {}
        self.map_keys: dict[TaskId, bytes] = {}
        """The keys of the dynamic maps apart from their items."""
        sources = {task: source.id for task, source in flow.expansions.items()}
        digests, calls = CallDigests(), dict[TaskId, CallKey]()
        ids, dependencies, _ = flow.parts()
        joint = tasks_with_batch_size(flow)
        for task, before in zip(ids, dependencies, strict=True):
            if task in flow.sources or (call := call_of(task)) is None:
                continue
            mark = marks["others"].get(task, marks["usual"]) if _is_readable(marks) else _NO_MARK
            found = self.fingerprints[task] = fingerprinter.complete(mark, call)
            if found.incomparable_reason:
                continue
            unnamed, takes = number_inputs(call, is_map=task in sources) if call.has_handles else (call, ())
            # A mark includes the ids of the inputs. The call can be hashed without them if it is still as it was marked.
            if call.has_handles and fingerprinter.data_digest(call) == found.data:
                found = found._replace(data=fingerprinter.data_digest(unnamed) or found.data)
            seed = JOINT.encode() if task in joint else marks.get("seeds", {}).get(task, b"")
            digest, after = digests.add(task, found, takes, before, sources.get(task), seed)
            calls[task] = CallKey(digest, takes=takes, after=after)
        for task, _, rule in in_order(flow):
            if (known := calls.get(task)) is not None:
                taken = [self.keys.get(parent, b"") for parent in known.takes]
                awaited = [self.keys.get(parent, b"") for parent in known.after]
                key = known.key([*taken, *sorted(awaited)])
                if key and task in sources:
                    self.map_keys[task] = key
                    key = combine_digests([key, self.keys.get(sources[task], b"")])
                if key:
                    self.keys[task] = digest_of(key, str(rule))


def _is_readable(marks: object) -> bool:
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


class ComputedAgain(UserWarning):
    """Tasks are recomputed despite `reuse=`, because it is unknown whether they have changed."""


def warn_computed_again(reasons: Mapping[TaskId, str]) -> None:
    """Warn once about the tasks that are recomputed only because they are incomparable."""
    if reasons:
        task, reason = next(iter(reasons.items()))
        more = f" (so are {len(reasons) - 1:,} more)" if len(reasons) > 1 else ""
        warnings.warn(
            f"{task!r} is computed again in spite of reuse={more}: {reason}",
            ComputedAgain,
            stacklevel=level_of_caller(),
        )
