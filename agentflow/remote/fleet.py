"""The nodes of a cluster that are processes: what every client may ask them for, wherever they are."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final

from agentflow.core.control.plane import Plane
from agentflow.core.raft import ConfigChange, Transfer
from agentflow.errors import AgentflowError, Refused
from agentflow.ids import NodeId
from agentflow.remote.mirrors import Mirrors, ask
from agentflow.remote.operations import (
    Change,
    Done,
    End,
    Measure,
    Measures,
    Meet,
    Operation,
    Sight,
)
from agentflow.transport.tcp import Links

__all__ = ["ProcessFleet"]

OPERATION_SECS: Final = 2.0
"""How long a node may take to do what it is asked."""


class ProcessFleet:
    """Asks processes for operations.

    Parameters
    ----------
    links : Links
        The connections to the nodes.
    mirrors : Mirrors
        What the nodes told.
    """

    def __init__(self, links: Links, mirrors: Mirrors) -> None:
        self._links = links
        self._mirrors = mirrors
        self._asked: set[asyncio.Task[None]] = set()

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """Their ids, the masters first."""
        raise NotImplementedError

    @property
    def plane(self) -> Plane:
        """The control plane, as it follows from what the masters told of their log."""
        return self._mirrors.replica.plane

    def state(self, node_id: NodeId) -> str:
        """Return `up`, `paused`, `starting` or `down`."""
        raise NotImplementedError

    def sights(self) -> dict[NodeId, Sight]:
        """Return what each node told last, of those that have told something."""
        return {node: sight for node in self.nodes if (sight := self._mirrors.sight(node)) is not None}

    def ask(self, node_id: NodeId, request: Any, callback: Callable[[Any, bool], None]) -> None:
        """Have a master change the membership, or hand leadership on."""
        if isinstance(request, ConfigChange):
            operation = Change(change=request)
        elif isinstance(request, Transfer):
            operation = Change(transfer=request)
        else:
            raise Refused(f"{node_id} is a process and cannot be asked for a {type(request).__name__}")

        async def tell() -> None:
            answer: Any = None
            try:
                done = await ask(self._links, node_id, operation, OPERATION_SECS)
                if isinstance(done, Done) and done.refused:
                    answer = Refused(done.refused)
            except AgentflowError as error:
                answer = error
            callback(answer, True)

        self.soon(tell())

    def tell_all(self, operation: Meet) -> None:
        """Have every process that answers do something, without waiting for it."""
        self.soon(self.tell_and_wait(operation))

    async def tell_and_wait(self, operation: Operation, nodes: Iterable[NodeId] | None = None) -> None:
        """Have processes do something, and wait for those that answer in time."""
        await self._tell_each(operation, [node for node in nodes or self.nodes if self.state(node) == "up"])

    async def _tell_each(self, operation: Operation, nodes: Iterable[NodeId]) -> None:
        async def tell(node_id: NodeId) -> None:
            # One that misses it learns of the masters by their rosters, and of the wires by `SharedWires`.
            with contextlib.suppress(AgentflowError):
                await ask(self._links, node_id, operation, OPERATION_SECS)

        await asyncio.gather(*map(tell, nodes))

    async def measures(self) -> dict[NodeId, bytes | None]:
        """Ask every process for its metrics; None of one that does not answer in time."""

        async def measure(node_id: NodeId) -> bytes | None:
            try:
                answer = await ask(self._links, node_id, Measure(), OPERATION_SECS)
            except AgentflowError:
                return None
            assert isinstance(answer, Measures)
            return answer.reading

        nodes = self.nodes
        return dict(zip(nodes, await asyncio.gather(*map(measure, nodes)), strict=True))

    def soon(self, work: Coroutine[Any, Any, None]) -> None:
        """Do something without waiting for it."""
        task = asyncio.ensure_future(work)
        self._asked.add(task)
        task.add_done_callback(self._asked.discard)

    async def end_all(self) -> None:
        """Tell every process to end."""
        await self.tell_and_wait(End())

    def reap(self) -> None:
        """Wait for what this process started to start them."""
