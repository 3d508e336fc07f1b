"""What happened to the agents of other processes, for the tables and explanations of this one.

Law: it is asked for when somebody reads, so agents that talk a lot cost nothing more while nobody looks.
"""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec

from agentflow.core.nodes.client import Client
from agentflow.errors import Refused
from agentflow.ids import NodeId
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.operations import NodeReport, StatusRequest, pack, unpack_answer, unpack_operation
from agentflow.remote.other_clients import OtherClients
from agentflow.remote.record_codec import pack_records, unpack_records
from agentflow.runtime.host import Host

__all__ = ["AgentStories"]

PAGE: Final = 2_000
"""How many events one answer covers: reading them keeps the loop for some milliseconds."""

NEWEST: Final = 20_000
"""How far back one can ask, in events."""


class AgentStories:
    """Tells other processes what happened here, and asks them what happened there.

    Parameters
    ----------
    host : Host
        The host of this process.
    merged : MergedTrace
        Gets what the others tell.
    others : OtherClients
        The others.
    """

    def __init__(self, host: Host, merged: MergedTrace, others: OtherClients) -> None:
        self._host = host
        self._merged = merged
        self._others = others
        self._next: dict[NodeId, int] = {}
        """The number of the first event of a process that was not told."""
        self._gathering = asyncio.Lock()

    def tell(self, asked: bytes) -> bytes:
        """Answer another process."""
        try:
            look = unpack_operation(asked)
        except msgspec.MsgspecError as error:
            raise Refused(f"this is no operation ({error}); use one release in all processes") from None
        if not isinstance(look, StatusRequest):
            raise Refused("a client's process does nothing for others; ask a node of the cluster")
        host = self._host
        trace, now = host.trace, host.driver.now
        first = max(look.seen, trace.next - NEWEST)
        news = trace.since(first)[:PAGE]
        # Clients have the same names in all processes, and the masters tell what was said to them.
        clients = {seat.id for seat in host.hosted.values() if isinstance(seat.machine, Client)} | {""}
        told = [record for record in news if (record.node or record.source) not in clients]
        after = news[-1].seq + 1 if news else trace.next
        is_all = after >= trace.next
        return pack(NodeReport(now, 0, {}, pack_records(told), after, page=len(told) + is_all))

    async def gather(self) -> None:
        """Ask the others what happened since they were asked last."""
        async with self._gathering:
            for _ in range(NEWEST // PAGE):
                answers = await self._others.ask(
                    lambda process: pack(StatusRequest(seen=self._next.get(process, 0)))
                )
                if not sum([self._take(process, answer) for process, answer in answers.items()]):
                    break

    def _take(self, process: NodeId, answer: bytes) -> bool:
        """Take what one told; return whether it has more."""
        report = unpack_answer(answer)
        assert isinstance(report, NodeReport)
        self._next[process] = report.next_record
        records = unpack_records(report.records)
        self._merged.add(process, records)
        return len(records) >= report.page
