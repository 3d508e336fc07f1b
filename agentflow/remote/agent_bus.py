"""Connects the agents of all client processes that are attached to one cluster.

An agent of another process exists for as long as that process is connected and announces it. Messages and
announcements between two processes share one connection, so they arrive in order.

At a home, processes with agents listen on loopback and connect to each other directly. No master is involved,
so agents keep working while the masters are down, paused or partitioned. Messages that a process cannot read
in time are buffered by their senders. On several machines, `relayed_bus` routes through the masters instead.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final, TypeVar

import msgspec

from agentflow._util.system.forks import free_in_children
from agentflow.agents.bus import BusMember
from agentflow.agents.live import LiveBus
from agentflow.backends.backend import Backend
from agentflow.core.agents.messages import AgentMessage, Presence, Reset
from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.observe.status.details import MailStatus
from agentflow.remote.agent_registry import AgentRegistry, NoRegistry
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.other_clients import ClientLinks, OtherClients, TraceExchange
from agentflow.runtime.networked import NetworkedDriver
from agentflow.runtime.trace import Trace
from agentflow.transport.tcp import Address, Peer, Role

_T = TypeVar("_T")

MAILBOXES: Final = b"mailboxes"
"""The request for the mailbox status of a process's agents."""

_mailboxes = msgspec.msgpack.Decoder(list[MailStatus])

RECONNECT_SECS: Final = 1.0
"""How often to check whether a disconnected process is still alive."""


class ProcessBus(LiveBus):
    """A message bus that spans processes.

    Parameters
    ----------
    driver : NetworkedDriver
        Runs this process's host. The bus is its gateway.
    backend : Backend
        Provides the trace of all processes.
    registry : AgentRegistry or NoRegistry
        Finds the other processes that have agents.
    process : str
        This process's id.
    """

    max_content_bytes = 32 * 2**20  # half a frame; a receiver closes the connection if a frame is too large

    def __init__(
        self,
        driver: NetworkedDriver,
        backend: Backend,
        registry: AgentRegistry | NoRegistry,
        process: NodeId,
    ) -> None:
        super().__init__(driver, backend.began, backend.called)
        self.process_tag = process.partition(".")[2]
        self._backend = backend
        self._registry = registry
        self._process_of: dict[NodeId, NodeId] = {}
        """The process of each remote agent."""
        self._last_process_of: dict[NodeId, NodeId] = {}
        """Like `_process_of`, but includes agents that have left, whose last messages may still arrive."""
        self._successors: dict[NodeId, tuple[NodeId, Presence]] = {}
        """Announcements of agents that another process still has.

        Each is applied when that process drops the name.
        """
        self._announced: dict[NodeId, tuple[str, ...]] = {}
        """The local agents and their subscriptions, as last announced to the other processes."""
        self._opening = free_in_children(threading.Lock())
        self._is_open = self._has_ended = False
        self._entered = asyncio.Event()
        """Set once this process has connected to those that were registered before it."""

    def connect(self, links: ClientLinks, merged: MergedTrace) -> None:
        """Set the connections, and the trace for remote events. Must be called before any peer connects."""
        self._links = links
        self._others = OtherClients(links)
        self._traces = TraceExchange(self.host, merged, self._others)
        self._merged = merged

    def address_of(self, process: NodeId) -> Address | None:
        """Return the address of another process, if known."""
        return self._registry.address_of(process)

    # --- processes ------------------------------------------------------------------------------------------

    def _open(self) -> None:
        """Register this process and connect to the others, unless that has been done."""
        with self._opening:
            if not (self._is_open or self._has_ended):
                self._run_or_spawn(self._enter())
                self._is_open = True

    def observe(self) -> None:
        """Connect to the processes that have agents, so that a view shows them although this process has none."""
        if not self._is_open and self._registry.may_have_others():
            self._open()

    async def _enter(self) -> None:
        try:
            others = self._registry.enter(await self._links.listen())
            for process in others:
                self._links.keep(process)
            await self._others.wait_connected(others)
        finally:
            self._entered.set()
        await self._flush()

    def end(self) -> None:
        """Unregister this process. Its peers notice when the connections close."""
        super().end()
        with self._opening:
            self._is_open, self._has_ended = False, True
            self._registry.leave()
        self.call(self._others.close)

    def on_peer_change(self, peer: Peer, is_here: bool) -> None:
        """Handle a peer that has connected or disconnected."""
        process = peer.id
        if peer.role is not Role.CLIENT:
            return
        if is_here:
            self._others.add(process)
            self._send_control(process, Presence("", tuple(self._announced)))
            for agent, topics in self._announced.items():
                self._send_control(process, Presence(agent, topics))
            return
        self._others.remove(process)
        self._drain_queue()
        self._successors = {
            agent: successor for agent, successor in self._successors.items() if successor[0] != process
        }
        for agent in [agent for agent, owner in self._process_of.items() if owner == process]:
            self._remove_remote(agent)
        self._reconnect(process)

    def _reconnect(self, process: NodeId) -> None:
        """Keep trying to reach a process until it reconnects or has exited."""
        if process in self._others.connected:
            return
        if self._registry.is_alive(process):
            self._driver.after(RECONNECT_SECS, self._reconnect, process)
        else:
            self._links.leave(process)

    # --- agents ---------------------------------------------------------------------------------------------

    def reserve(self, name: NodeId) -> None:
        """Claim a name for a new agent; raise `InvalidConfig` if another process has it."""
        self._registry.claim(name)
        self._open()

    def left(self, agent: BusMember) -> None:
        """Remove a closed agent and release its name."""
        super().left(agent)
        if agent.id not in self.agents:
            self._registry.release(agent.id)

    def change(self, fn: Callable[..., _T], *args: Any) -> _T:
        """Call `fn`, which changes agents or subscriptions, and wait until the other processes know of the change."""

        def run() -> _T:
            result = fn(*args)
            self._announce()
            return result

        result = self.call(run)
        if self._is_open:
            self._run_or_spawn(self._flush())
        return result

    def _announce(self) -> None:
        """Send the changes to agents and subscriptions to the other processes."""
        present, announced = self.directory.present, self._announced
        here = {agent: self.directory.subscriptions(agent) for agent in self.agents if agent in present}
        changes = [
            Presence(agent, topics) for agent, topics in here.items() if announced.get(agent) != topics
        ]
        changes += [Presence(agent) for agent in announced if agent not in here]
        self._announced = here
        for each in changes:
            for process in tuple(self._others.connected):
                self._send_control(process, each)

    def notify_down(self, agent_id: NodeId) -> None:
        """Notify the agents that are waiting for replies from an agent that has crashed."""
        super().notify_down(agent_id)
        for process in tuple(self._others.connected):
            self._send_control(process, Reset(), agent_id)

    def _send_control(self, process: NodeId, payload: Presence | Reset, agent: NodeId = "") -> None:
        """Send an announcement. If the peer's buffer is full, reconnect, which sends the whole state again."""
        source = agent or self._links.me.id
        if not self._links.send(
            Record(-1, 0.0, source, "send", source=source, destination=process, payload=payload)
        ):
            self._links.leave(process)
            self._links.keep(process)

    async def _flush(self) -> None:
        """Wait until all messages sent so far, in both directions, have been received."""
        await self._entered.wait()
        await self._others.ask(lambda process: b"")

    async def serve(self, peer: Peer, body: bytes) -> bytes:
        """Handle a request for mailboxes or trace records. An empty request is the round trip of `_flush`."""
        if body == MAILBOXES:
            return msgspec.msgpack.encode(self.local_mailboxes())
        return self._traces.answer(body) if body else b""

    def _on_presence(self, process: NodeId, presence: Presence) -> None:
        """Apply another process's announcement. One without an agent lists all agents of that process."""
        agent, topics = presence.agent, presence.topics
        if not agent:
            for gone in [each for each, owner in self._process_of.items() if owner == process]:
                if gone not in (topics or ()):
                    self._remove_remote(gone)
            return
        if agent in self.agents:
            return  # the local agent came first, and will be announced to that process
        if self._process_of.get(agent, process) != process:
            self._successors[agent] = process, presence
            return
        if agent not in self._process_of:
            if topics is None:
                return
            self._process_of[agent] = self._last_process_of[agent] = process
            self.directory.add_remote(agent)
        elif topics is None:
            self._remove_remote(agent)
            return
        known = self.directory.subscriptions(agent)
        self.directory.subscribe(agent, tuple(each for each in topics if each not in known))
        self.directory.unsubscribe(agent, tuple(each for each in known if each not in topics))

    def _remove_remote(self, agent: NodeId) -> None:
        """Forget a remote agent, and notify the agents that are waiting for its replies."""
        del self._process_of[agent]
        self.directory.remove_remote(agent)
        super().notify_down(agent)
        if agent in self._successors:
            self._on_presence(*self._successors.pop(agent))

    # --- messages -------------------------------------------------------------------------------------------

    def send(self, sent: Record) -> bool:
        """Send a message to a node of another process; return False if it was definitely not sent."""
        process = self._process_of.get(sent.destination)
        if process is not None:
            sent = msgspec.structs.replace(sent, destination=f"{process}/{sent.destination}")
        return self._links.send(sent)

    def receive(self, sent: Record) -> None:
        """Handle a message from another process."""
        payload = sent.payload
        if payload.__class__ is AgentMessage:
            self._deliver(sent, payload)
        elif isinstance(payload, Presence | Reset):
            self._drain_queue()
            process, _, agent = sent.source.partition("/")
            if isinstance(payload, Presence):
                self._on_presence(process, payload)
            elif self._process_of.get(agent) == process:
                super().notify_down(agent)
        else:
            self.host.deliver(sent)

    def _drain_queue(self) -> None:
        """Deliver queued messages, so that they are handled before a later change of membership."""
        if self.host.queue:
            self.host.turn(self.now)

    def _deliver(self, sent: Record, message: AgentMessage) -> None:
        """Deliver a remote agent's message to a local agent, or return it to its sender."""
        host, to = self.host, sent.destination
        process, _, name = sent.source.partition("/")
        if self._last_process_of.get(name) != process:
            name = sent.source  # keep the prefix, so that it cannot pass for the agent of that name
        if message.from_ == to and message.to == name:
            # Our own message was returned, because its recipient does not exist.
            host.bounce(msgspec.structs.replace(sent, source=to, destination=name))
            return
        node = host.hosted.get(to)
        if node is None or node.machine is None or to not in self.agents:
            self._links.send(msgspec.structs.replace(sent, source=to, destination=sent.source))
            return
        # Record the send event here too, so that the local trace is complete for every received message. Its
        # time is slightly later than the real one, to follow the sender's other events of that instant.
        at = min(self.now, message.timestamp - self.began + 1e-6)
        host.deliver(
            host.trace.append(
                at, name, "send", -1, sent.message, name, to, sent.type, message, sent.lamport - 1
            )
        )

    # --- reading --------------------------------------------------------------------------------------------

    async def gather(self) -> None:
        """Fetch the new trace records of the other processes' agents."""
        if self._others.connected:
            await self._traces.gather()

    def read(self, fn: Callable[[], _T]) -> _T:
        """Call `fn` once the trace includes the events of all processes."""
        return self._backend.read(fn)

    @property
    def traces(self) -> tuple[Trace, ...]:
        """The trace of this process, and the merged one."""
        return self.host.trace, self.read(lambda: self._merged.trace)

    def records(self) -> Iterable[Record]:
        """Return the trace of all processes, oldest first."""
        return self._backend.records()

    def records_since(self, seq: int) -> list[Record]:
        """Return the records of the merged trace from sequence number `seq` on."""
        return self.read(lambda: self._merged.trace.since(seq))

    def remote_mailboxes(self) -> tuple[MailStatus, ...]:
        """Return the mailbox status of the agents of other processes that respond."""
        answers = self.ask_others(MAILBOXES)
        return tuple(box for answer in answers.values() for box in _mailboxes.decode(answer))

    def ask_others(self, request: bytes) -> dict[NodeId, bytes]:
        """Send a request to all other processes and return the replies; none if called on the event loop."""
        if self.here or not self._others.connected:
            return {}
        return self._loops.run(self._others.ask(lambda process: request))

    def process_of(self, agent: NodeId) -> NodeId | None:
        """Return the other process that has an agent, if any."""
        return self._process_of.get(agent)

    # --- waiting --------------------------------------------------------------------------------------------

    def _run_or_spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine and wait for it, except on the event loop, where waiting would deadlock."""
        if self._loops.is_on_loop:
            self._others.spawn(work)
        else:
            self._loops.run(work)
