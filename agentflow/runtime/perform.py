"""What happens with the effects that a node's machine returns: messages, writes, work, answers.

Law: an effect is performed in its turn, in its order, by the incarnation that asked for it, or not at
all; and what a machine says after a write leaves only when that write is durable.
"""

from __future__ import annotations

import functools
import logging
import traceback
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from typing import Any, ClassVar, Protocol

import msgspec

from agentflow.core.callback_errors import report_error
from agentflow.core.context import ATOMS
from agentflow.core.machine import (
    Abandon,
    Answer,
    Effect,
    Execute,
    Machine,
    Note,
    Persist,
    Persisted,
    PersistFailed,
    Send,
)
from agentflow.core.raft import Message
from agentflow.core.record import Record, word_of
from agentflow.errors import Refused
from agentflow.ids import AttemptId, NodeId
from agentflow.runtime.hosted_node import HostedNode, Questions
from agentflow.runtime.ports import Disk, Driver, Launcher, NoteObserver, save
from agentflow.runtime.trace import Trace
from agentflow.transport.base import Wires
from agentflow.transport.codec import TYPES
from agentflow.transport.network import Traffic

__all__ = ["Performer", "name_of"]

_log = logging.getLogger("agentflow")


class Site(Protocol):
    """What the performer needs of its host; see `Host`."""

    trace: Trace
    network: Wires
    driver: Driver
    launcher: Launcher | None
    strict: bool
    queue: deque[Any]
    fresh: list[tuple[HostedNode, int]]
    questions: Questions
    on_stop: Callable[[HostedNode], None] | None
    observer: ClassVar[NoteObserver | None]

    def finished(self, node_id: NodeId, incarnation: int, ends: Sequence[tuple[AttemptId, Any]]) -> None: ...


class Performer:
    """Performs the effects of a host's nodes, and ends what is under way for a node that goes down."""

    def __init__(self, host: Site) -> None:
        self._host = host
        self._traffic = Traffic()
        self.next_message = 0
        """The number of the next message."""

    def perform(
        self, seat: HostedNode, machine: Machine, effects: Iterable[Effect], cause: int, now: float
    ) -> None:
        """Perform what a machine asked for, up to an effect that takes its node down."""
        host, source = self._host, seat.id
        trace, driver, network = host.trace, host.driver, host.network
        more: Sequence[Effect] = ()
        for effect in effects:
            if type(effect) is Send:
                if effect.after is not None and effect.after > seat.durable:
                    seat.held.append((effect, cause))
                    continue
                # `send`, without the call: there are more of these than of all other effects together.
                number, to, message = self.next_message, effect.to, effect.message
                self.next_message = number + 1
                kind = type(message)
                if kind is Message:
                    name = message.type._value_  # `name_of` finds the same in six times as long
                else:
                    name = _NAMES[kind] if kind in _NAMES else name_of(message)
                sent = trace.sent(now, source, cause, number, to, name, message)
                if network.is_plain:
                    driver.carry(sent, network.delay(source, to, now, driver.rng, self._traffic))
                else:
                    self._carry(sent, *network.plan(source, to, now, driver.rng, self._traffic), now)
                continue
            if type(effect) is Note:
                trace.append(now, source, effect.kind, cause, payload=effect.payload)
                if effect.kind == "error":
                    # The last word of a machine that knows it cannot go on.
                    slip = effect.payload
                    seat.raised = f"{slip['error']}, in {slip['line']}" if "line" in slip else slip["error"]
                    if not host.strict:  # in real time nobody need be looking
                        _log.error(
                            "%s crashed: %s\n%s",
                            source,
                            seat.raised,
                            slip["traceback"],
                            extra={"node": source},
                        )
                    self.stop(seat, "crash", "error")
                elif host.observer is not None:
                    host.observer(source, machine, effect, now)
            elif type(effect) is Persist:
                more = (*more, *self._persist(seat, effect, cause, now))
            elif type(effect) is Answer:
                trace.append(
                    now, source, "answer", cause, type=str(effect.token), payload=_shown(effect.result)
                )
                self.answer(effect.token, effect.result, effect.final)
            elif type(effect) is Execute:
                self._execute(seat, effect, cause, now)
            elif type(effect) is Abandon:
                trace.append(now, source, "abandon", cause, type=str(effect.attempt))
                if effect.attempt in seat.running and host.launcher is not None:
                    del seat.running[effect.attempt]
                    host.launcher.abandon(seat.id, seat.incarnation, effect.attempt)
            else:
                self.fail(seat, TypeError(f"{seat.id} returned {effect!r}, which is not an effect"), cause)
            if seat.machine is not machine:
                return  # a callback or a failure took the node down: the rest was never done
        if more:
            self.perform(seat, machine, more, cause, now)

    # --- messages -------------------------------------------------------------------------------------

    def send(self, source: NodeId, to: NodeId, message: Any, cause: int, now: float) -> None:
        """Record a message and put it on its wire."""
        number = self.next_message
        self.next_message = number + 1
        sent = self._host.trace.sent(now, source, cause, number, to, name_of(message), message)
        delays, reason = self._host.network.plan(source, to, now, self._host.driver.rng, self._traffic)
        self._carry(sent, delays, reason, now)

    def _carry(self, sent: Record, delays: tuple[float, ...], reason: str, now: float) -> None:
        """Put every copy of a message on its wire, or say why there is none."""
        if not delays:
            self.drop(sent, now, reason)
        elif len(delays) > 1:
            sent = msgspec.structs.replace(sent, kind="echo")  # one lost copy says nothing of the others
        for delay in delays:
            self._host.driver.carry(sent, delay)

    def drop(self, sent: Record, now: float, reason: str) -> int:
        """Record that a message, given as the record of its sending, is lost; return the record's number."""
        source, to, name, seen = sent.source, sent.destination, sent.type, sent.lamport
        return self._host.trace.append(
            now, "", "drop", sent.seq, sent.message, source, to, name, reason, seen
        ).seq

    # --- writes ---------------------------------------------------------------------------------------

    def _persist(self, seat: HostedNode, effect: Persist, cause: int, now: float) -> Sequence[Effect]:
        """Write, now or soon; return what the machine asks for if it has heard already that this is durable."""
        self._host.trace.append(now, seat.id, "persist", cause, type=str(effect.id), payload=effect.write)
        disk = seat.disk
        if disk is None:
            self.fail(seat, Refused(f"{seat.id} persists but has no disk; add it with disk="), cause)
        elif self._host.driver.prompt and not (
            disk.blocking or seat.paused or seat.held or seat.broken == seat.incarnation
        ):
            return self._write_now(seat, effect, disk, cause, now)
        else:
            self._host.driver.save(seat.id, seat.incarnation, effect.id, disk, effect.write)
        return ()

    def _write_now(
        self, seat: HostedNode, effect: Persist, disk: Disk, cause: int, now: float
    ) -> Sequence[Effect]:
        """Write and tell the machine in this turn: what waits for the write need not wait for the next one."""
        reason = save(disk, effect.write)
        if reason:
            seat.broken = seat.incarnation
            self._host.queue.append((seat.id, seat.incarnation, PersistFailed(effect.id, reason), cause))
            return ()
        machine = seat.machine
        assert machine is not None, "only what is up persists"
        cause = self._host.trace.append(now, seat.id, "persisted", cause, type=str(effect.id)).seq
        seat.durable = max(seat.durable, effect.id)
        try:
            machine.handle(Persisted(effect.id), seat.local(now))
            return machine.ready()
        except Exception as error:
            self.fail(seat, error, cause)
            return ()

    def persisted(self, seat: HostedNode, write: int, cause: int, now: float) -> None:
        """Send what a node had to say after a write that is now durable."""
        if write > seat.durable:
            seat.durable = write
        while seat.held and seat.held[0][0].after <= seat.durable:  # type: ignore[operator]
            held = seat.held.popleft()[0]
            self.send(seat.id, held.to, held.message, cause, now)

    # --- work -----------------------------------------------------------------------------------------

    def _execute(self, seat: HostedNode, effect: Execute, cause: int, now: float) -> None:
        attempts = (*[attempt for attempt, _ in effect.works], *effect.along)
        self._host.trace.append(now, seat.id, "execute", cause, payload=attempts)
        launcher, node_id, incarnation, running = self._host.launcher, seat.id, seat.incarnation, seat.running
        if launcher is None:
            self.fail(seat, Refused(f"{node_id} executes but the host has no launcher; give it one"), cause)
            return
        running.update(dict.fromkeys(attempts))
        # Bound to data, not to variables, so that a copied host's work reports to the copy.
        done = functools.partial(self._host.finished, node_id, incarnation)
        for attempt, work in effect.works:
            try:
                launcher.launch(node_id, incarnation, attempt, work, done)
            except Exception as error:
                _log.exception("%s could not start attempt %s", node_id, attempt, extra={"node": node_id})
                # An executor that takes no more is a failed attempt, not a failed node.
                done([(attempt, error)])

    # --- answers --------------------------------------------------------------------------------------

    def answer(self, token: int, result: Any, final: bool = True) -> None:
        """Call back whoever asked."""
        try:
            self._host.questions.answer(token, result, final)
        except Exception:
            if self._host.strict:
                raise
            _log.exception("the callback of request %s raised", token)

    def answer_all(self, seat: HostedNode | None) -> None:
        """Answer with an error all that wait for a node, or for any node because the host is closed."""
        for token, error in self._host.questions.end(seat):
            self.answer(token, error)

    # --- the end of an incarnation --------------------------------------------------------------------

    def stop(self, seat: HostedNode, kind: str, reason: str = "") -> None:
        """End a node's incarnation: nothing of it may have an effect any more."""
        machine, seat.machine = seat.machine, None
        if machine is not None or seat.starting or kind == "remove":
            now = self._host.driver.now
            seat.starting, seat.paused = "", False
            cause = self._host.trace.append(now, seat.id, kind, type=reason).seq
            on_crash = getattr(machine, "on_crash", None)
            if on_crash is not None:
                try:
                    on_crash()
                except Exception as error:
                    beneath = error.__traceback__ and error.__traceback__.tb_next  # our own call is above it
                    slip = report_error(error.with_traceback(beneath), "when it went down")
                    self._host.trace.append(now, seat.id, "error", cause, payload=slip)
            waiting, running = seat.inbox, seat.running
            seat.clear()
            for item in waiting:
                if type(item) is Record:
                    self.drop(item, now, "down")
            if self._host.launcher is not None:
                for attempt in running:
                    self._host.launcher.abandon(seat.id, seat.incarnation, attempt)
            self.answer_all(seat)
        if self._host.on_stop is not None:
            self._host.on_stop(seat)

    def fail(self, seat: HostedNode, error: Exception, cause: int) -> None:
        """Record what a machine raised, and crash its node and no other."""
        words = f"{type(error).__name__}: {error}"
        seat.raised = words
        report = {"error": words, "traceback": "".join(traceback.format_exception(error))}
        self._host.trace.append(self._host.driver.now, seat.id, "error", cause, payload=report)
        self.stop(seat, "crash", "error")
        if self._host.strict:
            raise error
        _log.error("%s crashed: %s", seat.id, words, exc_info=error, extra={"node": seat.id})


_NAMES = {kind: kind.__name__ for kind in (*ATOMS, list, tuple, *TYPES) if not hasattr(kind, "type")}
"""Messages that their class alone names; asked for its name, a built-in class makes a new string."""


def name_of(message: Any) -> str:
    """Return the word for a message's type in the trace."""
    kind = type(message)
    if kind in _NAMES:
        return _NAMES[kind]
    name = message.get("type") if kind is dict else getattr(message, "type", None)
    if type(name) is str:
        return name
    if isinstance(name, Enum):
        return word_of(name)
    return name if isinstance(name, str) else kind.__name__


def _shown(result: Any) -> Any:
    """Keep an exception's words in the trace, not the frames it holds on to."""
    return f"{type(result).__name__}: {result}" if isinstance(result, BaseException) else result
