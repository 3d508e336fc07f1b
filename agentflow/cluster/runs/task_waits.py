"""A task's wait for a part of a run, after which a call with `max_running=` must get its place back.

The call may have handed its place over to a call of that run, which can outlast the wait; see `core.control.limits.handover`.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final

from agentflow.backends.backend import Backend
from agentflow.core.control.limits.handover import may_resume
from agentflow.execution.worker.slot_lending import capped_attempt_here, lending
from agentflow.ids import RunId

POLL_SECS: Final = 0.005

_requests: Final = itertools.count(1)
"""Numbers the requests, so that the masters' record of an earlier one is not taken for the answer."""


@contextmanager
def waiting_for_part(
    backend: Backend, run: RunId, is_done: Callable[[], bool], timeout: float | None
) -> Iterator[None]:
    """Lend the current task's slot during a block that waits for a run, which need not be done afterwards.

    The block and the wait for the task's place take at most `timeout` seconds together.
    """
    began = time.monotonic()
    with lending(backend.calls, run):
        yield
    with _asking_for_place(backend, run, is_done) as has_place:
        if not has_place():
            left = None if timeout is None else max(0.0, began + timeout - time.monotonic())
            backend.wait(None, has_place, left)


@asynccontextmanager
async def awaiting_part(backend: Backend, run: RunId, is_done: Callable[[], bool]) -> AsyncIterator[None]:
    """Like `waiting_for_part`, for a coroutine."""
    with lending(backend.calls, run):
        yield
    with _asking_for_place(backend, run, is_done) as has_place:
        while not has_place():  # noqa: ASYNC110, the masters send no notice
            await asyncio.sleep(POLL_SECS)


@contextmanager
def _asking_for_place(
    backend: Backend, run: RunId, is_done: Callable[[], bool]
) -> Iterator[Callable[[], bool]]:
    """Provide a function that returns whether the current task may continue."""
    attempt = capped_attempt_here(backend.calls)
    if attempt is None or is_done():
        yield lambda: True
        return
    request = f"its place under max_running= (request {next(_requests)})"
    with lending(backend.calls, request):
        yield (
            lambda: (
                backend.closed
                or backend.read(lambda: may_resume(backend.plane().tables, attempt, run, request))
            )
        )
