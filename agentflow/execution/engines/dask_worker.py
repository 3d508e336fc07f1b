"""What runs in a worker of Dask. `on_dask` is the other end.

A job is one task, whose result is its report. Each value that it leaves is scattered to that same worker for the program's
client, which copies nothing. Dask thus moves and frees the results of a batch one by one, and cannot repeat the batch for
a lost one.

It sends the scheduler what `Client.scatter`, `Client.log_event` and `Client.set_metadata` send from a task. `get_client`
would leave a client in the worker, and make that the default one of its process.
"""

from __future__ import annotations

import contextlib
import threading
import uuid
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from agentflow.executors.adapter import Channel

EVENT_BYTES: Final = 1 << 12
"""A shorter report is also sent as an event, which saves a round trip. Events pass through the scheduler."""

POLL_SECS: Final = 0.1
"""How often a job that waits for its turn looks whether one was cancelled, or has left the thread pool."""


def topic_of(client_id: str) -> str:
    """Return the topic of the events for a client's jobs."""
    return f"agentflow-{client_id}"


def run_job(
    run: Callable[[Channel, Sequence[Any]], tuple[bytes, Sequence[Any]]],
    client_id: str,
    key: str,
    runs_alone: bool,
    runs_once: bool,
    *inputs: Any,
) -> tuple[bytes | None, list[str]]:
    """Run the job with this key. Return its report, and the keys of its values.

    The report is None if the job `runs_once`, and an earlier worker has died while running it.
    """
    channel = _Channel(client_id, key)
    if runs_once and channel.was_interrupted():
        return None, []
    with _turns.turn(channel, runs_alone), channel.marked() if runs_once else contextlib.nullcontext():
        report, values = run(channel, inputs)
    keys = channel.scatter(values)
    if len(report) < EVENT_BYTES:
        channel.send("report", report, keys)
    elif keys:  # the client must learn of them even if it has cancelled the job, or it could not free them
        channel.send("keys", b"", keys)
    return report, keys


class _Turns:
    """Lets a job run without the other jobs of its program, in order of arrival. `_changed` guards it."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._jobs: dict[_Channel, bool] = {}
        """The jobs that run or wait in this process, and whether each runs alone."""

    @contextlib.contextmanager
    def turn(self, job: _Channel, runs_alone: bool) -> Iterator[None]:
        """Wait until a job may run or is cancelled, and count it as running for the duration of the block."""
        try:
            with self._changed:
                ahead = [each for each, is_alone in self._jobs.items() if is_alone or runs_alone]
                self._jobs[job] = runs_alone
                while any(each in self._jobs and each.holds_up(job) for each in ahead) and job.is_wanted():
                    self._changed.wait(POLL_SECS)
            yield
        finally:
            with self._changed:
                self._jobs.pop(job, None)
                self._changed.notify_all()


_turns: Final = _Turns()


class _Channel:
    """A `Channel` through Dask's events. Each of a job's threads only adds to `_keys`."""

    def __init__(self, client_id: str, key: str) -> None:
        from distributed import get_worker

        self._worker: Any = get_worker()
        self._client_id = client_id
        self._key = key
        self._keys: dict[int, str] = {}
        """The keys of the values that were scattered, by the `id` of each."""

    def post(self, data: bytes, values: Sequence[Any] = (), *, waits: bool = False) -> None:
        self.send("message", data, self.scatter(values), waits=waits)

    def is_wanted(self) -> bool:
        return self._state() != "cancelled"

    def holds_up(self, other: _Channel) -> bool:
        """Return whether a later job must wait for this one, if either runs alone."""
        is_neighbour = self._worker is other._worker and self._client_id == other._client_id
        # A cancelled call may never end. One that has seceded waits for tasks that may need the other's thread.
        return is_neighbour and self._state() not in ("cancelled", "long-running")

    def _state(self) -> str | None:
        return getattr(self._worker.state.tasks.get(self._key), "state", None)

    def was_interrupted(self) -> bool:
        """Return whether the job has entered `marked` on some worker, and never left it."""
        return bool(self._sync(self._worker.scheduler.get_metadata, keys=[self._key], default=False))

    @contextlib.contextmanager
    def marked(self) -> Iterator[None]:
        """Have the scheduler note that the job runs."""
        self._mark(is_running=True)
        try:
            yield
        finally:
            self._mark(is_running=False)

    def _mark(self, *, is_running: bool) -> None:
        if self.is_wanted():  # the scheduler deletes a task's metadata with the task, and no later
            self._sync(self._worker.scheduler.set_metadata, keys=[self._key], value=is_running)

    def send(self, kind: str, data: bytes, keys: list[str], *, waits: bool = False) -> None:
        topic, event = topic_of(self._client_id), {"job": self._key, "kind": kind, "data": data, "keys": keys}
        if waits:
            self._sync(self._worker.scheduler.log_event, topic=topic, msg=event)
        else:
            self._worker.log_event(topic, event)

    def scatter(self, values: Sequence[Any]) -> list[str]:
        """Store on this worker those values that it has not stored yet, and return the keys of all."""
        name = self._key.rpartition("-")[0]
        new = {f"{name}-{uuid.uuid4().hex}": each for each in values if id(each) not in self._keys}
        self._keys.update({id(each): key for key, each in new.items()})
        # If the program has ended, nobody would free them. If it wants the job again, it finds them lost.
        if new and self.is_wanted():
            self._sync(self._store, new)
        return [self._keys[id(each)] for each in values]

    async def _store(self, data: dict[str, Any]) -> None:
        worker = self._worker
        sizes = worker.update_data(data=data)["nbytes"]
        who_has = {key: [worker.address] for key in data}
        await worker.scheduler.update_data(who_has=who_has, nbytes=sizes, client=self._client_id)

    def _sync(self, call: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        import distributed

        sync: Any = distributed.sync
        return sync(self._worker.loop, call, *args, **kwargs)
