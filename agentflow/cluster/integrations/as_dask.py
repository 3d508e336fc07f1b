"""Adapts a cluster to Dask's interface for schedulers: a callable that takes a graph and keys, and returns their values."""

from __future__ import annotations

import contextlib
import functools
import sys
import warnings
from collections.abc import Mapping, Sequence
from typing import Any, Final, Self

from agentflow.cluster.integrations.dask_futures import ClientStandIn, DaskClients
from agentflow.cluster.runs.results import raised_by, wait_for
from agentflow.cluster.runs.run import Run, progress_of
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.cluster.streams.feeder import cancelled_if_interrupted, common_settings, retried_after_a_crash
from agentflow.core.scheduling import TaskHandle, Workflow
from agentflow.errors import AgentflowError, MissingExtra, Refused, TaskFailed
from agentflow.errors.tracebacks import level_of_caller
from agentflow.execution.submission.dask_tasks import DaskData
from agentflow.execution.task_context.call_streams import PLAIN_COPIES
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.ids import TaskId
from agentflow.observe.waiting import Watcher

try:
    import dask.base
    import dask.config
    from dask.core import flatten
    from dask.utils import get_default_shuffle_method

    from agentflow.cluster.integrations.dask_graph import translate
except ImportError as error:
    if sys.modules.get("dask"):
        raise Refused(
            f"as_dask() does not support this version of Dask ({error}); upgrade agentflow and Dask, or use one of "
            "Dask's own schedulers"
        ) from error
    raise MissingExtra.of("dask", "dask", "as_dask(), of the extra 'dask',") from error


_SHUFFLE: Final = "dataframe.shuffle.method"
_RECHUNK: Final = "array.rechunk.method"


class DaskScheduler:
    """Runs each Dask computation as one run. Inside its `with` block, it is Dask's default scheduler.

    Any thread may call it. Its `with` blocks change Dask's global settings, so they belong to one thread.
    """

    def __init__(self, runs: RunManager, options: dict[str, Any]) -> None:
        runs.backend.check_open()
        self._runs = runs
        self._settings = common_settings(options)
        self._blocks: list[contextlib.ExitStack] = []

    def __repr__(self) -> str:
        return "<Dask scheduler: pass it as scheduler=, or use it in a with statement>"

    @property
    def __self__(self) -> object:
        """The object in which Dask and xarray look for a client, as if this were a bound method."""
        client = self._clients().common
        return self if client is None else ClientStandIn(client, self._persist)

    def _clients(self) -> DaskClients:
        return DaskClients(self._runs.backend.executors().values())

    def __enter__(self) -> Self:
        block, config = contextlib.ExitStack(), dict[str, Any](scheduler=self)
        if (client := self._clients().common) is not None:
            block.enter_context(client.as_current())  # xarray's locks need it
        # By default Dask shuffles through a local folder. That is faster, but can be neither cached nor repeated.
        needs_tasks = self._runs.cache is not None or self._settings.get("retries")
        # Once the program has a Dask client, the default is "p2p", which needs Dask's own scheduler.
        if get_default_shuffle_method() == "p2p" or (needs_tasks and not dask.config.get(_SHUFFLE, None)):
            config[_SHUFFLE] = "tasks"
        if dask.config.get(_RECHUNK, None) is None:  # likewise for large arrays
            config[_RECHUNK] = "tasks"
        block.enter_context(dask.config.set(config))
        self._blocks.append(block)
        return self

    def __exit__(self, *exception: object) -> None:
        self._blocks.pop().close()

    def __call__(self, graph: Any, keys: Any, num_workers: int | None = None, **ignored: Any) -> Any:
        """Return the values of a key or of nested lists of keys. Dask also passes its optimizers' options here."""
        return self._compute(graph, keys, num_workers, persists=False)

    def _persist(self, collections: Sequence[Any], **options: Any) -> Sequence[Any]:
        """Compute collections, and return ones whose large parts are futures."""
        scheduler = functools.partial(self._compute, persists=True)
        persisted: Sequence[Any] = dask.base.persist(*collections, scheduler=scheduler, **options)
        return persisted

    def _compute(
        self, graph: Any, keys: Any, num_workers: int | None = None, *, persists: bool, **ignored: Any
    ) -> Any:
        backend, clients = self._runs.backend, self._clients()
        backend.check_can_wait()
        if num_workers is not None:
            advice = f"af.Cluster(workers=1, max_tasks={num_workers})"
            warnings.warn(
                f"num_workers= has no effect on a cluster; write {advice}", stacklevel=level_of_caller()
            )
        wanted = list(flatten([keys]))
        is_sent = backend.sends_functions() or self._settings.get("executor") == "processes"
        flow, made = translate(
            graph if isinstance(graph, Mapping) else graph.__dask_graph__(),
            wanted,
            retried_after_a_crash(self._settings) if is_sent else self._settings,
            clients,
            is_sent=is_sent,
        )
        tasks = [each.id for key in wanted if isinstance(each := made[key], TaskHandle)]
        results = self._results(flow, tasks, clients if persists else None) if tasks else {}

        def value_of(key: Any) -> Any:
            if isinstance(key, list):
                return tuple(map(value_of, key))
            source = made[key]
            if isinstance(source, TaskHandle):
                return results[source.id]
            if isinstance(source, DaskData):
                return source.value
            return source if persists else source.result()

        return value_of(keys)

    def _results(self, flow: Workflow, tasks: list[TaskId], left_on: DaskClients | None) -> dict[TaskId, Any]:
        """Run a workflow and return results, with futures for those that are `left_on` Dask.

        As in Dask, the first failure or an interrupt ends the computation.
        """
        with cancelled_if_interrupted(self._runs) as key:
            settings = CallerSettings.capture()._replace(shared_draws=PLAIN_COPIES)
            run = self._runs.submit(flow, key, keep=tasks, settings=settings, is_reusable=False)
            progress = progress_of(run)
        try:
            wait_for(
                progress,
                lambda: progress.done or bool(progress.errors),
                None,
                "all its tasks",
                watcher=lambda: Watcher(progress, run, ""),
            )
            with progress.changed:
                failed = [progress.ids[at] for at in progress.errors]
            futures = {} if failed or left_on is None else self._futures(run, tasks, left_on)
            fetched = [task for task in dict.fromkeys(failed + tasks) if task not in futures]
            return futures | {task: run.result(task, progress=False) for task in fetched}
        except TaskFailed as failure:
            error = raised_by(failure)
        except KeyboardInterrupt:
            error = KeyboardInterrupt()  # without the note that the run continues
        if not run.done:
            try:
                run.cancel()
            except AgentflowError as refusal:  # raising it would hide the reason for stopping
                error.add_note(f"{run.id} may still be running: {refusal}")
        raise error

    def _futures(self, run: Run, tasks: list[TaskId], clients: DaskClients) -> dict[TaskId, Any]:
        """Return a future for each result that is on Dask."""
        objects, made = self._runs.backend.calls.objects, run.values_made()
        found = {
            task: clients.future_of(objects.on_engine(("value", made[task]))) for task in made.keys() & tasks
        }
        return {task: future for task, future in found.items() if future is not None}
