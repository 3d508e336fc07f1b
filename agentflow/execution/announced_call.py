"""Tells a worker when an executor begins a rate-limited call; see `core.control.rates`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from agentflow.core.nodes.worker import Called
from agentflow.executors.worker_process import send_to_program
from agentflow.ids import AttemptId

__all__ = ["AnnouncedCall"]


class AnnouncedCall:
    """Wraps a call so that it sends `Called` first: to `notify`, or from a worker process to its program."""

    def __init__(
        self, call: Callable[[], Any], attempt: AttemptId, notify: Callable[[Called], None] = send_to_program
    ) -> None:
        self.__wrapped__ = call
        self._attempt = attempt
        self._notify = notify

    def __call__(self) -> Any:
        """Run the call."""
        self._notify(Called(self._attempt))
        return self.__wrapped__()

    def __reduce__(self) -> tuple[Any, ...]:
        return AnnouncedCall, (self.__wrapped__, self._attempt)
