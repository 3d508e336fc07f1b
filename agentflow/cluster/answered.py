"""The run of a call or map whose results are all in the cache.

A round trip to the masters costs ten times as much as reading a small result. Such a run is therefore submitted only
when something asks for more than its result, such as its id or its tables. It then becomes an ordinary `Run`.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Self

import msgspec

from agentflow._util.forks import free_in_children
from agentflow._util.short_tracebacks import errors_end_at_caller
from agentflow.cluster.run import Run
from agentflow.core.scheduling import MapHandle, TaskHandle, Workflow
from agentflow.deploy.checks import checked_timeout
from agentflow.errors import ObjectLost
from agentflow.execution.arguments import snapshot_calls
from agentflow.execution.cache.plan import Plan
from agentflow.ids import TaskId
from agentflow.objects.copying import CopyContext

__all__ = ["AnsweredRun", "submit_now"]


class _OnceSubmitted:
    """An attribute that a run gets by being submitted."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, run: AnsweredRun | None, owner: type) -> Any:
        if run is None:
            return self
        submit_now(run)
        return vars(run)[self._name]


class _Answer:
    """A workflow that no one else holds, with its results and a snapshot of its arguments."""

    def __init__(self, flow: Workflow, plan: Plan, submit: Callable[[Run], None]) -> None:
        self.flow = flow
        self.hits = plan.hits
        self.lock = free_in_children(threading.Lock())
        self._submit = submit
        # A result that leaves the cache is computed again, from the arguments as they are now.
        self._calls, self._lent = snapshot_calls(list(flow.calls.values()), list(flow.calls))

    def submit(self, run: Run) -> None:
        if self._lent:
            lent = [each for at in self._lent if (each := self._calls[at]) is not None]
            context = CopyContext((next(iter(self._lent.values())),))
            copies = context.copy_all([(call.fn, call.args, call.kwargs) for call in lent])
            tasks = list(self.flow.calls)
            for at, call, (fn, args, kwargs) in zip(self._lent, lent, copies, strict=True):
                self.flow.calls[tasks[at]] = msgspec.structs.replace(call, fn=fn, args=args, kwargs=kwargs)
            self._lent = {}
        self._submit(run)


@errors_end_at_caller()
class AnsweredRun(Run):
    """A finished run that the masters do not know yet.

    Parameters
    ----------
    flow : Workflow
        The workflow of `submit(fn)` or `map`, which has one final task or map.
    plan : Plan
        Its plan, in which every task is a hit.
    submit : callable
        Submits it, and gives the run that it is passed the attributes of the finished `Run`.
    """

    _progress: Any = _OnceSubmitted()
    _manager: Any = _OnceSubmitted()

    def __init__(self, flow: Workflow, plan: Plan, submit: Callable[[Run], None]) -> None:
        self._answer = _Answer(flow, plan, submit)

    @property
    def done(self) -> bool:  # noqa: D102
        return True

    @property
    def ok(self) -> bool:  # noqa: D102
        return True

    def wait(self, timeout: float | None = None, *, progress: bool = True) -> Self:  # noqa: D102
        checked_timeout(timeout)
        return self

    def result(  # noqa: D102
        self,
        task: TaskId | TaskHandle | MapHandle | None = None,
        timeout: float | None = None,
        *,
        progress: bool = True,
    ) -> Any:
        checked_timeout(timeout)
        answer = vars(self).get("_answer")
        if task is None and answer is not None:
            (end,), hits = answer.flow.ends(), answer.hits
            try:
                return (
                    hits[end].load(-1) if isinstance(end, str) else [hits[each.id].load(-1) for each in end]
                )
            except ObjectLost:
                submit_now(self)
        return Run.result(self, task, timeout, progress=progress)


def submit_now(run: Run) -> None:
    """Submit a run if it is still an `AnsweredRun`."""
    answer: _Answer | None = vars(run).get("_answer")
    if answer is not None:
        with answer.lock:
            if type(run) is AnsweredRun:
                answer.submit(run)
                run.__class__ = Run
                del vars(run)["_answer"]
