"""Submits a run for a coroutine on the cluster's own loop, such as an agent's handler."""

from __future__ import annotations

import contextvars
import functools
import weakref
from collections.abc import Callable, Generator
from concurrent.futures import Future
from typing import Any

from agentflow._util.masked_logs import masked_logger
from agentflow.cluster.runs.run import Run
from agentflow.locks.thread_events import finished, in_thread

_log = masked_logger("agentflow")


class PendingRun:
    """What `submit` returns to such a coroutine. Awaiting it returns the finished run.

    Blocking that loop would stop the masters, so the workflow is submitted on a thread, whether or not this object is
    awaited. If that fails and no `await` raises the error, a warning is logged.
    """

    def __init__(self, submit: Callable[[], Run]) -> None:
        self._submitted = in_thread(
            functools.partial(contextvars.copy_context().run, submit), "agentflow-submit"
        )
        self._unread = weakref.finalize(self, self._submitted.add_done_callback, _warn_if_failed)

    def __await__(self) -> Generator[Any, None, Run]:
        try:
            run = yield from finished(self._submitted).__await__()
        except Exception:
            self._unread.detach()
            raise
        return (yield from run.__await__())

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(
            f"there is no {name!r} yet: in a coroutine of an agent, await the run first, as in "
            "run = await cluster.submit(...)"
        )

    def __repr__(self) -> str:
        return "<run being submitted; await it>"


def _warn_if_failed(submitted: Future[Run]) -> None:
    if (error := submitted.exception()) is not None:
        _log.warning("a submission failed and nothing awaited it: %s: %s", type(error).__name__, error)
