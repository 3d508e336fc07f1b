"""The real-time driver: runs the host's turns on agentflow's event loop, which sleeps until something is due.

A burst of events costs one wake-up, and a long series of turns yields to other coroutines.

All nodes of a process share the loop, so one long C call that holds the GIL stalls them all, and the
missing heartbeats do not mean that any of them failed. The nodes are therefore notified of a stall before
their timers fire.
"""

from __future__ import annotations

import concurrent.futures
import contextlib
import contextvars
import logging
import math
import random
import threading
from asyncio import TimerHandle
from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any, TypeVar

from agentflow._util import validate
from agentflow._util.speed_changes import SpeedChange
from agentflow._util.system.forks import ForkGuard, free_in_children
from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.runtime.host import Host
from agentflow.runtime.loops import LoopThread, schedule_call
from agentflow.runtime.ports import Disk, load

T = TypeVar("T")

_log = logging.getLogger("agentflow")

MAX_EVENTS_PER_TURN = 5_000
"""The maximum number of events per turn, so that a flood of messages cannot monopolize the loop."""
STALL_SECS = 0.02
"""How late the loop must be, in real time, to count as stalled."""
BUDGET_SECS = 0.012
"""How long a series of turns may run before it yields to other coroutines.

Keep it well above Python's switch interval of 5 ms: a loop that polls its sockets more often releases the GIL so briefly
that a waiting thread restarts its wait each time, and may starve for seconds.
"""


class RealtimeDriver:
    """Drives a host in real time.

    Its methods are thread-safe unless they say otherwise. To use the host itself, pass a function to
    `call`, which runs it between two turns.

    Parameters
    ----------
    host : Host
        The host to drive. Add nodes with `driver.call(host.add, ...)`.
    start : float
        The host's time when the driver is created.
    speed : float
        Host seconds per real second; 0 stops time and all turns.
    seed : int or str, optional
        The seed of the network model. The order of events is still not deterministic.
    loops : LoopThread, optional
        The loop to run on; by default that of the process.
    fork_guard : ForkGuard, optional
        Detects use from a forked child, and supplies the error message for it.
    """

    writes_inline = True

    def __init__(
        self,
        host: Host,
        *,
        start: float = 0.0,
        speed: float = 1.0,
        seed: int | str | None = None,
        loops: LoopThread | None = None,
        fork_guard: ForkGuard | None = None,
    ) -> None:
        self.host = host
        self.fork_guard = fork_guard or ForkGuard("this driver", "create another one there")
        self.rng = random.Random(None if seed is None else f"{seed}/network")
        self._speed = _checked_speed(speed)
        self._loops = LoopThread.acquire() if loops is None else loops
        self._loop = self._loops.loop
        self._waker = self._loops.waker(self._run)
        self._mark = self._loop.time()
        self._base = start
        self._origin = self._mark - start
        self.speed_changes: tuple[SpeedChange, ...] = (
            () if speed == 1 else (SpeedChange(start, start, speed),)
        )
        """Replaced as a whole on the loop, so any thread may read it."""
        self._in_flight: list[tuple[float, int, Record]] = []
        self._soon: deque[Callable[[], None]] = deque()
        self._when_idle: deque[Callable[[], None]] = deque()
        self.passes = 0
        """The number of times that the driver has started a series of turns."""
        self._sequence = 0
        self._planned = math.inf
        self._checked_at = 0.0
        self._timer: TimerHandle | None = None
        self._signalled = False
        self._closed = False
        self._ending: concurrent.futures.Future[None] | None = None
        self._lock = free_in_children(threading.RLock())
        self._disks: dict[NodeId, concurrent.futures.ThreadPoolExecutor] = {}
        host.driver = self

    # --- time -----------------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """The host's time, in seconds."""
        return self._base + (self._loop.time() - self._mark) * self._speed

    @property
    def speed(self) -> float:
        """Host seconds per real second. It can be changed; 0 stops time."""
        return self._speed

    @speed.setter
    def speed(self, value: float) -> None:
        speed = _checked_speed(value)

        def change() -> None:
            now = self.now
            self._base, self._mark, self._speed = now, self._loop.time(), speed
            self.speed_changes += (SpeedChange(now, self._mark - self._origin, speed),)
            self.host.fault("speed", speed)
            self._set_timer(now, reset=True)
            if self.host.busy:
                self._signal()

        self.call(change)

    def skip_idle_time(self) -> float:
        """Advance the clock to the next event, and return the seconds skipped. Call it on the loop, at a speed of 1."""
        skipped = self._planned - self.now
        if self.host.busy or not 0.0 < skipped < math.inf:
            return 0.0
        self._base += skipped
        self._origin -= skipped
        self._set_timer(self.now, reset=True)
        return skipped

    # --- from any thread --------------------------------------------------------------------------------

    def ask(self, node_id: NodeId, request: Any, callback: Callable[[Any, bool], None]) -> int:
        """Send a request to a node; see `Host.ask`.

        The callback runs on the loop, or here if it fails immediately.
        """
        self.fork_guard.check()
        return self.host.ask(node_id, request, callback)

    def call(self, fn: Callable[..., T], *args: Any, **kwargs: Any) -> T:
        """Run `fn` between two turns and return its result. After `close`, it runs in the calling thread."""
        if self._loops.is_on_loop:
            return fn(*args, **kwargs)
        with self._lock:
            future = None
            if not self._closed:
                self.fork_guard.check()
                future = schedule_call(self._loop, lambda: fn(*args, **kwargs))
        if future is not None:
            return future.result()
        if self._ending is not None and self.fork_guard.is_here:
            self._ending.exception()  # waits, since the loop may still be stopping the nodes
        with self._lock:
            return fn(*args, **kwargs)

    @property
    def is_on_loop(self) -> bool:
        """Whether the caller is running on the loop, where blocking on the loop would deadlock."""
        return self._loops.is_on_loop

    def call_later(self, seconds: float, fn: Callable[[], None]) -> None:
        """Call `fn` after `seconds` of real time. This must be called on the loop."""
        self._loop.call_later(seconds, fn)

    def call_threadsafe(self, fn: Callable[[], None]) -> None:
        """Schedule `fn` on the loop, unless the driver is closed. This takes no lock, so a finalizer may call it."""
        if self._closed:  # at exit, the globals that the next lines need may be gone
            return
        call = self._loop.call_soon if self._loops.is_on_loop else self._loop.call_soon_threadsafe
        with contextlib.suppress(RuntimeError):  # the loop has ended
            call(fn, context=contextvars.Context())

    def after(self, seconds: float, fn: Callable[..., Any], *args: Any) -> None:
        """Call `fn(*args)` on the loop after `seconds` of real time, unless the driver is closed by then."""
        self._loop.call_later(seconds, lambda: None if self._closed else fn(*args))

    def at(self, time: float, fn: Callable[..., Any], *args: Any) -> None:
        """Like `after`, at a time of the host or now if that has passed. The speed must be 1 until then."""
        self.after(max(0.0, time - self.now), fn, *args)

    def call_soon(self, fn: Callable[[], None]) -> None:
        """Call `fn` between two turns, after the current one. This must be called on the loop.

        From the callback of a request, this saves an iteration of the event loop.
        """
        self._soon.append(fn)
        self.wake()

    def call_when_idle(self, fn: Callable[[], None]) -> None:
        """Call `fn` when no turn and no `call_soon` callback is due. This must be called on the loop."""
        self._when_idle.append(fn)
        self.wake()

    def close(self) -> None:
        """Stop all nodes and release the threads. Closing again does nothing."""
        with self._lock:
            if self._closed or not self.fork_guard.is_here:
                return  # in a forked child there is no loop to stop
            # A `call` that took the lock earlier is already queued on the loop, ahead of this one.
            if self._loops.is_on_loop:
                self._end()
            else:
                self._ending = schedule_call(self._loop, self._end)
            self._closed = True
        try:
            if self._ending is not None:
                self._ending.result()
        finally:
            for disk in list(self._disks.values()):
                disk.shutdown(wait=self._ending is not None)
            self._loops.release()

    def _end(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._in_flight.clear()
        self._soon.clear()
        self._when_idle.clear()
        self._signalled = True  # disables `wake`
        self._waker.close()
        self.host.close()

    # --- the loop ---------------------------------------------------------------------------------------

    def wake(self) -> None:
        """Schedule a turn. Only the first call of a burst has any cost."""
        if not self._signalled:
            try:
                self._signalled = True
                self._signal()
            except KeyboardInterrupt:
                self._signal()  # or every later call would rely on a signal that was never sent
                raise

    def defer_turns(self) -> bool:
        """Defer turns while the caller, on the loop, queues several events.

        If this returns True, the caller must call `resume_turns`, which saves an iteration of the event
        loop. It returns False if a turn is already scheduled.
        """
        if self._signalled:
            return False
        self._signalled = True
        return True

    def resume_turns(self) -> None:
        """Run the turns that are due, after `defer_turns`."""
        # Reset before the check, so that a thread that posts after the check wakes the loop itself.
        self._signalled = self._closed
        if self.host.busy or self._soon or self._when_idle:
            self._run()

    def _signal(self) -> None:
        if self._loops.is_on_loop:
            self._loop.call_soon(self._run)
        else:
            self._waker.wake()

    def _on_timer(self) -> None:
        self._timer = None
        self._run()

    def _run(self) -> None:
        """Run turns until nothing is due or the time budget is used up."""
        if self._closed:
            return
        # Events posted from here on need no wake-up: the end of this method checks again.
        self._signalled = True
        if self._speed == 0.0:
            self._signalled = False
            return
        self.passes += 1
        try:
            idle, now = self._turns()
        except Exception:
            _log.exception("a turn of the host failed")
            idle, now = not self.host.busy, self.now
        # Do not read the clock again: a stall between two readings that are never compared would go
        # unnoticed.
        self._checked_at = now
        if not idle:
            self._planned = now
            self._loop.call_soon(self._run)
            return
        self._set_timer(now)
        self._signalled = False
        if self.host.busy or self._soon or self._when_idle:
            self.wake()

    def _turns(self) -> tuple[bool, float]:
        """Run turns, and return whether nothing is left to do and the last time read from the clock."""
        host, soon, when_idle, in_flight, clock = (
            self.host,
            self._soon,
            self._when_idle,
            self._in_flight,
            self._loop.time,
        )
        queue, fresh, timer_heap, turn = host.queue, host.fresh, host.timers.heap, host.dispatcher.turn
        wall = clock()
        end = wall + BUDGET_SECS
        now = self._base + (wall - self._mark) * self._speed
        self._report_stall(self._planned, self._checked_at, now)
        while True:
            if soon:
                # Only the callbacks queued so far, so that other users of the loop get their share.
                for _ in range(len(soon)):
                    soon.popleft()()
            while in_flight and in_flight[0][0] <= now:
                self.arrive(heappop(in_flight)[2])
            while timer_heap and timer_heap[0][0] <= now and host.fire_timer(now):
                pass
            if queue or fresh:
                turn(now, MAX_EVENTS_PER_TURN)
            elif when_idle:
                when_idle.popleft()()
            else:
                return True, now
            wall = clock()
            before, now = now, self._base + (wall - self._mark) * self._speed
            if now - before > STALL_SECS * self._speed:
                # A slow turn delays every node's timers, just as a stall does.
                self._report_stall(
                    min(host.deadline, in_flight[0][0] if in_flight else math.inf), before, now
                )
            if wall > end:
                return False, now

    def _report_stall(self, due: float, checked_at: float, now: float) -> None:
        """Notify the nodes of a stall if something has been due for too long since the last check."""
        late = now - max(due, checked_at)
        if late > STALL_SECS * self._speed:
            self.host.stall(late)
            self.host.turn(now)

    def _set_timer(self, now: float, reset: bool = False) -> None:
        """Set the timer for the next event. A timer that is set for an earlier time is kept, unless `reset`."""
        due = min(self.host.timers.shared, self._in_flight[0][0] if self._in_flight else math.inf)
        self._planned = due = max(due, now)
        timer = self._timer
        if reset and timer is not None:
            timer.cancel()
            self._timer = timer = None
        if due == math.inf or self._speed == 0.0:
            self._planned = math.inf
            return
        when = self._mark + (due - self._base) / self._speed
        if timer is not None:
            if timer.when() <= when:
                return
            timer.cancel()
        self._timer = self._loop.call_at(when, self._on_timer)

    def pending(self) -> list[tuple[float, Record]]:
        """Return the messages in flight with their arrival times, earliest first."""
        return [(at, sent) for at, _, sent in sorted(self._in_flight, key=lambda entry: entry[:2])]

    # --- the `Driver` protocol --------------------------------------------------------------------------

    def carry(self, message: Record, delay: float) -> None:
        """Deliver a message after `delay`; without a delay, in the next turn."""
        if delay <= 0.0:
            self.host.queue.append(message)  # no wake-up needed: the queue is checked after every turn
        else:
            # Counted from the send time, as the network model assumed; a new clock reading could reorder
            # messages.
            self._sequence += 1
            heappush(self._in_flight, (message.time + delay, self._sequence, message))

    def arrive(self, message: Record) -> None:
        """Queue a message whose delay has passed. A subclass may route it elsewhere."""
        self.host.queue.append(message)

    def load(self, node_id: NodeId, incarnation: int, disk: Disk) -> None:
        """Read a disk: inline, or if it blocks, in its thread after the writes in progress."""
        if not disk.blocking:
            self.host.loaded(node_id, incarnation, load(disk))
            return

        def read() -> None:
            stored = load(disk)
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self.host.loaded, node_id, incarnation, stored)

        self.disk_thread(node_id).submit(read)

    def save(self, node_id: NodeId, incarnation: int, number: int, disk: Disk, write: Any) -> None:
        """Write to a disk: inline, or if it blocks, in its thread."""
        if disk.blocking:
            self.disk_thread(node_id).submit(self.host.write, node_id, incarnation, number, disk, write)
        else:
            self.host.write(node_id, incarnation, number, disk, write)

    def disk_thread(self, node_id: NodeId) -> concurrent.futures.ThreadPoolExecutor:
        """Return the single thread that runs the blocking disk operations of a node."""
        thread = self._disks.get(node_id)
        if thread is None:
            name = f"agentflow-disk-{node_id}"
            thread = self._disks[node_id] = concurrent.futures.ThreadPoolExecutor(1, thread_name_prefix=name)
        return thread


def _checked_speed(speed: float) -> float:
    return validate.number("speed", speed, minimum=0, hint="it is cluster seconds per real second")
