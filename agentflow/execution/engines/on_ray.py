"""The adapter for Ray.

A job is one task, whose results are its report and a value or None for each call. Messages pass through an actor on this node. Ray's own
retries are off, and with them its reconstruction of lost values, so the cluster recomputes those.

Most of Ray's functions start a new Ray if none is running, so each use checks that first.
"""

from __future__ import annotations

import asyncio
import functools
import itertools
import math
import pickle
import re
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any, Final

from agentflow.executors.adapter import (
    Capacity,
    Channel,
    Ended,
    InputLost,
    Job,
    JobLost,
    Returned,
    has_resources,
    install_hint,
    version_guard,
)
from agentflow.executors.engines import RAY_DEATHS, names_of

CALLS_WITHOUT_RESOURCES: Final = 8
"""The capacity for tasks that ask Ray for nothing, and of which it would start any number."""

_OPTION_OF: Final = {"CPU": "num_cpus", "GPU": "num_gpus", "memory": "memory"}
"""The resources that have an option of their own."""


class RayAdapter:
    """An `Adapter` for the Ray that is running. `options` are those of its tasks."""

    name = "Ray"
    copies_values = True

    def __init__(self, options: Mapping[str, Any]) -> None:
        import ray

        self._ray: Any = ray
        self._options = options
        self.engine: object = self._session()
        self._functions: dict[tuple[tuple[str, float], ...], Any] = {}
        self._copy = self._ray.remote(num_cpus=0, max_retries=0)(lambda value: value)
        self._mailbox: Any = None
        self._reader = threading.Thread(target=self._read_mail, name="agentflow-ray", daemon=True)
        self._closed = threading.Event()
        self._numbers = itertools.count()
        self._listeners: dict[int, Callable[[Returned], None]] = {}

    def _session(self) -> tuple[str, str] | None:
        if not self._ray.is_initialized():
            return None
        context = self._ray.get_runtime_context()
        return context.get_node_id(), context.get_job_id()

    @property
    def _is_running(self) -> bool:
        return self.engine is not None and self._session() == self.engine

    def _check_running(self) -> None:
        if not self._is_running:
            raise RuntimeError("Ray was shut down")

    def capacity(self) -> Capacity | None:  # noqa: D102
        if not self._is_running:
            return None
        try:
            nodes = [each["Resources"] for each in self._ray.nodes() if each["Alive"]]
        except self._ray.exceptions.RayError:
            return None
        option = self._options.get
        needs = {"CPU": option("num_cpus", 1), "GPU": option("num_gpus"), **(option("resources") or {})}
        asked = {name: amount for name, amount in needs.items() if amount}
        able = [each for each in nodes if has_resources(each, asked)]
        calls = sum(min(int(each[name] / asked[name]) for name in asked) for each in able) if asked else None
        offered = tuple({name: each[name] for name in each if not _is_internal(name)} for each in able)
        # Ray's autoscaler adds nodes for the calls that wait, so the capacity doubles until it is enough. A backlog
        # would delay urgent tasks, since Ray has no priorities.
        return Capacity(CALLS_WITHOUT_RESOURCES if calls is None else calls, nodes=offered)

    def submit(self, job: Job, ended: Ended) -> Callable[[], None]:  # noqa: D102
        self._check_running()
        if self._mailbox is None:
            self._open_mailbox()
        number = next(self._numbers)
        function = self._function(job.resources).options(
            name=self._options.get("name", job.name), num_returns=1 + job.calls
        )
        run = pickle.dumps(functools.partial(_run, job.run, number, job.calls), 5)
        self._listeners[number] = job.receive
        try:
            report, *values = function.remote(run, self._mailbox, *job.inputs)
        except BaseException:
            del self._listeners[number]
            raise
        inputs = [each.hex() for each in job.inputs]

        def finish(future: Future[tuple[bytes, int]]) -> None:
            del self._listeners[number]
            references = values.copy()
            values.clear()  # Ray's future is freed only by the collector
            if (error := future.exception()) is None:
                data, count = future.result()
                ended(Returned(data, references[:count]))
            else:
                for each in references:
                    each.future()  # Ray logs every error that nobody has asked for
                ended(self._explain(error, inputs))

        report.future().add_done_callback(finish)
        return functools.partial(self._cancel, report)

    def _function(self, resources: Mapping[str, float]) -> Any:
        """Return the remote function for tasks with these resources."""
        if (kind := tuple(resources.items())) not in self._functions:
            options = {**self._options, "max_retries": 0}
            for name, amount in resources.items():
                if name in _OPTION_OF:
                    options[_OPTION_OF[name]] = amount
                else:
                    options["resources"] = {**(options.get("resources") or {}), name: amount}
            # Not by `options()`: only here does Ray take `max_calls`, and end the process of a task that had a GPU.
            self._functions[kind] = self._ray.remote(**options)(version_guard(self.name))
        return self._functions[kind]

    def _explain(self, error: BaseException, inputs: list[str]) -> BaseException:
        lost = getattr(getattr(error, "cause", error), "object_ref_hex", None)
        if lost in inputs:
            return InputLost(inputs.index(lost))
        if isinstance(cause := getattr(error, "cause", None), ImportError):
            return cause  # that of `version_guard`, without the traceback that Ray adds to its message
        # Ray unpickles a task's inputs before that runs, and keeps only the text of their error.
        if "RaySystemError" in names_of(error) and re.search("ModuleNotFoundError: .*agentflow", str(error)):
            return ImportError(f"a worker of Ray has no agentflow, and {install_hint()}")
        if not names_of(error) & RAY_DEATHS:
            return error
        # Otherwise the loss of a node would fail the tasks that ran there.
        if (retries := self._options.get("max_retries")) is None:
            return JobLost(error)
        return JobLost(error, math.inf if retries < 0 else 1 + retries)

    def _cancel(self, reference: Any) -> None:
        if self._is_running:
            self._ray.cancel(reference, force=True)

    def put(self, value: Any, size: int) -> Any:  # noqa: D102
        self._check_running()
        return self._ray.put(value)

    def fetch(self, reference: Any, timeout_secs: float | None) -> Any:  # noqa: D102
        try:
            return self._ray.get(reference, timeout=timeout_secs) if self._is_running else None
        except self._ray.exceptions.ObjectLostError:
            return None

    def has_future(self, future: Any) -> bool:  # noqa: D102
        return isinstance(future, self._ray.ObjectRef)

    def is_lost(self, reference: Any) -> bool:
        """Return False: Ray reports a loss only to a reader."""
        return False

    def close(self) -> None:  # noqa: D102
        self._closed.set()
        if self._mailbox is not None and self._is_running:
            self._ray.kill(self._mailbox)
            self._reader.join(5.0)

    def _open_mailbox(self) -> None:
        from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

        # On another node it would keep the autoscaler from removing that.
        here = NodeAffinitySchedulingStrategy(self._ray.get_runtime_context().get_node_id(), soft=True)
        options = {"num_cpus": 0, "max_restarts": -1, "scheduling_strategy": here}
        self._mailbox = self._ray.remote(_mailbox_class()).options(**options).remote()
        self._reader.start()

    def _read_mail(self) -> None:
        while self._is_running and not self._closed.is_set():
            try:
                messages = self._mailbox.take.remote().future().result()
            except self._ray.exceptions.RayError:  # the actor is restarting, or `close` has killed it
                self._closed.wait(0.5)
                continue
            while messages:
                self._deliver(*messages.pop(0))

    def _deliver(self, number: int, data: bytes, borrowed: list[Any]) -> None:
        if receive := self._listeners.get(number):
            # What a task has put is lost when its process ends, as after a timeout. A task's result is ours.
            receive(Returned(data, [self._copy.remote(each) for each in borrowed]))


def _mailbox_class() -> type:
    """Return the actor's class. A local class is sent by value, so its process starts without importing agentflow."""

    class Mailbox:
        def __init__(self) -> None:
            self._messages: asyncio.Queue[tuple[int, bytes, list[Any]]] = asyncio.Queue()

        async def put(self, number: int, data: bytes, references: list[Any]) -> None:
            self._messages.put_nowait((number, data, references))

        async def take(self) -> list[tuple[int, bytes, list[Any]]]:
            queue = self._messages
            return [await queue.get(), *[queue.get_nowait() for _ in range(queue.qsize())]]

    return Mailbox


def _is_internal(resource: str) -> bool:
    return resource.startswith("node:") or resource == "object_store_memory"


class _Channel:
    """A `Channel` through the mailbox."""

    def __init__(self, mailbox: Any, number: int) -> None:
        self._mailbox = mailbox
        self._number = number

    def post(self, data: bytes, values: Sequence[Any] = (), *, waits: bool = False) -> None:
        import ray

        # There is no need to wait: Ray sends from threads that do not take the GIL.
        self._mailbox.put.remote(self._number, data, list(map(ray.put, values)))

    def is_wanted(self) -> bool:
        return True  # a cancelled job is killed


def _run(
    run: Callable[[Channel, Sequence[Any]], tuple[bytes, Sequence[Any]]],
    number: int,
    calls: int,
    mailbox: Any,
    *inputs: Any,
) -> tuple[Any, ...]:
    report, values = run(_Channel(mailbox, number), inputs)
    return (report, len(values)), *values, *[None] * (calls - len(values))
