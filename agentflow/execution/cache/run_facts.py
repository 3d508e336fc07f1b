"""The facts of results that are not in a cache, by which `reuse=` knows whether their files or memoized helpers have changed.

Any run may be reused later, so its calls are observed like cached ones, unless its code is understood to only compute, or they
have `cache=False`. The findings of an attempt lie in the object store beside its value, and only if there are any.

Invariant: findings are stored before their value, and deleted after it. Backups leave them out, so their absence means
"no files" only while the store has the run's own entry, `("facts", key)`, and never for a task with `cache=False`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any, Final

import msgspec

from agentflow._util.graph_search import reachable
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.workflow import calls_in, nodes_in, settings_in
from agentflow.execution.cache.observing.held_readers import reader_in
from agentflow.execution.cache.observing.hints import Hints, hints_of, hints_of_names, names_in
from agentflow.execution.cache.observing.memos import Memo
from agentflow.execution.cache.observing.observation import Findings
from agentflow.execution.cache.survey import memos_in
from agentflow.execution.fingerprints.calls import Fingerprinter
from agentflow.execution.fingerprints.code_origin import installed_name
from agentflow.execution.reach.finding import variables_written
from agentflow.execution.reach.search import is_users_function, links_to_code
from agentflow.execution.reach.wrappers import function_in
from agentflow.execution.submission.marks import marks_of
from agentflow.execution.task_context.once_per_process import OncePerProcess
from agentflow.ids import AttemptId, TaskId
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.reach import reach
from agentflow.objects.base import ObjectStore
from agentflow.objects.lending import StoredValue

FACT_BYTES: Final = 250
"""The typical size of a fact. Measuring one takes longer than reading a small file."""


# Pickled into homes: its module, its name and the order of its fields must stay.
class RunHints(msgspec.Struct, frozen=True, array_like=True):
    """The hints of a workflow's tasks. The tasks of a large map share the `usual` ones. A task without any is not observed."""

    usual: tuple[Hints, ...]
    others: dict[TaskId, tuple[Hints, ...]] = {}
    may_opt_out: bool = False
    """Whether `cache=False` would keep the tasks from being observed; see `unobserved_tasks`."""

    @property
    def needs_observation(self) -> bool:
        """Whether any task does."""
        return _any_needs_observation([self.usual, *self.others.values()])

    def of(self, task: TaskId) -> tuple[Hints, ...]:
        """Return the hints of a task."""
        return self.others.get(task, self.usual)


def unobserved_tasks(flow: Workflow, fingerprinter: Fingerprinter, *, has_cache: bool) -> Collection[TaskId]:
    """Return the tasks with `cache=False`, unless they may load something for other calls.

    A call that gets a value from a memo depends on the files that were read for it, and only the call that fills the memo
    can show those. `fingerprinter` has the marks of the workflow.
    """
    if not (tasks := _opted_out(flow)):
        return ()
    reached = _reached(fingerprinter)
    if _has_helpers(reached):
        return ()
    # Only a cache follows the files with which calls set up a module; see `set_up`. `reuse=` compares its variables.
    may_set_up = has_cache and variables_written(filter(is_users_function, reached))
    return () if may_set_up else tasks


def _opted_out(flow: Workflow) -> set[TaskId]:
    if all(node.cache for node in nodes_in(flow)):  # the items of a map share one node
        return set()
    ids = list(flow)
    return {ids[at] for at, node in settings_in(flow).items() if not node.cache}


def _reached(fingerprinter: Fingerprinter) -> list[Any]:
    """List the functions and memoized helpers that the marked code reaches."""
    reached: list[Any] = []
    for code in fingerprinter.hashed_code():
        _, digest, _ = fingerprinter.code_mark(code)
        hashed = fingerprinter.hash_of(code)
        reached += [*hashed.functions, *hashed.natives]
        # Hashing ends at the first variable that is too large or cannot be compared, such as a connection.
        if not digest:
            reached += reach([code], links_to_code)
    return reached


def _has_helpers(reached: Iterable[Any]) -> bool:
    return not {MEMOIZED, OncePerProcess}.isdisjoint(map(type, reached))


def needs_observation(flow: Workflow, fingerprinter: Fingerprinter) -> bool:
    """Return False if all that a workflow's calls reach is understood to only compute. `fingerprinter` has their marks."""
    code = {id(piece): piece for piece in fingerprinter.hashed_code()}
    hashes = list(map(fingerprinter.hash_of, code.values()))
    installed = fingerprinter.installed_in_arguments().union(*(hashed.installed for hashed in hashes))
    return (
        hints_of_names(installed, set[str]().union(*map(names_in, hashes))).may_use_files
        or any(hashed.is_partial for hashed in hashes)
        or any(memo.may_be_outdated for piece in code.values() for memo in _memos_of(piece, fingerprinter))
        or any(_of_installed(fn).may_use_files for fn in _functions(flow) if id(fn) not in code)
    )


def hints_of_flow(flow: Workflow, fingerprinter: Fingerprinter) -> RunHints:
    """Return the hints of a workflow's calls, given the object that has taken their marks."""
    of_code = {id(piece): _of_code(piece, fingerprinter) for piece in fingerprinter.hashed_code()}
    own: dict[int, tuple[Hints, ...]] = {}
    for fn in _functions(flow):
        own[id(fn)] = (of_code.get(id(fn)) or of_code.get(id(function_in(fn))) or _of_installed(fn),)
    # The marks do not say which call has a function among its arguments, so that counts for all.
    rest = {*of_code.values(), hints_of_names(fingerprinter.installed_in_arguments())}
    common = tuple(rest - {hints for (hints,) in own.values()} - {Hints()})
    if reader := reader_in(fingerprinter):
        common += (Hints(unhooked=reader),)
    of_function = {key: (*hints, *common) for key, hints in own.items()}
    may_opt_out = not _has_helpers(_reached(fingerprinter))
    if len(of_function) == 1:
        return RunHints(of_function.popitem()[1], {}, may_opt_out)
    return RunHints(
        common, {task: of_function[id(call.fn)] for task, call in flow.calls.items()}, may_opt_out
    )


def hints_for_workers(flow: Workflow, hints: RunHints, unobserved: Collection[TaskId]) -> RunHints | None:
    """Return the hints without those of the `unobserved` tasks, or None if no other task needs to be observed."""
    if not unobserved:
        return hints if hints.needs_observation else None
    ids, dependencies, _ = flow.parts()
    inputs = dict(zip(ids, dependencies, strict=True))
    observed = [task for task in ids if task not in unobserved and task not in flow.sources]
    # A call whose own code only computes may get an object that reads files, also from an unobserved task.
    if not _any_needs_observation(map(hints.of, reachable(observed, inputs.__getitem__))):
        return None
    return msgspec.structs.replace(hints, others=hints.others | dict.fromkeys(unobserved, ()))


def hints_of_returned(flow: Workflow, of_maker: tuple[Hints, ...], *, has_cache: bool) -> RunHints:
    """Return the hints of a workflow that a task has returned. The code of that task reaches that of its tasks."""
    if not (of_maker and _opted_out(flow)):
        return RunHints(of_maker)
    marks_of(flow, fingerprinter := Fingerprinter())
    return RunHints(of_maker, dict.fromkeys(unobserved_tasks(flow, fingerprinter, has_cache=has_cache), ()))


def _any_needs_observation(of_tasks: Iterable[tuple[Hints, ...]]) -> bool:
    return any(hint.needs_observation for hints in of_tasks for hint in hints)


def _of_code(code: Any, fingerprinter: Fingerprinter) -> Hints:
    hints = hints_of(fingerprinter.hash_of(code), _memos_of(code, fingerprinter))
    # Between runs even the built-in `open` has no hook. `reader_in` tells that from a reader that the code holds.
    return msgspec.structs.replace(hints, unhooked="")


def _memos_of(code: Any, fingerprinter: Fingerprinter) -> tuple[Memo, ...]:
    """Return the memoized helpers of some code. Code without a digest is never reused, and may reach much data."""
    _, digest, _ = fingerprinter.code_mark(code)
    return memos_in(code) if digest and _has_helpers(fingerprinter.hash_of(code).natives) else ()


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


def keep_findings(objects: ObjectStore, attempt: AttemptId, findings: Findings | None) -> None:
    """Store the findings of an attempt, if they limit the use of its value."""
    if findings is None:
        return
    facts = tuple(findings.facts)  # they may be pending, which takes over twice the memory
    if facts or findings.uncacheable_reason:
        stored = StoredValue(msgspec.structs.replace(findings, facts=facts))
        objects.put(("facts", attempt), stored, FACT_BYTES * (1 + len(facts)))


def findings_of(objects: ObjectStore, attempt: AttemptId) -> Findings | None:
    """Return what `keep_findings` has stored, or raise `ObjectLost` if that is damaged."""
    key = ("facts", attempt)
    return objects.kept(key).value if key in objects else None
