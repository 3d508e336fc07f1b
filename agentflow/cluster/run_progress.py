"""How far a run is, as the leader tells it.

Law: a run knows what it was told and asks no leader for it, so it outlives every master that worked on it.
"""

from __future__ import annotations

import concurrent.futures
import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from agentflow._util.forks import free_in_children
from agentflow._util.text import plural
from agentflow.core.control.runs import SETTLED, StateCode
from agentflow.core.nodes.messages import Progress, TaskFailure
from agentflow.core.scheduling import Workflow
from agentflow.errors import (
    AgentflowError,
    Closed,
)
from agentflow.execution.unchanged import CodeMarks
from agentflow.ids import AttemptId, RunId, TaskId
from agentflow.runtime.wait import Waitable

if TYPE_CHECKING:
    from agentflow.execution.failures import Raised
    from agentflow.observe.explaining import Explanation
    from agentflow.observe.tables.frames import RunFrames


class Cancelled(int):
    """How many tasks were cancelled, and which functions run on all the same.

    Attributes
    ----------
    still_running : tuple of str
        Tasks whose functions go on: a Python thread cannot be stopped from outside.
    """

    still_running: tuple[str, ...]

    def __new__(cls, count: int, still_running: Iterable[str] = ()) -> Cancelled:
        """Make one of the count and the names."""
        made = super().__new__(cls, count)
        made.still_running = tuple(still_running)
        return made

    def __repr__(self) -> str:
        tasks = "1 task" if self == 1 else f"{int(self)} tasks"
        if not self.still_running:
            return f"<{tasks} cancelled>"
        return f"<{tasks} cancelled; still running in their threads: {', '.join(self.still_running)}>"


class Home(Protocol):
    """What a run needs of the cluster it runs on."""

    def value_of(self, attempt: AttemptId) -> Any:
        """Give the value that an attempt returned."""
        ...

    def error_of(self, attempt: AttemptId) -> Raised | None:
        """Give what an attempt raised, if it is still kept."""
        ...

    def cancel(self, run: RunId) -> Cancelled:
        """Cancel what has not settled; give how many tasks that were."""
        ...

    def retry(self, run: RunProgress, tasks: tuple[TaskId, ...], everything: bool) -> int:
        """Run tasks again; give how many."""
        ...

    def recompute(self, run: RunProgress, values: Mapping[TaskId, AttemptId]) -> Collection[TaskId]:
        """Have those of the values computed again that the store has lost; return their tasks."""
        ...

    def _delete_value(self, attempt: AttemptId) -> None:
        """Delete the value that an attempt returned."""
        ...

    def perform_here(self, run: RunProgress, at: int) -> Callable[[], Any]:
        """Give the call of a task, with its real inputs."""
        ...

    def forget(self, run: RunId) -> None:
        """Release the run's values and tables."""
        ...

    def why_no_retry(self, run: RunId) -> str:
        """Say why a run cannot be retried, and what to do instead; empty if it can."""
        ...

    def why_gone(self, run: RunId, task: TaskId) -> str:
        """Say why a value is not there, and how it comes back."""
        ...

    def run_frames(self, run: RunProgress) -> RunFrames:
        """Give the run's tables."""
        ...

    def explain(self, run: RunProgress, task: TaskId) -> Explanation:
        """Say why a task is where it is."""
        ...

    def why_left(self, run: RunId) -> str:
        """Say why the first of a run's tasks that has not settled does not move."""
        ...

    def counts_of(self, run: RunId) -> Sequence[int] | None:
        """Count a run's tasks by state, as the masters know them; None if they do not know it."""
        ...

    def wait(self, signal: Waitable | None, done: Any, timeout: float | None) -> bool:
        """Wait until `done()`; in virtual time, move time instead."""
        ...

    def clock(self) -> float:
        """Seconds on the clock that `wait` goes by."""
        ...

    @property
    def moves_time(self) -> bool:
        """Whether nothing happens unless somebody waits, as in virtual time."""
        ...

    @property
    def is_moving(self) -> bool:
        """Whether somebody moves its time at this moment and calls us, as a handler in virtual time is called."""
        ...


class RunProgress:
    """The part of a run that knows how far it is.

    Parameters
    ----------
    run_id : str
        Which run.
    flow : Workflow
        What runs.
    ids : tuple of str
        Its tasks, in order of submission.
    key : str
        The submission's idempotency key.
    home : Home
        The cluster it runs on.
    ends : tuple of str
        The tasks and maps that no other task waited for when it was submitted; the workflow may grow since.
    """

    def __init__(
        self,
        run_id: RunId,
        flow: Workflow,
        ids: tuple[TaskId, ...],
        key: str,
        home: Home,
        ends: tuple[TaskId, ...],
    ) -> None:
        self.id = run_id
        self.flow = flow
        self.marks: CodeMarks | None = None
        # On threads, a task that is retried reads its globals as they are then.
        self._marks_at_retries: list[CodeMarks] = []
        self.ends = ends
        self.key = key
        self._home = home
        self._ids: list[TaskId] = list(ids)
        self._position = {task: i for i, task in enumerate(ids)}
        self._state = bytearray(len(ids))
        self._value: list[AttemptId] = [-1] * len(ids)
        # The ends in the order in which they came; a task that was run again has several.
        self._settled: list[int] = []
        self._left = len(ids)
        self._heard = 0
        self._released: set[int] = set()
        self._errors: dict[int, TaskFailure] = {}
        self._roots: dict[int, int] = {}
        self._done = not ids
        self._lost: AgentflowError | None = None
        self._changed = free_in_children(threading.Condition())
        # How many wait for less than the end: each waking costs, and there are many changes.
        self._attentive = 0
        self._listeners: list[concurrent.futures.Future[None]] = []
        self._enders: list[concurrent.futures.Future[None]] = []

    # --- what the leader tells ----------------------------------------------------------------------------

    def values_so_far(self) -> Mapping[TaskId, Any]:
        """Give the values of the tasks that have completed, without waiting for more."""
        raise NotImplementedError

    def _hear(self, message: Any, final: bool) -> None:
        """Take news of the run; called on the loop's thread."""
        with self._changed:
            if isinstance(message, Progress):
                self._take(message)
            elif isinstance(message, AgentflowError):
                self._lost = self._closed() if isinstance(message, Closed) else message
                self._done = True
            if self._done or self._attentive:
                self._changed.notify_all()
            told, self._listeners = self._listeners, []
            if self._done:
                told, self._enders = told + self._enders, []
        for each in told:
            if each.set_running_or_notify_cancel():
                each.set_result(None)

    def _end(self) -> None:
        """The cluster was closed: what has not settled never will."""
        if not self._done:
            self._hear(self._closed(), True)

    def _closed(self) -> Closed:
        left = plural(self._left, "task")
        return Closed(
            f"the cluster was closed while {left} of {self.id} {'was' if self._left == 1 else 'were'} left",
            run=self.id,
        )

    def _take(self, news: Progress) -> None:
        for name in news.added:
            self._position[name] = len(self._ids)
            self._ids.append(name)
        self._state.extend(bytes(len(news.added)))
        self._value.extend([-1] * len(news.added))
        self._left += len(news.added)
        settled, states, values = self._settled, self._state, self._value
        for task, state, value in zip(news.tasks, news.states, news.values, strict=True):
            was, states[task], values[task] = states[task], state, value
            if state in SETTLED:
                if was not in SETTLED:
                    settled.append(task)
                    self._left -= 1
            else:
                self._left += was in SETTLED
                self._errors.pop(task, None)
                self._roots.pop(task, None)
            # It may have been tried again and have ended since: the news says whether this value was released.
            self._released.discard(task)
        self._heard += len(news.tasks)
        self._errors.update(news.errors)
        self._roots.update(news.roots)
        for task in news.released:
            self._released.add(task)
            self._home._delete_value(self._value[task])
        self._done = news.done

    def _resume(self, version: int, tasks: Iterable[int]) -> int:
        """Be under way again, unless news of it came first; give how many changes were heard so far.

        Parameters
        ----------
        version : int
            How many changes of the run there were when these tasks had been brought back.
        tasks : iterable of int
            Which.
        """
        with self._changed:
            if self._heard < version:
                for task in tasks:
                    if task < len(self._ids):
                        self._left += self._state[task] in SETTLED
                        self._state[task] = StateCode.PENDING
            if self._done:
                self._done, self._lost = False, None
        return self._heard

    # --- how far it is ------------------------------------------------------------------------------------

    @property
    def done(self) -> bool:
        """Whether every task has settled."""
        return self._done

    @property
    def tasks(self) -> tuple[TaskId, ...]:
        """The ids of its tasks, in order of submission; those added meanwhile come last."""
        return tuple(self._ids)

    @property
    def counts(self) -> dict[str, int]:
        """How many tasks ended in which state, and how many are still `unsettled`."""
        counts = {state.name: 0 for state in StateCode if state in SETTLED}
        with self._changed:
            for state in SETTLED:
                counts[state.name] = self._state.count(state)
            return {**counts, "unsettled": self._left}

    @property
    def ok(self) -> bool:
        """Whether it is done and nothing failed or was cancelled; tasks that a rule or their own function skipped are well."""
        states = self._state
        return (
            self._done
            and self._lost is None
            and not (StateCode.FAILED in states or StateCode.CANCELLED in states)
        )

    @property
    def _failed_with(self) -> dict[int, TaskFailure]:
        """The errors of the tasks that failed; a task that skipped itself has only told its reason."""
        errors = list(self._errors.items())
        return {task: failure for task, failure in errors if self._state[task] != StateCode.SKIPPED}

    def __len__(self) -> int:
        return len(self._ids)

    def __bool__(self) -> bool:
        return True

    def __repr__(self) -> str:
        counts = self.counts
        words = {"unsettled": "left"}
        parts = [f"{count:,} {words.get(name, name.lower())}" for name, count in counts.items() if count]
        return f"<Run {self.id} {self.flow.name!r}: {', '.join(parts) or 'no tasks'}>"
