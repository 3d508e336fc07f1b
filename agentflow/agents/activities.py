"""Runs an agent's background coroutines, which `AgentCommunication.start` adds.

Invariant: an activity lasts until it returns, a new version of its function starts, or the agent is closed. A crash
cancels it, and a restart runs it again from the beginning, like a restarted program.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from types import CodeType
from typing import Any, TypeVar

from agentflow._util.masked_logs import masked_logger
from agentflow.agents.call import Call
from agentflow.agents.consumer import current
from agentflow.agents.definition import Definition
from agentflow.agents.node import AgentNode, Serials
from agentflow.errors import Closed
from agentflow.runtime.loops import current_agent

T = TypeVar("T")

_log = masked_logger("agentflow")


@dataclass(slots=True, eq=False)
class _Activity:
    """A coroutine function, its current task, and the call that receives its result."""

    name: str
    make: Callable[[], Coroutine[Any, Any, Any]]
    call: Call[Any]
    definition: Definition | None
    task: asyncio.Task[None] | None = None


class Activities:
    """The background coroutines of one agent."""

    def __init__(self, node: AgentNode) -> None:
        self._node = node
        self._bus = node.bus
        self._by_number: dict[int, _Activity] = {}
        self._numbers = Serials(1)
        self._latest: dict[str, CodeType] = {}
        """The code that was last started under each qualified name."""

    def names(self) -> list[str]:
        """Return the function names of the unfinished activities."""
        return [activity.name for activity in list(self._by_number.values())]

    def start(
        self,
        name: str,
        make: Callable[[], Coroutine[Any, Any, T]],
        cancel: Callable[[int], None],
        definition: Definition | None = None,
    ) -> Call[T]:
        """Start an activity. If the returned call is cancelled, `cancel` is called with the activity's number."""
        error = self._node.unavailable()
        if error is not None:
            return Call.failed(self._bus, error)
        if definition is not None:
            self._cancel_replaced(definition)
        number = next(self._numbers)
        call: Call[T] = Call(self._bus, forget=lambda: cancel(number))
        self._by_number[number] = _Activity(name, make, call, definition)
        self._bus.soon(functools.partial(self._launch, number))
        return call

    def cancel(self, number: int) -> None:
        """Cancel an activity permanently."""
        activity = self._by_number.pop(number, None)
        if activity is not None and activity.task is not None:
            self._bus.soon(activity.task.cancel)

    def restart(self) -> None:
        """Run all activities from the beginning, after the agent has restarted."""
        for number in list(self._by_number):
            self._bus.soon(functools.partial(self._launch, number))

    def interrupt(self) -> None:
        """Cancel the running tasks, but keep the activities for a restart."""
        for activity in list(self._by_number.values()):
            task, activity.task = activity.task, None
            if task is not None:
                task.cancel()

    def close(self) -> None:
        """Fail the calls of all interrupted activities with `Closed`."""
        activities, self._by_number = self._by_number, {}
        for activity in activities.values():
            activity.call.ignore()
            activity.call.settle(
                error=Closed(f"agent {self._node.id!r} was closed while {activity.name} ran")
            )

    def _cancel_replaced(self, definition: Definition) -> None:
        """Cancel the activities that run another version of a function."""
        code = definition.code
        if self._latest.get(code.co_qualname) is code:
            return  # done at its first start, so that starting many takes linear time
        self._latest[code.co_qualname] = code
        for activity in list(self._by_number.values()):
            if activity.definition is not None and definition.replaces(activity.definition):
                activity.call.cancel()

    def _launch(self, number: int) -> None:
        """Create an activity's task on the loop, unless it was cancelled or launched in the meantime."""
        activity = self._by_number.get(number)
        if activity is None or activity.task is not None or self._node.unavailable() is not None:
            return
        context = self._bus.context()
        context.run(current.set, None)  # it is part of no conversation, even if a handler started it
        context.run(current_agent.set, self._node.id)
        name = f"agentflow-agent-{self._node.id}-{activity.name}"
        activity.task = self._bus.loop.create_task(self._run(number, activity), name=name, context=context)

    async def _run(self, number: int, activity: _Activity) -> None:
        call, task = activity.call, asyncio.current_task()
        result: Any = None
        error: BaseException | None = None
        try:
            result = await activity.make()
        except asyncio.CancelledError as cancelled:
            error = cancelled
        except (Exception, SystemExit, KeyboardInterrupt) as raised:
            error = raised
            if not call.is_awaited:
                call.ignore()
                _log.error("%s of agent %s raised", activity.name, self._node.id, exc_info=raised)
        # A task that a crash interrupted has no result: the activity runs again after the restart.
        if activity.task is task and self._by_number.pop(number, None) is not None:
            call.settle(result, error)
