"""The adapter for Dask's distributed scheduler. `dask_worker` is the other end.

Messages travel as events, since a second task that extracts one would wait for a thread.
"""

from __future__ import annotations

import asyncio
import dataclasses
import functools
import logging
import pickle
import threading
import uuid
import weakref
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import CancelledError
from operator import methodcaller
from typing import Any, Final

from agentflow.errors import Closed, Disconnected
from agentflow.execution.engines.dask_restarts import allow_restarts, restore_timeout
from agentflow.execution.engines.dask_worker import run_job, topic_of
from agentflow.executors.adapter import (
    MAX_DEPTH,
    Capacity,
    Ended,
    Job,
    JobLost,
    Returned,
    WorkersDied,
    has_resources,
    version_guard,
)
from agentflow.executors.dispatcher import BYSTANDER_DEATHS, MAX_LOSSES, worker_died

_log = logging.getLogger("agentflow.executors")

SCATTER_BYTES: Final = 1 << 20
"""A smaller value is sent as a task, which needs no worker yet and which Dask can compute again."""

SCATTER_TRIES: Final = 5
"""Scattering fails if the worker dies meanwhile. By default, Dask lets another call kill four."""

BACKLOG: Final = 1000
"""An adaptive cluster adds workers by the time that its queued tasks will take."""

ANSWER_SECS: Final = 5.0

ASK_WORKERS_SECS: Final = 0.1
"""How often the workers are asked whether they still run a cancelled job. Dask does not report its end."""

_PLACING: Final = ("workers", "allow_other_workers", "resources", "priority")
"""The annotations that decide where and when a task runs."""


@dataclasses.dataclass
class _Running:
    """A job, and what its events have brought: its report, and the futures of its values. The client's loop owns it."""

    receive: Callable[[Returned], None]
    inputs: Sequence[Any]
    connection: object
    """The client's connection to the scheduler that has the job."""
    report: Returned | None = None
    held: list[Any] = dataclasses.field(default_factory=list)


_running: Final[dict[str, _Running]] = {}
"""The jobs by key. A client has one handler for a topic, however many adapters use it."""


class DaskAdapter:
    """An `Adapter` for a `distributed.Client`. `options` go to each `submit`."""

    name = "Dask"
    copies_values = False

    def __init__(self, client: Any, options: Mapping[str, Any]) -> None:
        self.engine: object = client.id
        self.client = client
        self._options = options
        self._enter = version_guard(self.name)
        self._closed = threading.Event()
        self._cancelled = _CancelledJobs(client, self._closed)
        self._has_agentflow = False
        self._connection: object = None
        """The client's connection to the scheduler when the last job was submitted."""

    def capacity(self) -> Capacity | None:  # noqa: D102
        client = self.client
        if client.status != "running" or client.asynchronous:
            return None
        try:
            # `scheduler_info` lists only five workers by default, and its argument for that is recent.
            workers = client.sync(client.scheduler.identity, callback_timeout=ANSWER_SECS)["workers"].values()
        except (OSError, RuntimeError, AttributeError, CancelledError):  # its connection has just ended
            return None
        asked = {name: amount for name, amount in (self._options.get("resources") or {}).items() if amount}
        able = [each for each in workers if has_resources(each["resources"], asked)]
        calls = sum(
            min([each["nthreads"], *(int(each["resources"][name] / asked[name]) for name in asked)])
            for each in able
        )
        nodes = tuple(each["resources"] for each in able)
        # Dask batches its messages, so a round trip lasts as long as several short calls. Readers overtake the queue.
        return Capacity(calls, MAX_DEPTH, BACKLOG, nodes, f"resources={asked}" if asked else "")

    def submit(self, job: Job, ended: Ended) -> Callable[[], None]:  # noqa: D102
        client, key = self.client, f"{job.name}-{uuid.uuid4().hex}"
        # Every time, since the scheduler may be a new one.
        client.subscribe_topic(topic_of(client.id), functools.partial(_on_event, weakref.ref(client)))
        if client.status == "running" and client.scheduler_comm is not self._connection:
            self._connection = client.scheduler_comm
            self._retain_no_events()
        allow_restarts(client, self, _has_jobs)
        run = pickle.dumps(
            functools.partial(run_job, job.run, client.id, key, job.runs_alone, job.runs_once), 5
        )
        _running[key] = running = _Running(job.receive, job.inputs, client.scheduler_comm)
        try:
            future = client.submit(self._enter, run, *job.inputs, **self._options_of(job, key))
        except BaseException:
            del _running[key]
            raise
        client.loop.add_callback(self._follow, future, running, ended)
        return functools.partial(self._cancel, future)

    def _retain_no_events(self) -> None:
        """Have the scheduler only forward our events, which hold results. It would keep them for any client to read.

        Clearing them in `close` would miss a killed program, and a job that ends later.
        """
        client, topic = self.client, topic_of(self.client.id)
        try:
            client.sync(
                client.run_on_scheduler, _SetEvents(), topic, deque(maxlen=0), callback_timeout=ANSWER_SECS
            )
        # Dask has no public way, and a scheduler may refuse functions; jobs work without it.
        except Exception as error:
            _log.warning(
                "Dask's scheduler may keep small results in its events under %r (%r); restart it to remove them",
                topic,
                error,
            )

    def _options_of(self, job: Job, key: str) -> dict[str, Any]:
        annotated = {
            name: value(key) if callable(value) else value
            for name, value in job.annotations.items()
            if name in _PLACING
        }
        options = {**annotated, **self._options, "key": key}
        options["priority"] = options.get("priority", 0) + job.priority
        if job.resources:
            options["resources"] = {**(options.get("resources") or {}), **job.resources}
        return options

    async def _follow(self, future: Any, running: _Running, ended: Ended) -> None:
        import distributed

        as_completed: Any = distributed.as_completed
        try:
            await anext(as_completed([future], loop=self.client.loop))
            if future.status != "finished" or running.report is None:
                report, keys = await self.client.gather(future, asynchronous=True)
                if report is None:
                    raise worker_died(self.name)
                running.report = Returned(report, _futures_of(self.client, keys))
            ended(running.report)
        except BaseException as error:
            if future.cancelled():
                await self._cancelled.wait(future)
                ended(self._explain_cancellation(running))
            elif isinstance(error, distributed.KilledWorker):
                ended(WorkersDied(error, max(BYSTANDER_DEATHS // (error.allowed_failures + 1), MAX_LOSSES)))
            else:
                ended(error)
        finally:
            del _running[future.key]

    def _explain_cancellation(self, running: _Running) -> Exception:
        fact = "Dask lost this call with its scheduler or an input; it may have finished, or still run"
        if self.client.status in ("closing", "closed"):
            return Disconnected(fact)
        # Dask cancels the readers of scattered data when the last worker that has it dies.
        if self.client.scheduler_comm is running.connection and any(map(self.is_lost, running.inputs)):
            return worker_died(self.name)
        return JobLost(Disconnected(fact))

    def _cancel(self, future: Any) -> None:
        if self.client.status == "running":
            self.client.loop.add_callback(future.cancel, asynchronous=True)

    def put(self, value: Any, size: int) -> Any:  # noqa: D102
        import distributed

        if size < SCATTER_BYTES:
            pickled = pickle.dumps(functools.partial(_identity, value), 5)
            return self.client.submit(self._enter, pickled, key=_argument_key())
        for _ in range(SCATTER_TRIES - 1):
            try:
                return self._scatter(value)
            # The scheduler raises `KeyError` for a worker that has died just after it received the value.
            except (OSError, KeyError, distributed.KilledWorker) as error:
                _log.info("Dask did not take an argument (%r), which is sent again", error)
        return self._scatter(value)

    def _scatter(self, value: Any) -> Any:
        client, key = self.client, _argument_key()
        if not (self._has_agentflow and client.nthreads()):
            self._await_worker()
        return client.scatter({key: value})[key]

    def _await_worker(self) -> None:
        """Wait for a task to run. Scattering gives up after seconds, and makes no adaptive cluster start a worker."""
        probe = self.client.submit(self._enter, pickle.dumps(int), pure=False, priority=1 << 10)
        while not self._closed.is_set():
            try:
                probe.result(timeout=0.5)
            except TimeoutError:
                continue
            self._has_agentflow = True
            return
        raise Closed("the cluster was closed before Dask had a worker")

    def fetch(self, reference: Any, timeout_secs: float | None) -> Any:  # noqa: D102
        if self.client.status != "running" or self.is_lost(reference):
            return None
        try:
            return reference.result(timeout_secs)
        except Exception:
            if self.is_lost(reference):
                return None
            raise

    def has_future(self, future: Any) -> bool:  # noqa: D102
        return getattr(future, "client", None) is self.client

    def export(self, reference: Any) -> Any:
        """Return a future of the value in a parcel, which Dask's own tasks can read."""
        return self.client.submit(methodcaller("open"), reference, key=f"persisted-{uuid.uuid4().hex}")

    def is_lost(self, reference: Any) -> bool:  # noqa: D102
        return reference.status in ("cancelled", "error", "lost") or reference.type is type(None)

    def close(self) -> None:  # noqa: D102
        self._closed.set()
        restore_timeout(self)


class _SetEvents:
    """Unpickles as a function for the scheduler, which may lack agentflow, or be unable to run this Python's bytecode."""

    def __reduce__(self) -> tuple[Any, ...]:
        source = "lambda topic, events, dask_scheduler: setattr(dask_scheduler._broker._topics[topic], 'events', events)"
        return eval, (source, {})


class _CancelledJobs:
    """Finds out when cancelled jobs no longer run, with one question to the workers for all. The client's loop owns it."""

    def __init__(self, client: Any, closed: threading.Event) -> None:
        self._closed = closed
        self._client = client
        self._waiting: dict[str, asyncio.Event] = {}

    async def wait(self, future: Any) -> None:
        """Return when no worker knows the job, or nobody can tell any more."""
        is_first = not self._waiting
        self._waiting[future.key] = has_ended = asyncio.Event()
        if is_first:
            self._client.loop.add_callback(self._ask)
        await has_ended.wait()

    async def _ask(self) -> None:
        absent: set[str] = set()
        while self._waiting:
            await asyncio.sleep(ASK_WORKERS_SECS)
            keys = set(self._waiting)
            before, absent = absent, keys - await self._known(keys)
            # The first question may have overtaken the job on its way to a worker.
            for key in before & absent:
                self._waiting.pop(key).set()

    async def _known(self, keys: set[str]) -> set[str]:
        def known(dask_worker: Any) -> set[str]:  # a local function, since the worker may lack agentflow
            return {key for key in keys if key in dask_worker.state.tasks}

        if self._closed.is_set() or self._client.status in ("closing", "closed"):
            return set()
        try:
            answers = await self._client.run(known, on_error="return")
        except (OSError, AttributeError):  # the client is reconnecting
            return keys
        # The scheduler soon removes a worker that is gone, and one that only does not answer may still run them.
        return set().union(*[keys if isinstance(each, Exception) else each for each in answers.values()])


def _has_jobs() -> bool:
    return bool(_running)


def _on_event(client: weakref.ref[Any], event: tuple[float, Any]) -> None:
    message = event[1]
    # Without a running job, these futures are dropped at once, which frees the values.
    returned = Returned(bytes(message["data"]), _futures_of(client(), message["keys"]))
    if (running := _running.get(message["job"])) is not None:
        running.held += returned.references
        if message["kind"] == "message":
            running.receive(returned)
        elif message["kind"] == "report":
            running.report = returned


def _futures_of(client: Any, keys: Sequence[str]) -> list[Any]:
    """Return futures for a job's values. Dask knows these keys, so it calls the function only if it loses a value."""
    return [client.submit(type(None), key=each) for each in keys]


def _argument_key() -> str:
    return f"argument-{uuid.uuid4().hex}"


def _identity(value: Any) -> Any:
    return value
