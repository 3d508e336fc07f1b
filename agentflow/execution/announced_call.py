"""Tells a worker when an executor begins a rate-limited call; see `core.control.rates`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from types import CoroutineType
from typing import Any

from agentflow.core.nodes.worker import Called
from agentflow.core.scheduling.call_limits import is_async
from agentflow.executors.worker_process import send_to_program
from agentflow.ids import AttemptId

__all__ = ["AnnouncedCall"]


class AnnouncedCall:
    """Wraps a call so that it sends `Called`: to `notify`, or from a worker process to its program.

    A plain function is announced before it is called, and a coroutine when it first waits. Until then it may block its
    loop, for example with an import, and cannot have reached its service.
    """

    def __init__(
        self, call: Callable[[], Any], attempt: AttemptId, notify: Callable[[Called], None] = send_to_program
    ) -> None:
        self.__wrapped__ = call
        self._attempt = attempt
        self._notify = notify

    def __call__(self) -> Any:
        """Run the call."""
        if not is_async(self.__wrapped__):
            self._notify(Called(self._attempt))
            return self.__wrapped__()
        value = self.__wrapped__()
        return self._await(value) if type(value) is CoroutineType else value

    async def _await(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        asyncio.get_running_loop().call_soon(self._notify, Called(self._attempt))
        return await coroutine

    def __reduce__(self) -> tuple[Any, ...]:
        return AnnouncedCall, (self.__wrapped__, self._attempt)
