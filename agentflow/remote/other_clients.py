"""The other client processes that have agents: which are connected, and which of them answer.

Law: nobody waits twice for a process that does not answer; it counts as late until it has.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, Protocol

from agentflow.core.record import Record
from agentflow.errors import AgentflowError
from agentflow.ids import NodeId
from agentflow.transport.tcp import Address, Peer

__all__ = ["OtherClients", "Ways"]

ANSWER_SECS: Final = 1.0
"""How long to wait for an answer."""

LATE_SECS: Final = 10.0
"""How long one request to a late process waits until the next is made."""


class Ways(Protocol):
    """How this process reaches others; `Links` is one that connects to them."""

    @property
    def me(self) -> Peer:
        """What they call this process."""
        ...

    async def listen(self) -> Address:
        """Let others find this process."""
        ...

    def keep(self, peer: NodeId) -> None:
        """Connect to one, and again whenever the connection is lost."""
        ...

    def leave(self, peer: NodeId) -> None:
        """Connect to it no more."""
        ...

    def send(self, sent: Record) -> bool:
        """Send a message, given as the record of its sending; False if it was surely not sent."""
        ...

    async def request(self, peer: NodeId, body: bytes, timeout_s: float) -> bytes:
        """Ask one and return its answer."""
        ...


class OtherClients:
    """The other client processes.

    Parameters
    ----------
    links : Ways
        How they are reached.
    """

    def __init__(self, links: Ways) -> None:
        self._links = links
        self._late: set[NodeId] = set()
        self._came = asyncio.Event()
        self._tasks: set[asyncio.Task[Any]] = set()
        self.here: set[NodeId] = set()
        """Those that are connected."""

    def add(self, process: NodeId) -> None:
        """Take note that one is connected."""
        self.here.add(process)
        self._came.set()

    def remove(self, process: NodeId) -> None:
        """Take note that one is connected no longer."""
        self.here.discard(process)

    async def await_all(self, processes: tuple[NodeId, ...]) -> None:
        """Wait until these are connected, though not for those that do not answer."""
        limit = asyncio.get_running_loop().time() + ANSWER_SECS
        while not self.here.issuperset(processes):
            self._came.clear()
            try:
                async with asyncio.timeout_at(limit):
                    await self._came.wait()
            except TimeoutError:
                return  # one is stopped or has just ended; if it comes, it is heard

    async def ask(self, question: Callable[[NodeId], bytes]) -> dict[NodeId, bytes]:
        """Ask all that are not late; return the answers."""
        asked = tuple(self.here - self._late)
        answers = await asyncio.gather(*(self._ask(each, question(each)) for each in asked))
        return {process: answer for process, answer in zip(asked, answers, strict=True) if answer is not None}

    async def _ask(self, process: NodeId, question: bytes) -> bytes | None:
        try:
            return await self._links.request(process, question, ANSWER_SECS)
        except AgentflowError:
            self._late.add(process)
            self.soon(self._await_answer(process))
            return None

    async def _await_answer(self, process: NodeId) -> None:
        """Wait until a late process answers again, or is gone."""
        while process in self.here:
            try:
                await self._links.request(process, b"", LATE_SECS)
                break
            except AgentflowError:
                await asyncio.sleep(ANSWER_SECS)
        self._late.discard(process)

    def soon(self, work: Any) -> None:
        """Let something go on that nobody waits for."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def close(self) -> None:
        """Wait for nobody any more."""
        for task in self._tasks:
            task.cancel()
