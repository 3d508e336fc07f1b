"""The observation that the cache has attached to the current call, if any."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, Final

from agentflow._util.live_handles import USES_HANDLE
from agentflow.execution.global_state.threads import inherited

listener: Final[ContextVar[Any]] = inherited("agentflow_observation")
"""The observation whose `notice(hook, args, kwargs)` is called before each hooked function.

It stays set after its call has ended, and sees nothing then. Only one that `is_open` observes.
"""


def note_handle_use() -> None:
    """Keep the result of the observed call, if there is one, from being used again. Its key may not cover the handle."""
    if (observation := listener.get()) is not None:
        observation.uncacheable_reason = USES_HANDLE
