"""Submits runs, follows their progress, and cancels, retries and releases them.

A submission has two halves. The functions and arguments go into the object store, as a `CallTable` under the key
`("payload", idempotency_key)`. Only the graph goes to the masters, as a `SubmitRun`. `RunManager._submit` has the steps.

A run's state is in two places as well. The masters have it in their tables, which `backend.plane()` returns, and this
process builds a `RunProgress` from the leader's updates. Either may be behind the other.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import logging
import math
import threading
import warnings
import weakref
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import starmap
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

import msgspec

from agentflow._util.live_handles import future_types, has_handles
from agentflow._util.system.garbage import CollectionWatcher
from agentflow._util.text import some_of
from agentflow.backends.backend import Backend, Callback
from agentflow.backends.checks import check_readable
from agentflow.cluster.commands import Commands
from agentflow.cluster.freeing.freed import call_here, freed_error, restore, with_restored
from agentflow.cluster.freeing.retention import (
    Retention,
    RunRegistry,
    delete_stored,
    exclusive_attempts,
    side_keys,
)
from agentflow.cluster.freeing.spare_results import SpareResults
from agentflow.cluster.runs.failing_jobs import FailingJob
from agentflow.cluster.runs.results import COMPLETED, wait_for
from agentflow.cluster.runs.run import Cancelled, Run, progress_of
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.cluster.submitting.draws import Draws
from agentflow.cluster.submitting.slot_shortage import SlotShortage, count_slots
from agentflow.cluster.submitting.submit import map_flow
from agentflow.core.control.commands import (
    CancelRun,
    ClientCommand,
    ForgetRun,
    KeyGet,
    Reprioritize,
    RetryRun,
    SubmitRun,
    TaskOptions,
    Tick,
)
from agentflow.core.control.placement import MAX_NESTING
from agentflow.core.control.runs import RunState
from agentflow.core.nodes.client import Watch
from agentflow.core.nodes.orders import order_again
from agentflow.core.scheduling import Call, Workflow
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.tasks import TaskPriority
from agentflow.core.scheduling.workflow import calls_in, nodes_in, settings_in
from agentflow.errors import (
    AgentflowError,
    InvalidConfig,
    NoSuchTask,
    ObjectLost,
    Refused,
    StorageFailed,
    Unknown,
)
from agentflow.errors.tracebacks import level_of_caller
from agentflow.execution.fingerprints.calls import Fingerprinter
from agentflow.execution.placement.function_placement import Variables
from agentflow.execution.reach.definitions import definitions_of
from agentflow.execution.reach.search import Reached, Search
from agentflow.execution.submission.compile import CallTable, Keep, compile_flow, two_of_each
from agentflow.execution.submission.lost_writes import refuse_lost_writes
from agentflow.execution.submission.marks import CodeMarks, differing_part, marks_of, note_retry
from agentflow.execution.submission.repeats import Repeats, note_submission
from agentflow.execution.submission.shared_globals import GlobalsWatch, SharedGlobals
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.execution.task_context.initializer import Initializer
from agentflow.execution.telemetry.tracing import spans_here
from agentflow.execution.worker.cached_results import is_evicted, loaded
from agentflow.execution.worker.call_arguments import InputsLost
from agentflow.execution.worker.failures import Raised
from agentflow.execution.worker.slot_lending import level_here
from agentflow.ids import CLIENT, AttemptId, RunId, TaskId
from agentflow.introspection.cells import variable_of
from agentflow.introspection.reach import walk
from agentflow.objects.base import Key
from agentflow.objects.lending import StoredValue
from agentflow.objects.memory_limit import allowed_bytes
from agentflow.objects.upkeep import Upkeep
from agentflow.observe.status.stale_results import stale_advice, stale_ids
from agentflow.serialization.memo_tokens import cleared_here
from agentflow.task_output.task_warnings import NotCached

if TYPE_CHECKING:
    from agentflow.cluster.cache import Cache
    from agentflow.cluster.submitting.caching import Caching, Existing
    from agentflow.cluster.submitting.reuse import EarlierRun
    from agentflow.execution.cache.plan import Plan
    from agentflow.observe.tables.rows import Source

REGISTER_SECS: Final = 5.0
"""How long `attach` waits for the reply that registers a run that the masters already have."""

_T = TypeVar("_T")

_log = logging.getLogger("agentflow")


class RunManager:
    """The runs of one cluster, as seen by this process.

    Any thread may call it. Only the loop registers, resumes and removes runs, when the masters' reply arrives, so an
    interrupt of the caller cannot separate a command from its bookkeeping. Other state changes in single operations.

    Parameters
    ----------
    cluster : Cluster or Simulation
        The public object. Runs refer to it for their tables and views; the manager does not call it.
    backend : Backend
        The cluster's nodes and object store.
    commands : Commands
        Sends commands to the masters.
    retention : Retention, optional
        Frees unreferenced runs. Without it, as in a simulation, every run is kept.

    Attributes
    ----------
    registry : RunRegistry
        The runs that this process knows.
    cache : Cache or None
        The cache that its runs use.
    initializer : Initializer or None
        What a thread or process calls before its first task of these runs.
    """

    is_traced = True
    """Whether runs get OpenTelemetry spans if the program has a tracer."""

    def __init__(
        self, cluster: Source, backend: Backend, commands: Commands, retention: Retention | None = None
    ) -> None:
        self.cluster = cluster
        self.backend = backend
        self.retention = retention
        self.registry = RunRegistry() if retention is None else retention.registry
        self._shortage = SlotShortage(backend)
        self._spare = SpareResults()
        self._failing: weakref.WeakKeyDictionary[Repeats, FailingJob] = weakref.WeakKeyDictionary()
        """The first failures of each job that has several runs, such as an `imap`. Its `Repeats` identifies the job."""
        self._draws = Draws(backend)
        self._shared_globals = SharedGlobals(
            backend.sends_functions, functools.partial(count_slots, backend, with_drained=True)
        )
        self._commands = commands
        self._undeleted: dict[RunId, _Released] = {}
        """The released runs that still have objects in the store."""
        self._deleter = Upkeep("agentflow-release")
        """Deletes them if the caller of `forget` has stopped waiting."""
        self.cache: Cache | None = None
        self.initializer: Initializer | None = None
        self._caching: Caching | None = None
        """It exists once the cluster has a cache or has been given `reuse=`. Only then are files observed."""
        self._starting_caching = threading.Lock()
        self._unreadable: set[AttemptId] = set()
        """The values that could not be loaded from the cache."""
        self._collections: CollectionWatcher | None = None
        self._watching_collections = threading.Lock()

    @functools.cached_property
    def _memory_bytes(self) -> float:
        # A simulation gives the same run on every machine, and also works without psutil.
        return math.inf if self.backend.moves_time else allowed_bytes()

    def watch_collections(self) -> CollectionWatcher:
        """Return a watcher of the garbage collector that lasts until `abandon_all`."""
        with self._watching_collections:
            if self._collections is None:
                self._collections = CollectionWatcher()
            return self._collections

    # --- Submitting -----------------------------------------------------------------------------------------

    def submit(
        self,
        flow: Workflow,
        key: str | None = None,
        timeout: float | None = None,
        *,
        keep: Keep = None,
        reuse: Run | None = None,
        settings: CallerSettings | None = None,
        tick: Tick | None = None,
        repeats: Repeats | None = None,
        is_reusable: bool = True,
    ) -> Run:
        """Submit a workflow and return its run once a majority of the masters has stored it.

        Parameters
        ----------
        flow, key, timeout, keep, reuse
            As for `ClusterAPI.submit`, where `key` is `idempotency_key` and `timeout` is `commit_timeout`.
        settings : CallerSettings, optional
            The library settings for its tasks; by default those of this thread.
        tick : Tick, optional
            Marks the run of a schedule.
        repeats : Repeats, optional
            Given if the workflow is one part of a job, such as an `imap`. It numbers the job's equal calls for the cache.
        is_reusable : bool
            Whether the user gets the run, and so may pass it as `reuse=`. A part of a job never is.
        """
        note_submission()
        if reuse is not None:
            self._check_reused(reuse)
            self.start_caching()
        spans = spans_here() if self.is_traced else None
        settings = self.settings_for_tasks(settings)
        caching = self._caching  # read once, since another thread may start caching
        plan = None
        if caching is not None:
            plan = caching.plan(flow, settings, repeats, has_reuse=reuse is not None)
        failing = None
        if repeats is not None:  # the parts of a job count their failures together, and warn once
            failing = self._failing.setdefault(repeats, FailingJob(has_parts=True))
        request = _Request(
            flow=flow,
            timeout=timeout,
            keep=keep,
            reuse=reuse,
            settings=settings,
            tick=tick,
            caching=caching,
            plan=plan,
            repeats=repeats,
            is_reusable=is_reusable and repeats is None,
            failing=failing,
        )
        submit = functools.partial(self._submit, request, key)
        run: Run = submit() if spans is None else spans.submit(flow.name, submit, progress_of)
        if repeats is not None:
            repeats.commit()
        return run

    def settings_for_tasks(self, captured: CallerSettings | None = None) -> CallerSettings:
        """Return the caller's settings, by default this thread's, with the cluster's initializer."""
        settings = CallerSettings.capture() if captured is None else captured
        if self.initializer:
            return settings._replace(initializer=self.initializer)
        return settings

    def submit_map(
        self,
        fn: Callable[..., Any],
        columns: Sequence[Sequence[Any]],
        options: dict[str, Any],
        key: str | None,
        repeats: Repeats,
        first_item: int,
    ) -> Run:
        """Submit a batch of a stream: one task for each row of `columns`."""
        flow = map_flow(fn, columns, None, options)
        flow.first_item = first_item
        return self.submit(flow, key, repeats=repeats)

    def start_caching(self) -> None:
        """Record which files the tasks of all further runs use, and use the `cache` if there is one."""
        from agentflow.cluster.submitting.caching import Caching  # most programs never load it

        with self._starting_caching:
            self._caching = caching = self._caching or Caching(self.cluster, self.cache)
        # A simulation is never closed, so it has the hooks only during each submission and each call.
        if not (self.backend.closed or self.backend.moves_time):
            caching.hold_hooks()
        if self.retention is not None:
            self.retention.has_facts = True

    def _submit(self, request: _Request, key: str | None, traceparent: str = "") -> Run:
        """Find the results that exist already, compile the workflow, warn of likely mistakes, and send the run."""
        flow = request.flow
        is_new_key = key is None
        key = self.backend.new_key() if key is None else _checked_key(key)
        self._check_sources(flow)
        if isinstance(request.keep, Iterator):  # it is read twice
            request = request._replace(keep=list(request.keep))

        code = self._read_code(request)
        found = self._find_results(request, code)
        command, table = self._compile(request, key, code, found, traceparent)
        # This warning comes before the others, so that it also appears if the placement is refused.
        if flow.asks_for_cache and self.cache is None and request.reuse is None:
            _warn_of_no_cache()
        refuse_lost_writes(table.calls)
        command = self._choose_placements(command, table, code.search)
        if table.placements or self.backend.sends_functions():
            # Other processes have their own memoized values, and must learn which ones the program has cleared.
            table.settings = table.settings._replace(cleared=cleared_here())
        self._draws.keep_apart(flow, command, table, found.sources, code.search)
        self._warn_of_mistakes(command, table, code.search)
        watch = self._watch_globals(request, code, command, table)

        run = Run("", flow, command.ids, key, self, tuple(table.ends))  # the masters choose its id
        progress = progress_of(run)
        progress.marks = code.marks
        progress.definitions = definitions_of(code.reached.functions)
        progress.placements = table.placements
        progress.cleared = table.settings.cleared
        progress.watch = watch
        progress.failing = request.failing
        if found.existing is not None:
            progress.cache_hits = found.existing.times_of_hits()

        try:
            return self._send(request, run, command, table, found.existing, is_new_key=is_new_key)
        except Refused as error:
            if not hasattr(error, "freed"):
                raise
            # Another run has freed a result that this one takes. Once this process has the update that says so,
            # `_find_results` restores the value, so submit again.
            source, at = found.sources[error.freed]
            wait_for(source, functools.partial(_is_freed_or_final, source, at), request.timeout, "its update")
            return self._submit(request, key, traceparent)

    def _check_sources(self, flow: Workflow) -> None:
        """Raise if a workflow takes an output of another cluster."""
        for output in flow.sources.values():
            if output.home is not self.cluster:
                raise InvalidConfig(
                    f"{output!r} belongs to another cluster; pass its value instead", field="args"
                )

    # --- Submitting: finding results ------------------------------------------------------------------------

    def _read_code(self, request: _Request) -> _Code:
        """Hash a workflow's code. Every run needs this, because any run may later be retried or passed as `reuse=`."""
        fingerprinter = Fingerprinter(is_thorough=request.reuse is not None)
        with contextlib.nullcontext() if request.caching is None else request.caching.hooks():
            marks = marks_of(request.flow, fingerprinter)
        search = Search()
        reached = search.reached(filter(callable, fingerprinter.hashed_code()))
        return _Code(marks, search, reached, fingerprinter)

    def _find_results(self, request: _Request, code: _Code) -> _FoundResults:
        """Find the results that exist already: in the reused run, in the cache, and in the runs whose outputs it takes."""
        existing = None
        taken: dict[TaskId, AttemptId] = {}
        if request.caching is not None:
            earlier = None if request.reuse is None else self._earlier_run(request.reuse, request.timeout)
            existing = request.caching.find(
                request.flow,
                request.settings,
                request.keep,
                plan=request.plan,
                earlier=earlier,
                marks=code.marks,
                fingerprinter=code.fingerprinter,
                is_reusable=request.is_reusable,
            )
        if existing is not None:
            taken.update(existing.taken)

        sources = self._sources_of(request.flow)
        for source, _ in sources.values():
            source.caller.has_passed_on = True
        # An unfinished run may free a result before the masters get this submission.
        at_risk = [name for name, (source, at) in sources.items() if not _is_freed_or_final(source, at)]
        # A freed result is restored from the masters' tables, which therefore must have the whole of its run.
        for source_id in {source.id for source, at in sources.values() if at in source.released}:
            self.wait_for_tables(source_id)
        if sources:
            from agentflow.cluster.freeing.freed_sources import restore_sources

            taken.update(restore_sources(sources))
        return _FoundResults(taken=taken, existing=existing, sources=sources, at_risk=at_risk)

    def _sources_of(self, flow: Workflow) -> dict[TaskId, tuple[RunProgress, int]]:
        """Return the other run and the task's position in it, for each result that a workflow takes from one."""
        sources = {}
        for name, output in flow.sources.items():
            run = self.registry.progress(output.run)
            if run is None or self.backend.closed or output.task not in run.position:
                return {}  # the submission will be refused
            sources[name] = run, run.position[output.task]
        return sources

    def _check_reused(self, run: Run) -> None:
        """Raise unless the value of `reuse=` is a run of this cluster."""
        if not isinstance(run, Run) or run.id not in self.registry:
            is_run_id = isinstance(run, str) and run in self.all()
            hint = f"; write reuse=cluster.attach({run!r})" if is_run_id else ""
            raise InvalidConfig(f"reuse={run!r} is not a run of this cluster{hint}", field="reuse")

    def _earlier_run(self, run: Run, timeout: float | None) -> EarlierRun | None:
        """Return what `reuse=` needs to know of a run, or None if its results are known to be wrong."""
        from agentflow.cluster.submitting.reuse import EarlierRun, tables_of

        progress = progress_of(run)
        progress.note_outcome_read()
        if self.why_mixed(progress):
            return None
        kept = {task: made for task, made in run.values_made().items() if not self.is_freed(run.id, made)}
        tables = self._read_current(run.id, lambda: tables_of(self.backend.plane().runs.get(run.id)), timeout)
        was_unreferenced = self.retention is not None and self.retention.has_freed(run.id)
        return EarlierRun(progress, kept, tables, was_unreferenced)

    # --- Submitting: compiling ------------------------------------------------------------------------------

    def _compile(
        self, request: _Request, key: str, code: _Code, found: _FoundResults, traceparent: str
    ) -> tuple[SubmitRun, CallTable]:
        """Return the command for the masters, and the table of calls for the workers."""
        command, table = compile_flow(
            request.flow,
            key=key,
            payload=key,
            keep=request.keep,
            taken=found.taken,
            settings=request.settings,
            memory_bytes=self._memory_bytes,
        )
        # On threads alone a task can use the future itself, as it would in a plain loop.
        if future_types() and (self.backend.sends_functions() or "processes" in table.executors):
            from agentflow.execution.submission.table_futures import mark_futures

            mark_futures(table)
        if found.existing is not None:
            command = found.existing.add_to(command, table)
        if found.at_risk:  # the masters refuse the run if they have freed one of these; see `_submit`
            presumed_stored = tuple(table.position[name] for name in found.at_risk if name not in found.taken)
            command = msgspec.structs.replace(command, presumed_stored=presumed_stored)
        if request.repeats is not None and any(options.joint for options in command.options):
            # The runs of one `imap` with `batch_size=` share a limit on splitting failed batches; see `SubmitRun.job`.
            request.repeats.job_key = request.repeats.job_key or key
            command = msgspec.structs.replace(command, job=request.repeats.job_key)
        table.about = (request.flow, code.marks)
        table.traceparent = traceparent
        return self._finalize(command, request.tick), table

    def _finalize(self, command: SubmitRun, tick: Tick | None) -> SubmitRun:
        """Add the nesting level and the tick to a command, and check that the cluster can accept it."""
        if level := level_here():  # a task is submitting
            if level > MAX_NESTING:
                raise Refused(
                    f"{command.name!r} would be nested {level} levels deep in runs that tasks submitted, and "
                    f"{MAX_NESTING} is the most. If you intend that, let the tasks return a Workflow, so that none has to wait"
                )
            command = msgspec.structs.replace(command, level=level)
        if tick is not None:
            command = msgspec.structs.replace(command, tick=tick)
        check_readable(command.packed())
        return command

    def _choose_placements(self, command: SubmitRun, table: CallTable, search: Search) -> SubmitRun:
        """Choose threads or processes for each function, and return the command with the rules that suit the choice."""
        if has_handles():  # the search takes as long as pickling the calls
            from agentflow.cluster.submitting.handle_checks import check_handles

            check_handles(self.backend, command, table)
        self.backend.place(command, table, search)
        return msgspec.structs.replace(command, rules=self.backend.rules_for(command, table))

    # --- Submitting: warning --------------------------------------------------------------------------------

    def _warn_of_mistakes(self, command: SubmitRun, table: CallTable, search: Search) -> None:
        """Warn of the mistakes that show in the calls, or raise."""
        if any(options.cap for options in command.options):
            self._shortage.check(command)
        if self.backend.sends_functions():
            # At a home, the nodes are neither in this process nor on another machine.
            has_own_nodes = self.backend.deployment.holds_nodes
            is_at_home = not has_own_nodes and not self.backend.distant_place(TaskOptions())
            _note_changed_variables(command, table, search, is_at_home=is_at_home)

    def _watch_globals(
        self, request: _Request, code: _Code, command: SubmitRun, table: CallTable
    ) -> GlobalsWatch | None:
        """Return what watches, while the calls run, the global variables that they share with the program."""
        if self.backend.moves_time:  # a simulation makes one call at a time, in a repeatable order
            return None
        # A run fails if the program submits its function again with another value of a global. Streams, executors and
        # schedules submit again by themselves, so they only get a warning.
        may_fail = request.is_reusable and request.tick is None
        return self._shared_globals.watch(command, table, code.search, code.reached, may_fail=may_fail)

    # --- Submitting: sending --------------------------------------------------------------------------------

    def _send(
        self,
        request: _Request,
        run: Run,
        command: SubmitRun,
        table: CallTable,
        existing: Existing | None,
        *,
        is_new_key: bool,
    ) -> Run:
        """Put the calls and the cache's hits into the object store, and send only the graph to the masters.

        Return `run`, or the run that this process already has for the idempotency key.
        """
        key = command.key
        objects = self.backend.calls.objects
        submission = _Submission(self, run, request.reuse, is_first=is_new_key or not self._has_calls(key))
        try:
            # Calls that are stored under the key already stay, because the key's run may be using them.
            if submission.is_first or self._are_calls_stale(key):
                self.backend.prepare_calls(table)
                objects.put(("payload", key), StoredValue(table))  # its arguments are copies already
                if table.hints:  # the run's use of files is recorded; see `cache.run_facts.was_observed`
                    objects.put(("facts", key), True)
            if existing is not None:
                submission.cached_bytes = existing.store_hits(objects)
        except StorageFailed as error:
            error.add_note(f"{request.flow.name!r} was not submitted")
            raise
        except KeyboardInterrupt:  # nothing was sent, so no run will use what is stored
            submission.delete_stored()
            raise
        try:
            self._commands.send(
                CLIENT, command, request.timeout, on_reply=submission.on_reply, tasks=len(command.ids)
            )
        except Unknown as error:
            # The run may have started. With the key, the caller can submit again without starting a second one.
            error.key = key  # type: ignore[attr-defined]
            raise
        if submission.earlier is None:
            return run
        self._check_same_work(submission.earlier, table)
        return submission.earlier

    def _are_calls_stale(self, key: str) -> bool:
        """Return whether the calls stored under an idempotency key were left by a crash and must be replaced."""
        return False  # only a store that outlives the program can have any; see `shared_runs`

    def _check_same_work(self, known: Run, table: CallTable) -> None:
        """Raise if an idempotency key is reused for other calls. The masters can compare only the task ids."""
        if not self._has_calls(known.key):  # they were freed, so there is nothing to compare with
            return
        before: CallTable = self.backend.calls.objects.get(("payload", known.key))
        for task, at in table.position.items():
            old, new = before.calls[before.position[task]], table.calls[at]
            if old is None or new is None or old is new:  # a task without a function has no call
                continue
            if what := differing_part(old, new):
                difference = "another function" if what == "function" else "other arguments"
                raise InvalidConfig(
                    f"the idempotency key {known.key!r} belongs to {known.id} ({known.flow.name!r}), where {task!r} has "
                    f"{difference}; give other work another key",
                    field="idempotency_key",
                )

    # --- Following runs, on the loop ------------------------------------------------------------------------

    def register(self, run: Run, *, is_subscribed: bool = False) -> None:
        """Add a run to the registry, and subscribe to its updates unless the client has done so."""
        self.registry[run.id] = run
        progress = progress_of(run)
        if not progress.done:
            progress.handle = run  # keeps it alive until it ends, even if the program drops it
            if not is_subscribed:
                self._subscribe(progress)

    def _subscribe(self, progress: RunProgress) -> None:
        """Request a run's updates, from the first that this process lacks until the run ends."""
        watch = Watch(progress.id, len(progress.ids), progress.version)
        self.backend.ask(CLIENT, watch, functools.partial(self.on_update, progress))

    def on_update(self, progress: RunProgress, update: Any, final: bool) -> None:
        """Pass an update from the client to its run."""
        if progress.is_outdated_end(update):
            # The reply to a retry has overtaken this update. The run goes on, but an end closes the subscription.
            self._subscribe(progress)
            return
        # Warn only once, because workers may find thousands of lost values one by one.
        if not progress.has_reported_loss and (rerun := progress.replaced_unasked(update)):
            progress.has_reported_loss = True
            progress.context.copy().run(_warn_of_reruns, progress, rerun)
        progress.update(update)
        self._spare.note_update(progress, update)

    def _resume(self, run_id: RunId, version: int, pending: Iterable[range] = ()) -> None:
        """Mark a run as unfinished after a retry has brought it to `version`, and subscribe again if necessary."""
        run = self.registry.get(run_id)
        if run is not None and progress_of(run).resume(version, pending):
            progress_of(run).handle = run
            self._subscribe(progress_of(run))

    # --- Finding runs ---------------------------------------------------------------------------------------

    def attach(self, run_id: RunId) -> Run:
        """Return the run with this id, or raise `NoSuchTask`."""
        backend, registry = self.backend, self.registry
        is_live = not (backend.moves_time or backend.closed)
        if run_id not in registry and is_live and backend.read(lambda: self._is_in_tables(run_id)):
            # A task may ask for its own run before `submit` has returned.
            backend.wait(None, lambda: run_id in registry or not self._is_in_tables(run_id), REGISTER_SECS)
        run = registry.get(run_id)
        if run is None:
            known = self._known_ids()
            if len(known) > 20:
                known = [*known[:10], "...", *known[-10:]]
            names = ", ".join(known)
            message = f"there is no run {run_id!r}; this cluster has {names or 'none'}"
            if self.retention is not None and self.retention.has_dropped_tables:
                message += (
                    ". Older runs that no variable held were freed; Cluster(keep_runs=...) sets how many stay"
                )
            raise NoSuchTask(message, task=run_id)
        return run

    def _known_ids(self) -> list[RunId]:
        """List the ids that `attach` accepts."""
        return list(self.registry)

    def all(self) -> dict[RunId, Run]:
        """Return all runs by id."""
        # The loop may remove a run between the listing and the lookup.
        return {run_id: run for run_id in self.registry if (run := self.registry.get(run_id)) is not None}

    def count(self) -> int:
        """Return the number of runs, without contacting any node."""
        return len(self.registry)

    def _is_in_tables(self, run_id: RunId) -> bool:
        return run_id in self.backend.plane().runs

    def _sync_with_leader(self, timeout: float | None = None) -> None:
        """Do a linearizable read. Afterwards, `read` sees every run that the leader had."""
        self._commands.send(CLIENT, KeyGet(""), timeout)

    def _read_current(self, run_id: RunId, read: Callable[[], _T], timeout: float | None = None) -> _T:
        """Call `read` on tables that have all updates of a run. Without a leader, as after a restart, they may lack some."""
        backend, run = self.backend, self.registry.progress(run_id)
        version = 0 if run is None else run.version

        def is_behind() -> bool:
            state = backend.plane().runs.get(run_id)
            return state is None or len(state.changes) < version

        # One visit to the loop does both, so that the tables cannot change between the read and the check.
        found, is_stale = backend.read(lambda: (read(), run is not None and is_behind()))
        if not is_stale:
            return found
        self._sync_with_leader(timeout)
        return backend.read(read)

    def wait_for_tables(self, run: RunId) -> None:
        """Wait until the tables have all updates of a run, if this thread can."""
        if not (self.backend.closed or self.backend.must_await):
            self._read_current(run, lambda: None)

    def _has_calls(self, key: str) -> bool:
        return ("payload", key) in self.backend.calls.objects

    def submitted_calls(self, run: RunProgress, tasks: Sequence[TaskId]) -> Sequence[Call]:
        """Return the calls of those tasks that have one, as submitted; once those are gone, as the workflow has them."""
        try:
            table: CallTable = self.backend.calls.objects.get(("payload", run.key))
        except AgentflowError:
            return list(filter(None, map(run.flow.calls.get, tasks)))
        if type(table.calls) is CallColumns and tasks == run.submitted:
            # A whole map is returned as it is stored, which saves creating a `Call` for every item.
            return table.calls
        return list(filter(None, [table.call_of(task) for task in tasks if task in table.position]))

    def task_names(self, run_id: RunId) -> Mapping[TaskId, str]:
        """Return the names of those tasks of a run whose names differ from their ids."""
        run = self.registry.progress(run_id)
        if run is None or all(node.name == node.id for node in nodes_in(run.flow)):
            return {}
        ids = list(run.flow)
        return {ids[at]: node.name for at, node in settings_in(run.flow).items() if node.name != node.id}

    # --- Changing runs --------------------------------------------------------------------------------------

    def cancel(self, run: RunId) -> Cancelled:
        """Cancel the unsettled tasks of a run."""

        def on_reply(reply: Any, final: bool) -> None:
            if not isinstance(reply, BaseException) and (progress := self.registry.progress(run)) is not None:
                progress.caller.has_cancelled = True

        count = int(self._send_for_run(run, CancelRun(run), on_reply))
        return Cancelled(count, self.backend.still_running(run))

    def reprioritize(self, run: RunId, priority: TaskPriority, tasks: tuple[TaskId, ...] | None) -> int:
        """Change the priority of some tasks, or with None of the whole run; return the number that changed."""
        command = Reprioritize(run, int(priority), tasks)
        check_readable(command)
        return int(self._send_for_run(run, command))

    def _send_for_run(self, run: RunId, command: ClientCommand, on_reply: Callback | None = None) -> Any:
        """Send a command that changes a run, with a timeout that allows for the run's size."""
        progress = self.registry.progress(run)
        tasks = 0 if progress is None else len(progress.ids)
        return self._commands.send(CLIENT, command, on_reply=on_reply, tasks=tasks)

    def retry(self, run: Run, tasks: tuple[TaskId, ...], everything: bool) -> int:
        """Run the given tasks again, or else the failed ones or `everything`; return their number."""
        from agentflow.cluster.submitting.stale_tasks import (
            earlier_runs,
            stale_inputs,
            with_failed_dependents,
        )

        progress = progress_of(run)
        self.check_can_run_again(progress)
        if why := self.why_mixed(progress):
            raise InvalidConfig(f"a retry cannot correct {run.id}: {why}", field="run")
        note_retry(progress.marks, progress.flow)
        has_work = bool(tasks) or everything or not progress.ok
        self._revise(progress, RetryRun(run.id, tasks, everything), has_work=has_work)
        # The output of the submitting cell is gone if the user has corrected the function there.
        progress.context = contextvars.copy_context()
        progress.caller.note_retry()
        # A user who recomputes stale results expects their dependents to run too.
        is_recomputing = bool(tasks) and set(tasks).issubset(stale_ids(progress))
        command = RetryRun(run.id, with_failed_dependents(progress, tasks), everything)
        count = self._send_retry(progress, command, warns_of_reruns=not is_recomputing)
        earlier = earlier_runs(progress)
        # The runs whose results it takes are not retried, but their edits show which of its inputs are stale.
        for source in earlier:
            self._revise(source, RetryRun(source.id), has_work=False)
        progress.revision = progress.revision._replace(inputs=stale_inputs(progress, earlier))
        for advice in filter(None, (stale_advice(progress), progress.revision.inputs)):
            _log.warning("the retry of %s kept %s", run.id, advice)
        return count

    def _revise(self, run: RunProgress, command: RetryRun, *, has_work: bool) -> None:
        """Find the functions of a run that the user has redefined, and if the retry `has_work`, store the new ones."""
        from agentflow.cluster.submitting.revision import revise

        if self.backend.closed or not self._has_calls(run.key):
            return
        # Messages suggest code to type, so they need the program's name for the run.
        handle = self.registry.get(run.id)
        variable = variable_of(handle) if handle is not None else ""
        variable = variable or f"{variable_of(self.cluster, 'cluster')}.runs[{run.id!r}]"
        revise(run, command, functools.partial(self._returned_payloads, run.id), variable, has_work=has_work)
        if has_work:
            self._renew_placements(run)  # the user may have corrected a helper or a global since

    def _renew_placements(self, run: RunProgress) -> None:
        """Pickle a run's functions again, with the current values of their globals, for this program's processes."""
        if not self.backend.deployment.holds_nodes or self.backend.moves_time:
            return
        keys: list[Key] = [("payload", run.key)]
        # A task may have returned a workflow, which has calls of its own.
        if len(run.ids) > len(run.submitted):
            keys += self._returned_payloads(run.id)
        for key in keys:
            self.backend.renew_placements(self.backend.calls.objects.get(key))

    def _send_retry(self, run: RunProgress, command: RetryRun, *, warns_of_reruns: bool = True) -> int:
        """Have the masters run tasks again, and follow their run. Return the number of tasks."""
        token = object()

        def on_reply(reply: Any, final: bool) -> None:
            # The reader of a lost value waits for a new attempt, so its task need not be shown as pending.
            changes_states = not command.lost
            if not final:  # the caller has stopped waiting, and the retry may still take effect
                if changes_states:
                    run.doubt_retry(token, self.registry.get(run.id))
                return
            if not isinstance(reply, BaseException):
                version, _, changed = reply
                pending = starmap(range, changed) if changes_states else ()
                self._resume(command.run, version, pending)
            run.end_retry(token)

        with run.changed:
            states_before = bytes(run.states)
        run.open_retries.add(token)
        _, count, changed = self._send_for_run(run.id, command, on_reply)
        asks_for_all = command.everything and not command.tasks
        if warns_of_reruns and not asks_for_all:
            spans = [range(start, min(stop, len(states_before))) for start, stop in changed]
            # Searching bytes is much faster than the loop below, and a range of failed tasks has nothing to find.
            spans = [each for each in spans if COMPLETED in states_before[each.start : each.stop]]
            completed = {at for each in spans for at in each if states_before[at] == COMPLETED}
            _warn_of_reruns(run, completed.difference(map(run.find, command.tasks)))
        return int(count)

    def _returned_payloads(self, run: RunId) -> list[Key]:
        """List the stored calls of the workflows that the tasks of a run returned."""
        backend = self.backend

        def read_keys() -> list[Key]:
            state = backend.plane().runs.get(run)
            return [] if state is None else list(side_keys(state))

        keys = self._read_current(run, read_keys)
        return [key for key in keys if key[0] == "payload" and key in backend.calls.objects]

    def recompute(self, run: RunProgress, values: Mapping[TaskId, AttemptId]) -> Collection[TaskId]:
        """Recompute those values that the cache, Dask or Ray has lost, and return their tasks.

        Only a shared store can lose other values; see `shared_runs`.
        """
        backend = self.backend
        if backend.closed or backend.must_await or run.id not in self.registry:
            return ()
        lost = {task: attempt for task, attempt in values.items() if self._is_lost(attempt)}
        if not lost or not self._has_calls(run.key):
            return ()
        placements = run.placements.of_run if run.placements else ()
        if run.done and any(placement.takes_snapshot for placement in placements):
            self._renew_placements(run)  # the pickles of its functions were freed when the run ended
        self._run_again(run, lost)
        return lost

    def _is_lost(self, attempt: AttemptId) -> bool:
        objects = self.backend.calls.objects
        if (held := objects.on_engine(("value", attempt))) is not None:
            return held.is_lost
        if not self._unreadable:  # the cache's folder is searched only once a value has failed to load
            return False
        return attempt in self._unreadable or is_evicted(objects, attempt)

    def _run_again(self, run: RunProgress, lost: Mapping[TaskId, AttemptId]) -> int:
        """Have the masters recompute lost values, and follow the run again. Return the number of tasks."""
        note_retry(run.marks, run.flow)
        return self._send_retry(run, RetryRun(run.id, tuple(lost), lost=tuple(lost.values())))

    def local_call(self, run: RunProgress, at: int) -> Callable[[], Any]:
        """Return a function that runs a task in the calling thread, with its actual inputs and its locks."""
        backend = self.backend
        self.check_can_run_again(run)
        self.wait_for_tables(run.id)
        order = backend.read(lambda: order_again(backend.plane(), run.id, at))
        restored = restore(run, [order.base + task for task, _ in order.inputs])
        for task, attempt in order.inputs:
            if (cause := restored.get(attempt)) is not None:
                raise freed_error(run, order.base + task, cause)
        try:
            call = backend.calls.local_call(with_restored(order, restored))
        except InputsLost as error:
            lost = [run.ids[task] for task in error.tasks]
            raise ObjectLost(
                f"{order.id!r} needs values that are gone; run.retry(tasks={lost!r}) computes them again",
                key=order.id,
            ) from None
        return lambda: call_here(backend, order, call, contextvars.Context())

    def check_can_run_again(self, run: RunProgress) -> None:
        """Raise if the functions and arguments of a run have been freed."""
        if self.retention is None:  # a simulation keeps every run
            return
        if run.id not in self.registry:
            raise NoSuchTask(f"{run.id} was released; submit the work again", task=run.id)
        if self.retention.has_freed(run.id) and not self._has_calls(run.key):
            raise ObjectLost(
                f"{run.id} cannot run again: no variable held it after it finished, so its functions and arguments "
                "were freed with its values; submit the work again",
                key=run.id,
            )
        if run.flow.tasks and not calls_in(run.flow) and not self._has_calls(run.key):
            raise ObjectLost(
                f"{run.id} cannot run again: an executor keeps no functions and arguments of calls that succeeded; "
                "submit the call again",
                key=run.id,
            )

    def forget(self, run: RunId) -> None:
        """Delete the values, calls and tables of a finished run."""
        backend = self.backend

        def read() -> dict[RunId, _Released]:
            plane = backend.plane()
            state = plane.runs.get(run)
            if state is None:
                return {}
            return {run: _Released(state, exclusive_attempts(plane, [state])[0], self.registry.progress(run))}

        has_stopped_waiting = False

        def on_reply(reply: Any, final: bool) -> None:
            if isinstance(reply, BaseException):
                return
            self._undeleted.update(stored)
            if self.retention is None:
                self.registry.pop(run, None)
            else:
                self.retention.forget(run)
            if not has_stopped_waiting:
                return  # the caller deletes the objects
            if backend.moves_time:  # a simulation does all its work on one thread
                self._delete_released()
            else:
                self._deleter.request(self._delete_released)

        # The tables say what the run has stored, so they are read before the masters delete them.
        stored = self._read_current(run, read)
        try:
            self._send_for_run(run, ForgetRun(run), on_reply)
            self._delete_released()
        except (KeyboardInterrupt, Unknown):
            # The masters may still release the run. `on_reply` sees to the objects then, unless it has run already.
            has_stopped_waiting = True
            self._delete_released()
            raise

    def _delete_released(self) -> None:
        """Delete the objects of released runs. The store may block, so the loop leaves this to other threads."""
        calls = self.backend.calls
        for state, attempts, progress in self._undeleted.copy().values():
            delete_stored(calls.objects, state, attempts, has_cache=self.cache is not None)
            calls.forget(state.payload)
            self._undeleted.pop(state.id, None)
            if self.retention is not None and progress is not None:
                self.retention.reclaimer.note_forgotten(progress)

    def prune(self) -> None:
        """Apply `keep_bytes` to the runs of programs that have ended. Only a home has that setting."""

    def release_calls(self, run: RunProgress) -> None:
        """Delete the functions and arguments of a finished run, which then cannot be retried."""
        if self.retention is not None and not self.backend.closed:
            self.retention.release_calls(run.id)
            self.backend.calls.forget(run.key)

    def abandon_all(self) -> None:
        """End every unfinished run with `Closed`, because no more updates will arrive."""
        if self._caching is not None:
            self._caching.close()
        self._deleter.close()
        if self.retention is not None:
            self.retention.reclaimer.close()
        for run in self.registry.all_progress():
            run.abandon()
        if self._collections is not None:
            self._collections.close()

    # --- Values ---------------------------------------------------------------------------------------------

    def value_of(self, attempt: AttemptId) -> Any:
        """Return the value of an attempt."""
        value = self.backend.calls.objects.get(("value", attempt))
        try:
            return loaded(value, attempt)
        except ObjectLost:
            self._unreadable.add(attempt)  # so that `recompute` counts it as lost
            raise

    def progress_by_id(self, run: RunId) -> RunProgress | None:
        """Return the state of a run, or None if it was released."""
        return self.registry.progress(run)

    def error_of(self, attempt: AttemptId) -> Raised | None:
        """Return the exception of an attempt, if it is still stored."""
        objects, key = self.backend.calls.objects, ("error", attempt)
        try:
            return objects.get(key) if key in objects else None
        except ObjectLost:  # the file is damaged; the masters still have the type, message and traceback
            return None

    def discard(self, attempt: AttemptId) -> None:
        """Delete a value at the user's request. Reading it afterwards does not recompute it."""
        self.backend.calls.objects.delete(("value", attempt))

    def is_freed(self, run: RunId, attempt: AttemptId) -> bool:
        """Return whether a value was freed because its run was unreferenced."""
        return self.retention is not None and self.retention.is_freed(run, attempt)

    def why_gone(self, run_id: RunId, task: TaskId) -> str:
        """Explain why a task's value is not in the store, and how to get it back."""
        if self.backend.closed:
            return "its file was deleted when the cluster was closed, or it was left on an engine that has closed too; submit the workflow to a new one"
        run = self.registry.progress(run_id)
        retry = f"run.retry(tasks=[{task!r}]) computes it again"
        if run is None or self.retention is None or not self.retention.has_freed(run_id):
            return self.why_no_retry(run_id) or f"it is no longer in the store; {retry}"
        if not self._has_calls(run.key) or self.why_no_retry(run_id):
            retry = "submit the work again"
        return (
            f"no variable held the run after it finished, and only the newest {self.retention.max_bytes:,} bytes of such "
            f"runs are kept. {retry}. A run that you hold keeps its values, and Cluster(keep_bytes=...) raises the limit"
        )

    def why_mixed(self, run: RunProgress) -> str:
        """Explain how a global changed under the calls of a run, or of one whose results it takes; empty if none did.

        The run's results then mix two values of that global; see `submission.assignments`.
        """
        if not self._shared_globals.assignments.has_exposed_results:  # the common case, which skips the walk
            return ""

        def sources_of(each: RunProgress) -> Iterator[RunProgress]:
            return filter(None, (self.registry.progress(output.run) for output in each.flow.sources.values()))

        return next(filter(None, (each.why_mixed() for each in walk([run], sources_of, id))), "")

    def why_no_retry(self, run: RunId) -> str:
        """Explain why a run cannot be retried, and what to do instead; empty if it can."""
        return "" if run in self.registry else "the run was released; submit the workflow again"


class _Request(NamedTuple):
    """What the caller has asked for. `RunManager.submit` describes the fields that are its parameters."""

    flow: Workflow
    timeout: float | None
    keep: Keep
    reuse: Run | None
    settings: CallerSettings
    tick: Tick | None
    caching: Caching | None
    """The cluster's caching when the submission began."""
    plan: Plan | None
    """The cache's keys and hits, if the cluster has a cache."""
    repeats: Repeats | None
    is_reusable: bool
    """Whether the user gets the run, and so may pass it as `reuse=`."""
    failing: FailingJob | None
    """The record of first failures, if the workflow is one part of a job."""


class _Code(NamedTuple):
    """What a submission has read from a workflow's code."""

    marks: CodeMarks
    """The hashes by which `reuse=` and `retry` recognize unchanged code."""
    search: Search
    """Finds the functions and variables that a function uses. All steps of the submission share it."""
    reached: Reached
    """The functions and variables that the workflow's calls use."""
    fingerprinter: Fingerprinter
    """The object that has computed `marks`."""


class _FoundResults(NamedTuple):
    """The results that a new run need not compute. A placeholder is its task for the output of another run."""

    taken: dict[TaskId, AttemptId]
    """The tasks that start with a value: reused ones, hits in the cache, and placeholders whose values were restored."""
    existing: Existing | None
    """What the cache and `reuse=` have found, if the cluster uses either."""
    sources: dict[TaskId, tuple[RunProgress, int]]
    """For each placeholder, the other run and the position of the task in it."""
    at_risk: list[TaskId]
    """The placeholders whose values an unfinished run may still free."""


class _Released(NamedTuple):
    """A released run, with the attempts of the values that no other run needs."""

    state: RunState
    attempts: set[AttemptId]
    progress: RunProgress | None


class _Submission:
    """Registers a run when the masters accept it. The submitting thread owns it until it is sent, and then the loop.

    Attributes
    ----------
    is_first : bool
        Whether no calls were stored under the run's idempotency key before.
    cached_bytes : int
        The size in the store of the values that the run takes from a cache.
    earlier : Run or None
        The run that this process already had for the key. It is used instead, because the client sends the updates of a
        run to one receiver.
    """

    def __init__(self, manager: RunManager, run: Run, reuse: Run | None, *, is_first: bool) -> None:
        self.is_first = is_first
        self.cached_bytes = 0
        self.earlier: Run | None = None
        self._manager = manager
        self._run: Run | None = run
        """Until it is registered. A lasting reference would hide that the program has dropped it."""
        self._progress = progress_of(run)
        self._reuse = reuse
        self._was_in_doubt = False
        """Whether the caller stopped waiting. It may have submitted again with the key, and rely on the stored calls."""

    def on_reply(self, reply: Any, final: bool) -> None:
        """Handle the masters' reply, or one of the updates that follow it."""
        if self.earlier is not None:  # that run has a subscription of its own
            return
        if isinstance(reply, Unknown) and not final:  # a timeout or an interrupt; the real reply may follow
            self._was_in_doubt = True
        elif self._run is None:  # it is registered, so this is an update
            self._manager.on_update(self._progress, reply, final)
        elif isinstance(reply, Refused):
            self.delete_stored()
        elif not isinstance(reply, BaseException):  # the run's id; updates follow unless the reply is final
            self._register(self._run, reply, is_subscribed=not final)

    def _register(self, run: Run, run_id: RunId, *, is_subscribed: bool) -> None:
        manager, progress = self._manager, self._progress
        self.earlier = manager.registry.get(run_id)
        if self.earlier is not None:
            if not self.is_first:  # otherwise this is our run, which another thread has attached meanwhile
                self.delete_stored()
            return
        progress.id = run_id
        source_ids = dict.fromkeys(output.run for output in progress.flow.sources.values())
        sources = map(manager.registry.progress, source_ids)
        progress.output.begin(run_id, [source.output for source in sources if source is not None])
        self._run = None
        manager.register(run, is_subscribed=is_subscribed)
        reuse = self._reuse
        self._reuse = None  # like `_run`, it would stay referenced for as long as updates arrive
        if manager.retention is None:
            return
        if progress.cache_hits is not None:
            manager.retention.add_cached(run_id, progress.cache_hits, self.cached_bytes)
        if progress.flow.sources or reuse is not None:
            manager.retention.keep_sources(progress, None if reuse is None else reuse.id)

    def delete_stored(self) -> None:
        """Delete what was stored for a run that will not start."""
        objects = self._manager.backend.calls.objects
        if self.is_first and not self._was_in_doubt:  # otherwise another submission may rely on these calls
            objects.delete(("payload", self._progress.key))
            objects.delete(("facts", self._progress.key))
        for attempt in self._progress.cache_hits or ():
            objects.delete(("value", attempt))


def _note_changed_variables(
    command: SubmitRun, table: CallTable, search: Search, *, is_at_home: bool
) -> None:
    """Add the module variables that the program has changed to the table, for workers that import their own values."""
    code: list[Any] = []
    for at, *_ in two_of_each(command):
        call, placement = table.calls[at], table.placement_at(at)
        # This program's processes are sent its variables, and its threads share them.
        gets_variables = placement and (
            placement.has_local_processes or placement.variables is Variables.SHARED
        )
        if call is not None and not gets_variables:
            code += [call.fn, *call.args, *call.kwargs.values()]
    if not code:
        return
    from agentflow.execution.module_variables.unsent import changed_variables

    initializer = table.settings.initializer
    set_up = initializer.call if initializer else None
    if changed := changed_variables(search, code, set_up, is_at_home=is_at_home):
        table.settings = table.settings._replace(changed_variables=changed)


def _checked_key(key: object) -> str:
    if not isinstance(key, str) or not key:
        raise InvalidConfig(
            f"an idempotency key must be a non-empty string, not {key!r}", field="idempotency_key"
        )
    return key


def _is_freed_or_final(run: RunProgress, at: int) -> bool:
    """Return whether a task's value was freed already, or its run has ended and will free nothing more."""
    with run.changed:
        return run.done or at in run.released


def _warn_of_no_cache() -> None:
    """Warn of an explicit `cache=True` that nothing can honour."""
    warnings.warn(
        "cache=True has no effect, because this cluster has no cache; af.Cluster(cache='folder') has one",
        NotCached,
        stacklevel=level_of_caller(),
    )


def _warn_of_reruns(run: RunProgress, rerun: set[int]) -> None:
    """Tell the user which completed tasks run again although no retry named them."""
    if rerun:
        _log.warning(
            "%s also runs %s again: a result that is needed and gone is computed again, and so is everything derived "
            "from a result that is replaced",
            run.id,
            some_of([run.ids[at] for at in sorted(rerun)]),
        )
