"""Polls for a condition that another thread or process makes true."""

import asyncio
import gc
import time

SOON = 60.0
"""The timeout, in seconds, for something that normally takes a moment. It is long because the machine may be busy."""

INTERVAL = 0.005


def until(condition, explain=None, *, timeout=SOON, interval=INTERVAL):
    """Return the first true result of `condition()`. After the timeout, fail with the message that `explain()` returns."""
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        assert time.monotonic() < deadline, explain() if explain else f"still false after {timeout} s"
        time.sleep(interval)
    return result


def until_collected(reference):
    """Wait until a weak reference is dead. One collection is not enough if another thread is using the object just then."""

    def is_dead():
        gc.collect()
        return reference() is None

    until(is_dead, lambda: f"{reference()!r} is still referenced")


async def async_until(condition):
    """Like `until`, without blocking the event loop."""
    async with asyncio.timeout(SOON):
        while not condition():
            await asyncio.sleep(INTERVAL)
