"""The second half of a turn: performs a machine's effects, which are messages, writes, tasks and replies.

Effects are performed in order, and only while the incarnation that returned them is up. A message that
depends on a write is held until that write is durable.
"""

from __future__ import annotations

import functools
import traceback
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from itertools import chain
from typing import Any, ClassVar, Protocol

import msgspec

from agentflow._util.masked_logs import masked_logger
from agentflow.core.control.commands import Report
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
    Recall,
    Send,
)
from agentflow.core.nodes import messages
from agentflow.core.raft import Message
from agentflow.core.record import Record, word_of
from agentflow.core.values.value_copies import ATOMS
from agentflow.errors import Refused
from agentflow.errors.text_secrets import mask_urls
from agentflow.ids import AttemptId, NodeId
from agentflow.runtime.hosted_node import HostedNode, PendingRequests
from agentflow.runtime.ports import Disk, Driver, Launcher, NoteObserver, save
from agentflow.runtime.trace import Trace
from agentflow.transport.base import Wires
from agentflow.transport.network import Traffic

_log = masked_logger("agentflow")


class PerformerHost(Protocol):
    """The parts of `Host` that the performer uses."""

    trace: Trace
    network: Wires
    driver: Driver
    launcher: Launcher | None
    strict: bool
    queue: deque[Any]
    fresh: list[tuple[HostedNode, int]]
    requests: PendingRequests
    on_stop: Callable[[HostedNode], None] | None
    observer: ClassVar[NoteObserver | None]

    def finished(self, node_id: NodeId, incarnation: int, ends: Sequence[tuple[AttemptId, Any]]) -> None:
        """Tell a node that some of its attempts have ended."""


class Performer:
    """Performs the effects of a host's nodes, and cleans up after a node that goes down."""

    def __init__(self, host: PerformerHost) -> None:
        self._host = host
        self._traffic = Traffic()
        self.next_message = 0
        """The number of the next message."""

    def perform(
        self, node: HostedNode, machine: Machine, effects: Iterable[Effect], cause: int, now: float
    ) -> None:
        """Perform a machine's effects in order, stopping if one of them takes the node down."""
        host, source = self._host, node.id
        trace, driver, network = host.trace, host.driver, host.network
        more: Sequence[Effect] = ()
        for effect in effects:
            if type(effect) is Send:
                if effect.after is not None and effect.after > node.durable:
                    node.held.append((effect, cause))
                    continue
                # `send`, inlined: messages outnumber all other effects together.
                number, to, message = self.next_message, effect.to, effect.message
                self.next_message = number + 1
                kind = type(message)
                if kind is Message:
                    name = message.type._value_  # six times as fast as `name_of`
                else:
                    name = _NAMES[kind] if kind in _NAMES else name_of(message)
                sent = trace.sent(now, source, cause, number, to, name, message, effect.call)
                if network.is_plain:
                    driver.carry(sent, network.delay(source, to, now, driver.rng, self._traffic))
                else:
                    self._carry(sent, *network.plan(source, to, now, driver.rng, self._traffic), now)
                continue
            if type(effect) is Note:
                trace.append(now, source, effect.kind, cause, payload=effect.payload)
                if effect.kind == "error":
                    # The machine reports an error from which it cannot recover.
                    report = effect.payload
                    node.raised = (
                        f"{report['error']}, in {report['line']}" if "line" in report else report["error"]
                    )
                    if not host.strict:  # no exception is raised, so log it
                        _log.error(
                            "%s crashed: %s\n%s",
                            source,
                            node.raised,
                            report["traceback"],
                            extra={"node": source},
                        )
                    self.stop(node, "crash", "error")
                elif host.observer is not None:
                    host.observer(source, machine, effect, now)
            elif type(effect) is Persist:
                more = (*more, *self._persist(node, effect, cause, now))
            elif type(effect) is Answer:
                trace.append(
                    now, source, "answer", cause, type=str(effect.token), payload=_for_trace(effect.result)
                )
                self.answer(effect.token, effect.result, effect.final)
            elif type(effect) is Execute:
                self._execute(node, effect, cause, now)
            elif type(effect) is Abandon:
                trace.append(now, source, "abandon", cause, type=str(effect.attempt))
                if effect.attempt in node.running and host.launcher is not None:
                    del node.running[effect.attempt]
                    host.launcher.abandon(node.id, node.incarnation, effect.attempt)
            elif type(effect) is Recall:
                if host.launcher is not None:
                    host.launcher.recall(node.id, node.incarnation, effect.attempt)
            else:
                self.fail(node, TypeError(f"{node.id} returned {effect!r}, which is not an effect"), cause)
            if node.machine is not machine:
                return  # a callback or a failure took the node down, so its other effects are dropped
        if more:
            self.perform(node, machine, more, cause, now)

    # --- messages -------------------------------------------------------------------------------------

    def send(self, source: NodeId, to: NodeId, message: Any, cause: int, now: float, call: int = 0) -> None:
        """Record a message and send it through the network model."""
        sent = self.record_send(source, to, message, cause, now, call)
        delays, reason = self._host.network.plan(source, to, now, self._host.driver.rng, self._traffic)
        self._carry(sent, delays, reason, now)

    def record_send(
        self, source: NodeId, to: NodeId, message: Any, cause: int, now: float, call: int = 0
    ) -> Record:
        """Number a message, and return its send record."""
        number = self.next_message
        self.next_message = number + 1
        return self._host.trace.sent(now, source, cause, number, to, name_of(message), message, call)

    def _carry(self, sent: Record, delays: tuple[float, ...], reason: str, now: float) -> None:
        """Send one copy of a message for each delay, or record why it is dropped."""
        if not delays:
            self.drop(sent, now, reason)
        elif len(delays) > 1:
            sent = msgspec.structs.replace(
                sent, kind="echo"
            )  # a lost duplicate must not be reported to the sender
        for delay in delays:
            self._host.driver.carry(sent, delay)

    def drop(self, sent: Record, now: float, reason: str) -> int:
        """Record the loss of a message, given its send record, and return the new record's sequence number."""
        source, to, name, seen = sent.source, sent.destination, sent.type, sent.lamport
        return self._host.trace.append(
            now, "", "drop", sent.seq, sent.message, source, to, name, reason, seen
        ).seq

    # --- writes ---------------------------------------------------------------------------------------

    def _persist(self, node: HostedNode, effect: Persist, cause: int, now: float) -> Sequence[Effect]:
        """Start a write. If it completes inline, return the machine's further effects."""
        self._host.trace.append(now, node.id, "persist", cause, type=str(effect.id), payload=effect.write)
        disk = node.disk
        if disk is None:
            self.fail(node, Refused(f"{node.id} persists but has no disk; add it with disk="), cause)
        elif self._host.driver.writes_inline and not (
            disk.blocking or node.paused or node.held or node.broken == node.incarnation
        ):
            return self._write_now(node, effect, disk, cause, now)
        else:
            self._host.driver.save(node.id, node.incarnation, effect.id, disk, effect.write)
        return ()

    def _write_now(
        self, node: HostedNode, effect: Persist, disk: Disk, cause: int, now: float
    ) -> Sequence[Effect]:
        """Write and notify the machine within this turn, so that dependent effects need not wait for the next."""
        reason = save(disk, effect.write)
        if reason:
            node.broken = node.incarnation
            self._host.queue.append((node.id, node.incarnation, PersistFailed(effect.id, reason), cause))
            return ()
        machine = node.machine
        assert machine is not None, "only what is up persists"
        cause = self._host.trace.append(now, node.id, "persisted", cause, type=str(effect.id)).seq
        node.durable = max(node.durable, effect.id)
        try:
            machine.handle(Persisted(effect.id), node.local_time(now))
            return machine.ready()
        except Exception as error:
            self.fail(node, error, cause)
            return ()

    def persisted(self, node: HostedNode, write: int, cause: int, now: float) -> None:
        """Send the messages that were held for a write that is now durable."""
        if write > node.durable:
            node.durable = write
        while node.held and node.held[0][0].after <= node.durable:  # type: ignore[operator]
            held = node.held.popleft()[0]
            self.send(node.id, held.to, held.message, cause, now, held.call)

    # --- work -----------------------------------------------------------------------------------------

    def _execute(self, node: HostedNode, effect: Execute, cause: int, now: float) -> None:
        firsts = [attempt for attempt, _ in effect.works]
        started = tuple(chain(firsts, *effect.along, effect.carried))
        self._host.trace.append(now, node.id, "execute", cause, payload=started)
        launcher, node_id, incarnation, running = self._host.launcher, node.id, node.incarnation, node.running
        if launcher is None:
            self.fail(node, Refused(f"{node_id} executes but the host has no launcher; give it one"), cause)
            return
        for attempts in (firsts, *effect.along):
            if type(attempts) is range:
                running.ranges[attempts] = None
            else:
                running.singles.update(dict.fromkeys(attempts))
        # A partial instead of a closure, so that in a deep copy of the host it reports to the copy.
        done = functools.partial(self._host.finished, node_id, incarnation)
        for attempt, work in effect.works:
            try:
                launcher.launch(node_id, incarnation, attempt, work, done)
            except Exception as error:
                _log.exception("%s could not start attempt %s", node_id, attempt, extra={"node": node_id})
                # An executor that rejects work fails the attempt, not the node.
                done([(attempt, error)])

    # --- replies --------------------------------------------------------------------------------------

    def answer(self, token: int, result: Any, final: bool = True) -> None:
        """Pass a reply to the callback of a request."""
        try:
            self._host.requests.answer(token, result, final)
        except Exception:
            if self._host.strict:
                raise
            _log.exception("the callback of request %s raised", token)

    def answer_all(self, node: HostedNode | None) -> None:
        """Fail all pending requests to a node, or with None to any node."""
        for token, error in self._host.requests.end(node):
            self.answer(token, error)

    # --- the end of an incarnation --------------------------------------------------------------------

    def stop(self, node: HostedNode, kind: str, reason: str = "") -> None:
        """End a node's incarnation, and cancel its buffered events, tasks and pending requests."""
        machine, node.machine = node.machine, None
        if machine is not None or node.starting or kind == "remove":
            now = self._host.driver.now
            node.starting, node.paused = "", False
            cause = self._host.trace.append(now, node.id, kind, type=reason).seq
            on_crash = getattr(machine, "on_crash", None)
            if on_crash is not None:
                try:
                    on_crash()
                except Exception as error:
                    inner_frames = error.__traceback__ and error.__traceback__.tb_next  # omit this frame
                    from agentflow.core.custom_nodes.callback_errors import report_error

                    report = report_error(error.with_traceback(inner_frames), "when it went down")
                    self._host.trace.append(now, node.id, "error", cause, payload=report)
            waiting, running = node.inbox, node.running
            node.clear()
            for item in waiting:
                if type(item) is Record:
                    self.drop(item, now, "down")
            if self._host.launcher is not None:
                for attempt in running:
                    self._host.launcher.abandon(node.id, node.incarnation, attempt)
            self.answer_all(node)
        if self._host.on_stop is not None:
            self._host.on_stop(node)

    def fail(self, node: HostedNode, error: Exception, cause: int) -> None:
        """Record an exception from a machine and crash its node."""
        text = mask_urls(f"{type(error).__name__}: {error}")
        node.raised = text
        report = {"error": text, "traceback": mask_urls("".join(traceback.format_exception(error)))}
        self._host.trace.append(self._host.driver.now, node.id, "error", cause, payload=report)
        self.stop(node, "crash", "error")
        if self._host.strict:
            raise error
        _log.error("%s crashed: %s", node.id, text, exc_info=error, extra={"node": node.id})


_FREQUENT = (Report, messages.Orders, messages.Pulse, messages.Updates, messages.Ask, messages.Tell)
_NAMES = {kind: kind.__name__ for kind in (*ATOMS, list, tuple, *_FREQUENT)}
"""Cached names of frequent message classes without a `type`; `__name__` of a built-in class allocates a string."""


def name_of(message: Any) -> str:
    """Return the name of a message's type in the trace."""
    kind = type(message)
    if kind in _NAMES:
        return _NAMES[kind]
    name = message.get("type") if kind is dict else getattr(message, "type", None)
    if type(name) is str:
        return name
    if isinstance(name, Enum):
        return word_of(name)
    return name if isinstance(name, str) else kind.__name__


def _for_trace(result: Any) -> Any:
    """Replace an exception by its text, so that the trace does not keep its frames alive."""
    return f"{type(result).__name__}: {result}" if isinstance(result, BaseException) else result
