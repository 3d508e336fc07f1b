"""External requests to the nodes of a simulated world, and their replies.

Key operations and their results are added to the trace, for the linearizability check.
"""

from __future__ import annotations

import dataclasses
import functools
from typing import Any

from agentflow.backends.backend import Callback
from agentflow.backends.masters import ignore_reply
from agentflow.check.histories.history import Failed, Invoked, Returned, Uncertain
from agentflow.core.control.commands import ClientCommand, SubmitRun, key_call
from agentflow.core.nodes.client import Command, Watch
from agentflow.errors import Refused
from agentflow.ids import NodeId, RunId
from agentflow.simulation.ports import WorldPort
from agentflow.simulation.replaying.journal import Journal, noted


@dataclasses.dataclass
class Asked:
    """A request that was sent without waiting, and its replies so far."""

    what: str
    answers: list[Any] = dataclasses.field(default_factory=list)


class ClientRequests:
    """The requests of one world.

    Attributes
    ----------
    by_hand : dict of int to Asked
        The user's requests, by number. They are part of the world's state, so a rewind restores them.
    submissions : int
        The number of workflows submitted so far, which is used to number them.
    """

    def __init__(self, world: WorldPort) -> None:
        self._world = world
        self.by_hand: dict[int, Asked] = {}
        self.submissions = 0
        self._operations = 0

    @property
    def journal(self) -> Journal:
        """The journal in which requests are recorded."""
        return self._world.journal

    @noted("requests")
    def command(
        self,
        client: NodeId,
        command: ClientCommand,
        timeout: float,
        *,
        number: int = 0,
        callback: Callback | None = None,
        is_small: bool = False,
        is_resolved: bool = False,
    ) -> None:
        """Send a command through a client. A command that `is_small` may share a message with others."""
        self.submissions += isinstance(command, SubmitRun)
        operation = 0
        asked = key_call(command)
        if asked is not None:
            self._operations = operation = self._operations + 1
            function, (key, *rest) = asked
            argument = tuple(rest) if len(rest) > 1 else rest[0] if rest else None
            if number:
                callback = self._note_answers(number, f"{function} of {client}")
            invoked = Invoked(op=operation, function=function, argument=argument, key=key, process=client)
            self._record(client, "invoke", invoked)
        on_answer = functools.partial(self._on_answer, client, operation, callback)
        request = Command(command, timeout, is_small=is_small, is_resolved=is_resolved)
        self._world.host.ask(client, request, on_answer)

    def _on_answer(
        self, client: NodeId, operation: int, callback: Callback | None, result: Any, final: bool
    ) -> None:
        if operation:
            error = type(result).__name__
            if isinstance(result, Refused):
                self._record(client, "fail", Failed(op=operation, error=error, process=client))
            elif isinstance(result, BaseException):
                self._record(client, "info", Uncertain(op=operation, error=error, process=client))
            else:
                self._record(client, "return", Returned(op=operation, result=result, process=client))
        if callback is not None:
            callback(result, final)

    def _record(self, client: NodeId, kind: str, payload: Any) -> None:
        self._world.host.trace.append(self._world.driver.now, client, kind, payload=payload)

    @noted("requests")
    def ask(
        self, node_id: NodeId, request: Any, *, number: int = 0, callback: Callback | None = None
    ) -> None:
        """Send a local request to a node."""
        if number:
            callback = self._note_answers(number, f"{request!r} to {node_id}")
        self._world.start_nodes()
        self._world.host.ask(node_id, request, callback or ignore_reply)

    @noted("requests")
    def watch(self, client: NodeId, request: Watch) -> None:
        """Subscribe a client to the progress of a run."""
        self._world.host.ask(client, request, functools.partial(self._on_progress, request.run))

    def _on_progress(self, run: RunId, message: Any, final: bool) -> None:
        if self._world.sim is not None:
            self._world.sim.hear(run, message)

    def _note_answers(self, number: int, what: str) -> Callback:
        self.by_hand[number] = Asked(what)
        return functools.partial(self._answered, number)

    def _answered(self, number: int, result: Any, final: bool) -> None:
        self.by_hand[number].answers.append(result)
