"""Takes calls through an adapter.

Packing a call may send a large argument, and storing its result may fetch one. Both therefore have threads of their
own, and block neither the cluster's event loop nor the engine's.

Invariant: a call is blamed for the death of a worker only if it was running there alone.
"""

from __future__ import annotations

import abc
import functools
import itertools
import logging
from collections.abc import Callable
from concurrent.futures import BrokenExecutor, Future, InvalidStateError
from contextlib import AbstractContextManager, suppress
from typing import Final

from agentflow.errors import Closed
from agentflow.executors.adapter import Adapter, InputLost, Job, JobLost, Returned, WorkerDied, WorkersDied
from agentflow.executors.base import CallOutcome
from agentflow.executors.remote import SentOutcome
from agentflow.executors.threads import ThreadRunner

log = logging.getLogger("agentflow.executors")

MAX_LOSSES: Final = 3
"""The number of times that an engine may lose a call before the call fails."""

SUSPECT_DEATHS: Final = 3
"""The number of workers that may die while a call runs there before it has to run alone.

With Dask's defaults, a call that crashes costs five restarts of a worker, or ten if it is in a batch.
"""

BYSTANDER_DEATHS: Final = 24
"""About so many may die without a call being blamed, before it fails even so. The arrival of its inputs may kill them."""


class EngineCall(abc.ABC):
    """A call that uses values on an engine.

    Attributes
    ----------
    has_begun : bool
        Whether its latest job is known to have left the engine's queue, and not known to have ended.
    runs_alone : bool
        The `Job.runs_alone` of that job.
    """

    has_begun = False
    runs_alone = False

    @property
    @abc.abstractmethod
    def may_resubmit(self) -> bool:
        """Whether it is submitted again if the engine loses its job."""

    @abc.abstractmethod
    def prepare(self, capture: int) -> Job:
        """Return the job, which keeps this many characters of output. It is called again if that is lost, or after `InputLost`."""

    @abc.abstractmethod
    def read(self, returned: Returned) -> SentOutcome:
        """Return the outcome of the job, or raise `InputLost`."""

    @abc.abstractmethod
    def lose(self, positions: tuple[int, ...]) -> None:
        """Record that these inputs of the job are lost."""

    @abc.abstractmethod
    def suspect(self, deaths: int) -> None:
        """Record that the job was lost, and add to the deaths of workers that count towards `SUSPECT_DEATHS`."""


class Flight(Future[SentOutcome | None]):
    """The future of a call. It stays pending until the call no longer runs, also after `stop`.

    The dispatcher's threads use it in turn, and any thread may stop it.
    """

    def __init__(self, call: EngineCall) -> None:
        super().__init__()
        self.call = call
        self.losses = 0
        self.is_stopped = False
        self.stop_job: Callable[[], None] | None = None

    def stop(self) -> None:
        """Ask the engine to cancel the call."""
        self.is_stopped = True
        if (stop_job := self.stop_job) is not None:
            stop_job()

    def cancel(self) -> bool:
        """Stop the call, without waiting for its end."""
        self.stop()
        return super().cancel()


class Dispatcher:
    """Runs the `EngineCall`s of one runner.

    Parameters
    ----------
    name : str
        The runner's name.
    adapter : Adapter
        The engine.
    capture : int
        The number of characters of a task's output to keep.
    submitting : callable
        Returns a context that explains the errors of an engine that accepts no calls.
    """

    def __init__(
        self,
        name: str,
        adapter: Adapter,
        capture: int,
        submitting: Callable[[], AbstractContextManager[None]],
    ) -> None:
        self._submitting = submitting
        self.adapter = adapter
        self._name = name
        self._capture = capture
        self._sender = ThreadRunner(f"{name}/send", 1, capture=0)
        self._receiver = ThreadRunner(f"{name}/receive", 2, capture=0)
        self._steps = itertools.count(1)

    def submit(self, call: EngineCall) -> Future[SentOutcome | None]:
        """Start a call."""
        flight = Flight(call)
        self._step(self._sender, self._send, flight)
        return flight

    def close(self, timeout_secs: float) -> None:
        """Close the adapter, and stop the threads."""
        self.adapter.close()
        self._sender.close(timeout_secs)
        self._receiver.close(timeout_secs)

    def _step(self, threads: ThreadRunner, step: Callable[..., None], flight: Flight, *args: object) -> None:
        """Take a step on other threads. If it raises, that is the call's error."""

        def done(key: int, outcome: CallOutcome) -> None:
            if outcome.error is not None:
                with suppress(InvalidStateError):  # it was cancelled meanwhile
                    flight.set_exception(outcome.error)

        with suppress(Closed):  # the runner has cancelled its calls
            threads.start(next(self._steps), functools.partial(step, flight, *args), done)

    def _send(self, flight: Flight) -> None:
        try:
            job = None if flight.is_stopped else flight.call.prepare(self._capture)
        except InputLost:
            flight.losses += 1
            if flight.losses >= BYSTANDER_DEATHS:
                raise worker_died(self.adapter.name).error from None
            self._step(self._sender, self._send, flight)
            return
        if job is None or flight.is_stopped:  # preparing may have taken long
            flight.cancel()
            return
        ended = functools.partial(self._step, self._receiver, self._receive, flight)
        with self._submitting():
            flight.stop_job = self.adapter.submit(job, ended)
        if flight.is_stopped:
            flight.stop()

    def _receive(self, flight: Flight, end: Returned | BaseException) -> None:
        flight.stop_job = None
        if flight.is_stopped:
            flight.cancel()
            return
        try:
            if isinstance(end, BaseException):
                raise end
            flight.set_result(flight.call.read(end))
            return
        except InputLost as lost:  # `prepare` sends it again, or has it recomputed
            flight.call.lose(lost.args)
            if flight.call.has_begun:  # so the engine has started it again, because its worker died
                self._count_loss(flight, worker_died(self.adapter.name))
            else:  # or it killed that worker too soon to say that it had begun
                flight.call.suspect(0)
        except JobLost as lost:
            self._count_loss(flight, lost)
        self._step(self._sender, self._send, flight)

    def _count_loss(self, flight: Flight, lost: JobLost) -> None:
        """Raise the call's error, unless it is to be submitted again."""
        call = flight.call
        flight.losses += 1
        was_running = isinstance(lost, WorkerDied) and call.has_begun
        if isinstance(lost, WorkerDied):
            call.suspect(SUSPECT_DEATHS if isinstance(lost, WorkersDied) else int(was_running))
        is_to_blame = was_running and call.runs_alone
        if is_to_blame or flight.losses >= (lost.tries or MAX_LOSSES) or not call.may_resubmit:
            raise lost.error from None
        log.info("%s lost a call of %s, which is submitted again", self.adapter.name, self._name)


def worker_died(engine: str) -> WorkerDied:
    """Return the end of a job for a death that the engine has no error for."""
    fact = f"{engine} lost the worker that had this call; the logs of its workers may say why"
    return WorkerDied(BrokenExecutor(fact), BYSTANDER_DEATHS)
