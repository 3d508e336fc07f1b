"""Keeps peers connected, and reconnects with exponential backoff.

A connection that closes right after it opens counts as a failed attempt, so a flapping peer is backed off too.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, Final

from agentflow.ids import NodeId
from agentflow.transport.tcp.link import Link

ABSENT_S: Final = 0.5
"""The maximum delay while nothing listens at the address. Such attempts are cheap, and a restart is noticed soon."""


class Dialler:
    """Keeps connections open.

    Parameters
    ----------
    dial : callable
        Makes one connection attempt, and returns whether anything was listening.
    connected : mapping
        The current link of each connected peer.
    retry_s : tuple of float
        The initial and the maximum delay between attempts.
    rng : Random
        Adds jitter, so that processes that lost the same peer do not reconnect together.
    """

    def __init__(
        self,
        dial: Callable[[NodeId], Coroutine[Any, Any, bool]],
        connected: Mapping[NodeId, Link],
        retry_s: tuple[float, float],
        rng: random.Random,
    ) -> None:
        self._dial = dial
        self._connected = connected
        self._min_pause, self._max_pause = retry_s
        self._rng = rng
        self._kept: dict[NodeId, asyncio.Task[None]] = {}
        self._renewals: set[asyncio.Task[bool]] = set()

    def keep(self, peer: NodeId) -> None:
        """Connect to a peer, and reconnect whenever the connection is lost."""
        if peer not in self._kept:
            self._kept[peer] = asyncio.get_running_loop().create_task(self._keep(peer))

    def leave(self, peer: NodeId) -> None:
        """Stop reconnecting to a peer."""
        task = self._kept.pop(peer, None)
        if task is not None:
            task.cancel()

    def renew(self, peer: NodeId) -> None:
        """Open a replacement connection to a peer, if it is being kept."""
        if peer in self._kept:
            task = asyncio.get_running_loop().create_task(self._dial(peer))
            self._renewals.add(task)
            task.add_done_callback(self._renewals.discard)

    async def close(self) -> None:
        """Cancel all connection attempts."""
        tasks = [*self._kept.values(), *self._renewals]
        self._kept.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _keep(self, peer: NodeId) -> None:
        now = asyncio.get_running_loop().time
        pause, is_listening = self._min_pause, True
        while True:
            if peer not in self._connected:
                is_listening = await self._dial(peer)
            link, began = self._connected.get(peer), now()
            while link is not None:
                await link.ended.wait()
                link = self._connected.get(peer)
            if now() - began > self._max_pause:
                pause = self._min_pause
                continue
            longest = self._max_pause if is_listening else ABSENT_S
            await asyncio.sleep(min(pause, longest) * self._rng.uniform(0.5, 1.0))
            pause = min(2 * pause, self._max_pause)
