"""The bus that agents talk over: what real and virtual time have in common.

Law: agents are nodes of a host like any other.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar

from agentflow.agents.call import Call
from agentflow.core.agents.directory import Directory
from agentflow.core.agents.messages import Reset
from agentflow.core.machine import Unreachable
from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.runtime.host import Host
from agentflow.transport.base import Codec

if TYPE_CHECKING:
    from agentflow.observe.status.details import MailStatus

__all__ = ["Bus", "outward"]

P = ParamSpec("P")
R = TypeVar("R")
_T = TypeVar("_T")

_CAUSES = 256
"""How many exceptions of handlers are kept for callers in the same process."""


def outward(method: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], R]:
    """Record calls of an agent's method in the simulation's journal, if it runs in one."""

    @functools.wraps(method)
    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        bus = self._bus
        if not bus.virtual:
            return method(self, *args, **kwargs)
        result: R = bus.do(self, method, args, kwargs)
        return result

    return call


class BusMember(Protocol):
    """What a bus needs of an agent."""

    @property
    def id(self) -> NodeId:
        """Its name."""
        ...

    @property
    def closed(self) -> bool:
        """Whether it was closed."""
        ...

    def close(self) -> None:
        """Leave the bus."""
        ...

    def awaits(self, agent_id: NodeId) -> bool:
        """Whether it waits for an answer from that agent."""
        ...

    def leave_behind(self) -> None:
        """Close the object, because the simulation went back to a time before its agent existed."""
        ...


class Bus:
    """What carries agents' messages; `LiveBus` does so in real time, `VirtualBus` in a simulation.

    Parameters
    ----------
    host : Host
        Where the agents live.
    epoch : float
        Unix time at which the host's time began.
    label : str
        Its name in messages.
    """

    loop: asyncio.AbstractEventLoop
    virtual = False
    mark = ""
    """What tells the messages of this process from those of others, in their ids."""

    def __init__(self, host: Host, epoch: float, label: str) -> None:
        self.host = host
        self.began = epoch
        self.label = label
        self.directory = Directory()
        self.agents: dict[NodeId, BusMember] = {}
        self._causes: dict[str, BaseException] = {}

    @property
    def now(self) -> float:
        """Seconds of the host's time."""
        return self.host.driver.now

    @property
    def codec(self) -> Codec | None:
        """What turns messages into bytes, if they go through bytes."""
        return self.host.codec

    @property
    def here(self) -> bool:
        """Whether the caller is on the loop of the handlers."""
        raise NotImplementedError

    @property
    def heeds_drops(self) -> bool:
        """Whether an agent may act because an object was dropped; when that happens is for Python to say."""
        return not self.is_parents

    @property
    def is_parents(self) -> bool:
        """Whether this is a forked child of the process in which the agents live."""
        return False

    def check_process(self) -> None:
        """Raise in a forked child, where the agents' threads do not run; in virtual time there are none."""

    def call(self, fn: Callable[..., _T], *args: Any) -> _T:
        """Run `fn` between two turns."""
        raise NotImplementedError

    def change(self, fn: Callable[..., _T], *args: Any) -> _T:
        """Run `fn`, which changes who is there or what they subscribed to; then every other agent knows it."""
        return self.call(fn, *args)

    def reserve(self, name: NodeId) -> None:
        """Take a name for a new agent; refuse one that an agent of another process has."""

    def context(self) -> contextvars.Context:
        """Return the context in which coroutines of an agent run."""
        return contextvars.copy_context()

    def soon(self, fn: Callable[[], Any]) -> None:
        """Run `fn` on the loop, soon; from any thread."""
        raise NotImplementedError

    def wait(self, call: Call[Any], timeout: float | None) -> bool:
        """Wait until a call has ended; return whether it has."""
        raise NotImplementedError

    def make(self, name: NodeId, settings: dict[str, Any]) -> Any:
        """Make an agent and record that in the simulation's journal; only for simulations."""
        raise NotImplementedError

    # --- members ------------------------------------------------------------------------------------------

    def joined(self, agent: BusMember) -> None:
        """Add a new agent."""
        self.agents[agent.id] = agent

    def left(self, agent: BusMember) -> None:
        """Remove a closed agent; each agent calls this once."""
        if self.agents.get(agent.id) is agent:
            del self.agents[agent.id]

    def fell(self, agent_id: NodeId) -> None:
        """Tell the agents that wait for its answers that an agent went down, as a broken connection would."""
        network = self.host.network
        for other in self.agents.values():
            cut = network.blocked(agent_id, other.id) or network.blocked(other.id, agent_id)
            if not cut and other.awaits(agent_id):
                self.host.post(other.id, Unreachable(agent_id, Reset()))

    # --- what is read -------------------------------------------------------------------------------------

    def read(self, fn: Callable[[], _T]) -> _T:
        """Call `fn` where nothing changes meanwhile."""
        return self.call(fn)

    def records(self) -> Iterable[Record]:
        """The trace, oldest first."""
        return iter(self.host.trace)

    def news(self, seq: int) -> list[Record]:
        """Return the records of the trace from number `seq` on."""
        return self.host.trace.since(seq)

    def elsewhere(self) -> tuple[MailStatus, ...]:
        """Read the agents of other processes."""
        return ()

    def on_wires(self) -> dict[str, float]:
        """Return when each message on the wires will arrive, by id, where that is known; `inf` if it is held."""
        return {}

    # --- causes -------------------------------------------------------------------------------------------

    def keep_cause(self, request: str, error: BaseException) -> None:
        """Keep a handler's exception, without its frames, for the caller in this process."""
        self._causes[request] = error.with_traceback(None)
        if len(self._causes) > _CAUSES:
            with contextlib.suppress(KeyError, StopIteration):
                del self._causes[next(iter(self._causes))]

    def cause_of(self, request: str) -> BaseException | None:
        """Return the exception of a request's handler; only the first call gets it."""
        return self._causes.pop(request, None)
