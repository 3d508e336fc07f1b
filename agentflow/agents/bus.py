"""The bus that carries agents' messages: the part that real and virtual time share.

Agents are ordinary nodes of a `Host`, so faults and the trace apply to them as to any other node.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar

import msgspec

from agentflow._util.speed_changes import SpeedChange
from agentflow.agents.call import Call
from agentflow.core.agents.directory import Directory
from agentflow.core.agents.messages import SCALAR, Reset, plain
from agentflow.core.machine import Unreachable
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig
from agentflow.execution.global_state.calls import note_handle_use
from agentflow.ids import NodeId
from agentflow.runtime.host import Host
from agentflow.runtime.trace import Trace

if TYPE_CHECKING:
    from agentflow.observe.status.details import MailStatus


P = ParamSpec("P")
R = TypeVar("R")
_T = TypeVar("_T")

_MAX_CAUSES = 256
"""Maximum number of handler exceptions kept for callers in the same process."""


def journaled(method: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], R]:
    """Decorate a method of an agent so that a simulation records its calls in the journal, and the cache sees them."""

    @functools.wraps(method)
    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        bus = self._bus
        if not bus.virtual:
            note_handle_use()
            return method(self, *args, **kwargs)
        result: R = bus.do(self, method, args, kwargs)
        return result

    return call


class BusMember(Protocol):
    """The interface that a bus needs from an agent."""

    @property
    def id(self) -> NodeId:
        """The agent's name."""
        ...

    @property
    def closed(self) -> bool:
        """Whether the agent was closed."""
        ...

    def close(self) -> None:
        """Leave the bus."""
        ...

    def awaits(self, agent_id: NodeId) -> bool:
        """Return whether this agent must be notified if the given agent goes down."""
        ...

    def leave_behind(self) -> None:
        """Mark the handle as closed, because the simulation was rewound to before the agent existed."""
        ...


class Bus:
    """Carries agents' messages. `LiveBus` runs in real time, `VirtualBus` in a simulation.

    Parameters
    ----------
    host : Host
        The host of the agents' nodes.
    epoch : float
        The Unix time at which the host's clock was zero.
    label : str
        The name of the bus in error messages and reprs.
    """

    loop: asyncio.AbstractEventLoop
    virtual = False
    process_tag = ""
    """The part of a message id that identifies this process."""
    max_content_bytes: int | None = None
    """The limit on a message's encoded content, if messages can leave the process."""

    def __init__(self, host: Host, epoch: float, label: str) -> None:
        self.host = host
        self.began = epoch
        self.label = label
        self.directory = Directory()
        self.agents: dict[NodeId, BusMember] = {}
        self._status_readers: dict[NodeId, Callable[[], MailStatus]] = {}
        self._causes: dict[str, BaseException] = {}

    @property
    def speed_changes(self) -> tuple[SpeedChange, ...]:
        """When the speed of its clock changed."""
        return ()

    @property
    def now(self) -> float:
        """The host's time, in seconds."""
        return self.host.driver.now

    @property
    def here(self) -> bool:
        """Whether the caller is running on the handlers' event loop."""
        raise NotImplementedError

    @property
    def cancels_on_gc(self) -> bool:
        """Whether a stream that is garbage-collected at this moment may cancel its request."""
        return not self.is_inherited

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a forked child of the one that runs the agents."""
        return False

    def check_process(self) -> None:
        """Raise in a forked child, where the agents' threads do not run."""

    def call(self, fn: Callable[..., _T], *args: Any) -> _T:
        """Run `fn` between two turns of the host, and return its result."""
        raise NotImplementedError

    def change(self, fn: Callable[..., _T], *args: Any) -> _T:
        """Run `fn`, which changes membership or subscriptions, and return once all agents can see the change."""
        return self.call(fn, *args)

    def reserve(self, name: NodeId) -> None:
        """Reserve a name for a new agent; raise if an agent in another process has it."""

    def context(self) -> contextvars.Context:
        """Return a context in which to run an agent's coroutine."""
        return contextvars.copy_context()

    def soon(self, fn: Callable[[], Any]) -> None:
        """Schedule `fn` on the loop, from any thread."""
        raise NotImplementedError

    def wait(self, call: Call[Any], timeout: float | None) -> bool:
        """Block until a call is done or the timeout expires; return whether it is done."""
        raise NotImplementedError

    def copy_content(self, value: Any, what: str = "a message's content") -> Any:
        """Validate and copy plain data that is about to be sent; `what` names it in errors."""
        if value.__class__ not in SCALAR:
            value = plain(value, what)
        limit = self.max_content_bytes
        if limit is None and self.host.codec is None:
            return value
        try:
            size = len(msgspec.msgpack.encode(value))
        except (TypeError, ValueError, OverflowError) as error:
            raise InvalidConfig(f"{what} cannot be encoded: {error}", field="content") from None
        if limit is not None and size > limit:
            raise InvalidConfig(
                f"{what} has {size:,} bytes, and the limit is {limit:,} ({limit >> 20} MiB), so it was not sent; "
                "send it in parts, or write it to a file and send the path",
                field="content",
            )
        return value

    def add_agent(self, name: NodeId, settings: dict[str, Any]) -> Any:
        """Create an agent and record that in the journal. Only a simulation's bus implements this."""
        raise NotImplementedError

    # --- members ------------------------------------------------------------------------------------------

    def joined(self, agent: BusMember, read_status: Callable[[], MailStatus]) -> None:
        """Add a new agent, and the function that returns its status."""
        self.agents[agent.id] = agent
        self._status_readers[agent.id] = read_status

    def left(self, agent: BusMember) -> None:
        """Remove a closed agent. Each agent calls this once."""
        if self.agents.get(agent.id) is agent:
            del self.agents[agent.id], self._status_readers[agent.id]

    def other_bus_of(self, name: NodeId | None) -> Bus | None:
        """Return another bus of this process that has an agent of this name, if this one has none."""
        return None

    def notify_down(self, agent_id: NodeId) -> None:
        """Notify the agents that depend on an agent that it went down, as a broken connection would."""
        network = self.host.network
        for other in self.agents.values():
            cut = network.blocked(agent_id, other.id) or network.blocked(other.id, agent_id)
            if not cut and other.awaits(agent_id):
                self.host.post(other.id, Unreachable(agent_id, Reset()))

    # --- inspection -------------------------------------------------------------------------------------

    def read(self, fn: Callable[[], _T]) -> _T:
        """Call `fn` while the trace cannot change."""
        return self.call(fn)

    @property
    def traces(self) -> tuple[Trace, ...]:
        """The traces of this process that a record passes through before `records_since` returns it."""
        return (self.host.trace,)

    def records(self) -> Iterable[Record]:
        """Return the records of the trace, oldest first."""
        return iter(self.host.trace)

    def records_since(self, seq: int) -> list[Record]:
        """Return the records of the trace from number `seq` on."""
        return self.host.trace.since(seq)

    def mailbox(self, agent: BusMember) -> MailStatus:
        """Return an agent's status. If it is closed or its loop is busy, only the name and state are set."""
        from agentflow.observe.status.details import MailStatus, with_last_messages

        read = self._status_readers.get(agent.id)
        if agent.closed or read is None:
            return MailStatus(agent.id, "closed")
        return self._unless_busy(lambda: with_last_messages(read(), agent)) or MailStatus(agent.id, "busy")

    def mailboxes(self) -> tuple[MailStatus, ...]:
        """Return the status of every agent, including those in other processes, without its last messages."""
        from agentflow.observe.status.details import MailStatus

        local = self._unless_busy(lambda: self.call(self.local_mailboxes))
        if local is None:
            return tuple(MailStatus(name, "busy") for name in list(self.agents))
        return (*local, *self.remote_mailboxes())

    def _unless_busy(self, read: Callable[[], _T]) -> _T | None:
        """Return the result of `read`, or None if the loop keeps it waiting."""
        from agentflow.runtime.wait import within

        return read() if self.virtual else within(1.0, read)

    def local_mailboxes(self) -> list[MailStatus]:
        """Return the status of every agent in this process. Call this on the bus's loop."""
        return [read() for read in list(self._status_readers.values())]

    def remote_mailboxes(self) -> tuple[MailStatus, ...]:
        """Return the status of the agents in other processes."""
        return ()

    def arrival_times(self) -> dict[str, float]:
        """Return the known arrival times of messages in flight, by id; `inf` for a message that is held."""
        return {}

    # --- causes -------------------------------------------------------------------------------------------

    def keep_cause(self, request: str, error: BaseException) -> None:
        """Keep a handler's exception, without its traceback, for a caller in this process."""
        self._causes[request] = error.with_traceback(None)
        if len(self._causes) > _MAX_CAUSES:
            with contextlib.suppress(KeyError, StopIteration):
                del self._causes[next(iter(self._causes))]

    def pop_cause(self, request: str) -> BaseException | None:
        """Remove and return the exception that a request's handler raised, if it was kept."""
        return self._causes.pop(request, None)
