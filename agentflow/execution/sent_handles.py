"""Handles in calls that are pickled: without the workflow that they belong to.

Law: whoever reads the calls gets handles that name the same tasks. The workflow would take all functions and arguments with
it a second time, also those that nobody can change any more.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from agentflow.core.scheduling import Call, MapHandle, TaskHandle, Workflow, substitute
from agentflow.ids import TaskId

__all__ = ["SentHandles"]

_ELSEWHERE: Final = Workflow("calls of a run")
"""What handles belong to that were read. It has no tasks."""


class _Sent:
    """Pickled in the place of a handle, it is read as one."""

    __slots__ = ("items", "source", "task")

    def __init__(self, task: TaskId, items: tuple[TaskId, ...] | None, source: _Sent | None) -> None:
        self.task = task
        self.items = items
        self.source = source

    def __reduce__(self) -> tuple[Any, ...]:
        return _handle, (self.task, self.items, self.source)


class SentHandles:
    """Replaces handles by what is pickled for them, each by one object."""

    def __init__(self) -> None:
        self._made: dict[tuple[type, TaskId], _Sent] = {}

    def replace_in(self, calls: list[Call | None]) -> list[Call | None]:
        """Return the calls with such objects in the handles' places."""
        return [call if call is None or not call.has_handles else self._replaced(call) for call in calls]

    def _replaced(self, call: Call) -> Call:
        args, kwargs = substitute(call.args, self._sent), substitute(call.kwargs, self._sent)
        return msgspec.structs.replace(call, args=args, kwargs=kwargs)

    def _sent(self, handle: TaskHandle | MapHandle) -> _Sent:
        key = type(handle), handle.id
        made = self._made.get(key)
        if made is None:
            items, source = None, None
            if isinstance(handle, MapHandle):
                items = tuple(each.id for each in handle) if handle.static else ()
                source = None if handle.source is None else self._sent(handle.source)
            made = self._made[key] = _Sent(handle.id, items, source)
        return made


def _handle(
    task: TaskId, items: tuple[TaskId, ...] | None, source: TaskHandle | MapHandle | None
) -> TaskHandle | MapHandle:
    if items is None:
        return TaskHandle(_ELSEWHERE, task)
    return MapHandle(_ELSEWHERE, task, [TaskHandle(_ELSEWHERE, each) for each in items], source)
