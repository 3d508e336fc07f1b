"""Runs the attempts that share a slot (`concurrency=`) on one event loop, as a single call of the worker's runner.

The control plane decides which attempts share which slot; see `core.control.limits.sharing`. The first call in a slot starts
a loop, later ones join it, and the loop closes when its last call ends. A call's *key* is its attempt.

A call is stopped by cancelling its coroutine. If it is still running after `CLEANUP_SECS`, the whole loop is abandoned.

Invariant: `done` is called exactly once for each call that is started, unless the runner is closed. If a loop's process
dies, no task fails for it unless it ran there alone.
"""

from __future__ import annotations

import functools
import logging
import threading
from typing import TYPE_CHECKING, Final

import msgspec

from agentflow.errors import InvalidConfig
from agentflow.execution.worker.attempt import Attempt
from agentflow.execution.worker.completions import BatchLost, OrderReturned
from agentflow.execution.worker.running_batch import WorkerServices
from agentflow.executors import ProcessRunner, Runner, ThreadRunner
from agentflow.executors.base import BoundCall, CallOutcome, Done
from agentflow.executors.peak_memory import peak_meter
from agentflow.ids import NodeId
from agentflow.task_output import captured_output

if TYPE_CHECKING:
    from agentflow.executors.shared_loop import ProcessLoop, SharedLoop

_log = logging.getLogger("agentflow")

CLEANUP_SECS: Final = 2.0
"""The least time that a cancelled call gets to end. After that its process is killed, or its thread replaced."""


class _LoopId(msgspec.Struct, frozen=True):
    """What calls must have in common to run on the same loop."""

    slot: int
    environment: object
    """That of a `ProcessRunner`, or None. A process that was started before a module was reloaded would run the old code."""
    module_values: tuple[bytes, ...] = ()
    """The `ModuleValues.state` of the calls. A process has one copy of each module."""


class _Slot:
    """The event loop of a shared slot, and its calls. The lock of `SharedSlots` guards it."""

    def __init__(self, loop_id: _LoopId, runner_key: int, loop: SharedLoop | ProcessLoop) -> None:
        self.loop_id = loop_id
        self.runner_key = runner_key
        """Identifies the whole loop, as one call, to the worker's runner."""
        self.loop = loop
        self.calls: dict[int, Done] = {}
        """The callback of each call that has not ended."""
        self.cancelled: dict[int, None] = {}
        """The calls that were cancelled and have not ended, as an ordered set."""
        self.timed_out: set[int] = set()
        """The calls that are cancelled because of their timeouts."""
        self.is_watched = False
        """Whether an alarm is set for one of the cancelled calls."""


class SharedSlots:
    """A `Runner` for the attempts in one worker's shared slots.

    Any thread may call it; `_lock` guards its tables and their slots.

    Parameters
    ----------
    runner : Runner
        The worker's runner.
    services : WorkerServices
        Those of the worker. Its orders name their slots, and its alarms limit the time that cancelled calls get to end.
    worker : str
        The worker's id.
    """

    def __init__(self, runner: Runner, services: WorkerServices, worker: NodeId) -> None:
        self._runner = runner
        self._orders = services.orders
        self._alarms = services.alarms
        self._clock = services.calls.clock
        self._receive = services.receive
        self._worker = worker
        self._lock = threading.Lock()
        self._open: dict[_LoopId, _Slot] = {}
        """The slots whose loops take further calls. A loop is closed when it leaves this dict."""
        self._slot_of: dict[int, _Slot] = {}
        """The slot of each call, by its key."""

    def start(self, key: int, call: BoundCall, done: Done) -> None:
        """Run `call()` on the loop of its slot, then `done(key, outcome)`."""
        runner = self._runner
        can_run_loop = isinstance(runner, ThreadRunner | ProcessRunner) or getattr(
            runner, "in_threads", False
        )
        if not can_run_loop:
            done(key, CallOutcome.failure(self._refusal(), self._clock()))
            return
        slot_number = self._orders[key].slot
        environment = runner.environment() if isinstance(runner, ProcessRunner) else None
        offered = call.context.module_values if type(call) is Attempt else ()
        loop_id = _LoopId(slot_number, environment, tuple(values.state for values in offered))
        with self._lock:
            is_new = loop_id not in self._open
            if is_new:
                self._open[loop_id] = self._new_slot(loop_id, first_call=key)
            slot = self._open[loop_id]
            slot.calls[key] = done
            self._slot_of[key] = slot
            slot.loop.start(key, call)
        if is_new:
            self._launch(slot)

    def abandon(self, key: int) -> bool:
        """Return False: `replace` also cancels a call that has not begun."""
        return False

    def replace(self, key: int) -> str | None:
        """Cancel a call. The others on its loop continue."""
        with self._lock:
            slot = self._slot_of.get(key)
            if slot is None or key in slot.cancelled:
                return None
            slot.cancelled[key] = None
            if not slot.is_watched:
                self._watch(slot)
        slot.loop.cancel(key)
        return None

    def loop_key(self, key: int) -> int | None:
        """Return the key that the loop of a call has in the worker's runner, or None if it has no such call."""
        slot = self._slot_of.get(key)
        return None if slot is None else slot.runner_key

    def note_timeout(self, key: int) -> None:
        """Record that a call is about to be cancelled because of its timeout. A warning is logged if it keeps running."""
        with self._lock:
            if (slot := self._slot_of.get(key)) is not None:
                slot.timed_out.add(key)

    def lend(self, key: int) -> None:
        """Free the runner's thread for other work, because a call on this loop is waiting for a run."""
        if (slot := self._slot_of.get(key)) is not None:
            self._runner.replace(slot.runner_key)

    def close(self, timeout_secs: float) -> list[str]:
        """Cancel all calls. Closing the worker's runner waits for the loops."""
        with self._lock:
            slot_of = dict(self._slot_of)
        for key, slot in slot_of.items():
            slot.loop.cancel(key)
        with self._lock:
            for slot in set(slot_of.values()):
                self._retire(slot)
        return []

    def _new_slot(self, loop_id: _LoopId, first_call: int) -> _Slot:
        from agentflow.executors.shared_loop import ProcessLoop, SharedLoop

        # The runner knows its other calls by their attempts, which are positive, so this key is unique there.
        runner_key = -first_call
        loop: SharedLoop | ProcessLoop
        if isinstance(self._runner, ProcessRunner):
            run = self._orders[first_call].run
            loop = ProcessLoop(self._runner, runner_key, run, self._call_ended, self._clock, self._receive)
        else:
            loop = SharedLoop(self._call_ended, self._clock)
        return _Slot(loop_id, runner_key, loop)

    def _launch(self, slot: _Slot) -> None:
        from agentflow.executors.shared_loop import ProcessLoop

        ended = functools.partial(self._loop_ended, slot)
        try:
            if isinstance(slot.loop, ProcessLoop):
                slot.loop.launch(ended)
            else:
                self._runner.start(slot.runner_key, functools.partial(_run_in_thread, slot.loop), ended)
        except Exception as error:
            ended(slot.runner_key, CallOutcome.failure(error, self._clock()))

    def _call_ended(self, key: int, outcome: CallOutcome) -> None:
        with self._lock:
            slot = self._slot_of.pop(key, None)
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
            self._call_ended(key, CallOutcome.failure(error, self._clock()))

    def _retire(self, slot: _Slot) -> None:
        """Close a loop, so that further calls of its slot get a new one. The caller holds the lock."""
        if self._open.get(slot.loop_id) is slot:
            del self._open[slot.loop_id]
            slot.loop.close()

    def _watch(self, slot: _Slot) -> None:
        """Set an alarm for the oldest cancelled call of a slot, if there is one. The caller holds the lock."""
        slot.is_watched = bool(slot.cancelled)
        if slot.is_watched:
            key = next(iter(slot.cancelled))
            self._alarms.set(lambda: self._alarms.aside(self._check, slot, key), CLEANUP_SECS)

    def _check(self, slot: _Slot, key: int) -> None:
        """Abandon a loop if a cancelled call is still running on it, because it blocks or ignores the cancellation."""
        from agentflow.executors.shared_loop import SharedLoop

        with self._lock:
            if key not in slot.cancelled:
                self._watch(slot)
                return
            self._retire(slot)
            has_timed_out = key in slot.timed_out
        thread = self._runner.replace(slot.runner_key)
        if thread is not None and has_timed_out:
            fact = "a task with concurrency= timed out, but is still running in %s: it blocks or ignores CancelledError"
            _log.warning(fact, thread, extra={"node": self._worker})
        if isinstance(slot.loop, SharedLoop):
            # Return the unstarted calls. Their timeouts have not begun, so they would wait as long as the loop is blocked.
            for unstarted in slot.loop.withdraw():
                self._call_ended(unstarted, CallOutcome.failure(OrderReturned(), self._clock()))

    def _refusal(self) -> InvalidConfig:
        return InvalidConfig(
            f"the executor of {self._worker} cannot honour concurrency=, since it takes one call at a time per "
            "slot; the function was not called. Use executor='threads' or 'processes', or leave concurrency= out",
            field="concurrency",
        )


def _run_in_thread(loop: SharedLoop) -> None:
    """Run a loop. In a worker's process, tell the memory meter, which would otherwise blame a task in another slot."""
    meter = peak_meter() if captured_output.is_worker_process() else None
    if meter is not None:
        meter.enter()
    try:
        loop.run()
    finally:
        if meter is not None:
            meter.leave(0.0)
