"""Buses that run in real time: a cluster's, and the kernel's.

Agents created without a cluster share the kernel's bus, which has its own host. It starts with the first
such agent and stops when the last one is closed.
"""

from __future__ import annotations

import atexit
import contextlib
import threading
import time
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

from agentflow._util.speed_changes import SpeedChange
from agentflow._util.system.forks import ForkGuard, free_in_children, in_children
from agentflow.agents.bus import Bus, BusMember
from agentflow.agents.call import Call, block_on
from agentflow.agents.proxies.messages import Reference
from agentflow.agents.proxies.server import ProxyServer
from agentflow.ids import NodeId
from agentflow.runtime.host import Host

if TYPE_CHECKING:
    from agentflow.runtime.realtime import RealtimeDriver


_T = TypeVar("_T")

TRACE_LIMIT = 200_000
"""Maximum number of events in the trace of the kernel's bus."""


class LiveBus(Bus):
    """A bus in real time.

    Parameters
    ----------
    driver : RealtimeDriver
        Runs the host.
    epoch, label
        As for `Bus`.
    """

    def __init__(self, driver: RealtimeDriver, epoch: float, label: str) -> None:
        from agentflow.runtime.loops import LoopThread

        super().__init__(driver.host, epoch, label)
        self._driver = driver
        self._proxies = ProxyServer()
        self._loops = LoopThread.acquire()
        self.loop = self._loops.loop
        self._loops.release()  # the driver holds it for as long as the bus can be used
        _buses[id(self)] = self

    @property
    def speed_changes(self) -> tuple[SpeedChange, ...]:  # noqa: D102
        return self._driver.speed_changes

    @property
    def here(self) -> bool:
        """Whether the caller is running on agentflow's loop."""
        return self._loops.is_on_loop

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a forked child of the one that runs the agents."""
        return not self._driver.fork_guard.is_here

    def check_process(self) -> None:
        """Raise in a forked child, where nothing would be sent."""
        self._driver.fork_guard.check()

    def call(self, fn: Callable[..., _T], *args: Any) -> _T:
        """Run `fn` between two turns of the host, and return its result."""
        return self._driver.call(fn, *args)

    def soon(self, fn: Callable[[], Any]) -> None:
        """Schedule `fn` on the loop, from any thread."""
        if self._loops.is_on_loop:
            self.loop.call_soon(fn)
        else:
            with contextlib.suppress(RuntimeError):  # the loop has ended
                self.loop.call_soon_threadsafe(fn)

    def wait(self, call: Call[Any], timeout: float | None) -> bool:
        """Block until a call is done or the timeout expires; return whether it is done."""
        return block_on(self, call, timeout)

    def other_bus_of(self, name: NodeId | None) -> Bus | None:  # noqa: D102
        if name in self.directory.present or name in self.agents:
            return None
        return next((bus for each in _buses.valuerefs() if (bus := each()) and name in bus.agents), None)

    def export(self, target: object) -> Reference:
        """Let other processes of this machine call an object's methods, until `end`."""
        self.check_process()
        return self._proxies.export(target)

    def end(self) -> None:
        """Disconnect the tasks of other processes."""
        self._proxies.close(wait=not self.here)


class _KernelBus(LiveBus):
    """The bus of agents created without a cluster."""

    def __init__(self) -> None:
        from agentflow.runtime.realtime import RealtimeDriver
        from agentflow.runtime.trace import Trace
        from agentflow.transport.network import Network

        driver = RealtimeDriver(
            Host(trace=Trace(TRACE_LIMIT), network=Network()),
            fork_guard=ForkGuard(
                "the agent", "create new agents in this process with AgentCommunication(name)"
            ),
        )
        super().__init__(driver, time.time(), "the kernel's bus")
        self.users = 0

    def left(self, agent: BusMember) -> None:
        """Remove a closed agent, and stop the bus if it was the last."""
        super().left(agent)
        _release(self)

    def end(self) -> None:
        """Stop the driver."""
        super().end()
        self._driver.close()


_guard = free_in_children(threading.Lock())
_kernel: _KernelBus | None = None
_buses: weakref.WeakValueDictionary[int, LiveBus] = weakref.WeakValueDictionary()
"""By `id`. Any thread adds to it, and readers take a copy."""


def kernel_bus() -> Bus:
    """Return the kernel's bus, starting it if necessary, and increment its reference count."""
    global _kernel
    with _guard:
        if _kernel is None or _kernel.loop.is_closed():
            _kernel = _KernelBus()
        _kernel.users += 1
        return _kernel


def _release(bus: _KernelBus) -> None:
    global _kernel
    with _guard:
        bus.users -= 1
        if bus.users:
            return
        if _kernel is bus:
            _kernel = None
    bus.end()


def _close_kernel_bus() -> None:
    """Close the bus's agents at interpreter exit, so that no thread keeps the process alive."""
    bus = _kernel
    if bus is not None:
        for agent in list(bus.agents.values()):
            with contextlib.suppress(Exception):
                agent.close()


def _forget_after_fork() -> None:
    """Drop the parent's bus in a forked child, so that the next agent starts a new one."""
    global _kernel
    _kernel = None


atexit.register(_close_kernel_bus)
in_children(_forget_after_fork)
