"""A lock that frees a task's slot while the task waits for it.

It has its own module because `BlockingLock` is slow to import, and most clusters never use a lock.
"""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Protocol, Self

from agentflow.execution.worker.slot_lending import lending
from agentflow.locks import BlockingLock

if TYPE_CHECKING:
    from agentflow.locks import AutoRenewLock, DistributedLock


class _Backend(Protocol):
    """The backend of the lock's cluster. Its `calls` identify the tasks that run on that cluster."""

    @property
    def calls(self) -> object: ...


class LendingLock(BlockingLock):
    """A cluster's lock for `with` and `async with`. A task that waits for it lends its slot to other tasks.

    Otherwise the cluster could deadlock: the lock's holder may itself be waiting for a run that needs the
    slot.
    """

    def __init__(
        self,
        lock: DistributedLock,
        key: str,
        *args: Any,
        backend: _Backend,
        max_duration: Any = 0.0,
        **settings: Any,
    ) -> None:
        super().__init__(lock, key, *args, max_duration=max_duration, **settings)
        self._backend = backend
        self._description = f"the lock {key!r}"
        self._may_wait = max_duration != 0.0
        """With `max_duration=0`, acquiring fails at once if the lock is held."""

    def __enter__(self) -> Self:
        with self._slot_lent():
            return super().__enter__()

    async def __aenter__(self) -> AutoRenewLock:
        with self._slot_lent():
            return await super().__aenter__()

    def _slot_lent(self) -> AbstractContextManager[None]:
        return lending(self._backend.calls, self._description) if self._may_wait else nullcontext()
