from __future__ import annotations

import asyncio

from agentflow.backends.masters import master_config
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.remote import mirrors
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.operations import NodeReport, pack
from agentflow.remote.record_codec import pack_records


class SlowNode:
    """Answers when it is allowed to."""

    def __init__(self):
        self.asked = 0
        self.may_answer = asyncio.Event()

    async def request(self, peer, body, timeout_s):
        self.asked += 1
        async with asyncio.timeout(timeout_s):
            await self.may_answer.wait()
        return pack(NodeReport(1.0, 1, {}, pack_records([]), 0, 10))


def test_a_node_that_takes_long_to_answer_is_asked_once_and_heard(monkeypatch):
    monkeypatch.setattr(mirrors, "REPORT_SECS", 0.01)

    async def main():
        node = SlowNode()
        config = master_config(RaftConfig(peers=("m1",)), HealthCheckConfig())
        seen = mirrors.Mirrors(node, MergedTrace(100, str), config)
        for _ in range(20):
            await seen.refresh(("m1",))
            assert seen.report("m1") is None
        assert node.asked == 1
        node.may_answer.set()
        async with asyncio.timeout(20):
            while seen.report("m1") is None:
                await asyncio.sleep(0.001)
        await seen.refresh(("m1",))
        assert node.asked == 2

    asyncio.run(main())


def test_a_master_that_is_refused_after_a_round_has_chosen_it_gets_no_mirror():
    async def main():
        node, refused = SlowNode(), set()
        node.may_answer.set()
        config = master_config(RaftConfig(peers=("m1", "m2")), HealthCheckConfig())
        seen = mirrors.Mirrors(node, MergedTrace(100, str), config, refuses=refused.__contains__)
        queued = asyncio.ensure_future(seen.refresh(("m1", "m2")))
        refused.add("m2")
        seen.forget("m2")
        await queued
        assert (seen.report("m1") is None, seen.report("m2") is None) == (False, True)

    asyncio.run(main())
