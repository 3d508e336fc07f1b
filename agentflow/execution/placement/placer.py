"""Gives each function of a submission its place, and takes its snapshot.

Invariant: whether the calls of `executor="auto"` see the program's variables or copies is settled here, before any runs.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Collection, Sequence
from typing import Any

from agentflow.core.control.commands import Grown, SubmitRun, TaskOptions
from agentflow.core.scheduling import Call
from agentflow.core.scheduling.signatures import name_of
from agentflow.errors import InvalidConfig, Unpicklable
from agentflow.errors.suspect_results import warn_of_results
from agentflow.execution.cache.fingerprints.code_origin import is_local
from agentflow.execution.placement.blobs import Blobs
from agentflow.execution.placement.call_constants import constants_in
from agentflow.execution.placement.choice import Choice, Job
from agentflow.execution.placement.contents import CallContents, is_sent_by_value
from agentflow.execution.placement.function_placement import FunctionPlacement, Placements
from agentflow.execution.placement.sharing import SharedState, namespaces_in
from agentflow.execution.placement.snapshot import Snapshot
from agentflow.execution.placement.thread_copies import ThreadCopies
from agentflow.execution.submission.arguments import unwrapped
from agentflow.execution.submission.batches import JOINED_SUFFIX
from agentflow.execution.submission.compile import CallTable, options_at
from agentflow.execution.submission.definitions import functions_in
from agentflow.execution.task_context.once_per_process import OncePerProcess
from agentflow.executors.choose import stays_in_process, stays_on_machine
from agentflow.executors.spawning import core_count, has_gil
from agentflow.objects.temporary_values import TemporaryValue
from agentflow.serialization.packing import CREATE_IN_TASK, find_culprit
from agentflow.serialization.pickling import forget_kept_caches, is_picklable


class Placer:
    """Placements the runs of a cluster whose workers are in this process. Any thread may submit.

    Parameters
    ----------
    executors_for : callable
        Returns the executors of the workers that can take a task with some options, or with None of all workers.
    new_path : callable
        Returns an unused path for a temporary file.
    """

    def __init__(
        self, executors_for: Callable[[TaskOptions | None], Collection[Any]], new_path: Callable[[], str]
    ) -> None:
        self._executors_for = executors_for
        self._blobs = Blobs(new_path)
        self._cores = core_count()
        self._latest_files: list[TemporaryValue] = []
        """They outlast their run, so that the next need not write the same variables again."""

    @property
    def may_move_calls(self) -> bool:
        """Whether `executor="auto"` can gain from processes on this machine."""
        return not self._why_threads((), TaskOptions())

    def place(self, run: SubmitRun | Grown, table: CallTable, parent: Placements | None = None) -> None:
        """Set the `placements` of a table, or raise if an option cannot be honoured."""
        if not table.executors and all(map(stays_in_process, self._executors_for(None))):
            return
        classes: dict[int, type] = {}
        own = [
            self._new_place(run, table, positions, classes)
            for positions in _group_calls(run, table)
            # The user knows of no task that joins the chunks of a map.
            if table.calls[positions[0]] is not None and not run.ids[positions[0]].endswith(JOINED_SUFFIX)
        ]
        if not own:
            return
        by_position: list[FunctionPlacement | None] = []
        if len(own[0].positions) < len(table.calls):
            known = {at: placement for placement in own for at in placement.positions}
            by_position = list(map(known.get, range(len(table.calls))))
        table.placements = Placements(own, by_position, self._cores, parent.of_run if parent else [])
        table.placements.of_run += own

    def renew(self, table: CallTable) -> None:
        """Take the snapshots afresh, before tasks run again."""
        classes: dict[int, type] = {}
        for placement in table.placements.own if table.placements else ():
            placement.is_as_submitted = False
            if placement.is_captured and (contents := self._capture(placement, table, classes)) is not None:
                _give_thread_copies(placement, contents)

    def close(self) -> None:
        """Free what the threads' copies of memoized functions have remembered, as the end of a process does."""
        forget_kept_caches()

    def _new_place(
        self, run: SubmitRun | Grown, table: CallTable, positions: Sequence[int], classes: dict[int, type]
    ) -> FunctionPlacement:
        first = positions[0]
        call = table.calls[first]
        options = options_at(run, first)
        assert call is not None, "the caller has checked"
        name = run.function_names[run.functions[first] if run.functions else 0]
        executors = self._executors_for(options)
        if asked := table.executors[first] if table.executors else None:
            _check_option(name, asked, options, executors)
        elif "auto" in executors:
            asked = "auto"
        candidates = [asked] if asked else executors
        sending = [executor for executor in candidates if not stays_in_process(executor)]
        # Steps that each need the one before leave no work for a second process.
        is_chain = len(positions) > 1 and positions[-2] in run.dependencies[positions[-1]]
        is_serial = is_chain or (options.cap and options.cap.count == 1)
        is_batched = not (options.cap or options.resources) and len(table.calls) > 1
        fn = unwrapped(call.fn)
        has_threads = len(sending) < len(executors) or not sending
        placement = FunctionPlacement(
            name=name,
            function=(name_of(fn), getattr(fn, "__code__", None)),
            positions=positions,
            asked=asked,
            executor=asked,
            job=Job(1 if is_serial else len(positions), is_batched=is_batched),
            may_copy=bool(sending),
            may_share=asked == "threads" if asked else has_threads,
            is_captured=any(map(stays_on_machine, sending)),
        )
        if placement.is_captured and (contents := self._capture(placement, table, classes)) is not None:
            if asked == "auto":
                self._examine(placement, contents, table, options)
            _give_thread_copies(placement, contents)
            placement.is_as_submitted = not placement.may_share and all(map(stays_on_machine, sending))
        if asked == "auto" and placement.may_copy and all(executor == "processes" for executor in executors):
            placement.settle("processes", "their workers have only processes")
        return placement

    def _capture(
        self, placement: FunctionPlacement, table: CallTable, classes: dict[int, type]
    ) -> CallContents | None:
        """Take the snapshot of a placement. Return what its calls contain, or None if they cannot be sent.

        `classes` collects those of a workflow's functions, because later ones may get their instances as results.
        """
        has_all_calls = len(placement.positions) == len(table.calls)
        calls: Any = table.calls if has_all_calls else table.calls_at([*placement.positions])
        is_auto = placement.asked == "auto"
        contents = CallContents(is_strict=is_auto)
        placement.drop_snapshot()
        try:
            contents.add_calls(calls)
            if calls[-1].has_handles:
                contents.passed |= classes
            if is_auto:
                namespaces = namespaces_in(contents.objects)
                contents.namespaces = {cls for cls in namespaces if id(cls) not in contents.passed}
            # A thread keeps its copy, so a process does too: a table that the calls fill as a memo stays filled.
            is_kept = is_auto and len(calls) > 1
            constants = constants_in(calls[:1])
            is_needed = contents.objects or constants
            snapshot = Snapshot(contents, constants, self._blobs, is_kept=is_kept) if is_needed else None
            if snapshot and is_auto and contents.has_objects:
                snapshot.check()
        except Exception as error:  # a class's own `__reduce__` may raise anything
            if is_auto:
                _share_variables(placement, f"{_culprit(calls[0], error)} cannot be sent to a process")
            elif placement.asked:
                culprit = _culprit(calls[0], error)
                raise Unpicklable(
                    f'{placement.name} was not submitted: executor="processes" needs to pickle {culprit}, which fails '
                    f'({type(error).__name__}: {error}); {CREATE_IN_TASK}, or write executor="threads"',
                    culprit=culprit,
                ) from None
            return None  # without an option, each call that goes to a process reports it
        if contents.incomplete:
            warn_of_results(
                f"{placement.name} uses {contents.incomplete}, so the calls in processes do not see it; "
                f'{CREATE_IN_TASK}, or write executor="threads"'
            )
        classes |= {key: code for key, code in contents.code.items() if _has_copied_methods(code)}
        if snapshot and snapshot.files:
            self._latest_files = snapshot.files
        placement.snapshot = snapshot
        placement.constants = constants
        placement.argument_bytes = contents.argument_bytes / len(calls)
        snapshot_bytes = snapshot.size_bytes if snapshot else 0
        placement.job = placement.job._replace(shared_bytes=contents.argument_bytes + snapshot_bytes)
        return contents

    def _examine(
        self, placement: FunctionPlacement, contents: CallContents, table: CallTable, options: TaskOptions
    ) -> None:
        """Settle the placement of "auto" if no measurement could change it."""
        code = list(contents.code.values())
        initializer = table.settings.initializer
        state = SharedState(code)
        placement.why, placement.modules = Choice.UNMEASURED.value, state.of_modules()
        placement.imports = [
            *state.imports(),
            *(module for module in contents.modules if module in sys.modules and not is_local(module)),
        ]
        class_state = state.of_classes()
        placement.copies_classes = bool(class_state)
        shared = "the variables of the initializer" if initializer else state.beyond_copies(class_state)
        if initializer and not is_picklable(initializer):
            _share_variables(placement, "the initializer cannot be sent to a process")
        elif log := state.log_in_module():
            _share_variables(placement, f"they write to `{log}` of an imported module")
        elif (shared or class_state) and options.share:
            _share_variables(placement, "they are coroutines on one event loop")
        elif shared:
            placement.settle("processes", f"threads cannot have their own copy of {shared}")
        elif why := self._why_threads(code, options):
            placement.settle("threads", why)

    def _why_threads(self, code: Sequence[Any], options: TaskOptions) -> str:
        if self._cores == 1:
            return "there is only one core"
        if not has_gil():
            return "this Python has no GIL"
        if options.locks or options.rate or options.share:
            return "they have a lock, a rate limit or a shared event loop"
        loader = next((fn for fn in code if type(fn) is OncePerProcess), None)
        return "" if loader is None else f"every process would have to call {name_of(loader)}() again"


def _group_calls(run: SubmitRun | Grown, table: CallTable) -> Collection[Sequence[int]]:
    """Group the positions of the calls that have the same function, and the same options for where it runs."""
    kinds = list(map(_placement_key, run.options))
    options = list(map(kinds.__getitem__, run.option_of))
    columns = [column for column in (run.functions, options, table.executors) if len(set(column)) > 1]
    if not columns:
        return [range(len(table.calls))] if table.calls else []
    groups: dict[object, list[int]] = {}
    for at, key in enumerate(zip(*columns, strict=True)):
        groups.setdefault(key, []).append(at)
    return groups.values()


def _placement_key(options: TaskOptions) -> tuple[object, ...]:
    is_limited = bool(options.locks or options.rate)
    return options.group, options.requires, options.cap, options.share, is_limited, *dict(options.resources)


def _check_option(name: str, asked: str, options: TaskOptions, executors: Collection[Any]) -> None:
    refusal = f"{name} was not submitted: executor={asked!r} cannot be honoured, because"
    for executor in executors:
        if executor not in ("auto", "threads", "processes"):
            raise InvalidConfig(
                f"{refusal} the calls may go to a worker whose executor is {executor!r}; leave it out, or name a group= of "
                "workers with threads",
                field="executor",
            )
        needs_pool = asked == "processes" and executor != "processes"
        if needs_pool and options.share and not options.share.is_implied:
            raise InvalidConfig(
                f"{refusal} concurrency= needs a process that belongs to the worker; leave out one of the two, or use "
                'af.Cluster(executor="processes")',
                field="executor",
            )


def fixed_executor(asked: str) -> InvalidConfig:
    """Return the refusal of a call's option by a cluster whose workers are processes of their own."""
    return InvalidConfig(
        f"executor={asked!r} cannot be honoured, so nothing was submitted: at a home or on several machines, each worker "
        "has one executor. Leave it out, and name the group= of workers that have the one you want",
        field="executor",
    )


def _share_variables(placement: FunctionPlacement, why: str) -> None:
    """Run all calls on threads, with the program's own variables."""
    placement.settle("threads", why)
    placement.drop_snapshot()
    placement.is_captured = False
    placement.may_copy = False
    placement.may_share = True


def _give_thread_copies(placement: FunctionPlacement, contents: CallContents) -> None:
    if placement.snapshot and contents.objects and not placement.may_share:
        placement.thread_copies = ThreadCopies(
            placement.snapshot,
            is_in_arguments=bool(contents.passed),
            is_nested=contents.has_nested_code,
            copies_classes=placement.copies_classes,
        )


def _culprit(call: Call, error: Exception) -> str:
    if isinstance(error, Unpicklable):
        return str(error.culprit)
    whole = functools.partial(call.fn, *call.args, **call.kwargs)
    return find_culprit(unwrapped(call.fn))[0] or find_culprit(whole)[0] or "an argument or a variable"


def _has_copied_methods(code: Any) -> bool:
    return isinstance(code, type) and is_sent_by_value(code) and bool(functions_in([code]))
