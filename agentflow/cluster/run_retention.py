"""What a live cluster keeps of its runs once no variable names them any more.

Law: a run that is under way is never let go. Of one that has ended, the values stay while somebody holds the run, or a
run that took them over; after that the newest stay, as many bytes as `most_bytes` says. Its tables stay longer: those
of the newest `most_runs` such runs.

A run is collected on any thread, at any moment, also in the middle of code that has a lock. So all that happens then is
a note to the cluster's loop, where everything here runs that is not in `Shelf`.
"""

from __future__ import annotations

import functools
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping
from itertools import islice
from typing import Any

from agentflow._util.forks import free_in_children
from agentflow.cluster.run import Run
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import RunState
from agentflow.core.nodes.messages import growth_of
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.workflow import outline
from agentflow.ids import AttemptId, RunId
from agentflow.objects import ObjectStore
from agentflow.objects.sizes import size_bytes

__all__ = ["KEPT_BYTES", "KEPT_RUNS", "Keeper", "Shelf"]

KEPT_BYTES = 32 << 20
KEPT_RUNS = 5_000

SMALL_CALLS = 4096
"""Functions with so few bytes of arguments stay when the values go, so that these can be computed again."""

SAMPLE = 64
"""Of a workflow with more calls than these, the first tell how much all of them hold."""

AT_ONCE = 64
"""So many runs are forgotten together: the masters then write one entry for all of them."""


class Shelf(MutableMapping[RunId, Run]):
    """Every run of a cluster, by id. One that nobody holds is made again, with what it knew, when it is asked for.

    Parameters
    ----------
    tell : callable
        Called when a run is held by nobody any more, on any thread: it may take no lock.
    """

    def __init__(self, tell: Callable[[], None]) -> None:
        self.dropped: deque[RunId] = deque()
        self.is_told = False
        self._tell = tell
        self._known: dict[RunId, dict[str, Any]] = {}
        self._held: dict[RunId, weakref.ref[Run]] = {}
        self._lock = free_in_children(threading.RLock())  # collecting garbage in here may run any code

    def __setitem__(self, run_id: RunId, run: Run) -> None:
        self._known[run_id] = vars(run)
        self._held[run_id] = weakref.ref(run, functools.partial(self._drop, run_id))

    def __getitem__(self, run_id: RunId) -> Run:
        with self._lock:
            held = self._held[run_id]()
            if held is None:
                held = Run.__new__(Run)
                held.__dict__ = self._known[run_id]
                self[run_id] = held
            return held

    def __delitem__(self, run_id: RunId) -> None:
        with self._lock:
            del self._known[run_id], self._held[run_id]

    def __iter__(self) -> Iterator[RunId]:
        return iter(list(self._known))

    def __len__(self) -> int:
        return len(self._known)

    def __contains__(self, run_id: object) -> bool:
        return run_id in self._known

    def _drop(self, run_id: RunId, _: weakref.ref[Run]) -> None:
        self.dropped.append(run_id)
        if not self.is_told:
            self.is_told = True
            self._tell()

    def is_held(self, run_id: RunId) -> bool:
        """Whether somebody has the run."""
        held = self._held.get(run_id)
        return held is not None and held() is not None

    def known(self, run_id: RunId) -> dict[str, Any] | None:
        """What a run knows, without making it again; None if there is no such run."""
        return self._known.get(run_id)


class Keeper:
    """Lets go of what nobody can ask for any more.

    Parameters
    ----------
    shelf : Shelf
        The runs.
    objects : ObjectStore
        Where their values and calls are.
    plane : callable
        Gives the control plane to read from.
    forget : callable
        Asks the masters to drop the tables of some runs.
    most_bytes, most_runs : int
        How much stays of runs that nobody holds.
    """

    def __init__(
        self,
        shelf: Shelf,
        objects: ObjectStore,
        plane: Callable[[], Plane],
        forget: Callable[[list[RunId]], None],
        *,
        most_bytes: int = KEPT_BYTES,
        most_runs: int = KEPT_RUNS,
    ) -> None:
        self._shelf = shelf
        self._objects = objects
        self._plane = plane
        self._tables: Mapping[RunId, RunState] = {}
        self._forget = forget
        self.most_bytes = most_bytes
        self.most_runs = most_runs
        self._bytes = 0
        self._sizes: dict[RunId, int] = {}
        self._ended: dict[RunId, None] = {}
        # Values that a run took over from another: who has them, and which of them their maker let go.
        self._taken: dict[AttemptId, set[RunId]] = {}
        self._orphans: set[AttemptId] = set()
        self._taking: dict[RunId, set[RunId]] = {}
        # Runs whose values went, with the last attempt there was then: what a retry made since is there.
        self._gone: dict[RunId, AttemptId] = {}
        self._unforgotten: list[RunId] = []
        self._others: set[RunId] = set()

    def leave_to_others(self, run_id: RunId) -> None:
        """Let go of nothing of a run that another program submitted: that one may hold it."""
        self._others.add(run_id)

    def note_taking(self, run_id: RunId, sources: Iterable[RunId]) -> None:
        """Keep the values of some runs until another, which takes them over, has ended."""
        self._taking[run_id] = set(sources)

    def sweep(self) -> None:
        """Look at every run that was dropped since the last time, and let go of what is too much."""
        shelf = self._shelf
        shelf.is_told = False  # whatever is dropped from here on is told again
        self._tables = self._plane().runs
        for run_id in [each for each in self._taking if self._is_done(each)]:
            shelf.dropped.extend(self._taking.pop(run_id))
            self._note_taken(run_id)
        wanted = set().union(*self._taking.values()) if self._taking else ()
        early = []
        while shelf.dropped:
            run_id = shelf.dropped.popleft()
            if run_id in shelf and self._is_behind(run_id):
                early.append(run_id)
            elif (
                run_id in shelf
                and not shelf.is_held(run_id)
                and self._is_done(run_id)
                and run_id not in wanted
                and run_id not in self._others
            ):
                self._ended.setdefault(run_id)
                if run_id not in self._sizes:
                    self._sizes[run_id] = size = self._size_of(run_id)
                    self._bytes += size
        shelf.dropped.extend(early)
        while self._bytes > self.most_bytes:
            run_id = next(iter(self._sizes))
            self._bytes -= self._sizes.pop(run_id)
            if not shelf.is_held(run_id):
                self._let_go(run_id)
        if len(self._ended) >= self.most_runs + AT_ONCE:
            oldest = list(self._ended)[: len(self._ended) - self.most_runs]
            for run_id in oldest:
                del self._ended[run_id]
            self._drop_tables([each for each in oldest if each in shelf and not shelf.is_held(each)])

    def is_gone(self, run_id: RunId, attempt: AttemptId) -> bool:
        """Whether the value that an attempt made was let go."""
        return attempt <= self._gone.get(run_id, -1) and attempt not in self._orphans

    def has_let_go(self, run_id: RunId) -> bool:
        """Whether the values of a run were let go, once at least."""
        return run_id in self._gone

    def try_again(self, run_id: RunId) -> None:
        """Ask for a run's tables to be dropped once more, some time: the masters have not done it."""
        self._unforgotten.append(run_id)

    def _is_done(self, run_id: RunId) -> bool:
        known = self._shelf.known(run_id)
        return known is None or bool(known["_done"])

    def _is_behind(self, run_id: RunId) -> bool:
        """Whether a run has ended and the tables here do not say so yet: they would tell too few bytes."""
        run = self._tables.get(run_id)
        return self._is_done(run_id) and (run is None or run.left > 0)

    def _own(self, run_id: RunId) -> set[AttemptId]:
        run = self._tables.get(run_id)
        return set() if run is None else {row.attempt for row in run.history}

    def _size_of(self, run_id: RunId) -> int:
        run, known = self._tables.get(run_id), self._shelf.known(run_id)
        # Somebody may have looked at a run whose values went before: those count no more.
        rows = () if run is None else run.history
        values = sum(row.bytes for row in rows if not self.is_gone(run_id, row.attempt))
        return values + (0 if known is None else calls_size(known["flow"]))

    def _note_taken(self, run_id: RunId) -> None:
        known = self._shelf.known(run_id)
        for attempt in set() if known is None else set(known["_value"]) - self._own(run_id) - {-1}:
            self._taken.setdefault(attempt, set()).add(run_id)

    def _let_go(self, run_id: RunId) -> None:
        """Let go of a run's values, but for those that others took over; and of its calls, if these hold much."""
        known = self._shelf.known(run_id)
        if known is None:
            return
        own = self._own(run_id)
        self._gone[run_id] = max(own, default=-1)
        for attempt in own:
            if self._taken.get(attempt):
                self._orphans.add(attempt)
            else:
                self._delete(attempt)
        for attempt in set(known["_value"]) & self._taken.keys():
            takers = self._taken[attempt]
            takers.discard(run_id)
            if not takers:
                del self._taken[attempt]
                if attempt in self._orphans:
                    self._orphans.remove(attempt)
                    self._delete(attempt)
        # This runs on the loop, so it asks the store nothing: an answer would wait for an outage to end.
        for attempt in own:
            self._objects.delete(("payload", growth_of(attempt)))
        run = self._tables.get(run_id)
        if (run is not None and run.within) or calls_size(known["flow"]) > SMALL_CALLS:
            self.release_calls(run_id)

    def release_calls(self, run_id: RunId) -> None:
        """Drop the functions and arguments of a run that has ended; its tables and values stay."""
        known = self._shelf.known(run_id)
        if known is not None:
            self._objects.delete(("payload", known["key"]))
            known["flow"] = outline(known["flow"])

    def _delete(self, attempt: AttemptId) -> None:
        for kind in ("value", "error"):
            self._objects.delete((kind, attempt))

    def _drop_tables(self, runs: list[RunId]) -> None:
        for run_id in runs:
            self._bytes -= self._sizes.pop(run_id, 0)
            self._let_go(run_id)
            self._objects.delete(("payload", self._shelf[run_id].key))
            self._gone.pop(run_id, None)
            del self._shelf[run_id]
        again, self._unforgotten = self._unforgotten, []
        self._forget(runs + again)


def calls_size(flow: Workflow) -> int:
    """The bytes that the functions and arguments of a workflow hold, roughly."""
    some = list(islice(flow.calls.values(), SAMPLE))
    held = [(call.args, call.kwargs, [cell.cell_contents for cell in _cells(call.fn)]) for call in some]
    return sum(map(size_bytes, held)) * len(flow.calls) // len(some) if some else 0


def _cells(fn: Any) -> list[Any]:
    cells = getattr(fn, "__closure__", None)
    return [cell for cell in cells if _is_full(cell)] if type(cells) is tuple else []


def _is_full(cell: Any) -> bool:
    try:
        cell.cell_contents  # noqa: B018
    except ValueError:
        return False
    return True
