"""How far a handler that answers in parts may go ahead of whoever reads them."""

from __future__ import annotations

import asyncio
from typing import Final

from agentflow.errors import RequestTimeout

__all__ = ["READER_SECS", "Room"]

READER_SECS: Final = 600.0
"""After so long without a word from the reader, it is taken for lost."""


class Room:
    """The parts for which an asker has room.

    Parameters
    ----------
    parts : int
        How many may be given at first.
    """

    def __init__(self, parts: int) -> None:
        self._parts = parts
        self._news = asyncio.Event()

    def grow(self, parts: int) -> None:
        """There is room for the first `parts` parts."""
        self._parts = max(self._parts, parts)
        self._news.set()

    async def reach(self, number: int) -> None:
        """Wait until there is room for part `number`."""
        while number > self._parts:
            self._news.clear()
            try:
                async with asyncio.timeout(READER_SECS):
                    await self._news.wait()
            except TimeoutError:
                raise RequestTimeout(
                    f"nobody has read the last {self._parts} parts for {READER_SECS:g} s"
                ) from None
