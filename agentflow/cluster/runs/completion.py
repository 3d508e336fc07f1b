"""`as_completed`, which yields runs in the order in which they finish.

Invariant: a run is yielded once for each time that it is added while it is not already waiting to be yielded.
"""

from __future__ import annotations

import functools
from collections import deque
from collections.abc import Generator, Iterable, Iterator
from concurrent.futures import Future
from typing import Any, Generic, TypeVar, overload

from agentflow._util.short_tracebacks import ends_at_caller, iterates_to_caller
from agentflow._util.suggestions import SuggestsNames, suggests_arguments
from agentflow._util.system.forks import free_in_children
from agentflow._util.text import a_kind, plural
from agentflow.backends.backend import Backend
from agentflow.backends.checks import checked_timeout
from agentflow.cluster.runs.run import Run, cluster_of, exception_among, note_interrupt, progress_of
from agentflow.cluster.runs.run_items import is_in_chunks, only_map
from agentflow.cluster.runs.task_output import TaskOutput, wait_showing
from agentflow.cluster.runs.task_waits import waiting_for_part
from agentflow.cluster.runs.unattended import SHOWN_RUNS
from agentflow.cluster.suggestions import ARGUMENTS_OF_AS_COMPLETED, OF_AS_COMPLETED
from agentflow.core.control.runs import SETTLED
from agentflow.core.scheduling.handles import RunOutput
from agentflow.errors import InvalidConfig, TimedOut
from agentflow.ids import TaskId
from agentflow.observe.diagnosis import diagnose_run
from agentflow.observe.waiting import JobCounts, Watcher
from agentflow.runtime.wait import InterruptSafeCondition

T = TypeVar("T")


@overload
def as_completed(
    runs: Run[list[T]], timeout: float | None = None, *, progress: bool = True
) -> Iterator[_MapItem[T]]: ...
@overload
def as_completed(
    runs: Iterable[Run[T]] = (), timeout: float | None = None, *, progress: bool = True
) -> _FinishedRuns[T]: ...
@ends_at_caller
@suggests_arguments(ARGUMENTS_OF_AS_COMPLETED)
def as_completed(
    runs: Iterable[Any] = (), timeout: float | None = None, *, progress: bool = True
) -> Iterator[Any]:
    """Yield runs as they finish, whether they succeeded, failed or were cancelled.

    Parameters
    ----------
    runs : iterable of Run, or the run of a map
        The runs, which may belong to several clusters. For the run of a map, each item is yielded as an object with
        its `result()` and the id of its `task`.
    timeout : float, optional
        Seconds from now after which the iterator raises `TimedOut` instead of waiting. The runs continue.
    progress : bool
        As for `Run.wait`.

    Returns
    -------
    iterator
        For an iterable of runs, its `add(run)` adds another at any time, and its `len` is the number not yet yielded.

    Examples
    --------
    >>> import agentflow as af
    >>> cluster = af.Simulation(masters=1, workers=2)
    >>> finished = af.as_completed([cluster.submit(pow, 2, 2)])
    >>> for run in finished:
    ...     print(run.result())
    ...     if run.result() < 100:
    ...         finished.add(cluster.submit(pow, run, 2))
    4
    16
    256
    """
    timeout = checked_timeout(timeout)
    if not isinstance(runs, Run):
        return _FinishedRuns(runs, timeout, progress)
    if only_map(progress_of(runs)) is None:
        raise InvalidConfig(
            f"{runs.id} is one run and not a map; write af.as_completed([run]), or run.as_completed() for its tasks",
            field="runs",
        )
    if is_in_chunks(progress_of(runs)):
        raise InvalidConfig(
            f"the items of {runs.id} finish in chunks; leave out chunksize=, or write "
            "cluster.imap(function, items, ordered=False)",
            field="runs",
        )
    return _finished_items(runs, timeout, progress, began=progress_of(runs).backend.clock())


@iterates_to_caller
def _finished_items(
    run: Run, timeout: float | None, progress: bool, *, began: float
) -> Generator[_MapItem[Any], None, None]:
    """Yield each item of a map once. `Run.as_completed` also reports the outcomes that a retry has replaced."""
    facts, yielded = progress_of(run), set()
    left = None if timeout is None else max(0.0, began + timeout - facts.backend.clock())
    for task in run.as_completed(left, progress=progress):
        if task not in yielded and facts.states[facts.find(task)] in SETTLED:
            yielded.add(task)
            yield _MapItem(run, task)


class _MapItem(RunOutput, Generic[T]):
    """A finished call of a map. Like a run, it may be an argument of another call."""

    __slots__ = ()

    holds: Run

    def __init__(self, run: Run, task: TaskId) -> None:
        super().__init__(cluster_of(run), run.id, task, run)

    def result(self, timeout: float | None = None) -> T:
        """Return the result of the call, or raise as `Run.result` does."""
        value: T = self.holds.result(self.task, timeout)
        return value

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Return the exception of the call, or None."""
        return exception_among(self.holds, [progress_of(self.holds).find(self.task)])


class _FinishedRuns(SuggestsNames, Iterator[Run[T]]):
    """The iterator of `as_completed`. It does not collect the runs that it has yielded, so their results can be freed.

    `_changed` guards its runs and counts. The progress line belongs to the thread that iterates.
    """

    _suggestions = OF_AS_COMPLETED

    def __init__(self, runs: Iterable[Run[T]], timeout: float | None, progress: bool) -> None:
        self._changed = free_in_children(InterruptSafeCondition())
        self._unread: dict[Future[None], Run[T]] = {}
        self._members: set[Run[T]] = set()
        self._finished: deque[Future[None]] = deque()
        self._yielded = self._failed = 0
        self._timeout = timeout
        self._backend: Backend | None = None
        self._began = 0.0
        """When the first run was added, on the clock of its backend."""
        self._shows_progress = progress
        self._watcher: Watcher | None = None
        self._has_begun = False
        for run in runs:
            self.add(run)

    def add(self, run: Run[T]) -> None:
        """Add a run, from any thread."""
        if not isinstance(run, Run):
            if isinstance(run, Future):
                advice = "write concurrent.futures.as_completed(futures)"
            else:
                advice = "write af.as_completed([cluster.submit(function, item) for item in items])"
            raise InvalidConfig(f"as_completed takes runs, not {a_kind(run)}; {advice}", field="runs")
        progress = progress_of(run)
        progress.is_followed = True
        ended, changed, finished = progress.when_done(), self._changed, self._finished
        with changed:
            self._join(progress.backend)
            if run in self._members:
                return
            self._members.add(run)
            if self._has_begun:
                progress.note_loop_begun()
            self._unread[ended] = run

        def wake(future: Future[None]) -> None:
            with changed:
                finished.append(future)
                changed.notify_all()

        ended.add_done_callback(wake)

    def _join(self, backend: Backend) -> None:
        if self._backend is None:
            self._backend, self._began = backend, backend.clock()
        elif backend is not self._backend and (backend.moves_time or self._backend.moves_time):
            raise InvalidConfig(
                "a simulation has its own time, so its runs cannot be ordered among others; call as_completed for each",
                field="runs",
            )

    @ends_at_caller
    def __next__(self) -> Run[T]:
        try:
            run = self._next_run()
        except BaseException as error:
            if isinstance(error, KeyboardInterrupt):
                self._note_interrupt(error)
            if self._watcher is not None:
                self._watcher.close()
                self._watcher = None
            raise
        progress_of(run).output.show()
        return run

    def _note_interrupt(self, interrupt: KeyboardInterrupt) -> None:
        """Treat every unfinished run as interrupted. Only the first few get a note that is shown."""
        with self._changed:
            runs = [run for run in self._unread.values() if not progress_of(run).done]
        for at, run in enumerate(runs):
            note_interrupt(run, interrupt if at < SHOWN_RUNS else KeyboardInterrupt())
        if len(runs) > SHOWN_RUNS:
            interrupt.add_note(f"The same rule applies to {plural(len(runs) - SHOWN_RUNS, 'more run')}")

    def _next_run(self) -> Run[T]:
        with self._changed:
            if not self._has_begun:
                self._has_begun = True
                for member in self._members:
                    progress_of(member).note_loop_begun()
        while True:
            with self._changed:
                if self._finished:
                    run = self._unread.pop(self._finished.popleft())
                    self._members.remove(run)
                    progress_of(run).caller.has_stopped_reading = False
                    self._yielded += 1
                    self._failed += not progress_of(run).ok
                    return run
                if not self._unread:
                    raise StopIteration
                oldest = next(iter(self._unread.values()))
            self._wait(oldest)

    def _wait(self, oldest: Run[T]) -> None:
        assert self._backend is not None, "a run was added"
        run, timeout = progress_of(oldest), self._timeout
        left = None if timeout is None else max(0.0, self._began + timeout - self._backend.clock())
        waiter: Backend | Watcher = run.backend
        if self._shows_progress:
            waiter = self._watcher = self._watcher or Watcher(run, oldest, job=self._counts)
            waiter.turn_to(run, oldest)
        with waiting_for_part(run.backend, run.id, lambda: run.done, left):
            wait = functools.partial(
                waiter.wait, self._changed, lambda: bool(self._finished) or not self._unread
            )
            if wait_showing(run.backend, wait, left, self._outputs):
                return
        fact = "will not finish" if timeout is None else f"did not finish within {timeout:g} s, and may yet"
        raise TimedOut(f"{plural(len(self), 'run')} {fact}. {diagnose_run(run.backend, run.id)}", run=run.id)

    def _outputs(self) -> list[TaskOutput]:
        with self._changed:
            return [progress_of(run).output for run in self._members]

    def _counts(self) -> JobCounts:
        return JobCounts("as_completed", "run", self._yielded, self._failed, self._yielded + len(self))

    def __len__(self) -> int:
        return len(self._unread)

    def __repr__(self) -> str:
        return f"<as_completed: {plural(self._yielded, 'run')} read, {len(self):,} left>"
