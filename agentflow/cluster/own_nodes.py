"""Nodes of the user's own classes: adding them, telling them something, looking at them.

Law: whoever looks at a node that goes on by itself gets a copy, which neither side can hurt.
"""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Callable, Sequence
from typing import Any, Final

from agentflow.check import Verdict, judge_addresses, judge_links, judge_running
from agentflow.check.decisions import judge_decisions
from agentflow.check.verdict import Outcome
from agentflow.cluster.faults import Faults
from agentflow.core.callbacks import CallbackMachine
from agentflow.core.context import plain_copy
from agentflow.core.record import Record
from agentflow.deploy.makers import Maker, checked_maker
from agentflow.errors import Refused, TimedOut
from agentflow.ids import NodeId
from agentflow.runtime.wait import OneTimeGate, Waitable

__all__ = ["OwnNodes", "Request"]


KEEP_ALL: Final = "trace_limit=None keeps it"


class Request:
    """What somebody asked, and the answer once there is one.

    Attributes
    ----------
    done : bool
        Whether it was answered.
    """

    _signal: Waitable | None = None
    """Where the answer is told, if it is."""

    def __init__(self, what: str) -> None:
        self._what = what

    @property
    def _answers(self) -> list[Any] | None:
        """The answers so far; None if it was never asked."""
        raise NotImplementedError

    @property
    def done(self) -> bool:
        """Whether it was answered."""
        return bool(self._answers)

    @property
    def result(self) -> Any:
        """The answer; raises if that is an error, or if there is none yet."""
        answers = self._answers
        if answers is None:
            raise Refused(f"{self._what}: the simulation was rewound to before this was asked; ask again")
        if not answers:
            raise Refused(f"{self._what} has no answer yet; {self._patience}")
        if isinstance(answers[0], BaseException):
            raise answers[0].with_traceback(None)
        # A value of the caller's own: what the nodes hold must not change under them.
        return copy.deepcopy(answers[0])

    _patience = "look again later, or use ask(), which waits for it"

    def __repr__(self) -> str:
        answers = self._answers
        said = "never asked" if answers is None else repr(answers[0]) if answers else "no answer yet"
        return f"<{self._what}: {said}>"


class _LiveRequest(Request):
    """One that is answered on another thread."""

    def __init__(self, what: str) -> None:
        super().__init__(what)
        self._signal = self._gate = OneTimeGate()
        self._got: list[Any] = []

    @property
    def _answers(self) -> list[Any]:
        return self._got

    def take(self, answer: Any, final: bool) -> None:
        """Take the answer."""
        if not self._got:
            self._got.append(answer)
            self._gate.open()


class OwnNodes(Faults):
    """The part of a cluster in which classes with callbacks live; see `agentflow.core.callbacks`."""

    def add_node(self, node_id: str, make: Callable[[], Any]) -> None:
        """Add a node of your own: a class with callbacks (see `agentflow.core.callbacks`).

        The nodes that are there have it among their `ctx.peers` from then on.

        Parameters
        ----------
        node_id : str
            Its name.
        make : callable
            The class, or a function that makes a node; called at every start of the node.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> class Echo:
        ...     def on_local(self, msg, ctx): ctx.send(ctx.peers[0], {"type": "PING", "for": ctx.request})
        ...     def on_PING(self, msg, source, ctx): ctx.reply({"type": "PONG", "for": msg["for"]})
        ...     def on_PONG(self, msg, source, ctx): ctx.reply(f"PONG from {source}", to=msg["for"])
        >>> sim = Simulation(masters=0, seed=7)
        >>> sim.add_node("a", Echo); sim.add_node("b", Echo)
        >>> sim.ask("a", "go")
        'PONG from b'
        """
        self._check_open()
        checked_maker(make, "", "make")
        self._add_node(node_id, make)

    def _add_node(self, node_id: NodeId, make: Maker) -> None:
        self._deployment.own.guard.inspect_all([*self._deployment.own.makers.values(), make])
        self.read(lambda: self._deployment.own.add(node_id, make))

    def tell(self, node: Any, message: Any) -> Request:
        """Tell a node of your own something as its user would: its `on_local` is called now.

        Returns
        -------
        Request
            Where the node's `ctx.reply(...)` will be.

        Raises
        ------
        Refused
            If it is a master, a worker or a client: these speak with one another only.
        """
        node_id = self._own(
            node, f"so it cannot take {message!r}; clients ask masters: client(name).set(key, value)"
        )
        # Copied here: what cannot be sent is refused now, and not where the node would get it.
        return self._tell(node_id, plain_copy(message), f"{message!r} to {node_id}")

    def _tell(self, node_id: NodeId, message: Any, what: str) -> Request:
        asked = _LiveRequest(what)
        self._ask(node_id, message, asked.take)
        return asked

    def ask(self, node: Any, message: Any, *, timeout: float = 60.0) -> Any:
        """Tell a node of your own something and wait until it replies.

        Parameters
        ----------
        node : str
            Which.
        message : plain data
            What its `on_local` gets.
        timeout : float
            Seconds to wait; in a simulation, virtual ones.

        Raises
        ------
        TimedOut
            If there was no reply by then; it may come yet.
        PeerDown
            If the node is down, or went down meanwhile.
        """
        self._check_time_moves()
        asked = self.tell(node, message)
        if not self.wait(asked._signal, lambda: asked.done, timeout):
            raise TimedOut(
                f"{self._node(node)} did not reply to {message!r} within {timeout:g} s: neither ctx.reply(...) in its "
                "on_local, nor ctx.reply(..., to=request) later"
            )
        return asked.result

    def node(self, node_id: str) -> Any:
        """Return a node of your own, to look at its attributes; None while it is down or has not started.

        Of a cluster that lives in real time it is a copy: the node itself goes on meanwhile. In a simulation nodes start
        when time first moves; `run_for(0)` does no more than that.
        """
        own = self._own(node_id, "so there is no object of yours to look at")
        return self.read(lambda: _still(self._deployment.host.machine(own)))

    def _judge_own(self, told: Sequence[Record], decisions: Sequence[str]) -> list[Verdict]:
        """Judge what your own nodes have done: `told` is the trace, perhaps without messages."""
        own, trace = self._deployment.own, self._deployment.trace
        missing = list[Verdict]()
        if own.makers and "validity" in decisions and trace.dropped:
            why = f"the trace no longer has all that users said; {KEEP_ALL}"
            decisions = [name for name in decisions if name != "validity"]
            missing.append(Verdict("validity", Outcome.UNKNOWN, why))
        verdicts = [judge_running(told, trace.at)]
        if own.makers:
            verdicts.append(judge_addresses(told, own.makers))
        if own.topology != "complete":
            verdicts.append(judge_links(told, own.peers))
        return [*verdicts, *judge_decisions(told, own.makers, trace.at, decisions), *missing]

    def _own(self, node: Any, therefore: str) -> NodeId:
        node_id = self._node(node)
        if node_id not in self._deployment.own.makers:
            raise Refused(f"{node_id} is not a node of your own class, {therefore}")
        return node_id


def _still(machine: Any) -> Any:
    """Copy the node of a machine; an attribute that cannot be copied, such as a lock, is the node's own."""
    if not isinstance(machine, CallbackMachine):
        return None
    with contextlib.suppress(Exception):
        return copy.deepcopy(machine.node)
    twin = copy.copy(machine.node)
    for name, value in vars(machine.node).items():
        with contextlib.suppress(Exception):
            setattr(twin, name, copy.deepcopy(value))
    return twin
