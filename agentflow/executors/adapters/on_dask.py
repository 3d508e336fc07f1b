"""The adapter for Dask's distributed scheduler.

A job is one task, whose result is the pair of its report and its value. Reports and messages travel as events, since a
second task that extracts the report would wait for a thread.

Dask recomputes a value that it loses with a worker. It cannot if that needs a scattered value that is gone; it then
cancels the futures, and the cluster recomputes them.
"""

from __future__ import annotations

import functools
import pickle
import uuid
from collections.abc import Callable, Mapping
from concurrent.futures import CancelledError
from typing import Any, Final

from agentflow.errors import Closed, Disconnected
from agentflow.executors.adapters.base import Capacity, Ended, Job, JobLost, Returned
from agentflow.executors.base import IS_WANTED

__all__ = ["DaskAdapter"]

EVENT_BYTES: Final = 1 << 10
"""A longer report is fetched if it has no value beside it, because the scheduler retains the latest events."""

SCATTER_BYTES: Final = 1 << 20
"""A smaller value is sent as a task, which needs no worker yet and which Dask can compute again."""

QUEUED_CALLS: Final = 3
"""Dask batches its messages, so a round trip lasts as long as several short calls. Readers overtake the queue."""

ANSWER_SECS: Final = 5.0

_listeners: Final[dict[str, Callable[[Mapping[str, Any]], None]]] = {}
"""The event handlers of running jobs, by key. A client has one handler for a topic, however many adapters use it."""


class DaskAdapter:
    """An `Adapter` for a `distributed.Client`. `options` go to each `submit`."""

    name = "Dask"
    copies_values = False

    def __init__(self, client: Any, options: Mapping[str, Any]) -> None:
        self.engine: object = client.id
        self._client = client
        self._topic = f"agentflow-{client.id}"
        self._options = options
        self._is_subscribed = False
        self._is_closed = False

    def capacity(self) -> Capacity | None:  # noqa: D102
        client = self._client
        if client.status != "running" or client.asynchronous:
            return None
        try:
            threads = client.nthreads(callback_timeout=ANSWER_SECS)
        except (OSError, RuntimeError, AttributeError, CancelledError):  # its connection has just ended
            return None
        adaptive = getattr(client.cluster, "_adaptive", None)  # `adapt()` leaves no public sign
        may_grow = adaptive and adaptive.periodic_callback and len(threads) < adaptive.maximum
        return Capacity(sum(threads.values()), bool(may_grow), QUEUED_CALLS)

    def submit(self, job: Job, ended: Ended) -> Callable[[], None]:  # noqa: D102
        client, key = self._client, f"{job.name}-{uuid.uuid4().hex}"
        reports: list[bytes] = []

        def listen(event: Mapping[str, Any], receive: Callable[[bytes], None] = job.receive) -> None:
            (reports.append if event["is_report"] else receive)(bytes(event["data"]))

        if not self._is_subscribed:
            self._is_subscribed = True
            client.subscribe_topic(self._topic, _on_event)
        # Finish what was begun: a job with inputs may free them, while any other only adds a value.
        options = {"priority": int(bool(job.inputs)), **self._options, "key": key}
        # Dask frees this scattered value when the job has finished, and cannot run the job without it.
        ticket = None if job.may_repeat else self._scatter(f"ticket-{uuid.uuid4().hex}", None)
        _listeners[key] = listen
        try:
            future = client.submit(_Task(job.run, self._topic, key), ticket, *job.inputs, **options)
        except BaseException:
            del _listeners[key]
            raise
        client.loop.add_callback(self._follow, future, reports, ended)
        return functools.partial(self._cancel, future)

    async def _follow(self, future: Any, reports: list[bytes], ended: Ended) -> None:
        import distributed

        as_completed: Any = distributed.as_completed
        try:
            await anext(as_completed([future], loop=self._client.loop))
            if future.status != "finished" or not reports:
                reports.append((await self._client.gather(future, asynchronous=True))[0])
            ended(Returned(reports[-1], future))
        except BaseException as error:
            if future.cancelled():
                self._is_subscribed = False  # the scheduler may be a new one
                fact = (
                    "Dask lost this call with its scheduler or an input; it may have finished, or still run"
                )
                is_over = self._client.status in ("closing", "closed")
                ended(Disconnected(fact) if is_over else JobLost(Disconnected(fact)))
            else:
                ended(error)
        finally:
            del _listeners[future.key]

    def _cancel(self, future: Any) -> None:
        if self._client.status == "running":
            self._client.loop.add_callback(future.cancel, asynchronous=True)

    def put(self, value: Any, size: int) -> Any:  # noqa: D102
        client, key = self._client, f"argument-{uuid.uuid4().hex}"
        if size < SCATTER_BYTES:
            return client.submit(functools.partial(tuple, (b"", value)), key=key)
        return self._scatter(key, value)

    def _scatter(self, key: str, value: Any) -> Any:
        if not self._client.nthreads():
            self._await_worker()
        return self._client.scatter({key: (b"", value)})[key]

    def _await_worker(self) -> None:
        """Wait for a task to run. Scattering gives up after seconds, and makes no adaptive cluster start a worker."""
        probe = self._client.submit(int, pure=False)
        while not self._is_closed:
            try:
                probe.result(timeout=0.5)
                return
            except TimeoutError:
                continue
        raise Closed("the cluster was closed before Dask had a worker")

    def fetch(self, reference: Any) -> Any:  # noqa: D102
        # Waiting for Dask to recompute it would ignore the reader's timeout.
        if self._client.status != "running" or reference.status != "finished":
            return None
        try:
            return reference.result()[1]
        except Exception:
            if reference.status == "finished":
                raise
            return None

    def is_lost(self, reference: Any) -> bool:  # noqa: D102
        return reference.status in ("cancelled", "error") or (
            reference.status == "lost" and reference.key.startswith("argument-")
        )

    def close(self) -> None:  # noqa: D102
        self._is_closed = True


def _on_event(event: tuple[float, Any]) -> None:
    message = event[1]
    if isinstance(message, dict) and (listen := _listeners.get(message.get("agentflow", ""))):
        listen(message)


class _Task:
    """A job on one of Dask's workers. As arguments, Dask would search its parts for keys."""

    def __init__(self, run: Callable[..., tuple[bytes, Any]], topic: str, key: str) -> None:
        self._run = pickle.dumps(run, 5)  # or the scheduler would unpickle its parts, and pickle them again
        self._topic = topic
        self._key = key

    def __call__(self, ticket: object, *inputs: tuple[bytes, Any]) -> tuple[bytes, Any]:
        from distributed import get_client, get_worker

        worker = get_worker()

        def post(data: bytes, waits: bool, *, is_report: bool = False) -> None:
            event = {"agentflow": self._key, "is_report": is_report, "data": data}
            (get_client() if waits else worker).log_event(self._topic, event)

        def is_wanted() -> bool:
            return getattr(worker.state.tasks.get(self._key), "state", None) != "cancelled"

        IS_WANTED.set(is_wanted)
        report, value = pickle.loads(self._run)(post, [value for _, value in inputs])
        if value is not None or len(report) < EVENT_BYTES:
            post(report, False, is_report=True)
        return report, value
