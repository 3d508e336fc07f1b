"""Creates a runner from the `executor=` argument.

An invalid argument is rejected here, before the worker exists, with an error that lists the choices.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from typing import Any, Final, TypeAlias

from agentflow.errors import InvalidConfig
from agentflow.executors.base import Clock, InlineRunner, Runner
from agentflow.executors.engines import RayExecutor, engine_of
from agentflow.executors.futures import ExecutorRunner
from agentflow.executors.processes import ProcessRunner
from agentflow.executors.threads import ThreadRunner, check_slots
from agentflow.task_output import captured_output

ExecutorSpec: TypeAlias = str | Executor | Runner | Callable[[str], Any]

ENGINES: Final = ("threads", "processes", "inline", "ray")
"""The executors that can be given by name."""


def runner_for(
    spec: ExecutorSpec,
    *,
    name: str,
    slots: int,
    clock: Clock = time.monotonic,
    capture: int = captured_output.LIMIT,
    processes: int | None = None,
) -> Runner:
    """Create a worker's runner.

    Parameters
    ----------
    spec : str, Executor, Runner or callable
        "threads", "processes", "ray" or "inline"; any `concurrent.futures.Executor`, or a client that offers
        one by `get_executor()`, as Dask's does; a runner; or a callable that is given the worker's name and
        returns one of these. The caller shuts down an executor that it passed; one that a callable created is
        shut down with the worker.
    name : str
        The worker's name.
    slots : int
        The number of attempts that it runs at once.
    clock : callable
        Returns the time in seconds, for the timestamps of outcomes.
    capture : int
        The number of characters of a task's output to keep. With 0, tasks in threads print as usual.
    processes : int, optional
        The number of worker processes that share this machine's cores; see `ProcessRunner`.

    Raises
    ------
    InvalidConfig
        `spec` is not one of these.
    MissingExtra
        It needs a package that is not installed.

    Examples
    --------
    >>> runner_for("threads", name="worker-1", slots=4)
    <ThreadRunner worker-1: 0 of 4 slots busy, 0 queued>
    >>> runner_for("thread", name="worker-1", slots=4)
    Traceback (most recent call last):
    ...
    agentflow.errors.InvalidConfig: executor='thread' is not known; write 'threads', 'processes', ...
    """
    check_slots(name, slots)
    if isinstance(spec, str) and spec == "processes":
        return ProcessRunner(name, slots, clock=clock, capture=capture, processes=processes)
    made = _create(spec, name, slots, clock, capture, owns=False)
    if made is None and callable(spec) and not isinstance(spec, type):
        given = spec(name)
        made = _create(given, name, slots, clock, capture, owns=True)
        if made is None:
            raise _rejection(f"the executor that {spec!r} returned for {name}, {given!r},", spec)
    if made is None:
        raise _rejection(f"executor={spec!r}", spec)
    return made


def stays_in_process(spec: Any) -> bool:
    """Return whether an executor is known to call functions in this process."""
    if isinstance(spec, str):
        return spec in ("threads", "inline")
    return isinstance(spec, ThreadPoolExecutor | ThreadRunner | InlineRunner)


def stays_on_machine(spec: Any) -> bool:
    """Return whether an executor is known to call functions where this process's temporary files are."""
    if isinstance(spec, str):
        return spec != "ray"
    if isinstance(spec, ExecutorRunner):
        return spec.is_local
    return isinstance(spec, ProcessRunner) or stays_in_process(spec) or engine_of(spec).is_local


def spans_machines(spec: Any) -> bool:
    """Return whether an executor is known to belong to an engine for several machines.

    Examples
    --------
    >>> spans_machines("ray"), spans_machines("processes"), spans_machines(ThreadPoolExecutor(1))
    (True, False, False)
    """
    if isinstance(spec, str):
        return spec == "ray"
    return spec.spans_machines if isinstance(spec, ExecutorRunner) else engine_of(spec).spans_machines


def _create(spec: Any, name: str, slots: int, clock: Clock, capture: int, owns: bool) -> Runner | None:
    match spec:
        case "threads":
            return ThreadRunner(name, slots, clock=clock, capture=capture)
        case "processes":
            return ProcessRunner(name, slots, clock=clock, capture=capture)
        case "inline":
            return InlineRunner(name, clock=clock)
        case "ray":
            return ExecutorRunner(name, RayExecutor(), slots, owns=True, clock=clock, capture=capture)
    if isinstance(spec, (type, str)):
        return None
    if isinstance(spec, Runner):
        return spec
    if callable(getattr(spec, "get_executor", None)):
        spec = spec.get_executor()
    if isinstance(spec, Executor) or all(callable(getattr(spec, a, None)) for a in ("submit", "shutdown")):
        return ExecutorRunner(name, spec, slots, owns=owns, clock=clock, capture=capture)
    return None


def _rejection(subject: str, spec: Any) -> InvalidConfig:
    hint = f"; did you mean {spec.__name__}()?" if isinstance(spec, type) else ""
    if isinstance(spec, str):
        hint = "; 'auto' is for a whole cluster in this process, or for a call"
    choices = "'threads', 'processes', a concurrent.futures.Executor, or a callable that makes one per worker"
    return InvalidConfig(f"{subject} is not known; write {choices}{hint}", field="executor")
