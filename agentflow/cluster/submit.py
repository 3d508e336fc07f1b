"""Handing work to the masters, and finding it again."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, cast

import msgspec

from agentflow.cluster.reuse import reusable
from agentflow.cluster.run import Run
from agentflow.cluster.run_home import RunHome
from agentflow.cluster.run_news import News
from agentflow.cluster.submission import Submission
from agentflow.core.control.commands import SubmitRun, Tick
from agentflow.core.control.placement import MAX_NESTING
from agentflow.core.nodes.client import Watch
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.task_options import keywords_of, name_of
from agentflow.deploy.checks import check_readable
from agentflow.errors import InvalidConfig, NoSuchTask, Refused, StorageFailed, Unknown
from agentflow.execution.arguments import Wrapper
from agentflow.execution.batches import map_in_batches
from agentflow.execution.caller_settings import CallerSettings
from agentflow.execution.compile import CallTable, Keep, compile_flow
from agentflow.execution.copied_generators import warn_of_copied_generators
from agentflow.execution.locks import NO_LOCKS
from agentflow.execution.slot_lending import level_here
from agentflow.execution.tracing import spans_here
from agentflow.execution.unchanged import is_other, marks_of
from agentflow.ids import CLIENT, RunId

if TYPE_CHECKING:
    from agentflow.cluster.as_executor import ClusterExecutor
    from agentflow.cluster.release_runs import Remembering


class Submitting(RunHome):
    """What takes work."""

    _has_locks = False
    _is_traced = True
    """Whether its runs have spans, where somebody makes spans."""

    def submit(
        self,
        work: Workflow | Callable[..., Any],
        *args: Any,
        idempotency_key: str | None = None,
        commit_timeout: float | None = None,
        keep: Keep = None,
        reuse: Run | None = None,
        **kwargs: Any,
    ) -> Run:
        """Hand work to the masters; return when a majority of them has it, not when it is done.

        A task on threads may submit work itself and wait for it. Its slot and its resources go to other tasks meanwhile;
        when it comes back, its worker may run more than its slots for a moment. Elsewhere a task returns a Workflow
        instead, whose tasks take its place.

        Parameters
        ----------
        work : Workflow or callable
            A workflow, or a function to call once with the arguments that follow. Keywords that `Workflow.add`
            defines (`retries`, `group`, ...) are settings of that one task.
        idempotency_key : str, optional
            A second submission with the same key is the first one again: use it to ask again after `Unknown`.
            Other tasks, functions or arguments under a key that is taken are refused.
        commit_timeout : float, optional
            Seconds to wait for the majority; by default the masters' `replication_timeout_ms`, and in a
            simulation in which nobody leads an election time-out more.
        keep : bool, task, or list of tasks, optional
            Whose values stay when no task needs them any more: all (True), only those of the tasks at the end
            (False), or these as well. By default all, as long as they are no more than 1 GiB together; then
            those go first that were needed last.
        reuse : Run, optional
            Take over from this run the values of tasks whose code, arguments and inputs are the same. What the code
            refers to counts: helpers, globals, closures, classes, modules of your own; installed packages by their
            version. In doubt a task is computed again, and a warning says why.

        Returns
        -------
        Run
            What to wait for and to read results from. An agent's coroutines write `run = await cluster.submit(...)`, which
            gives the run when it has ended.

        Raises
        ------
        Refused
            Nothing was started: the workflow is wrong, or no majority of masters can be reached (`NoQuorum`).
        Unknown
            It may have been started; submit again with the same key to find out: the error has it as `key`.
        StorageFailed
            Nothing was started: its functions and arguments could not be stored, for example on a full disk.
        """
        self._check_open()
        flow = flow_of(work, args, kwargs)
        if not isinstance(work, Workflow):
            mine = {
                "idempotency_key": idempotency_key,
                "commit_timeout": commit_timeout,
                "keep": keep,
                "reuse": reuse,
            }
            for option in [name for name, value in mine.items() if value is not None]:
                if option in keywords_of(work):
                    raise InvalidConfig(
                        f"{flow.name} has a parameter {option!r}, and {option}= is an option of submit too; "
                        f"give the function's as kwargs={{{option!r}: {mine[option]!r}}}",
                        field=option,
                    )
        return self._submit(flow, idempotency_key, commit_timeout, keep=keep, reuse=reuse)

    def map(
        self,
        fn: Callable[..., Any],
        *iterables: Iterable[Any],
        chunksize: int | None = None,
        idempotency_key: str | None = None,
        commit_timeout: float | None = None,
        keep: Keep = None,
        reuse: Run | None = None,
        **options: Any,
    ) -> Run:
        """Run a function on each item, as one task each; `run.result()` gives the list.

        Parameters
        ----------
        fn : callable
            What to call.
        *iterables : iterable
            One or more; of several, the function gets an item of each, as with the built-in `map`.
        chunksize : int, optional
            How many items a task takes. Brief tasks are batched without it; it helps for calls of less than a
            millisecond. If one call raises, its task fails with all of them, and the result is `UpstreamFailed`.
        idempotency_key, commit_timeout, keep, reuse
            As for `submit`. If the function has a parameter of that name, it gets the value instead.
        **options
            Settings of the tasks, as for `Workflow.map`.
        """
        self._check_open()
        mine: dict[str, Any] = {
            "chunksize": chunksize,
            "idempotency_key": idempotency_key,
            "commit_timeout": commit_timeout,
            "keep": keep,
            "reuse": reuse,
        }
        for option in mine.keys() & keywords_of(fn):
            if mine[option] is not None:
                options[option], mine[option] = mine[option], None
        if not iterables:
            raise InvalidConfig(
                "map needs items to call the function with: map(fn, items)", field="iterables"
            )
        flow, size = Workflow(f"map {name_of(fn)}"), mine.pop("chunksize")
        if len(iterables) == 1:
            items, call = iterables[0], fn
        else:
            for each in iterables:
                if isinstance(each, str | bytes) or not isinstance(each, Iterable):
                    raise InvalidConfig(
                        f"a map takes a list, a range or another sequence, not {each!r}", field="iterables"
                    )
            items, call = zip(*iterables, strict=False), Spread(fn)
        if size is None:
            flow.map(call, items, **options)
        else:
            map_in_batches(flow, call, items, size, options)
        key, timeout = mine.pop("idempotency_key"), mine.pop("commit_timeout")
        return self._submit(flow, key, timeout, **mine)

    def as_executor(self, **options: Any) -> ClusterExecutor:
        """Give the cluster as an `Executor` of `concurrent.futures`, for programs and libraries that take one.

        Parameters
        ----------
        **options
            Settings of every call's task, as for `Workflow.add`: `retries`, `timeout`, `group`, ...

        Returns
        -------
        ClusterExecutor
            Its futures raise what the functions raise. Leaving its `with` waits for them; the cluster goes on.

        Examples
        --------
        >>> import agentflow as af
        >>> with af.Cluster(masters=1, workers=1) as cluster, cluster.as_executor(retries=2) as pool:
        ...     future = pool.submit(pow, 2, 10)
        ...     print(future.result(), list(pool.map(abs, [-1, 2])))
        1024 [1, 2]
        """
        from agentflow.cluster.as_executor import ClusterExecutor

        self._check_open()
        if self.moves_time:
            raise InvalidConfig(
                "futures end in real time, and a simulation has virtual time; use submit or map"
            )
        return ClusterExecutor(cast("Remembering", self), options)

    def _submit(
        self,
        flow: Workflow,
        key: str | None,
        timeout: float | None,
        *,
        keep: Keep = None,
        reuse: Run | None = None,
        settings: CallerSettings | None = None,
        tick: Tick | None = None,
    ) -> Run:
        """Submit a workflow; its tasks get `settings`, by default those of this thread."""
        if self._can_only_await():
            later = functools.partial(
                self._submit, flow, key, timeout, keep=keep, reuse=reuse, settings=settings, tick=tick
            )
            return cast("Run", Submission(later))
        spans = spans_here() if self._is_traced else None
        begin = functools.partial(self._begin, flow, key, timeout, keep, reuse, settings, tick)
        run: Run = begin() if spans is None else spans.submit(flow.name, begin)
        return run

    def _can_only_await(self) -> bool:
        """Whether the caller is a coroutine on the loop that carries out what it asks."""
        return False

    def _begin(
        self,
        flow: Workflow,
        key: str | None,
        timeout: float | None,
        keep: Keep,
        reuse: Run | None,
        settings: CallerSettings | None,
        tick: Tick | None,
        traceparent: str = "",
    ) -> Run:
        if key is not None and (not isinstance(key, str) or not key):
            raise InvalidConfig(
                f"an idempotency key must be a non-empty string, not {key!r}", field="idempotency_key"
            )
        is_new = key is None
        key = key or self._new_key()
        for output in flow.sources.values():
            if output.home is not self:
                raise InvalidConfig(
                    f"{output!r} belongs to another cluster; pass its value instead", field="args"
                )
        marks = marks_of(flow, is_thorough=reuse is not None)
        taken = None if reuse is None else reusable(self, flow, marks, reuse)
        command, table = compile_flow(flow, key=key, payload=key, keep=keep, taken=taken, settings=settings)
        table.about, table.traceparent = (flow, marks), traceparent
        if not self._has_locks and any(each.locks for each in command.options):
            task = next(node.id for node in flow.tasks.values() if node.locks)
            raise InvalidConfig(f"{task!r} declares locks, and {NO_LOCKS}", field="locks")
        if level := level_here():
            command = deeper(command, level)
        if tick is not None:
            command = msgspec.structs.replace(command, tick=tick)
        check_readable(command)
        warn_of_copied_generators(command, table, sends_functions=self._sends_functions())
        payload = ("payload", key)
        mine = is_new or payload not in self._bench.objects
        if mine or self._are_calls_stale(key):
            self._prepare_calls(table)
            try:
                self._bench.objects.put(payload, table)
            except StorageFailed as error:
                error.add_note(f"{flow.name!r} was not submitted")
                raise
        try:
            run_id, news = self._hand_over(command, timeout)
        except Unknown as error:
            error.key = key  # type: ignore[attr-defined]
            raise
        except Refused:
            if mine:
                self._bench.objects.delete(payload)
            raise
        # One at a time: of two that submit with one key, the client tells only the last to ask how the run goes on.
        with self._adopting:
            known = self._runs.get(run_id)
            if known is not None:
                self._check_same(known, flow, table)
                return known
            run = Run(run_id, flow, command.ids, key, self, tuple(table.ends))
            run.marks = marks
            self._adopt(run, news)
        if flow.sources or reuse is not None:
            self._note_taking(run, reuse)
        return run

    def _are_calls_stale(self, key: str) -> bool:
        """Whether the calls stored under an idempotency key are to be replaced: a crash may have left them."""
        return False

    def _sends_functions(self) -> bool:
        """Whether some tasks run in other processes, with copies of what their functions refer to."""
        return False

    def _prepare_calls(self, table: CallTable) -> None:
        """Add what the workers need to run these calls, or raise `Refused` if they cannot."""

    def _note_taking(self, run: Run, reuse: Run | None) -> None:
        """Note that a run takes values of others."""

    def _check_same(self, known: Run, flow: Workflow, table: CallTable) -> None:
        """Refuse other work under an idempotency key that is taken; the masters know only the tasks' names."""
        payload = ("payload", known.key)
        if payload not in self._bench.objects:
            return
        before: CallTable = self._bench.objects.get(payload)
        for task, at in table.position.items():
            old, new = before.calls[before.position[task]], table.calls[at]
            if old is not None and new is not None and old is not new and (what := is_other(old, new)):
                raise InvalidConfig(
                    f"the idempotency key {known.key!r} belongs to {known.id} ({known.flow.name!r}), where {task!r} has "
                    f"{'another function' if what == 'function' else 'other arguments'}; give other work another key",
                    field="idempotency_key",
                )

    def _new_key(self) -> str:
        """Give the key of a submission for which nobody gave one."""
        self._submissions += 1
        return f"{CLIENT}/{self._submissions}"

    def _hand_over(self, command: SubmitRun, timeout: float | None) -> tuple[RunId, News | None]:
        """Have the masters take a submission; give its run and, if that is followed already, the news of it."""
        return self._command(CLIENT, command, timeout), None

    def _adopt(self, run: Run, news: News | None = None) -> Run:
        self._runs[run.id] = run
        if news is not None:
            news.tell(run._hear)
        elif not run.done:
            self._ask(CLIENT, Watch(run.id, len(run)), run._hear)
        return run

    def attach(self, run_id: RunId) -> Run:
        """Give a run that was submitted before.

        Raises
        ------
        NoSuchTask
            If there is no run of that id.
        """
        run = self._runs.get(run_id)
        if run is None:
            known = ", ".join(self._runs) or "none"
            raise NoSuchTask(f"there is no run {run_id!r}; this cluster has {known}", task=run_id)
        return run

    @property
    def runs(self) -> dict[RunId, Run]:
        """Every run submitted here, by id."""
        return dict(self._runs)


def flow_of(work: Workflow | Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Workflow:
    """Return a workflow as it is, or make one whose only task calls a function."""
    if not isinstance(work, Workflow):
        flow = Workflow(name_of(work))
        flow.add(work, *args, **kwargs)
        return flow
    if args or kwargs:
        raise InvalidConfig(
            f"submit({work!r}, ...) takes no further arguments; give them to the workflow's tasks",
            field="args",
        )
    return work


def deeper(command: SubmitRun, level: int) -> SubmitRun:
    """The submission of a task; one too many levels below what people submit is refused."""
    if level > MAX_NESTING:
        raise Refused(
            f"{command.name!r} would be the {level}th run in a row that a task of the one before submitted, and "
            f"{MAX_NESTING} is the most. If you intend that, let the tasks return a Workflow: then none has to wait"
        )
    return msgspec.structs.replace(command, level=level)


class Spread(Wrapper):
    """Calls a function with the items of one tuple."""

    def __init__(self, fn: Callable[..., Any]) -> None:
        if not callable(fn):
            raise InvalidConfig(f"{fn!r} is not a function, and a map needs one", field="fn")
        super().__init__(fn)

    def __call__(self, items: tuple[Any, ...], /, *args: Any, **kwargs: Any) -> Any:
        """Call the function."""
        return self.fn(*items, *args, **kwargs)
