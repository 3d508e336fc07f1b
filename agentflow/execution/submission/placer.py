"""Creates the `FunctionPlacement` of each function of a submitted workflow, and takes the function's snapshot.

A cluster whose workers are in this process calls `Placer.place` on the submitting thread. A worker calls it for a
workflow that a task has returned. It takes four steps:

1. Group the calls by their function and options. Each group gets one placement.
2. Check the group's `executor=`, and derive from it where the calls run and which variables they see.
3. If calls may go to another process on this machine, pickle the function with its variables: that is the *snapshot*.
   The variables of imported modules are taken with it; see `module_variables`.
4. For `executor="auto"`, look for a reason why only threads or only processes will do. Without one, the process pool
   decides later, from measurements.

Invariant: whether the calls of `executor="auto"` see the program's variables or copies is settled here, before any runs.
A retry is like a new submission: if the corrected function needs the program's own variables, the retried calls get those.

In `TaskOptions`, `cap` is the user's `max_running=`. `share` lets several coroutines run on one event loop in one slot. It
comes from `concurrency=`, or from `max_running=`, in which case it `is_implied`.
"""

from __future__ import annotations

import functools
import sys
import threading
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Any

from agentflow.core.control.commands import Grown, SubmitRun, TaskOptions
from agentflow.core.scheduling import Call
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.task_ids import ParsedId
from agentflow.errors import InvalidConfig, Unpicklable
from agentflow.errors.suspect_results import warn_of_results
from agentflow.execution.placement.choice import Choice, Job
from agentflow.execution.placement.function_placement import (
    Capture,
    FunctionPlacement,
    Needs,
    Placements,
    RunsOn,
    Variables,
)
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.reach.search import Search
from agentflow.execution.reach.wrappers import unwrapped
from agentflow.execution.snapshots.blobs import Blobs
from agentflow.execution.snapshots.call_constants import constants_in
from agentflow.execution.snapshots.contents import CallContents
from agentflow.execution.snapshots.snapshot import PickledFunction
from agentflow.execution.submission.compile import CallTable, options_at
from agentflow.execution.task_context.copied_variables import is_sent_by_value
from agentflow.execution.task_context.initializer import Initializer
from agentflow.execution.task_context.once_per_process import OncePerProcess
from agentflow.executors.choose import stays_in_process, stays_on_machine
from agentflow.executors.own_modules import OwnModules
from agentflow.executors.spawning import core_count, has_gil
from agentflow.objects.temporary_values import TemporaryValue
from agentflow.serialization.packing import CREATE_IN_TASK, find_culprit
from agentflow.serialization.pickling import forget_kept_caches, is_picklable

if TYPE_CHECKING:
    from agentflow.execution.module_variables.offering import ModuleOffers


class Placer:
    """Creates the placements for one cluster. Any thread may use it.

    Parameters
    ----------
    executors_for : callable
        Returns the executors of the workers that can take a task with the given options, or of all workers for None.
    new_path : callable
        Returns an unused path for a temporary file.
    """

    def __init__(
        self, executors_for: Callable[[TaskOptions | None], Collection[Any]], new_path: Callable[[], str]
    ) -> None:
        self._executors_for = executors_for
        self._blobs = Blobs(new_path)
        self._own_modules = OwnModules()
        self._module_offers: ModuleOffers | None = None
        """It is made for the first program that imports modules of its own."""
        self._making_offers = threading.Lock()
        self.cores = core_count()
        self._latest_files: list[TemporaryValue] = []
        """Keeps the latest snapshot's files alive, so that the next run need not write the same variables again."""

    def place(
        self, run: SubmitRun | Grown, table: CallTable, search: Search, parent: Placements | None = None
    ) -> None:
        """Set `table.placements`, or raise if an `executor=` cannot be honoured.

        For a workflow that a task has returned, `run` is a `Grown`, and `parent` has the placements of that task's
        workflow. If no call has an `executor=` and all workers have threads, there is nothing to decide.
        """
        if not table.executors and all(map(stays_in_process, self._executors_for(None))):
            return
        earlier_classes: dict[int, type] = {}
        own = [
            self._new_placement(run, table, positions, search, earlier_classes)
            for positions in _group_calls(run, table)
            if _calls_users_function(run, table, positions[0])
        ]
        if not own:
            return
        of_run: list[FunctionPlacement] = parent.of_run if parent else []
        of_run.extend(own)
        table.placements = Placements(own, _by_position(own, len(table.calls)), self.cores, of_run)

    def renew(self, table: CallTable) -> None:
        """Repeat steps 3 and 4 before tasks run again, because the user may have corrected a global or a helper."""
        if table.placements is None:
            return
        search = Search()
        earlier_classes: dict[int, type] = {}
        for placement in table.placements.own:
            if placement.takes_snapshot:
                placement.drop_snapshot()
                self._take_snapshot(placement, table, search, earlier_classes, is_as_submitted=False)

    def close(self) -> None:
        """Free the values of module variables, and the caches of the threads' copies of memoized functions."""
        forget_kept_caches()
        if self._module_offers is not None:
            self._module_offers.close()

    def _new_placement(
        self,
        run: SubmitRun | Grown,
        table: CallTable,
        positions: Sequence[int],
        search: Search,
        earlier_classes: dict[int, type],
    ) -> FunctionPlacement:
        """Take steps 2 to 4 for one group of calls. Its first call stands for all."""
        first = positions[0]
        name = run.function_names[run.functions[first] if run.functions else 0]
        options = options_at(run, first)
        worker_executors = self._executors_for(options)
        asked = table.executors[first] if table.executors else None
        if asked:
            _check_option(name, asked, options, worker_executors)
        elif "auto" in worker_executors:
            asked = "auto"

        executors = [asked] if asked else worker_executors
        copying_executors = [executor for executor in executors if not stays_in_process(executor)]
        placement = FunctionPlacement(
            name=name,
            function=_function_key(table.calls[first]),
            positions=positions,
            options=options,
            asked=asked,
            has_local_processes=any(map(stays_on_machine, copying_executors)),
            runs_on=RunsOn(asked),  # None gives BY_WORKER
            variables=_variables_under(executors),
            why=Choice.UNMEASURED.value if asked == "auto" else "executor= says so",
            job=_job_of(run, table, positions, options),
        )
        if placement.takes_snapshot:
            # The calls see the variables as they were at submission only if all of them use the snapshot. A worker's
            # thread, or another machine, gets the variables as they are when its call starts.
            all_use_snapshot = placement.variables is Variables.COPIED and all(
                map(stays_on_machine, executors)
            )
            self._take_snapshot(placement, table, search, earlier_classes, is_as_submitted=all_use_snapshot)
        return placement

    # --- Step 3: the snapshot -------------------------------------------------------------------------------

    def _take_snapshot(
        self,
        placement: FunctionPlacement,
        table: CallTable,
        search: Search,
        earlier_classes: dict[int, type],
        *,
        is_as_submitted: bool,
    ) -> None:
        """Pickle the function of a placement, and go on to step 4. If that fails, apply `_handle_unpicklable`.

        `earlier_classes` has the program's classes that the workflow's earlier functions use, by `id`, and gains those
        of this function. In `fit(load())`, `fit` may get an instance of a class that only `load` names.
        """
        has_all_calls = len(placement.positions) == len(table.calls)
        calls: Any = table.calls if has_all_calls else table.calls_at([*placement.positions])
        try:
            capture = self._pickle(calls, search, earlier_classes, is_auto=placement.asked == "auto")
        except Exception as error:  # a class's own `__reduce__` may raise anything
            _handle_unpicklable(placement, calls[0], error)
            return
        contents = capture.contents
        if contents.incomplete:
            warn_of_results(
                f"{placement.name} uses {contents.incomplete}, so the calls in processes do not see it; "
                f'{CREATE_IN_TASK}, or write executor="threads"'
            )
        earlier_classes |= {
            key: code for key, code in contents.code.items() if _is_class_with_methods(code, search)
        }
        if capture.snapshot and capture.snapshot.files:
            self._latest_files = capture.snapshot.files
        initializer = table.settings.initializer
        if self._own_modules.files():
            from agentflow.execution.module_variables.offering import ModuleOffers

            with self._making_offers:
                self._module_offers = self._module_offers or ModuleOffers(self._blobs)
            offered = self._module_offers.take(
                search,
                contents.code.values(),
                initializer.call if initializer else None,
                takes_results=calls[-1].has_handles,
                is_single=len(table.calls) == 1,
            )
            capture = capture._replace(offered=offered)
        if placement.asked == "auto":
            self._prepare_auto(placement, capture, search, initializer, is_as_submitted=is_as_submitted)
        else:
            placement.set_snapshot(capture, is_as_submitted=is_as_submitted)

    def _pickle(
        self, calls: Sequence[Call], search: Search, earlier_classes: dict[int, type], *, is_auto: bool
    ) -> Capture:
        """Search some calls and take their snapshot, or raise.

        It is stricter for "auto", which can still stay on threads, and must find out now whether it has to.
        """
        contents = CallContents(is_strict=is_auto)
        contents.add_calls(calls)
        # The last call stands for all. The first would not do: in `step(step(x))` it is the one that takes no result.
        takes_results = calls[-1].has_handles
        if takes_results:
            contents.passed |= earlier_classes
        if is_auto:
            from agentflow.execution.snapshots.sharing import namespaces_in

            # Each thread gets its own copy of a class that only holds settings, unless that class is an argument.
            settings_classes = namespaces_in(search.reached(contents.objects))
            contents.namespaces = {cls for cls in settings_classes if id(cls) not in contents.passed}
        # A constant is an object that must keep its identity in pickles, such as a sentinel; see `call_constants`.
        # Only the first call is searched, since each constant is put into the memo for every result's pickle.
        constants = constants_in(search, calls[:1])
        # `objects` are what the snapshot has to contain: the callees, and the code and sentinels in the arguments.
        if not contents.objects and not constants:
            return Capture(contents, constants, snapshot=None)
        # A thread keeps its copy between batches, so a process does too: a dict that the calls use as a memo stays filled.
        is_kept = is_auto and len(calls) > 1
        snapshot = PickledFunction(contents, constants, self._blobs, is_kept=is_kept)
        # `has_objects` is not about that list. It says that taking the snapshot met more than code and built-in data.
        if is_auto and contents.has_objects:
            snapshot.check()  # an object may be pickled without an error, and still fail to load
        return Capture(contents, constants, snapshot)

    # --- Step 4: what "auto" knows without measuring --------------------------------------------------------

    def _prepare_auto(
        self,
        placement: FunctionPlacement,
        capture: Capture,
        search: Search,
        initializer: Initializer | None,
        *,
        is_as_submitted: bool,
    ) -> None:
        """Give a placement of "auto" its snapshot, and settle it if no measurement could change where it runs.

        The first case that applies decides:

            case                                       example                           runs_on    variables
            the initializer cannot be pickled          it uses a global lock             THREADS    SHARED
            the calls only write to a module's data    `mylib.seen.append(x)`            THREADS    SHARED
            coroutines on a shared loop; see below     `concurrency=10`, `initializer=`  THREADS    SHARED
            the workers have only processes            `Cluster(executor="processes")`   PROCESSES  COPIED
            a thread cannot have its own copy          there is an `initializer=`        PROCESSES  COPIED
            processes would not help                   the machine has one core          THREADS    COPIED
            none of these                              `return x * rate`                 EITHER     COPIED

        The third case applies only if the coroutines also use a class with data, or anything of which a thread cannot have
        its own copy.
        """
        from agentflow.execution.snapshots.sharing import ClassAndModuleState

        code = list(capture.contents.code.values())
        state = ClassAndModuleState(search, code)
        class_data = state.describe_class_data()
        needs = Needs(
            imports=[*state.imports(), *_loaded_libraries(capture.contents)],
            module_variables=state.module_variables(),
            class_copies=bool(class_data),
        )
        placement.set_needs(needs)
        placement.set_snapshot(capture, is_as_submitted=is_as_submitted)

        # This describes what only a process can have its own copy of, or is empty.
        uncopyable = (
            "the variables of the initializer" if initializer else state.uncopyable_for_threads(class_data)
        )
        options = placement.options
        shares_event_loop = bool(options.share)
        has_only_processes = all(executor == "processes" for executor in self._executors_for(options))
        if initializer and not is_picklable(initializer):
            placement.share_variables("the initializer cannot be sent to a process")
        elif written := state.write_only_module_variable():
            placement.share_variables(f"they write to `{written}` of an imported module")
        elif shares_event_loop and (uncopyable or class_data):
            placement.share_variables("they are coroutines on one event loop")
        elif has_only_processes:
            placement.settle(RunsOn.PROCESSES, "their workers have only processes")
        elif uncopyable:
            placement.settle(RunsOn.PROCESSES, f"threads cannot have their own copy of {uncopyable}")
        elif why := self._why_threads(code, options):
            placement.settle(RunsOn.THREADS, why)
        elif placement.runs_on is RunsOn.PROCESSES:
            # Only the code before this retry needed processes. The pool compares modules only for EITHER.
            placement.settle(RunsOn.EITHER, Choice.UNMEASURED.value)

    def _why_threads(self, code: Sequence[Any], options: TaskOptions) -> str:
        """Return why processes would not help calls that use these functions and classes, or "" if they might."""
        if self.cores == 1:
            return "there is only one core"
        if not has_gil():
            return "this Python has no GIL"
        if options.locks or options.rate or options.share:
            return "they have a lock, a rate limit or a shared event loop"
        for fn in code:
            if type(fn) is OncePerProcess:
                return f"every process would have to call {name_of(fn)}() again"
        return ""


# --- Step 1: groups of calls --------------------------------------------------------------------------------


def _group_calls(run: SubmitRun | Grown, table: CallTable) -> Collection[Sequence[int]]:
    """Group the positions of the calls that have the same function, `executor=`, and options for where they run.

    The calls `load(a), load(b), fit(...), load(c, executor="threads")` give `[0, 1], [2], [3]`.
    """
    # The run stores each distinct set of options once, and `option_of` has the index of each call's set.
    distinct_keys = list(map(_options_key, run.options))
    option_keys = list(map(distinct_keys.__getitem__, run.option_of))
    # Each column has one value for each call. In a map all values are equal, and the loop below is not needed.
    columns = (run.functions, option_keys, table.executors)
    varying = [column for column in columns if len(set(column)) > 1]
    if not varying:
        return [range(len(table.calls))] if table.calls else []
    groups: dict[object, list[int]] = {}
    for position, key in enumerate(zip(*varying, strict=True)):
        groups.setdefault(key, []).append(position)
    return groups.values()


def _options_key(options: TaskOptions) -> tuple[object, ...]:
    """Return the options that affect a placement. Calls that differ only in others, such as `retries=`, share one."""
    is_limited = bool(options.locks or options.rate)
    resource_names = dict(options.resources).keys()
    return options.group, options.requires, options.cap, options.share, is_limited, *resource_names


def _calls_users_function(run: SubmitRun | Grown, table: CallTable, position: int) -> bool:
    """Return False for a task without a function, and for the one that agentflow adds to join the chunks of a map."""
    return table.calls[position] is not None and not ParsedId(run.ids[position]).is_joiner


def _by_position(placements: Sequence[FunctionPlacement], tasks: int) -> list[FunctionPlacement | None]:
    """Return the value of `Placements.by_position` for a workflow with this many tasks."""
    if len(placements[0].positions) == tasks:
        return []
    known = {position: placement for placement in placements for position in placement.positions}
    return list(map(known.get, range(tasks)))


# --- Step 2: the option -------------------------------------------------------------------------------------


def _check_option(name: str, asked: str, options: TaskOptions, worker_executors: Collection[Any]) -> None:
    """Raise unless every worker that may get the calls can honour their `executor=`."""
    refusal = f"{name} was not submitted: executor={asked!r} cannot be honoured, because"
    has_concurrency = options.share and not options.share.is_implied
    for executor in worker_executors:
        if executor not in ("auto", "threads", "processes"):
            raise InvalidConfig(
                f"{refusal} the calls may go to a worker whose executor is {executor!r}; leave it out, or name a group= of "
                "workers with threads",
                field="executor",
            )
        needs_pool = asked == "processes" and executor != "processes"
        if needs_pool and has_concurrency:
            raise InvalidConfig(
                f"{refusal} concurrency= needs a process that belongs to the worker; leave out one of the two, or use "
                'af.Cluster(executor="processes")',
                field="executor",
            )


def fixed_executor(asked: str) -> InvalidConfig:
    """Return the error with which a home, or a cluster on several machines, refuses an `executor=`. They have no `Placer`.

    A *home* is a cluster of processes that was started with `af.Cluster(home=...)`.
    """
    return InvalidConfig(
        f"executor={asked!r} cannot be honoured, so nothing was submitted: at a home or on several machines, each worker "
        "has one executor. Leave it out, and name the group= of workers that have the one you want",
        field="executor",
    )


def _variables_under(executors: Collection[Any]) -> Variables:
    """Return which variables the calls see if they may go to any of these executors.

    Examples
    --------
    >>> _variables_under(["threads"]).name
    'SHARED'
    >>> _variables_under(["auto"]).name, _variables_under(["processes", "ray"]).name
    ('COPIED', 'COPIED')
    >>> _variables_under(["threads", "processes"]).name
    'BY_WORKER'
    """
    if all(map(stays_in_process, executors)):
        return Variables.SHARED
    if any(map(stays_in_process, executors)):
        return Variables.BY_WORKER
    return Variables.COPIED


def _function_key(call: Call | None) -> object:
    """Return the value of `FunctionPlacement.function`."""
    assert call is not None, "a task without a function gets no placement"
    fn = unwrapped(call.fn)
    return name_of(fn), getattr(fn, "__code__", None)


def _job_of(run: SubmitRun | Grown, table: CallTable, positions: Sequence[int], options: TaskOptions) -> Job:
    """Return how many of a group's calls can run side by side, and whether the masters will batch them."""
    # In `step(step(step(x)))` each call needs the one before, which leaves no work for a second process. The last two
    # calls stand for all.
    is_chain = len(positions) > 1 and positions[-2] in run.dependencies[positions[-1]]
    is_limited_to_one = options.cap and options.cap.count == 1
    parallel_calls = 1 if is_chain or is_limited_to_one else len(positions)
    is_batched = len(table.calls) > 1 and not options.cap and not options.resources
    return Job(parallel_calls, is_batched=is_batched)


# --- Helpers of steps 3 and 4 -------------------------------------------------------------------------------


def _handle_unpicklable(placement: FunctionPlacement, call: Call, error: Exception) -> None:
    """Keep the calls of "auto" on threads, and refuse those of "processes".

    Without an `executor=` the submission goes on, and each call that is sent to a process reports the error.
    """
    if placement.asked == "auto":
        placement.share_variables(f"{_culprit(call, error)} cannot be sent to a process")
    elif placement.asked == "processes":
        culprit = _culprit(call, error)
        raise Unpicklable(
            f'{placement.name} was not submitted: executor="processes" needs to pickle {culprit}, which fails '
            f'({type(error).__name__}: {error}); {CREATE_IN_TASK}, or write executor="threads"',
            culprit=culprit,
        ) from None


def _culprit(call: Call, error: Exception) -> str:
    """Describe the part of a call that cannot be pickled. The function is searched before its arguments."""
    if isinstance(error, Unpicklable):
        return str(error.culprit)
    with_arguments = functools.partial(call.fn, *call.args, **call.kwargs)
    for searched in (unwrapped(call.fn), with_arguments):
        culprit = find_culprit(searched)[0]
        if culprit:
            return culprit
    return "an argument or a variable"


def _is_class_with_methods(code: Any, search: Search) -> bool:
    """Return whether this is a class with methods that a process cannot import, such as one defined in a notebook."""
    return isinstance(code, type) and is_sent_by_value(code) and bool(search.reached([code]).functions)


def _loaded_libraries(contents: CallContents) -> list[str]:
    """List the installed modules that a process imports when it unpickles the calls."""
    return [module for module in contents.modules if module in sys.modules and not is_local(module)]
