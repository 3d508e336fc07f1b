"""Runs the attempts that share a slot (`concurrency=`) on one event loop, as a single call of the worker's runner.

The control plane decides which attempts share which slot; see `core.control.limits.sharing`.

Invariant: `done` is called exactly once for each call that is started, unless the runner is closed. If a loop's process
dies, no task fails for it unless it ran there alone.
"""

from __future__ import annotations

import functools
import logging
import threading
from collections.abc import Callable, Mapping
from typing import Final

from agentflow.core.nodes.messages import Order
from agentflow.errors import InvalidConfig
from agentflow.execution.worker.call_runner import BatchLost, OrderReturned
from agentflow.executors import ProcessRunner, Runner, ThreadRunner
from agentflow.executors.base import BoundCall, CallOutcome, Clock, Done
from agentflow.executors.peak_memory import peak_meter
from agentflow.executors.shared_loop import ProcessLoop, SharedLoop
from agentflow.executors.timeouts import Alarms
from agentflow.ids import AttemptId, NodeId
from agentflow.task_output import captured_output

_log = logging.getLogger("agentflow")

CLEANUP_SECS: Final = 2.0
"""The least time that a cancelled call gets to end. After that its process is killed, or its thread replaced."""


class _Slot:
    """An event loop and its calls. `key` identifies it in the runner, and `place` in `SharedSlots`."""

    def __init__(self, key: int, place: object, loop: SharedLoop | ProcessLoop) -> None:
        self.key = key
        self.place = place
        self.loop = loop
        self.calls: dict[int, Done] = {}
        self.cancelled: dict[int, None] = {}
        """The calls that were cancelled and have not ended, in order. An alarm watches one of them at a time."""
        self.timed_out: set[int] = set()
        self.is_watched = False


class SharedSlots:
    """A `Runner` for the attempts in one worker's shared slots.

    Any thread may call it; `_lock` guards its tables and their slots.

    Parameters
    ----------
    runner : Runner
        The worker's runner.
    orders : mapping
        The worker's current orders, which name their slots.
    alarms : Alarms
        Limits the time that cancelled calls get to end.
    worker : str
        The worker's id.
    clock : callable
        Returns the time in seconds, for the timestamps of outcomes.
    receive : callable
        Receives the messages of calls in a process.
    """

    def __init__(
        self,
        runner: Runner,
        orders: Mapping[AttemptId, Order],
        alarms: Alarms,
        *,
        worker: NodeId,
        clock: Clock,
        receive: Callable[[object], None],
    ) -> None:
        self._receive = receive
        self._runner = runner
        self._orders = orders
        self._alarms = alarms
        self._worker = worker
        self._clock = clock
        self._lock = threading.Lock()
        self._open: dict[object, _Slot] = {}
        """The loops that take further calls. A loop is closed when it leaves this dict."""
        self._holding: dict[int, _Slot] = {}
        """The loop of each call."""

    def start(self, key: int, call: BoundCall, done: Done) -> None:
        """Run `call()` on the loop of its slot, then `done(key, outcome)`."""
        runner = self._runner
        if not isinstance(runner, ThreadRunner | ProcessRunner) and not getattr(runner, "in_threads", False):
            done(key, self._failure(self._refusal()))
            return
        # A process that was started before a module was reloaded would run the old code.
        place = self._orders[key].slot, runner.environment() if isinstance(runner, ProcessRunner) else None
        with self._lock:
            slot = self._open.get(place)
            if slot is None:
                slot = self._open[place] = _Slot(-key, place, self._new_loop(-key))
            slot.calls[key] = done
            self._holding[key] = slot
            slot.loop.start(key, call)
        if slot.key == -key:
            self._launch(slot)

    def abandon(self, key: int) -> bool:
        """Return False: `replace` also cancels a call that has not begun."""
        return False

    def replace(self, key: int) -> str | None:
        """Cancel a call. The others on its loop continue."""
        with self._lock:
            slot = self._holding.get(key)
            if slot is None or key in slot.cancelled:
                return None
            slot.cancelled[key] = None
            if not slot.is_watched:
                self._watch(slot)
        slot.loop.cancel(key)
        return None

    def loop_key(self, key: int) -> int | None:
        """Return the key that the loop of a call has in the worker's runner, or None if it has no such call."""
        return None if (slot := self._holding.get(key)) is None else slot.key

    def note_timeout(self, key: int) -> None:
        """Record that a call is about to be cancelled without the user's request, so that it warns if it goes on."""
        with self._lock:
            if (slot := self._holding.get(key)) is not None:
                slot.timed_out.add(key)

    def lend(self, key: int) -> None:
        """Let the runner start another call beside the loop of one that waits for a run."""
        if (slot := self._holding.get(key)) is not None:
            self._runner.replace(slot.key)

    def close(self, timeout_secs: float) -> list[str]:
        """Cancel all calls. Closing the worker's runner waits for the loops."""
        with self._lock:
            holding = dict(self._holding)
        for key, slot in holding.items():
            slot.loop.cancel(key)
        with self._lock:
            for slot in set(holding.values()):
                self._retire(slot)
        return []

    def _new_loop(self, key: int) -> SharedLoop | ProcessLoop:
        if isinstance(self._runner, ProcessRunner):
            return ProcessLoop(self._runner, key, self._call_ended, self._clock, self._receive)
        return SharedLoop(self._call_ended, self._clock)

    def _launch(self, slot: _Slot) -> None:
        ended = functools.partial(self._loop_ended, slot)
        try:
            if isinstance(slot.loop, ProcessLoop):
                slot.loop.launch(ended)
            else:
                self._runner.start(slot.key, functools.partial(_run_in_thread, slot.loop), ended)
        except Exception as error:
            ended(slot.key, self._failure(error))

    def _call_ended(self, key: int, outcome: CallOutcome) -> None:
        with self._lock:
            slot = self._holding.pop(key, None)
            if slot is None:  # it was reported when its loop ended
                return
            done = slot.calls.pop(key)
            slot.cancelled.pop(key, None)
            slot.timed_out.discard(key)
            if not slot.calls:
                self._retire(slot)
        done(key, outcome)

    def _loop_ended(self, slot: _Slot, _: int, outcome: CallOutcome) -> None:
        """Report the calls that a loop left unfinished because its process died."""
        with self._lock:
            self._retire(slot)
            keys = list(slot.calls)
        error = outcome.error
        if error is None or len(keys) > 1:
            error = BatchLost(
                f"its slot of {len(keys)} tasks failed ({error}); each runs again with fewer others"
            )
        for key in keys:
            self._call_ended(key, self._failure(error))

    def _retire(self, slot: _Slot) -> None:
        """Close a loop, so that further calls of its slot get a new one. The caller holds the lock."""
        if self._open.get(slot.place) is slot:
            del self._open[slot.place]
            slot.loop.close()

    def _watch(self, slot: _Slot) -> None:
        slot.is_watched = bool(slot.cancelled)
        if slot.is_watched:
            key = next(iter(slot.cancelled))
            self._alarms.set(lambda: self._alarms.aside(self._check, slot, key), CLEANUP_SECS)

    def _check(self, slot: _Slot, key: int) -> None:
        """Give up a loop on which a cancelled call keeps running: it blocks, or ignores the cancellation."""
        with self._lock:
            if key not in slot.cancelled:
                self._watch(slot)
                return
            self._retire(slot)
            has_timed_out = key in slot.timed_out
        if (thread := self._runner.replace(slot.key)) is not None and has_timed_out:
            fact = "a task with concurrency= was given up but still runs in %s: it blocks or ignores CancelledError"
            _log.warning(fact, thread, extra={"node": self._worker})
        # Their timeouts have not begun, so they would wait for as long as the loop is blocked.
        for queued in slot.loop.withdraw() if isinstance(slot.loop, SharedLoop) else ():
            self._call_ended(queued, self._failure(OrderReturned()))

    def _failure(self, error: BaseException) -> CallOutcome:
        return CallOutcome(None, error, now := self._clock(), now)

    def _refusal(self) -> InvalidConfig:
        return InvalidConfig(
            f"the executor of {self._worker} cannot honour concurrency=, since it takes one call at a time per "
            "slot; the function was not called. Use executor='threads' or 'processes', or leave concurrency= out",
            field="concurrency",
        )


def _run_in_thread(loop: SharedLoop) -> None:
    """Run a loop. In a worker's process, its memory must not be taken for that of a task in another slot."""
    meter = peak_meter() if captured_output.is_worker_process() else None
    if meter is not None:
        meter.enter()
    try:
        loop.run()
    finally:
        if meter is not None:
            meter.leave(0.0)
