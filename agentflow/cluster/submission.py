"""What `submit` gives to a coroutine that runs on the cluster's own loop, as an agent's handler does.

Law: it never blocks that loop, on which the masters live. The work is handed over whether it is awaited or not.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from agentflow.cluster.run import Run

__all__ = ["Submission", "is_in_coroutine"]


class Submission:
    """A run on its way to the masters: `run = await cluster.submit(...)` gives it when it has ended.

    Parameters
    ----------
    submit : callable
        Submits the work and returns the run; called in a thread.
    """

    def __init__(self, submit: Callable[[], Run]) -> None:
        from agentflow.agents.thread import HandlerThread

        thread = HandlerThread("agentflow-submit", asyncio.get_running_loop())
        self._run = thread.run(contextvars.copy_context().run, submit)
        thread.close()

    def __await__(self) -> Generator[Any, None, Run]:
        # Shielded: who stops waiting for a run does not cancel it.
        run: Run = yield from asyncio.shield(self._run).__await__()
        return (yield from run.__await__())

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(
            f"there is no {name!r} yet: in a coroutine of an agent, await the run first, as in "
            "run = await cluster.submit(...)"
        )

    def __repr__(self) -> str:
        return "<run being submitted; await it>"


def is_in_coroutine() -> bool:
    """Whether the caller is a coroutine, which can await."""
    try:
        return asyncio.current_task() is not None
    except RuntimeError:
        return False
