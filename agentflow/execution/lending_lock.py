"""A lock that a task may wait for without keeping others from working."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Self

from agentflow.execution.slot_lending import lending
from agentflow.locks import BlockingLock

if TYPE_CHECKING:
    from agentflow.locks import AutoRenewLock

__all__ = ["PatientLock"]


class PatientLock(BlockingLock):
    """A cluster's lock for `with` and `async with`: a task that waits for it lends its slot meanwhile.

    Whoever has the lock may itself wait for a run, which needs a slot.
    """

    def __init__(self, *args: Any, home: object, max_duration: Any = 0.0, **settings: Any) -> None:
        super().__init__(*args, max_duration=max_duration, **settings)
        self._home = home
        self._is_patient = max_duration != 0.0

    def __enter__(self) -> Self:
        with self._slot_lent():
            return super().__enter__()

    async def __aenter__(self) -> AutoRenewLock:
        with self._slot_lent():
            return await super().__aenter__()

    def _slot_lent(self) -> AbstractContextManager[None]:
        return lending(self._home, f"the lock {self._wanted!r}") if self._is_patient else nullcontext()
