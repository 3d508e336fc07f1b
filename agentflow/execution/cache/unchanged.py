"""Finds the tasks that are unchanged since an earlier workflow, by looking up their keys among those of that workflow.

The keys are made as for the cache (`cache.keys`), but only when `reuse=` asks, from the marks of the submission. The
results were not hashed, so the key of a task stands for its result in the keys of later tasks.

When in doubt, a task counts as changed. Recomputing it only costs time, but reusing it wrongly gives a wrong
result.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping

from agentflow.core.scheduling import Call, Workflow
from agentflow.core.scheduling.batch_sizes import tasks_with_batch_size
from agentflow.errors.tracebacks import level_of_caller
from agentflow.execution.cache.keys import JOINT, CallKey
from agentflow.execution.cache.numbering import CallNumbers, number_inputs
from agentflow.execution.cache.plan import in_order
from agentflow.execution.fingerprints.calls import Fingerprint, Fingerprinter
from agentflow.execution.fingerprints.value_hash import combine_digests, digest_of
from agentflow.execution.submission.marks import NO_MARK, CodeMarks, is_readable, marks_of
from agentflow.execution.submission.repeats import Repeats
from agentflow.ids import TaskId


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
    retries = was.get("retries", []) if is_readable(was) else []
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
        numbers, calls = CallNumbers(Repeats().number), dict[TaskId, CallKey]()
        ids, dependencies, _ = flow.parts()
        joint = tasks_with_batch_size(flow)
        for task, before in zip(ids, dependencies, strict=True):
            if task in flow.sources or (call := call_of(task)) is None:
                continue
            mark = marks["others"].get(task, marks["usual"]) if is_readable(marks) else NO_MARK
            found = self.fingerprints[task] = fingerprinter.complete(mark, call)
            if found.incomparable_reason:
                continue
            unnamed, takes = number_inputs(call, is_map=task in sources) if call.has_handles else (call, ())
            # A mark includes the ids of the inputs. The call can be hashed without them if it is still as it was marked.
            if call.has_handles and fingerprinter.data_digest(call) == found.data:
                found = found._replace(data=fingerprinter.data_digest(unnamed) or found.data)
            seed = JOINT.encode() if task in joint else marks.get("seeds", {}).get(task, b"")
            identity = found.data + seed + found.code
            number, after = numbers.add(task, identity, takes, before, sources.get(task))
            calls[task] = CallKey(digest_of(identity, number), takes=takes, after=after)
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
