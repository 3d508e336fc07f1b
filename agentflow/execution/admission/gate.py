"""The gate at which a batch waits until it may have a thread."""

from __future__ import annotations

import functools
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any, Final

from agentflow._util.system.forks import free_in_children
from agentflow.core.control.commands import CALLS
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling.signatures import name_of
from agentflow.execution.admission.line import Line, Ticket
from agentflow.execution.admission.meter import RESOLUTION_SECS, Meter
from agentflow.execution.admission.mixed import uncounted
from agentflow.execution.admission.widths import Profile, adapt
from agentflow.execution.submission.arguments import Wrapper
from agentflow.execution.submission.compile import CallTable
from agentflow.executors.base import Call, Done
from agentflow.executors.spawning import core_count, has_gil
from agentflow.executors.thread_stack import ThreadStack
from agentflow.executors.threads import ThreadRunner
from agentflow.ids import AttemptId, NodeId, RunId
from agentflow.objects.memory_limit import Headroom

__all__ = ["AdmissionGate"]

READ_SECS: Final = max(0.025, RESOLUTION_SECS)
"""The longest interval between readings while batches wait. Each reading takes the GIL from a task."""

QUIET_SECS: Final = 0.1
"""The interval while none waits, or calls run alone. Forty readings a second slow pure Python by a tenth."""

MAX_PROFILES: Final = 256
MAX_HELD_RUNS: Final = 256


class AdmissionGate:
    """Admits the batches of all workers in one process. Any thread may call it; `_lock` guards its tables.

    Parameters
    ----------
    adapts : callable
        Returns whether a worker's computing tasks are limited to about one per core. Slots that the user chose are not.
    sharers : int
        The number of processes that divide the machine's cores.
    headroom : Headroom, optional
        Knows the number of tasks that fit into memory.

    Attributes
    ----------
    stack : ThreadStack
        The idle threads that the workers share.
    """

    def __init__(
        self,
        *,
        adapts: Callable[[NodeId], bool] = lambda _: False,
        sharers: int = 1,
        headroom: Headroom | None = None,
    ) -> None:
        self.stack = ThreadStack()
        self._cores = max(core_count() // sharers, 1)
        self._headroom = headroom or Headroom()
        self._adapts = adapts
        self._line = Line()
        self._meter = Meter()
        self._profiles: dict[object, tuple[RunId, Profile]] = {}
        self._lock = free_in_children(threading.Lock())
        self._runners: dict[AttemptId, ThreadRunner] = {}
        """For each waiting batch, the runner that holds it."""
        self._held_secs: dict[RunId, defaultdict[str, float]] = {}
        self._watcher: threading.Thread | None = None
        self._wake = threading.Event()
        self._is_closed = False

    @property
    def held(self) -> dict[RunId, str]:
        """What has mostly limited each recent run while several batches wanted to run: "gil", "cores" or "memory"."""
        with self._lock:
            return {run: max(secs, key=secs.__getitem__) for run, secs in self._held_secs.items()}

    def start(
        self,
        worker: NodeId,
        runner: ThreadRunner,
        orders: Sequence[Order],
        table: CallTable | None,
        call: Call,
        done: Done,
    ) -> None:
        """Start a batch's call on a runner when its turn comes. Without its `table`, a run counts as one function."""
        first, key = orders[0], orders[0].attempt
        if first.reach_secs:  # the masters have timed this call for a rate limit
            runner.start(key, call, done)
            return
        runner.hold(key, functools.partial(self._run, key, len(orders), call), done, self.leave)
        with self._lock:
            line, profile = self._line, self._profile_of(first, table)
            self._runners[key] = runner
            line.waiting[key] = Ticket(first, profile, time.monotonic(), self._adapts(worker))
        self._advance()
        with self._lock:
            if self._watcher is None and self._is_crowded() and not self._is_closed:
                self._start_watcher()
            elif line.waiting and not self._wake.is_set():
                self._wake.set()

    def leave(self, key: AttemptId) -> None:
        """Remove a batch that has ended, was abandoned, or waits for other tasks. A second call has no effect."""
        with self._lock:
            self._meter.end(key, is_read=self._watcher is not None)
            self._line.remove(key, time.monotonic())
            self._runners.pop(key, None)
        self._advance()

    def close(self) -> None:
        """Start no more batches, and stop measuring."""
        with self._lock:
            self._is_closed, watcher = True, self._watcher
        self._wake.set()
        if watcher is not None:
            watcher.join()

    def _run(self, key: AttemptId, count: int, call: Call) -> Any:
        with self._lock:
            if (ticket := self._line.running.get(key)) is not None:
                self._meter.begin(key, ticket.profile, count)
        return call()

    def _profile_of(self, order: Order, table: CallTable | None) -> Profile:
        fn = function_of(order, table)
        name = order.run if fn is None else name_of(fn)
        key = name, getattr(fn, "__code__", None)
        run, profile = self._profiles.pop(key, ("", None))
        # With other arguments the function may behave differently, so a new job starts afresh. The runs of a stream or
        # of a loop of submissions overlap, and count as one job.
        if profile is None or (run != order.run and not self._line.has(profile)):
            profile = Profile(name, self._cores)
        self._profiles[key] = order.run, profile
        if len(self._profiles) > MAX_PROFILES:
            del self._profiles[next(iter(self._profiles))]
        return profile

    def _advance(self) -> bool:
        """Start the batches whose turn it is, and return whether there were any."""
        if not self._runners or self._is_closed:
            return False
        with self._lock:
            keys = self._line.advance(time.monotonic(), self._headroom.most_tasks())
            started = [(key, self._runners.pop(key)) for key in keys]
        for key, runner in started:
            runner.release(key)
        return bool(started)

    def _note_held(self, limit: str | None, secs: float) -> None:
        line, held = self._line, self._held_secs
        if line.waiting and len(line.running) >= self._headroom.most_tasks():
            limit = "memory"
        if limit is None:  # the widths are growing
            return
        computing = [each for each in line.running.values() if not each.profile.is_light]
        for run in {each.order.run for each in (*line.waiting.values(), *computing)}:
            held[run] = held.pop(run, defaultdict(float))
            held[run][limit] += secs
        while len(held) > MAX_HELD_RUNS:
            del held[next(iter(held))]

    def _is_crowded(self) -> bool:
        return len(self._line.running) + len(self._line.waiting) > 1

    def _start_watcher(self) -> None:
        self._meter.read(self._cores)
        watcher = threading.Thread(target=self._watch, name="agentflow-admission", daemon=True)
        watcher.start()
        self._watcher = watcher

    def _watch(self) -> None:
        """Adapt the widths for as long as several batches want to run."""
        pause = RESOLUTION_SECS
        while True:
            if not self._runners:
                self._wake.wait(QUIET_SECS)
                self._wake.clear()
                pause = RESOLUTION_SECS
            time.sleep(pause)
            self._meter.find_sleepers()
            with self._lock:
                load, batches = self._meter.read(self._cores), self._meter.running()
                if self._is_closed or not self._is_crowded():
                    self._watcher = None
                    return
            exempt, limit = self._line.uncounted, None
            # Tasks that wait for the store look like downloads, but more of them would only take more memory.
            if not self._headroom.has_stalled(load.secs):
                # Outside the lock, because both may read files.
                exempt = uncounted(batches, exempt)
                limit = adapt(load, self._cores, has_backlog=bool(self._runners))
            with self._lock:
                self._line.uncounted = exempt
                # Batches that sleep beside one that computes would be taken for its rivals at the GIL.
                cannot_be_gil = bool(exempt) or (limit == "gil" and not has_gil())
                self._note_held("cores" if cannot_be_gil else limit, load.secs)
            is_settled = bool(load.uses) and not exempt and all(each.runs_alone for each in load.uses)
            longest = QUIET_SECS if is_settled else READ_SECS
            # Tasks that wait should reach their full number within milliseconds.
            pause = RESOLUTION_SECS if self._advance() else min(2 * pause, longest)


def function_of(order: Order, table: CallTable | None) -> Any:
    """Return the user's function that an order calls, or None."""
    call = table.calls[order.call] if table is not None and order.kind in CALLS else None
    fn = None if call is None else call.fn
    while isinstance(fn, Wrapper | functools.partial):
        fn = fn.fn if isinstance(fn, Wrapper) else fn.func
    return fn
