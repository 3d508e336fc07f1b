"""The place where machines run: a host gives them events, has their effects performed and breaks nodes on request.

The host does not move time. A driver does, and gives it three things: how a message travels, how a write
becomes durable, and the present time. Under virtual time the host is therefore as deterministic as the machines.

Law: a node that is down does nothing and hears nothing, whatever was under way for it.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, ClassVar

from agentflow.core.machine import Event, Finished, Local, Machine, Persisted, PersistFailed, Stalled, Woken
from agentflow.core.record import Record
from agentflow.errors import Closed, InvalidConfig
from agentflow.ids import AttemptId, NodeId
from agentflow.runtime.dispatch import Dispatcher
from agentflow.runtime.hosted_node import Alarms, HostedNode, Questions, down, no_such_node
from agentflow.runtime.perform import Performer
from agentflow.runtime.ports import Disk, Driver, Factory, Launcher, NoDriver, NoteObserver, save
from agentflow.runtime.standstill import Endless
from agentflow.runtime.trace import Trace
from agentflow.transport.base import Codec, Wires

__all__ = ["Host"]

_WOKEN = Woken()

STALL_REMEMBERED_SECS = 10.0
"""For this long a shorter stall does not replace a longer one in `Host.stalled`."""


class Host:
    """Runs machines: gives them events, has their effects performed, breaks nodes on request.

    One thread at a time may use it; only `post`, `deliver`, `write`, `saved` and `finished` may be called from others.

    Parameters
    ----------
    trace : Trace
        Where everything is recorded.
    network : Wires
        The wires between the nodes.
    launcher : Launcher, optional
        What runs the work of tasks; a driver may bring its own.
    codec : Codec, optional
        If given, every message goes through bytes and back on its way.
    strict : bool
        Whether an exception inside a machine, after it is recorded, is raised out of `turn`. The node is
        crashed in any case, and no other.
    on_stop : callable, optional
        Called with a node's seat whenever the node has gone down.
    """

    observer: ClassVar[NoteObserver | None] = None
    """Is told the notes of all machines of this process; set by who configures the log."""

    def __init__(
        self,
        *,
        trace: Trace,
        network: Wires,
        launcher: Launcher | None = None,
        codec: Codec | None = None,
        strict: bool = False,
        on_stop: Callable[[HostedNode], None] | None = None,
    ) -> None:
        self.trace = trace
        self.network = network
        self.launcher = launcher
        self.codec = codec
        self.strict = strict
        self.on_stop = on_stop
        self.driver: Driver = NoDriver()
        self.hosted: dict[NodeId, HostedNode] = {}
        self.queue: deque[Any] = deque()
        """What the next turn handles: messages, as the records of their sending, and other events.

        Those are (node id, incarnation or -1 for any, event, number of the record that caused it).
        """
        self.fresh: list[tuple[HostedNode, int]] = []
        """Nodes that the next turn asks for effects though no event is queued for them, each with its cause."""
        self.alarms = Alarms()
        self.questions = Questions()
        self.stalled: tuple[float, float] = (-math.inf, 0.0)
        """When the host last stood still, and for how many seconds: the longest stall of late."""
        self.initial_network = network.describe()
        """What the wires were like at the beginning; the trace tells every change since."""
        self.performer = Performer(self)
        self.dispatcher = Dispatcher(self)
        self._order = 0
        self._closed = False

    # --- turns ----------------------------------------------------------------------------------------

    @property
    def busy(self) -> bool:
        """Whether a turn would do anything."""
        return bool(self.queue or self.fresh)

    def turn(self, now: float) -> bool:
        """Handle what is queued and perform what the nodes then ask for; see `Dispatcher.turn`."""
        return self.dispatcher.turn(now)

    def record_network(self) -> None:
        """Record what the wires are like, after a change between two turns.

        A turn does so too; but then the trace tells the instant of the next event, not that of the change.
        """
        self.dispatcher.record_network(self.driver.now)

    def give_up(self, node_id: NodeId, why: str) -> None:
        """Take down a node that keeps time from going on."""
        seat = self.hosted.get(node_id)
        if seat is not None and seat.machine is not None:
            self.performer.fail(seat, Endless(why), -1)

    # --- nodes ----------------------------------------------------------------------------------------

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """The ids of all nodes, alive or not, in the order they were added."""
        return tuple(self.hosted)

    def machine(self, node_id: NodeId) -> Machine | None:
        """Return the node's machine; None while it is down."""
        return self._seat(node_id).machine

    def incarnation(self, node_id: NodeId) -> int:
        """Return how often the node was started."""
        return self._seat(node_id).incarnation

    def state(self, node_id: NodeId) -> str:
        """Return `up`, `paused`, `starting` (its disk is being read) or `down`."""
        return self._seat(node_id).state

    def raised(self, node_id: NodeId) -> str:
        """Return the error with which the node took itself down; empty if there was none."""
        return self._seat(node_id).raised

    def rate(self, node_id: NodeId) -> float:
        """Return how fast the node's clock runs: its seconds in one of the host's."""
        return self._seat(node_id).rate

    def disk(self, node_id: NodeId) -> Disk | None:
        """Return what the node persists on; None if it has nothing."""
        return self._seat(node_id).disk

    def replace_disk(self, node_id: NodeId, disk: Disk) -> None:
        """Let the node persist elsewhere from its next write on; what it has stored must be there."""
        self._seat(node_id).disk = disk

    def add(self, node_id: NodeId, factory: Factory, disk: Disk | None = None, start: bool = True) -> None:
        """Add a node, and start it unless told otherwise.

        Parameters
        ----------
        node_id : str
            Its name on the network.
        factory : callable
            `factory(node_id, stored, incarnation, now)` makes its machine at every start.
        disk : Disk, optional
            What it persists on; without one it must not ask for a `Persist`, and `stored` is None.
        start : bool
            Whether to start it now.

        Raises
        ------
        InvalidConfig
            If there is a node of that name already.
        """
        if type(node_id) is not str or not node_id:
            raise InvalidConfig(f"node_id must be a non-empty string, not {node_id!r}", field="node_id")
        if node_id in self.hosted:
            raise InvalidConfig(f"node {node_id!r} exists already; remove it first", field="node_id")
        if self._closed:
            raise Closed("the cluster is closed; make a new one")
        self.hosted[node_id] = HostedNode(node_id, factory, disk, self._order)
        self._order += 1
        if start:
            self._start(self.hosted[node_id], "start")

    def remove(self, node_id: NodeId) -> None:
        """Crash the node and forget it; its disk is no longer the host's."""
        self.performer.stop(self._seat(node_id), "remove")
        del self.hosted[node_id]

    def crash(self, node_id: NodeId, reason: str = "") -> None:
        """Take the node down: what was not durable is lost. A node that is down stays so."""
        self.performer.stop(self._seat(node_id), "crash", reason)

    def restart(self, node_id: NodeId) -> None:
        """Start the node from what its disk holds, crashing it first if it is up."""
        seat = self._seat(node_id)
        self.performer.stop(seat, "crash", "restart")
        self._start(seat, "restart" if seat.incarnation else "start")

    def pause(self, node_id: NodeId) -> None:
        """Make the node stand still, like a stopped process: what reaches it waits."""
        seat = self._seat(node_id)
        if seat.machine is not None and not seat.paused:
            seat.paused = True
            self.trace.append(self.driver.now, node_id, "pause")

    def resume(self, node_id: NodeId) -> None:
        """Let a paused node go on; what waited for it comes first."""
        seat = self._seat(node_id)
        if seat.paused:
            seat.paused = False
            cause = self.trace.append(self.driver.now, node_id, "resume").seq
            self._hand_over(seat)
            self.alarms.set(seat)
            self._touch(seat, cause)

    def skew(self, node_id: NodeId, *, offset: float | None = None, rate: float | None = None) -> None:
        """Make the node's clock wrong.

        Parameters
        ----------
        node_id : str
            Whose clock.
        offset : float, optional
            Seconds by which it is ahead of the host's at this instant. It never goes back: set to less than
            it shows, it stands still for a while.
        rate : float, optional
            How fast it runs from now on: its seconds in one of the host's; 1 is right.
        """
        seat = self._seat(node_id)
        if rate is not None and not 0 < rate < math.inf:
            raise InvalidConfig(f"rate must be a positive number, not {rate!r}", field="rate")
        if offset is not None and not math.isfinite(offset):
            raise InvalidConfig(f"offset must be a number of seconds, not {offset!r}", field="offset")
        now = self.driver.now
        ahead = seat.skew(now, offset, rate)
        self.trace.append(now, node_id, "fault", type="skew", payload={"offset": ahead, "rate": seat.rate})
        self._touch(seat, -1)

    def stall(self, seconds: float) -> None:
        """Tell every node, before anything else, that the host itself stood still."""
        now, (at, longest) = self.driver.now, self.stalled
        if seconds >= longest or now - at > STALL_REMEMBERED_SECS:
            self.stalled = (now, seconds)
        cause = self.trace.append(now, "", "stall", payload=seconds).seq
        for seat in reversed(self.hosted.values()):
            if seat.machine is not None and not seat.paused:
                self.queue.appendleft((seat.id, seat.incarnation, Stalled(seconds * seat.rate), cause))
        self.driver.wake()

    def fault(self, type: str, payload: Any = None, node_id: NodeId = "") -> None:  # noqa: A002
        """Record a fault that was made by other means; changes of the network are recorded anyway."""
        self.trace.append(self.driver.now, node_id, "fault", type=type, payload=payload)

    def close(self) -> None:
        """Stop every node and answer what is still open with `Closed`."""
        self._closed = True
        self.performer.answer_all(None)
        for seat in list(self.hosted.values()):
            self.performer.stop(seat, "stop")
        self.queue.clear()
        self.fresh.clear()

    # --- what comes in --------------------------------------------------------------------------------

    def post(self, node_id: NodeId, event: Event) -> None:
        """Give the node an event in the next turn; if it is down then, the event is lost."""
        self.queue.append((node_id, -1, event, -1))
        self.driver.wake()

    def deliver(self, message: Record) -> None:
        """Hand over a message that has arrived, given as the record of its sending."""
        self.queue.append(message)
        self.driver.wake()

    def lose(self, message: Record, reason: str) -> None:
        """Record that a message, given as the record of its sending, was taken off its wire."""
        self.performer.drop(message, self.driver.now, reason)

    def bounce(self, message: Record) -> None:
        """Record that nobody listens where a message was sent to, and tell its sender."""
        self.dispatcher.bounce(message, self.driver.now, "down")
        self.driver.wake()

    def token(self) -> int:
        """Return a token for a request, for callers that must know it before they ask."""
        return self.questions.token()

    def ask(
        self,
        node_id: NodeId,
        request: Any,
        callback: Callable[[Any, bool], None],
        token: int | None = None,
    ) -> int:
        """Ask a node something; `callback(result, final)` gets the answers, an exception for a failure.

        If the node is down or unknown, the callback gets the error before this returns. A `PeerDown` that comes
        later is uncertain: the node may have done what it was asked.

        Returns
        -------
        int
            The token of the request.
        """
        token = self.questions.token() if token is None else token
        self.questions.add(token, node_id, callback)
        seat = self.hosted.get(node_id)
        if self._closed:
            self.performer.answer(token, Closed("the cluster is closed; make a new one"))
        elif seat is None:
            self.performer.answer(token, no_such_node(node_id, self.hosted))
        elif seat.state == "down":
            self.performer.answer(token, down(seat))
        else:
            self.queue.append((node_id, seat.incarnation, Local(token, request), -1))
            self.driver.wake()
        return token

    def forget(self, token: int) -> None:
        """Call back no more for a request."""
        self.questions.forget(token)

    def loaded(self, node_id: NodeId, incarnation: int, stored: Any) -> None:
        """Start the machine from what its disk held; an exception is a disk that cannot be read."""
        seat = self.hosted.get(node_id)
        if seat is None or seat.incarnation != incarnation or not seat.starting:
            return
        now = self.driver.now
        cause = self.trace.append(now, node_id, seat.starting, type=str(incarnation)).seq
        try:
            if isinstance(stored, Exception):
                raise stored
            seat.machine = seat.factory(node_id, stored, incarnation, seat.local(now))
        except Exception as error:
            self.performer.fail(seat, error, cause)
            return
        seat.starting, seat.slack = "", getattr(seat.machine, "slack", 0.0)
        self._hand_over(seat)
        self._touch(seat, cause)

    def write(self, node_id: NodeId, incarnation: int, number: int, disk: Disk, write: Any) -> None:
        """Write to a disk now and report it, unless the incarnation is gone; from any thread.

        When a write has failed, the later ones of that incarnation fail too: they build on it.
        """
        seat = self.hosted.get(node_id)
        if seat is None or seat.machine is None or seat.incarnation != incarnation:
            return
        reason = "a write before it failed" if seat.broken == incarnation else save(disk, write)
        if reason:
            seat.broken = incarnation
        self.saved(node_id, incarnation, number, reason)

    def saved(self, node_id: NodeId, incarnation: int, number: int, reason: str = "") -> None:
        """Report that a write is durable, or why it failed."""
        event = PersistFailed(number, reason) if reason else Persisted(number)
        self.queue.append((node_id, incarnation, event, -1))
        self.driver.wake()

    def finished(self, node_id: NodeId, incarnation: int, ends: Sequence[tuple[AttemptId, Any]]) -> None:
        """Report that attempts ended, each with its outcome."""
        self.queue.append((node_id, incarnation, Finished(tuple(ends)), -1))
        self.driver.wake()

    # --- time -----------------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        """When the next node wants to be woken; `inf` if none does."""
        return self.alarms.next

    def wake(self, node_id: NodeId) -> None:
        """Queue a wake-up of one node, whatever its deadline."""
        self.post(node_id, _WOKEN)

    def ring(self, now: float) -> bool:
        """Queue the wake-up of one node whose deadline has come; False if there is none."""
        seat = self.alarms.take(now)
        if seat is None:
            return False
        self.queue.append((seat.id, seat.incarnation, _WOKEN, -1))
        return True

    # --- starting -------------------------------------------------------------------------------------

    def _seat(self, node_id: NodeId) -> HostedNode:
        seat = self.hosted.get(node_id)
        if seat is None:
            raise no_such_node(node_id, self.nodes)
        return seat

    def _touch(self, seat: HostedNode, cause: int) -> None:
        self.fresh.append((seat, cause))
        self.driver.wake()

    def _hand_over(self, seat: HostedNode) -> None:
        waiting, seat.inbox = seat.inbox, []
        self.queue.extendleft(reversed(waiting))

    def _start(self, seat: HostedNode, kind: str) -> None:
        if self._closed:
            raise Closed("the cluster is closed; make a new one")
        seat.incarnation += 1
        seat.starting, seat.raised = kind, ""
        if seat.disk is None:
            self.loaded(seat.id, seat.incarnation, None)
        else:
            self.driver.load(seat.id, seat.incarnation, seat.disk)
