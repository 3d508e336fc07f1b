"""How long it takes until a peer that is to stay connected is called again."""

from __future__ import annotations

import asyncio
import random

import pytest

from agentflow.transport.tcp import dialling
from agentflow.transport.tcp.dialling import Dialler


@pytest.mark.parametrize(("is_there", "longest"), [(False, dialling.ABSENT_S), (True, 2.0)])
def test_who_is_absent_is_called_again_sooner_than_who_turned_us_away(monkeypatch, is_there, longest):
    pauses = []

    async def call(peer):
        return is_there

    async def sleep(pause):
        pauses.append(pause)
        if len(pauses) == 100:
            raise asyncio.CancelledError

    async def main():
        monkeypatch.setattr(asyncio, "sleep", sleep)
        dialler = Dialler(call, {}, (0.05, 2.0), random.Random(1))
        dialler.keep("m1")
        await asyncio.wait(dialler._kept.values())

    asyncio.run(main())
    assert pauses[0] <= 0.05
    assert 0.9 * longest < max(pauses) <= longest
