"""The client's state machine: finds the leader, numbers commands, and retries until it has a reply.

Invariant: a command keeps its number however often it is sent, so it takes effect once. It ends with its
result, with `Refused` if every copy is known to have had no effect, or with `Unknown` if some copy may have
had one.

A caller that must learn the outcome of such a command has it *resolved*: the client sends `NO_OP` under the same number
until a master replies. Only one of the two takes effect, so the reply is the command's own, or a refusal.
"""

from __future__ import annotations

import math
from heapq import heappop, heappush
from typing import Any, Final

import msgspec

from agentflow import errors
from agentflow.core.control.commands import (
    CancelRun,
    ClientCommand,
    KeyCas,
    KeyGet,
    KeySet,
    RetryRun,
    SubmitRun,
    describe_command,
)
from agentflow.core.machine import (
    Answer,
    Effect,
    Event,
    Local,
    Note,
    Received,
    Send,
    Stalled,
    Unreachable,
    Woken,
)
from agentflow.core.nodes.messages import (
    Ask,
    Asks,
    Follow,
    Gone,
    Greet,
    Position,
    Redirect,
    Tell,
    Tells,
    Unsure,
    Updates,
    bundled,
    in_parts,
)
from agentflow.core.nodes.subscription import Subscription
from agentflow.ids import NodeId, RunId

NO_OP: Final = CancelRun("")
"""A command that the masters log and then refuse, because no run has this id."""


class Command(msgspec.Struct, frozen=True, gc=False):
    """A user's request to execute a command within `timeout` seconds.

    If `follow` is not negative, it is the number of tasks that the user already knows, and the run that
    the command starts is watched under the same token. The first reply is then the run's id, and is final
    only if the run is already watched. A command that `is_small` shares a message with others from the same
    turn. If a command `is_resolved`, a `TimedOut` is not final, and its result or a `Refused` follows.
    """

    command: ClientCommand
    timeout: float
    follow: int = -1
    is_small: bool = False
    is_resolved: bool = False


class Watch(msgspec.Struct, frozen=True):
    """A user's request for each `Progress` of a run, from change number `have` until the run is done."""

    run: RunId
    known: int
    have: int = 0


class Due(msgspec.Struct):
    """An item with a timer. `due` is `inf` when the timer is not set."""

    due: float


class DueTimes:
    """A heap of timers. Rescheduling an item leaves a stale entry, which is dropped when it reaches the top.

    Examples
    --------
    >>> times, tea, cake = DueTimes(), Due(0.0), Due(0.0)
    >>> times.set(tea, 3.0)
    >>> times.set(cake, 5.0)
    >>> times.first
    3.0
    >>> tea.due = math.inf
    >>> times.first
    5.0
    """

    __slots__ = ("_heap", "_sequence")

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Due]] = []
        self._sequence = 0

    def set(self, item: Due, due: float) -> None:
        """Set an item's timer, replacing its previous time."""
        item.due = due
        if due < math.inf:
            self._sequence += 1
            heappush(self._heap, (due, self._sequence, item))

    @property
    def first(self) -> float:
        """The earliest time, or `inf` if no timer is set."""
        heap = self._heap
        while heap:
            due, _, item = heap[0]
            if item.due == due:
                return due
            heappop(heap)
        return math.inf


class _Pending(Due):
    token: int
    command: ClientCommand
    deadline: float
    timeout: float
    target: NodeId
    follow: int = -1
    is_small: bool = False
    is_resolved: bool = False
    in_doubt: bool = False
    """Whether a master has reported that it may have appended the command."""
    copies_sent: int = 0
    open: set[int] = msgspec.field(default_factory=set)
    """The numbers of the copies that are not known to have had no effect."""

    @property
    def had_no_effect(self) -> bool:
        """Whether the command is known to have had no effect."""
        return not (self.in_doubt or self.open)


class Client:
    """The client's state machine.

    Parameters
    ----------
    client_id : str
        The client's name. Commands are numbered per name.
    masters : tuple of str
        The masters to contact.
    retry : float
        Seconds without a reply before the next master is tried.
    first : int
        The number of the first command. It must exceed all numbers used under this name before a restart.
    """

    def __init__(self, client_id: NodeId, masters: tuple[NodeId, ...], retry: float, first: int = 1) -> None:
        self.id = client_id
        self.masters = masters
        self.retry = retry
        self.leader: NodeId = masters[0]
        self._term = 0
        self._has_heard = False
        """Whether any master has sent or refused a message since the subscription was last renewed."""
        self._number = self._floor = first
        self._pending: dict[int, _Pending] = {}
        self._resolving: dict[int, _Pending] = {}
        """Those of them that have timed out, and were replaced by `NO_OP`."""
        self._subscription = Subscription()
        self._added: list[Position] = []
        """The runs to add to the subscription at the end of this turn."""
        self._times = DueTimes()
        self._renewal = Due(math.inf)
        """When to renew the subscription. It is set while any run is watched."""
        self._small: dict[NodeId, list[Ask]] = {}
        """The commands to bundle at the end of this turn, by master."""
        self._effects: list[Effect] = []

    @property
    def deadline(self) -> float:
        """The time of the next retry, timeout or renewal of the subscription."""
        return self._times.first

    def handle(self, event: Event, now: float) -> None:
        """Process one event."""
        if type(event) is Received:
            self._receive(event.source, event.message, now)
        elif type(event) is Local:
            self._local(event, now)
        elif type(event) is Woken:
            self._wake(now)
        elif type(event) is Unreachable:
            self._on_unreachable(event, now)
        elif type(event) is Stalled:
            for pending in self._pending.values():
                pending.deadline += event.seconds
                self._times.set(pending, pending.due + event.seconds)
            self._times.set(self._renewal, self._renewal.due + event.seconds)

    def expire(self, now: float) -> None:
        """Make every pending command due for a retry."""
        for pending in self._pending.values():
            self._times.set(pending, now)

    def ready(self) -> list[Effect]:
        """Return and clear the pending effects."""
        if self._added:
            self._follow(self._added)
        effects, self._effects = self._effects, []
        if self._small:
            for master, asks in self._small.items():
                effects += [Send(master, bundle) for bundle in bundled(asks, Asks)]
            self._small = {}
        return effects

    # --- requests -----------------------------------------------------------------------------------------

    def _local(self, event: Local, now: float) -> None:
        request = event.request
        if type(request) is Watch:
            position = Position(request.run, request.have, request.known)
            if not self._subscription:
                self._has_heard = False
            self._watch(position, event.token, now)
            self._added.append(position)
        else:
            assert isinstance(request, Command)
            # Otherwise a command that has timed out could still take effect after this one.
            for earlier, unresolved in self._resolving.items():
                self._send(earlier, unresolved, now)
            number = self._number
            self._number += 1
            self._pending[number] = pending = _Pending(
                due=now,
                token=event.token,
                command=request.command,
                deadline=now + request.timeout,
                timeout=request.timeout,
                target=self.leader,
                follow=request.follow,
                is_small=request.is_small,
                is_resolved=request.is_resolved,
            )
            self._send(number, pending, now)

    def _send(self, number: int, pending: _Pending, now: float) -> None:
        pending.target = self.leader
        pending.copies_sent = sending = pending.copies_sent + 1
        pending.open.add(sending)
        self._schedule_retry(pending, now + self.retry)
        while self._floor not in self._pending:
            self._floor += 1
        command = pending.command.packed() if type(pending.command) is SubmitRun else pending.command
        ask = Ask(number, self._floor, command, pending.follow, sending)
        if pending.is_small:
            self._small.setdefault(self.leader, []).append(ask)
        else:
            self._effects.append(Send(self.leader, ask))

    def _schedule_retry(self, pending: _Pending, when: float) -> None:
        """Schedule a command's retry, or its timeout if that comes first."""
        self._times.set(pending, min(when, pending.deadline))

    # --- the subscription ---------------------------------------------------------------------------------

    def _watch(self, position: Position, token: int, now: float) -> None:
        self._subscription.add(position, token)
        self._renew_by(now + 2 * self.retry)

    def _follow(self, runs: list[Position]) -> None:
        self._effects += [Send(self.leader, Follow(part)) for part in in_parts(runs)]
        self._added = []

    def _renew(self, now: float) -> None:
        if self._subscription:
            self._has_heard = False
            self._times.set(self._renewal, now + 2 * self.retry)
            self._follow(self._subscription.in_doubt())

    def _renew_by(self, when: float) -> None:
        if self._subscription and when < self._renewal.due:
            self._times.set(self._renewal, when)

    def _on_updates(self, message: Updates, now: float) -> None:
        subscription = self._subscription
        has_new_leader = subscription.term not in (0, message.term)
        self._effects += subscription.receive(message)
        if not subscription:
            self._renewal.due = math.inf
        elif has_new_leader and subscription.in_doubt():
            self._renew_by(now + self.retry / 100)

    def _on_gone(self, run: RunId) -> None:
        if (token := self._subscription.remove(run)) is not None:
            error = errors.NoSuchTask(f"there is no run {run!r}; it was released or never submitted")
            self._effects.append(Answer(token, error))
        if not self._subscription:
            self._renewal.due = math.inf

    # --- replies ------------------------------------------------------------------------------------------

    def _receive(self, source: NodeId, message: Any, now: float) -> None:
        if source not in self.masters:
            self._effects.append(Note("forged", (source, type(message).__name__)))
            return
        self._has_heard = True
        if type(message) is Updates:
            self._on_updates(message, now)
        elif type(message) is Tell:
            self._resolve(message, now)
        elif type(message) is Tells:
            for tell in message.tells:
                self._resolve(tell, now)
        elif type(message) is Redirect:
            self._redirected(source, message, now)
        elif type(message) is Greet:
            self._greeted(source, message, now)
        elif type(message) is Unsure:
            pending = self._pending.get(message.number)
            if pending is not None:
                pending.in_doubt = True
                pending.open.clear()
                self._try_next_master(source)
                self._schedule_retry(pending, now + self.retry / 4)
        elif type(message) is Gone:
            self._on_gone(message.run)

    def _greeted(self, source: NodeId, message: Greet, now: float) -> None:
        """Switch to a new leader, and send it all watched runs and pending commands."""
        if message.term < self._term:
            return
        self._term, self.leader = message.term, source
        self._subscription.doubt_all()
        self._renew(now)
        for number, pending in self._pending.items():
            if pending.target != source:
                self._send(number, pending, now)

    def _redirected(self, source: NodeId, message: Redirect, now: float) -> None:
        new_leader = message.leader if message.leader != source else None
        if new_leader is not None:
            self.leader = new_leader
        else:
            self._try_next_master(source)
        if message.number < 0:
            # Wait before retrying: each `Follow` gets its own redirect, and two masters may redirect to each other.
            pause = self.retry / (4 if new_leader is None else 100)
            self._renew_by(now + pause)
        pending = self._pending.get(message.number)
        if pending is not None:
            pending.open.discard(message.sending)
            if message.sending != pending.copies_sent:
                return  # a later copy is in flight
            if new_leader is not None:
                self._send(message.number, pending, now)
            else:
                # There is no leader yet. Wait for the election rather than retry in a tight loop.
                self._schedule_retry(pending, now + self.retry / 4)

    def _on_unreachable(self, event: Unreachable, now: float) -> None:
        """Handle a message that the transport could not deliver, and that therefore had no effect."""
        self._try_next_master(event.peer)
        if type(event.message) is Ask:
            self._undelivered(event.peer, event.message, now)
        elif type(event.message) is Asks:
            for ask in event.message.asks:
                self._undelivered(event.peer, ask, now)
        elif type(event.message) is Follow:
            self._has_heard = True  # so the renewal does not skip the master that is tried next
            self._renew_by(now + self.retry / 4)

    def _undelivered(self, master: NodeId, ask: Ask, now: float) -> None:
        pending = self._pending.get(ask.number)
        if pending is not None:
            pending.open.discard(ask.sending)
            if pending.target == master:
                self._schedule_retry(pending, now + self.retry / 4)

    def _resolve(self, message: Tell, now: float) -> None:
        pending = self._pending.pop(message.number, None)
        if pending is None:
            return
        self._resolving.pop(message.number, None)
        pending.due = math.inf
        result, denied = message.result, message.denied
        if denied is not None:
            result = getattr(errors, denied.error, errors.Refused)(denied.message, **denied.facts)
        follows = pending.follow >= 0 and denied is None and result not in self._subscription
        self._effects.append(Answer(pending.token, result, final=not follows))
        if follows:
            # The master that replied also sends the run's progress, so no `Follow` is needed before the renewal.
            self._watch(Position(result, 0, pending.follow), pending.token, now)

    # --- time ---------------------------------------------------------------------------------------------

    def _try_next_master(self, source: NodeId) -> None:
        """Switch to the next master. Each client has its own order, which spreads the retries."""
        if self.leader == source:
            at = self.masters.index(source) if source in self.masters else 0
            self.leader = self.masters[(at + 1) % len(self.masters)]

    def _wake(self, now: float) -> None:
        for number, pending in list(self._pending.items()):
            if now >= pending.deadline:
                pending.due = math.inf
                self._give_up(number, pending, now)
            elif now >= pending.due:
                if now + self.retry / 4 > pending.deadline:
                    # The reply would come too late, and another copy could only turn a definite failure into
                    # an unknown outcome.
                    self._schedule_retry(pending, math.inf)
                    continue
                if pending.copies_sent in pending.open:
                    self._try_next_master(pending.target)
                self._send(number, pending, now)
        if now >= self._renewal.due:
            # A new leader greets only the clients that it knows. One that merely watches must leave a silent master itself.
            if not (self._has_heard or self._pending):
                self._try_next_master(self.leader)
            self._renew(now)

    def _give_up(self, number: int, pending: _Pending, now: float) -> None:
        what = describe_command(pending.command)
        error: errors.AgentflowError
        if not pending.had_no_effect:
            error = errors.TimedOut(
                f"{what}: no answer within {pending.timeout:g} s. {_timeout_advice(pending.command)}",
            )
        else:
            error = errors.NoQuorum(
                f"{what}: for {pending.timeout:g} s no master led a majority, and none took the command. "
                "Restart masters or heal the network, then try again",
            )
        is_final = pending.had_no_effect or not pending.is_resolved
        self._effects.append(Answer(pending.token, error, final=is_final))
        if is_final:
            del self._pending[number]
            return
        pending.command = NO_OP
        pending.deadline = math.inf
        self._resolving[number] = pending
        self._send(number, pending, now)


def _timeout_advice(command: ClientCommand) -> str:
    """Return advice on how to find out whether a command that timed out took effect."""
    if isinstance(command, KeyGet):
        return "Reading changes nothing, so ask again"
    if isinstance(command, KeySet | KeyCas):
        return f"It may have taken effect; read {command.key!r} to find out"
    if isinstance(command, SubmitRun):
        return "It may have taken effect; submit again with the same idempotency_key to find out"
    if isinstance(command, RetryRun):
        return "It may have taken effect; run.wait() finds out once the masters answer"
    return "It may have taken effect; asking again does no harm"
