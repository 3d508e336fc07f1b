"""The part of an agent that acts of its own accord: coroutines beside its handlers.

Law: they live as long as the agent's object does. If the agent goes down they are cancelled, and when it comes back they
begin anew, like a program that is started again.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Callable, Coroutine
from typing import Any, ParamSpec, TypeVar

from agentflow.agents.bus import Bus, outward
from agentflow.agents.call import Call
from agentflow.agents.consumer import current
from agentflow.agents.receiving import AgentReceiver
from agentflow.agents.serials import Serials
from agentflow.errors import Closed, InvalidConfig
from agentflow.ids import NodeId

__all__ = ["AgentActor"]

P = ParamSpec("P")
T = TypeVar("T")

_log = logging.getLogger("agentflow")


class _Activity:
    """A coroutine function that runs, and the call that ends with it."""

    __slots__ = ("call", "make", "name", "task")

    def __init__(self, name: str, make: Callable[[], Coroutine[Any, Any, Any]], call: Call[Any]) -> None:
        self.name, self.make, self.call = name, make, call
        self.task: asyncio.Task[None] | None = None


class AgentActor(AgentReceiver):
    """The part of `AgentCommunication` that acts of its own accord.

    Parameters
    ----------
    agent_id, bus
        As for `AgentSender`.
    """

    def __init__(self, agent_id: NodeId, bus: Bus) -> None:
        super().__init__(agent_id, bus)
        self._activities: dict[int, _Activity] = {}
        self._started = Serials(1)

    @outward
    def start(self, fn: Callable[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs) -> Call[T]:
        """Run a coroutine function beside the handlers, as long as the agent lives.

        In a simulation its `asyncio.sleep` and time-outs pass in virtual time, so a whole story can be told and tested
        there. If the agent goes down the coroutine is cancelled, and begins anew when the agent comes back. What it
        raises is logged if nobody waits for it.

        Parameters
        ----------
        fn : coroutine function
            The function itself, not the coroutine that it returns.
        *args, **kwargs
            Its arguments.

        Returns
        -------
        Call
            What it returns. To cancel the call cancels the coroutine.

        Examples
        --------
        >>> import asyncio
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=0, seed=7)
        >>> cook, guest = sim.agent("cook"), sim.agent("guest")
        >>> @cook.on("task_request")
        ... async def bake(message):
        ...     await asyncio.sleep(1800)
        ...     return "a cake"
        >>> async def visit():
        ...     await asyncio.sleep(60)
        ...     return await guest.request("cook", timeout_ms=2_000_000)
        >>> guest.start(visit).result(), round(sim.now)
        ('a cake', 1860)
        """
        if not inspect.iscoroutinefunction(fn):
            name = getattr(fn, "__name__", "fn")
            if inspect.iscoroutine(fn):
                fn.close()
            raise InvalidConfig(
                f"start() takes a coroutine function, which it can begin anew, not {fn!r}; write start({name}) with "
                f"the function itself, and its arguments after it",
                field="fn",
            )
        error = self._unfit()
        if error is not None:
            return Call.failed(self._bus, error)
        number = next(self._started)
        call: Call[T] = Call(self._bus, forget=lambda: self._end(number))
        name = getattr(fn, "__name__", type(fn).__name__)
        self._activities[number] = _Activity(name, lambda: fn(*args, **kwargs), call)
        self._bus.soon(lambda: self._begin(number))
        return call

    @outward
    def _end(self, number: int) -> None:
        """Cancel what was started as this number."""
        activity = self._activities.pop(number, None)
        if activity is not None and activity.task is not None:
            self._bus.soon(activity.task.cancel)

    def _begin(self, number: int) -> None:
        """Begin, on the loop, unless it was cancelled or has begun meanwhile."""
        activity = self._activities.get(number)
        if activity is None or activity.task is not None or self._unfit() is not None:
            return
        context = self._bus.context()
        context.run(current.set, None)  # it belongs to no conversation, though a handler may have started it
        name = f"agentflow-agent-{self.id}-{activity.name}"
        activity.task = self._bus.loop.create_task(self._act(number, activity), name=name, context=context)

    async def _act(self, number: int, activity: _Activity) -> None:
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
                _log.error("%s of agent %s raised", activity.name, self.id, exc_info=raised)
        # What ends because the agent went down is no result: it has begun anew, or will.
        if activity.task is task and self._activities.pop(number, None) is not None:
            call.settle(result, error)

    def _begin_all(self) -> None:
        """Begin anew, because the agent has come back."""
        for number in list(self._activities):
            self._bus.soon(lambda number=number: self._begin(number))  # type: ignore[misc]

    def _interrupt_all(self) -> None:
        """Cancel everything, because the agent went down; after its end, for good."""
        for activity in list(self._activities.values()):
            task, activity.task = activity.task, None
            if task is not None:
                task.cancel()
        if self._closed:
            self._end_patience()
            activities, self._activities = self._activities, {}
            for activity in activities.values():
                activity.call.ignore()
                activity.call.settle(error=Closed(f"agent {self.id!r} was closed while {activity.name} ran"))
