"""The facts of results that are not in a cache, by which `reuse=` knows whether their files or memoized helpers have changed.

A cluster that has a cache, or has been given `reuse=`, observes the calls of a run unless all are known to only compute. The
findings of an attempt lie in the object store beside its value, and only if there are any.

Invariant: findings are stored before their value, and deleted after it. Backups leave them out, so their absence means
"no files" only while the store has the run's own entry, `("facts", key)`; see `was_observed`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import msgspec

from agentflow._util.graph_search import reachable
from agentflow.core.scheduling import Call, Workflow
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.workflow import calls_in
from agentflow.execution.cache.observing.computing import only_computes, parts_of_installed
from agentflow.execution.cache.observing.hints import Hints, hints_of, hints_of_names
from agentflow.execution.cache.observing.memos import Memo
from agentflow.execution.cache.observing.observation import Findings
from agentflow.execution.cache.observing.patches import hooked_natives
from agentflow.execution.cache.survey import memos_in
from agentflow.execution.fingerprints.argument_strings import WITHOUT_CODE
from agentflow.execution.fingerprints.cache_key import ignored_by_task
from agentflow.execution.fingerprints.calls import Fingerprinter
from agentflow.execution.fingerprints.code_hash import CodeHash
from agentflow.execution.fingerprints.code_origin import installed_name
from agentflow.execution.reach.wrappers import function_in
from agentflow.execution.task_context.initializer import Initializer
from agentflow.execution.task_context.once_per_process import OncePerProcess
from agentflow.ids import AttemptId, TaskId
from agentflow.introspection.memoized import MEMOIZED
from agentflow.objects.base import ObjectStore
from agentflow.objects.lending import StoredValue

FACT_BYTES: Final = 250
"""The typical size of a fact. Measuring one takes longer than reading a small file."""


# Pickled into homes: its module, its name and the order of its fields must stay.
class RunHints(msgspec.Struct, frozen=True, array_like=True):
    """The hints of a workflow's tasks. The tasks of a large map share the `usual` ones. A task without any is not observed."""

    usual: tuple[Hints, ...]
    others: dict[TaskId, tuple[Hints, ...]] = {}
    unused: bool = False
    """The pickles of earlier releases have a third field."""

    def of(self, task: TaskId) -> tuple[Hints, ...]:
        """Return the hints of a task."""
        return self.others.get(task, self.usual)


class ComputingTasks:
    """Tells which tasks of a workflow are known to only compute. It belongs to the thread of its fingerprinter.

    Besides its code and its arguments, a call gets the results of its dependencies and the globals that the initializer
    has set. Any of these may be an object that reads files, so the calls that make them must only compute too.
    """

    def __init__(self, flow: Workflow, fingerprinter: Fingerprinter, initializer: Initializer | None) -> None:
        self._flow = flow
        self._fingerprinter = fingerprinter
        self._found: set[TaskId] = set()
        self._of_function: dict[int, bool] = {}
        """The answer for calls with plain arguments, by the id of their function, which the workflow keeps alive."""
        self._has_outdated_memo: dict[CodeHash, bool] = {}
        self._is_set_up_known = initializer is None or (
            initializer.call is not None and self._examine(Call(initializer.call))
        )

    def __contains__(self, task: TaskId) -> bool:
        flow, found = self._flow, self._found
        needed = (
            reachable([task], lambda each: () if each in found else flow.tasks[each].dependencies) - found
        )
        calls = filter(None, map(flow.calls.get, needed))
        if self._is_set_up_known and needed.isdisjoint(flow.sources) and all(map(self._is_known, calls)):
            found |= needed
        return task in found

    def has_all(self) -> bool:
        """Return whether the whole workflow only computes."""
        flow = self._flow
        return self._is_set_up_known and not flow.sources and all(map(self._is_known, calls_in(flow)))

    def _is_known(self, call: Call) -> bool:
        if not WITHOUT_CODE.issuperset(map(type, (*call.args, *call.kwargs.values()))):
            return self._examine(call)
        # The calls of a large map differ only in plain arguments.
        if id(call.fn) not in self._of_function:
            self._of_function[id(call.fn)] = self._examine(call)
        return self._of_function[id(call.fn)]

    def _examine(self, call: Call) -> bool:
        reached = None if ignored_by_task(call.fn) else self._fingerprinter.reached_by(call)
        if reached is None:
            return False
        arguments, code = reached
        hashes = [*arguments, *map(self._fingerprinter.hash_of, code)]
        return all(map(only_computes, hashes)) and not any(map(self._may_remember_too_much, code))

    def _may_remember_too_much(self, code: Any) -> bool:
        """Return whether some code has a memoized helper that may answer from earlier values of its variables."""
        hashed = self._fingerprinter.hash_of(code)
        if hashed not in self._has_outdated_memo:
            memos = _memos_of(code, self._fingerprinter)
            self._has_outdated_memo[hashed] = any(memo.reads_variables and not memo.loader for memo in memos)
        return self._has_outdated_memo[hashed]


def hints_of_flow(flow: Workflow, fingerprinter: Fingerprinter) -> RunHints:
    """Return the hints of a workflow's calls, given the object that has taken their marks while the hooks were in place."""
    of_code = {
        id(piece): hints_of(fingerprinter.hash_of(piece), _memos_of(piece, fingerprinter))
        for piece in fingerprinter.hashed_code()
    }
    functions = _functions(flow)
    own: dict[int, tuple[Hints, ...]] = {}
    for fn in functions:
        own[id(fn)] = (of_code.get(id(fn)) or of_code.get(id(function_in(fn))) or _of_installed(fn),)
    # The marks do not say which call has a function among its arguments, so that counts for all.
    rest = {*of_code.values(), _of_arguments(fingerprinter.installed_in_arguments(), functions)}
    common = tuple(rest - {hints for (hints,) in own.values()} - {Hints()})
    of_function = {key: (*hints, *common) for key, hints in own.items()}
    if len(of_function) == 1:
        return RunHints(of_function.popitem()[1])
    return RunHints(common, {task: of_function[id(call.fn)] for task, call in flow.calls.items()})


def _memos_of(code: Any, fingerprinter: Fingerprinter) -> tuple[Memo, ...]:
    """Return the memoized helpers of some code. Code without a digest is never reused, and may reach much data."""
    _, digest, _ = fingerprinter.code_mark(code)
    has_helpers = not {MEMOIZED, OncePerProcess}.isdisjoint(map(type, fingerprinter.hash_of(code).natives))
    return memos_in(code) if digest and has_helpers else ()


def _functions(flow: Workflow) -> Iterable[Any]:
    calls = calls_in(flow)
    if type(calls) is CallColumns:  # a map has one function
        return [calls[0].fn]
    return {id(call.fn): call.fn for call in calls}.values()


def _of_installed(fn: Any) -> Hints:
    """Return the hints of a library's function or method, which no mark looks into."""
    inner = function_in(fn)
    name = installed_name(inner) or installed_name(type(getattr(inner, "__self__", None)))
    return hints_of_names([name.encode()] if name else [], [str(getattr(inner, "__name__", ""))])


def _of_arguments(installed: set[bytes], functions: Iterable[Any]) -> Hints:
    """Return the hints of the installed code in a workflow's calls, given their functions."""
    # Its name does not show whether a native reader was taken before it had a hook. A call checks only its function.
    readers = {installed_name(native).encode() for native in hooked_natives()}
    given = readers.intersection(installed) - {installed_name(fn).encode() for fn in functions}
    unhooked = parts_of_installed(min(given))[1] if given else ""
    return msgspec.structs.replace(hints_of_names(installed), unhooked=unhooked)


def was_observed(objects: ObjectStore, key: str, hints: RunHints | None, task: TaskId) -> bool:
    """Return whether the store has all findings of a task, given the key and the hints of its run."""
    return hints is not None and bool(hints.of(task)) and ("facts", key) in objects


def keep_findings(objects: ObjectStore, attempt: AttemptId, findings: Findings | None) -> None:
    """Store the findings of an attempt, if they limit the use of its value."""
    if findings is not None and (findings.facts or findings.uncacheable_reason):
        objects.put(("facts", attempt), StoredValue(findings), FACT_BYTES * (1 + len(findings.facts)))


def findings_of(objects: ObjectStore, attempt: AttemptId) -> Findings | None:
    """Return what `keep_findings` has stored, or raise `ObjectLost` if that is damaged."""
    key = ("facts", attempt)
    return objects.kept(key).value if key in objects else None
