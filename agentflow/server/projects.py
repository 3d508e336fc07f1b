"""Decides which process of a home's worker runs an order, so that every run gets the code of its own program.

Law: an order runs in the worker's own process if `ProgramModules` admits its run, and otherwise in a `GuestProcess` for
its import path. A guest decides in the same way, so two editions of one project can run at the same time too.
"""

from __future__ import annotations

import functools
import sys
import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from agentflow._util.user_code import is_installed
from agentflow._util.versions import python_here
from agentflow.core.nodes.messages import Order
from agentflow.execution.launcher import Activity
from agentflow.execution.process_batch import forget_shipped
from agentflow.execution.run_code import RunCode, Source, code_in, unpack_code
from agentflow.ids import AttemptId, NodeId, RunId
from agentflow.objects.shared_files import SharedFiles
from agentflow.remote.home import Home
from agentflow.runtime.ports import ReportEnds
from agentflow.server.guest_process import GuestProcess
from agentflow.server.program_modules import Admission, ProgramModules

__all__ = ["Projects"]

REMEMBERED_RUNS: Final = 1024
"""How many runs a process remembers the place of; it decides again for the others."""

IDLE_GUESTS: Final = 3
"""How many guests without work are kept when another one is needed."""


class _Place(NamedTuple):
    """Where a run's orders go: to a guest, or to this process while its modules have this edition."""

    guest: GuestProcess | None
    edition: int = -1


class Projects:
    """The processes in which a worker runs the projects that share its home; one thread at a time may launch.

    Parameters
    ----------
    home : Home
        The worker's.
    objects : SharedFiles
        Its store.
    start_guest : callable
        Starts a process that launches orders as this one does.
    forget : callable
        Drops the cached calls of a payload.
    is_guest : bool
        Whether this process is a guest: it takes its first run in any case.
    """

    def __init__(
        self,
        home: Home,
        objects: SharedFiles,
        start_guest: Callable[[], GuestProcess],
        forget: Callable[[str], None],
        *,
        is_guest: bool,
    ) -> None:
        self._home = home
        self._objects = objects
        self._start_guest = start_guest
        self._forget = forget
        self._is_guest = is_guest
        self._first_path = tuple(sys.path)
        self._modules = ProgramModules()
        self._guests: dict[tuple[str, ...], GuestProcess] = {}
        self._places: dict[tuple[RunId, str], _Place] = {}
        self._admissions = 0

    def launch(
        self,
        node_id: NodeId,
        incarnation: int,
        attempt: AttemptId,
        work: Order | Sequence[Order],
        done: ReportEnds,
        *,
        is_idle: Callable[[], bool],
    ) -> bool:
        """Give work to a guest and return True; or prepare this process for it and return False."""
        first = work if isinstance(work, Order) else work[0]
        run, payload = first.run, first.payload
        place = self._places.get((run, payload))
        if place is None or (
            not place.guest.keep() if place.guest else place.edition != self._modules.edition
        ):
            if (code := self._code_of(payload)) is None:
                return False  # reading the calls reports that they are lost
            if len(self._places) >= REMEMBERED_RUNS:
                del self._places[next(iter(self._places))]
            place = self._places[run, payload] = self._place(code, is_idle())
            self._forget(payload)
        if place.guest is None:
            return False
        place.guest.launch(node_id, incarnation, attempt, work, done)
        return True

    def abandon(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> bool:
        """Abandon an attempt if a guest has it; return whether one has."""
        return any(each.abandon(node_id, incarnation, attempt) for each in list(self._guests.values()))

    def activities(self) -> list[Activity]:
        """Return what the guests have reported last."""
        return [each.activity for each in list(self._guests.values())]

    def close(self, timeout_secs: float) -> None:
        """End the guests; running tasks get this long."""
        guests, limit = list(self._guests.values()), time.monotonic() + timeout_secs
        for each in guests:
            each.end()
        for each in guests:
            each.join(max(0.0, limit - time.monotonic()))

    def pool_setup(self) -> Callable[[], None]:
        """Return what a process of this one's pool calls before a task, to import as this one does."""
        modules = self._modules
        return functools.partial(_follow, self._admissions, modules.path or self._first_path, modules.sources)

    def _code_of(self, payload: str) -> RunCode | None:
        try:
            with self._objects.open_packed(("payload", payload)) as file:
                packed = code_in(file)
        except FileNotFoundError:
            return None
        if packed == b"":  # an earlier release stored the run, and the folders of all programs in one list
            path = (*self._first_path, *self._home.module_folders())
            return RunCode(python_here(), path, tuple(filter(is_installed, path)), {})
        return None if packed is None else unpack_code(packed)

    def _place(self, code: RunCode, is_idle: bool) -> _Place:
        modules = self._modules
        path = modules.path_for(code)
        guest = self._guests.get(path)
        if guest is not None and not guest.keep():
            guest = None
        if guest is None or path == modules.path:  # else the guest has the project's modules and caches
            must = self._is_guest and modules.path is None
            admission = modules.admit(path, code.sources, is_idle=is_idle, must=must)
            if admission is Admission.DROPPED:
                self._objects.forget_calls()
                self._objects.forget_values()
            if admission is not Admission.REFUSED:
                self._admissions += 1
                return _Place(None, modules.edition)
        if guest is None:
            self._make_room()
            guest = self._start_guest()
        self._guests.pop(path, None)
        self._guests[path] = guest  # the one that was used last comes last
        return _Place(guest)

    def _make_room(self) -> None:
        idle = [path for path, each in self._guests.items() if each.is_idle]
        for path in idle[:-IDLE_GUESTS]:
            self._guests.pop(path).end()


class _Pooled:
    """The state of a process of a worker's pool, which runs one task at a time."""

    modules: ProgramModules | None = None
    admissions = -1


def _follow(admissions: int, path: tuple[str, ...], sources: dict[str, Source]) -> None:
    if admissions != _Pooled.admissions:
        modules = _Pooled.modules = _Pooled.modules or ProgramModules()
        if modules.admit(path, sources, is_idle=True, must=True) is Admission.DROPPED:
            forget_shipped()
        _Pooled.admissions = admissions
