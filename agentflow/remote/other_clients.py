"""Requests to the other client processes that have agents, including those for their trace records.

A process that misses a timeout is marked as late and skipped until it replies again, so it delays a caller
only once. Trace records are fetched only when the trace is read, so busy agents cost nothing extra otherwise.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, Protocol

import msgspec

from agentflow.core.nodes.client import Client
from agentflow.core.record import Record
from agentflow.errors import AgentflowError, Refused
from agentflow.ids import NodeId
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.operations import NodeReport, StatusRequest, pack, unpack_answer, unpack_operation
from agentflow.remote.record_codec import pack_records, unpack_records
from agentflow.runtime.host import Host
from agentflow.transport.tcp import Address, Peer

ANSWER_SECS: Final = 1.0
"""The timeout of a request."""

LATE_SECS: Final = 10.0
"""The timeout of each ping to a late process."""

PAGE_RECORDS: Final = 2_000
"""The number of records per reply. Encoding them blocks the event loop for a few milliseconds."""

MAX_RECORDS: Final = 20_000
"""How many of the newest records can be requested."""


class ClientLinks(Protocol):
    """The connections to other clients: direct with `Links`, or through the masters with `RelayedLinks`."""

    @property
    def me(self) -> Peer:
        """The identity of this process."""
        ...

    async def listen(self) -> Address:
        """Accept connections from other processes."""
        ...

    def keep(self, peer: NodeId) -> None:
        """Connect to a peer, and reconnect whenever the connection is lost."""
        ...

    def leave(self, peer: NodeId) -> None:
        """Disconnect from a peer and stop reconnecting."""
        ...

    def send(self, sent: Record) -> bool:
        """Send the message of a send record; return False if it was definitely not sent."""
        ...

    async def request(self, peer: NodeId, body: bytes, timeout_s: float) -> bytes:
        """Send a request to a peer and return its reply."""
        ...


class OtherClients:
    """Tracks which other client processes are connected and responsive, and sends requests to them.

    Parameters
    ----------
    links : ClientLinks
        The connections to them.
    """

    def __init__(self, links: ClientLinks) -> None:
        self._links = links
        self._late: set[NodeId] = set()
        self._added = asyncio.Event()
        self._tasks: set[asyncio.Task[Any]] = set()
        self.connected: set[NodeId] = set()
        """The processes that are connected."""

    def add(self, process: NodeId) -> None:
        """Record that a process has connected."""
        self.connected.add(process)
        self._added.set()

    def remove(self, process: NodeId) -> None:
        """Record that a process has disconnected."""
        self.connected.discard(process)

    async def wait_connected(self, processes: tuple[NodeId, ...]) -> None:
        """Wait until these processes are connected, for at most `ANSWER_SECS`."""
        limit = asyncio.get_running_loop().time() + ANSWER_SECS
        while not self.connected.issuperset(processes):
            self._added.clear()
            try:
                async with asyncio.timeout_at(limit):
                    await self._added.wait()
            except TimeoutError:
                return  # one is paused or has just exited; it is added if it connects later

    async def ask(self, question: Callable[[NodeId], bytes]) -> dict[NodeId, bytes]:
        """Send `question(process)` to every process that is not late, and return the replies."""
        asked = tuple(self.connected - self._late)
        answers = await asyncio.gather(*(self._ask(each, question(each)) for each in asked))
        return {process: answer for process, answer in zip(asked, answers, strict=True) if answer is not None}

    async def _ask(self, process: NodeId, question: bytes) -> bytes | None:
        try:
            return await self._links.request(process, question, ANSWER_SECS)
        except AgentflowError:
            self._late.add(process)
            self.spawn(self._await_answer(process))
            return None

    async def _await_answer(self, process: NodeId) -> None:
        """Ping a late process until it replies or disconnects."""
        while process in self.connected:
            try:
                await self._links.request(process, b"", LATE_SECS)
                break
            except AgentflowError:
                await asyncio.sleep(ANSWER_SECS)
        self._late.discard(process)

    def spawn(self, work: Any) -> None:
        """Run a coroutine in the background."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def close(self) -> None:
        """Cancel all background tasks."""
        for task in self._tasks:
            task.cancel()


class TraceExchange:
    """Serves this process's trace records to other clients, and fetches theirs.

    Parameters
    ----------
    host : Host
        This process's host.
    merged : MergedTrace
        Receives the fetched records.
    others : OtherClients
        The other processes.
    """

    def __init__(self, host: Host, merged: MergedTrace, others: OtherClients) -> None:
        self._host = host
        self._merged = merged
        self._others = others
        self._next: dict[NodeId, int] = {}
        """The sequence number of the next record to fetch from each process."""
        self._gathering = asyncio.Lock()

    def answer(self, body: bytes) -> bytes:
        """Reply to another process's `StatusRequest`."""
        try:
            request = unpack_operation(body)
        except msgspec.MsgspecError as error:
            raise Refused(f"unknown request ({error}); use the same release in all processes") from None
        if not isinstance(request, StatusRequest):
            raise Refused(
                "a client process only answers status requests; send this request to a node of the cluster"
            )
        host = self._host
        trace, now = host.trace, host.driver.now
        first = max(request.seen, trace.next - MAX_RECORDS)
        page = trace.since(first)[:PAGE_RECORDS]
        # Leave out the client nodes: they have the same names in all processes, and the masters' traces
        # already contain their messages.
        clients = {seat.id for seat in host.hosted.values() if isinstance(seat.machine, Client)} | {""}
        records = [record for record in page if (record.node or record.source) not in clients]
        after = page[-1].seq + 1 if page else trace.next
        is_all = after >= trace.next
        return pack(NodeReport(now, 0, {}, pack_records(records), after, page=len(records) + is_all))

    async def gather(self) -> None:
        """Fetch the other processes' new records."""
        async with self._gathering:
            for _ in range(MAX_RECORDS // PAGE_RECORDS):
                answers = await self._others.ask(
                    lambda process: pack(StatusRequest(seen=self._next.get(process, 0)))
                )
                if not sum([self._add_report(process, answer) for process, answer in answers.items()]):
                    break

    def _add_report(self, process: NodeId, answer: bytes) -> bool:
        """Add the records of a reply to the trace; return whether the process has more."""
        report = unpack_answer(answer)
        assert isinstance(report, NodeReport)
        self._next[process] = report.next_record
        # The other clock may be ahead, even on one machine. The trace would hold back an event that seems to lie in the
        # future, although the caller may have seen its effect.
        now = self._host.driver.now
        records = [
            record if record.time <= now else msgspec.structs.replace(record, time=now)
            for record in unpack_records(report.records)
        ]
        self._merged.add(process, records)
        return len(records) >= report.page
