"""The bus of a home: it joins the agents of all client processes that are attached to one cluster.

Law: an agent of another process is there while that process is connected and says so. All that two processes say to each
other goes over one connection, in order: messages, and who came, left or subscribed.

Processes with agents listen on loopback and talk to each other directly. No master takes part, so agents go on talking
while masters are down, stopped or cut off; and what a process cannot read in time stays with those who send it.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final, TypeVar

import msgspec

from agentflow._util.forks import free_in_children
from agentflow.agents.bus import BusMember
from agentflow.agents.live import LiveBus
from agentflow.cluster.base import ClusterBase
from agentflow.core.agents.messages import AgentMessage, Presence, Reset
from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.observe.status.details import MailStatus
from agentflow.remote.agent_registry import AgentRegistry
from agentflow.remote.agent_stories import AgentStories
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.other_clients import OtherClients, Ways
from agentflow.runtime.networked import NetworkedDriver
from agentflow.transport.codec import MessageCodec
from agentflow.transport.tcp import Address, Links, Peer, Role

__all__ = ["ProcessBus"]

_T = TypeVar("_T")

MAILBOXES: Final = b"mailboxes"
"""Asks a process how its agents are."""

_mailboxes = msgspec.msgpack.Decoder(list[MailStatus])

GONE_SECS: Final = 1.0
"""How often a lost process is looked for until it is back or dead."""


class ProcessBus(LiveBus):
    """A bus that reaches into other processes.

    Parameters
    ----------
    driver : NetworkedDriver
        Runs the host of this process; the bus is its gateway.
    cluster : ClusterBase
        Its trace tells what happened in all processes.
    registry : AgentRegistry
        Who else has agents.
    process : str
        What others call this process.
    """

    def __init__(
        self, driver: NetworkedDriver, cluster: ClusterBase, registry: AgentRegistry, process: NodeId
    ) -> None:
        super().__init__(driver, cluster.began, cluster.called)
        self.process_tag = process.partition(".")[2]
        self._cluster = cluster
        self._registry = registry
        self._codec = _ContentCodec()
        self._home_of: dict[NodeId, NodeId] = {}
        """The process of each agent that is not in this one."""
        self._spoke_for: dict[NodeId, NodeId] = {}
        """The same, with those that have left: what they said last may still be on its way."""
        self._heirs: dict[NodeId, tuple[NodeId, Presence]] = {}
        """What another process told of an agent while this one knew it elsewhere: it counts once the first has left."""
        self._told: dict[NodeId, tuple[str, ...]] = {}
        """The agents here, and their subscriptions, as the others know them."""
        self._opening = free_in_children(threading.Lock())
        self._is_open = False
        self._entered = asyncio.Event()
        """Set when those who were there before are connected."""

    def connect(self, links: Links, merged: MergedTrace) -> None:
        """Use these connections, and this trace for what others tell; to be called before one is made."""
        self.use(links, merged)

    def use(self, links: Ways, merged: MergedTrace) -> None:
        """Reach the others in this way."""
        self._links = links
        self._others = OtherClients(links)
        self._stories = AgentStories(self.host, merged, self._others)
        self._merged = merged

    @property
    def codec(self) -> MessageCodec:
        """What turns messages into bytes: all that is sent may have to leave the process."""
        return self._codec

    def address_of(self, process: NodeId) -> Address | None:
        """Return where another process listens, if it is known."""
        return self._registry.address_of(process)

    # --- coming and going -----------------------------------------------------------------------------------

    def _open(self) -> None:
        """Find the other processes and let them find this one, unless that was done."""
        with self._opening:
            if not self._is_open:
                self._await(self._enter())
                self._is_open = True

    async def _enter(self) -> None:
        try:
            others = self._registry.enter(await self._links.listen())
            for process in others:
                self._links.keep(process)
            await self._others.await_all(others)
        finally:
            self._entered.set()
        await self._settle()

    def end(self) -> None:
        """Leave the home; whoever is connected hears it when the links are closed."""
        with self._opening:
            self._is_open = False
            self._registry.leave()
        self.call(self._others.close)

    def changed(self, peer: Peer, is_here: bool) -> None:
        """Take note that a process came or went."""
        process = peer.id
        if peer.role is not Role.CLIENT:
            return
        if is_here:
            self._others.add(process)
            self._say(process, Presence("", tuple(self._told)))
            for agent, topics in self._told.items():
                self._say(process, Presence(agent, topics))
            return
        self._others.remove(process)
        self._catch_up()
        self._heirs = {agent: heir for agent, heir in self._heirs.items() if heir[0] != process}
        for agent in [agent for agent, home in self._home_of.items() if home == process]:
            self._lose(agent)
        self._look_for(process)

    def _look_for(self, process: NodeId) -> None:
        """Try to reach a process again until it is back or has ended."""
        if process in self._others.here:
            return
        if self._registry.is_there(process):
            self._driver.after(GONE_SECS, self._look_for, process)
        else:
            self._links.leave(process)

    # --- who is there ---------------------------------------------------------------------------------------

    def reserve(self, name: NodeId) -> None:
        """Take a name for a new agent; refuse one that an agent of another process has."""
        self._registry.take(name)
        self._open()

    def left(self, agent: BusMember) -> None:
        """Remove a closed agent, and leave its name to others."""
        super().left(agent)
        if agent.id not in self.agents:
            self._registry.give_back(agent.id)

    def change(self, fn: Callable[..., _T], *args: Any) -> _T:
        """Run `fn`, which changes who is there or what they subscribed to; then the other processes know it."""

        def run() -> _T:
            result = fn(*args)
            self._tell()
            return result

        result = self.call(run)
        if self._is_open:
            self._await(self._settle())
        return result

    def _tell(self) -> None:
        """Tell the others what has changed."""
        present, told = self.directory.present, self._told
        here = {agent: self.directory.subscriptions(agent) for agent in self.agents if agent in present}
        news = [Presence(agent, topics) for agent, topics in here.items() if told.get(agent) != topics]
        news += [Presence(agent) for agent in told if agent not in here]
        self._told = here
        for each in news:
            for process in tuple(self._others.here):
                self._say(process, each)

    def notify_down(self, agent_id: NodeId) -> None:
        """Tell the agents that wait for its answers that an agent went down."""
        super().notify_down(agent_id)
        for process in tuple(self._others.here):
            self._say(process, Reset(), agent_id)

    def _say(self, process: NodeId, said: Presence | Reset, agent: NodeId = "") -> None:
        """Tell a process something; one that has too much to read has to ask for all of it anew."""
        source = agent or self._links.me.id
        if not self._links.send(
            Record(-1, 0.0, source, "send", source=source, destination=process, payload=said)
        ):
            self._links.leave(process)
            self._links.keep(process)

    async def _settle(self) -> None:
        """Wait until the others have heard what was said to them, and we what they said before."""
        await self._entered.wait()
        await self._others.ask(lambda process: b"")

    async def serve(self, peer: Peer, body: bytes) -> bytes:
        """Answer another process: that all before was heard, or what happened here."""
        if body == MAILBOXES:
            return msgspec.msgpack.encode(self.local_mailboxes())
        return self._stories.tell(body) if body else b""

    def _note(self, process: NodeId, told: Presence) -> None:
        """Take note of what another process tells of an agent."""
        agent, topics = told.agent, told.topics
        if not agent:
            for gone in [each for each, home in self._home_of.items() if home == process]:
                if gone not in (topics or ()):
                    self._lose(gone)
            return
        if agent in self.agents:
            return  # it was there before, and the other process will hear that it is here
        if self._home_of.get(agent, process) != process:
            self._heirs[agent] = process, told
            return
        if agent not in self._home_of:
            if topics is None:
                return
            self._home_of[agent] = self._spoke_for[agent] = process
            self.directory.add_remote(agent)
        elif topics is None:
            self._lose(agent)
            return
        known = self.directory.subscriptions(agent)
        self.directory.subscribe(agent, tuple(each for each in topics if each not in known))
        self.directory.unsubscribe(agent, tuple(each for each in known if each not in topics))

    def _lose(self, agent: NodeId) -> None:
        """Forget an agent of another process, and tell those who wait for its answers."""
        del self._home_of[agent]
        self.directory.remove_remote(agent)
        super().notify_down(agent)
        if agent in self._heirs:
            self._note(*self._heirs.pop(agent))

    # --- messages -------------------------------------------------------------------------------------------

    def send(self, sent: Record) -> bool:
        """Send a message to a node of another process; False if it was surely not sent."""
        process = self._home_of.get(sent.destination)
        if process is not None:
            sent = msgspec.structs.replace(sent, destination=f"{process}/{sent.destination}")
        return self._links.send(sent)

    def hear(self, sent: Record) -> None:
        """Take what came from another process."""
        said = sent.payload
        if said.__class__ is AgentMessage:
            self._take(sent, said)
        elif isinstance(said, Presence | Reset):
            self._catch_up()
            process, _, agent = sent.source.partition("/")
            if isinstance(said, Presence):
                self._note(process, said)
            elif self._home_of.get(agent) == process:
                super().notify_down(agent)
        else:
            self.host.deliver(sent)

    def _catch_up(self) -> None:
        """Have all that came before heard before what comes now changes who is there."""
        if self.host.queue:
            self.host.turn(self.now)

    def _take(self, sent: Record, message: AgentMessage) -> None:
        """Give an agent here a message of one elsewhere."""
        host, to = self.host, sent.destination
        process, _, name = sent.source.partition("/")
        if self._spoke_for.get(name) != process:
            name = sent.source  # so nobody takes it for the agent of that name
        if message.from_ == to and message.to == name:
            # It comes back: nobody listens there.
            host.bounce(msgspec.structs.replace(sent, source=to, destination=name))
            return
        seat = host.hosted.get(to)
        if seat is None or seat.machine is None or to not in self.agents:
            self._links.send(msgspec.structs.replace(sent, source=to, destination=sent.source))
            return
        # Its sending is told here too, so that this process has the whole story of what it heard; and told as a little
        # later than it was, so that it comes after what its sender did in the same instant.
        at = min(self.now, message.timestamp - self.began + 1e-6)
        host.deliver(
            host.trace.append(
                at, name, "send", -1, sent.message, name, to, sent.type, message, sent.lamport - 1
            )
        )

    # --- what is read ---------------------------------------------------------------------------------------

    async def gather(self) -> None:
        """Have the other processes tell what happened to their agents."""
        if self._others.here:
            await self._stories.gather()

    def read(self, fn: Callable[[], _T]) -> _T:
        """Call `fn` when the trace has what happened in all processes."""
        return self._cluster.read(fn)

    def records(self) -> Iterable[Record]:
        """The trace of all processes, oldest first."""
        return self._cluster.records()

    def records_since(self, seq: int) -> list[Record]:
        """Return the records of that trace from number `seq` on."""
        return self.read(lambda: self._merged.trace.since(seq))

    def remote_mailboxes(self) -> tuple[MailStatus, ...]:
        """Read the agents of other processes, as far as these answer."""
        if self.here or not self._others.here:
            return ()
        answers = self._loops.run(self._others.ask(lambda process: MAILBOXES))
        return tuple(box for answer in answers.values() for box in _mailboxes.decode(answer))

    # --- waiting --------------------------------------------------------------------------------------------

    def _await(self, work: Coroutine[Any, Any, None]) -> None:
        """Wait for something; on the loop itself, let it go on meanwhile."""
        if self._loops.is_on_loop:
            self._others.soon(work)
        else:
            self._loops.run(work)


class _ContentCodec(MessageCodec):
    """Refuses content that is too long for a frame: the other end would take it for an attack."""

    LIMIT: Final = 32 * 2**20

    def encode(self, message: Any) -> bytes:
        data = super().encode(message)
        if len(data) > self.LIMIT:
            raise ValueError(
                f"it has {len(data)} bytes, and at most {self.LIMIT} are sent; pass a reference to the data"
            )
        return data
