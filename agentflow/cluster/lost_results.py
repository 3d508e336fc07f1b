"""Reading the results of a run whose store may have lost some, as a power cut does to files that were not synced.

Law: where the cluster can compute a lost value again, a reader that may wait gets the new value. All lost values that one
call wants are computed together, at most `LINEAGE_LIMIT` times each.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Any

from agentflow.core.control.retry import LINEAGE_LIMIT
from agentflow.core.control.runs import SETTLED, StateCode
from agentflow.deploy.checks import checked_timeout
from agentflow.errors import NoQuorum, ObjectLost, Unknown
from agentflow.ids import AttemptId, TaskId

if TYPE_CHECKING:
    from agentflow.cluster.run import Run

__all__ = ["ResultReader"]


class ResultReader:
    """One call's reading of results.

    Parameters
    ----------
    run : Run
        Whose results.
    wanted : iterable of int, optional
        The positions of all tasks that will be read; by default every task.
    timeout : float, optional
        Seconds from now after which waiting for a lost value raises `TimedOut`.
    waits : bool
        If not, lost values are computed again in the background, and reading one raises `ObjectLost`.
    """

    def __init__(
        self,
        run: Run,
        wanted: Iterable[int] | None = None,
        timeout: float | None = None,
        *,
        waits: bool = True,
    ) -> None:
        self._run = run
        self._wanted = wanted
        timeout = checked_timeout(timeout)
        self._deadline = None if timeout is None else run._home.clock() + timeout
        self._waits = waits
        self._searched: dict[TaskId, AttemptId] = {}
        self._requested: Collection[TaskId] = ()
        """Of the values that were searched last, those that are computed again."""
        self._refusal: Exception | None = None

    def outcome(self, at: int) -> Any:
        """Return the value of a task that has settled, or raise what stands in its place."""
        run, losses = self._run, 0
        while True:
            attempt = run._value[at]
            try:
                return run._outcome(at)
            except ObjectLost:
                losses += 1
                is_current = run._state[at] in SETTLED and run._value[at] == attempt
                if losses > LINEAGE_LIMIT:
                    name = run._ids[at]
                    raise ObjectLost(
                        f"the value of {name!r} of {run.id} was lost {losses} times in a row, although it was computed "
                        "again; check that all workers and this program use the same folder of values, and its disk",
                        key=name,
                    ) from None
                if (is_current and not self._request(at, attempt)) or not self._waits:
                    raise
            self._await_other_than(at, attempt)

    def _request(self, at: int, attempt: AttemptId) -> bool:
        """Have a value computed again, with all other wanted ones that are lost; return whether it is."""
        run, name = self._run, self._run._ids[at]
        if at in run._released:
            return False
        if self._searched.get(name) != attempt:
            made = run.values_made()
            names = made if self._wanted is None else [run._ids[each] for each in self._wanted]
            self._searched = {**{each: made[each] for each in names if each in made}, name: attempt}
            self._requested, self._refusal = (), None
            try:
                self._requested = run._home.recompute(run, self._searched)
            except (NoQuorum, Unknown, ObjectLost) as error:
                self._refusal = error
        if isinstance(self._refusal, ObjectLost):
            raise ObjectLost(
                f"the value of {name!r} of {run.id} is lost, and {self._refusal}", key=name
            ) from None
        if self._refusal is not None and self._waits:
            self._refusal.add_note(f"the value of {name!r} is lost; reading it again has it computed again")
            raise self._refusal
        return name in self._requested

    def _await_other_than(self, at: int, lost: AttemptId) -> None:
        run = self._run

        def has_ended() -> bool:
            state = run._state[at]
            return state in SETTLED and (state != StateCode.COMPLETED or run._value[at] != lost)

        left = None if self._deadline is None else max(0.0, self._deadline - run._home.clock())
        run._wait(lambda: run._done or has_ended(), left, f"{run._ids[at]!r}, whose value was lost,")
        if run._lost is not None and not has_ended():
            raise run._lost
