"""Chooses the process in which a home's worker runs a task, so that every run has its own program's code and surroundings.

A task runs in the worker's process if `Occupancy` and `ProgramModules` admit its run, and otherwise in a `GuestProcess` for
its import path and surroundings. A guest chooses in the same way, so two versions of one project can also run at the same
time.
"""

from __future__ import annotations

import dataclasses
import functools
import logging
import os
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from agentflow._util.system.packages import Packages
from agentflow.core.nodes.messages import Order
from agentflow.errors import Refused
from agentflow.errors.user_code import is_installed, is_library
from agentflow.execution.launching.launcher import Activity
from agentflow.execution.processes.importer import IMPORTER
from agentflow.execution.processes.process_batch import forget_shipped
from agentflow.execution.processes.run_code import RunCode, code_in, unpack_code
from agentflow.execution.reach.local_code import Source
from agentflow.execution.telemetry.stacks import Stack
from agentflow.execution.worker.call_tables import TABLE_CACHE_SECS
from agentflow.executors.variables import working_folder
from agentflow.ids import AttemptId, NodeId, RunId
from agentflow.objects.shared_files import SharedFiles
from agentflow.remote.homes.home import Home
from agentflow.remote.homes.run_variables import read_variables
from agentflow.runtime.ports import ReportEnds
from agentflow.serialization.versions import python_here
from agentflow.server.guest_process import GuestProcess
from agentflow.server.handover import has_variables_of_calls, reset_pool_variables
from agentflow.server.program_modules import Decision, ProgramModules
from agentflow.server.surroundings import Occupancy, Surroundings, move_into

REMEMBERED_RUNS: Final = 1024
"""The number of runs whose route is cached."""

IDLE_GUESTS: Final = 3
"""How many idle guests are kept when another one is started."""

_log = logging.getLogger("agentflow")


class _Guest(NamedTuple):
    """A guest, with what it has been sent. It checks each run again itself."""

    process: GuestProcess
    path: tuple[str, ...]
    occupancy: Occupancy


class _Route(NamedTuple):
    """Where a run's tasks go, to a guest or to this process, for as long as that has this generation."""

    code: RunCode
    guest: _Guest | None
    generation: int


class Projects:
    """The processes in which a worker runs the projects that share its home. `launch` is not thread-safe.

    Parameters
    ----------
    home : Home
        The worker's home.
    objects : SharedFiles
        The home's store.
    start_guest : callable
        Starts an additional process with the same settings as this one, given its import path and surroundings.
    forget : callable
        Drops the cached calls of a payload.
    is_guest : bool
        Whether this process is itself a guest, which always accepts its first run.
    """

    def __init__(
        self,
        home: Home,
        objects: SharedFiles,
        start_guest: Callable[[Sequence[str], Surroundings], GuestProcess],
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
        self._start = Surroundings.here(working_folder())
        self._occupancy = Occupancy(self._start)
        self._guests: list[_Guest] = []
        """The most recently chosen one is last. Other threads read the list, so it is replaced and never changed."""
        self._routes: dict[tuple[RunId, str], _Route] = {}
        self._program_of: dict[RunId, str] = {}
        """For the runs that are routed to this process. Other threads look up single entries."""
        self._programs: set[str] = set()
        """Those whose calls may have changed this process's variables."""
        self._admissions = 0
        self._checked = "", 0.0
        """The payload whose code was read last, and until when that is trusted."""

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
        """Send work to a guest and return True, or prepare this process for it and return False."""
        first = work if isinstance(work, Order) else work[0]
        run, payload = first.run, first.payload
        route = self._routes.get((run, payload))
        if payload != self._checked[0] or time.monotonic() > self._checked[1]:
            self._checked = payload, time.monotonic() + TABLE_CACHE_SECS
            self._occupancy.note_installed()
            if route is not None and self._code_of(payload) != route.code:
                route = None  # the run is retried with edited modules
        if route is None or not self._is_valid(route):
            if (code := self._code_of(payload)) is None:
                return False  # the launcher will report that the calls are lost
            if len(self._routes) >= REMEMBERED_RUNS:
                oldest_run, oldest_payload = next(iter(self._routes))
                del self._routes[oldest_run, oldest_payload]
                self._program_of.pop(oldest_run, None)
            route = self._routes[run, payload] = self._choose_route(
                code, self._surroundings_of(run, code), is_idle()
            )
            self._forget(payload)
        if route.guest is None:
            self._programs.add(route.code.program)
            self._program_of[run] = route.code.program
            return False
        route.guest.process.launch(node_id, incarnation, attempt, work, done)
        return True

    def recall(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Pass a recall to the guests."""
        for each in self._guests:
            each.process.recall(node_id, incarnation, attempt)

    def abandon(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> bool:
        """Abandon an attempt if a guest has it; return whether one does."""
        return any(each.process.abandon(node_id, incarnation, attempt) for each in self._guests)

    def stack(self, node_id: NodeId, attempt: AttemptId) -> Stack | None:
        """Return where an attempt is, or None if no guest has it."""
        return next(filter(None, (each.process.stack(node_id, attempt) for each in self._guests)), None)

    def activities(self) -> list[Activity]:
        """Return the last reported activity of each guest."""
        return [each.process.activity for each in self._guests]

    def close(self, timeout_secs: float) -> None:
        """Stop the guests, waiting up to `timeout_secs` for running tasks."""
        guests, limit = [each.process for each in self._guests], time.monotonic() + timeout_secs
        for each in guests:
            each.end()
        for each in guests:
            each.join(max(0.0, limit - time.monotonic()))

    def pool_setup(self, run: RunId | None) -> Callable[[], None]:
        """Return the function that a pool process calls before a task of a run, to get this process's modules."""
        path = self._modules.path or self._first_path
        program = None if run is None else self._program_of.get(run)
        return functools.partial(
            _sync_pool_process, self._admissions, path, IMPORTER.sources, IMPORTER.packages, program
        )

    def _is_valid(self, route: _Route) -> bool:
        is_alive = route.guest is None or route.guest.process.keep()
        return is_alive and route.generation == self._generation_of(route.guest)

    def _generation_of(self, guest: _Guest | None) -> int:
        return guest.occupancy.generation if guest else self._modules.generation + self._occupancy.generation

    def _code_of(self, payload: str) -> RunCode | None:
        try:
            with self._objects.open_packed(("payload", payload)) as file:
                packed = code_in(file)
        except FileNotFoundError:
            return None
        if packed == b"":  # the run is from an earlier release, which kept one import path for all programs
            path = (*self._first_path, *self._home.module_folders())
            return RunCode(python_here(), path, tuple(filter(is_installed, path)), {})
        return None if packed is None else unpack_code(packed)

    def _surroundings_of(self, run: RunId, code: RunCode) -> Surroundings:
        """Return a run's surroundings. What is not known is taken from the start of this process."""
        start, origin, home = self._start, code.origin, str(self._home.folder)
        if origin is None:
            folder = start.folder if os.path.isdir(start.folder) else home
            return dataclasses.replace(start, folder=folder, packages={})
        if not os.path.isdir(folder := origin.folder or home):
            raise Refused(
                f"{run} was submitted in the folder {folder}, which no longer exists. Create it and call run.retry(), or "
                "submit the work again"
            )
        if (stored := read_variables(self._home, origin.variables)) is None:
            _log.warning(
                "%s gets the worker's environment variables, since a backup does not have its own", run
            )
        variables, opened_with = stored or (start.variables, "")
        # Without the program's interpreter, the importer refuses the packages that differ in this one.
        python = origin if os.path.exists(origin.executable) else start
        return Surroundings(
            code.program, folder, variables, opened_with, python.executable, python.prefix, origin.packages
        )

    def _choose_route(self, code: RunCode, wanted: Surroundings, is_idle: bool) -> _Route:
        path = self._modules.path_for(code)
        guest = self._find_guest(path, wanted)
        has_project = guest is not None and path != self._modules.path  # with its modules and caches
        if not has_project and self._admit(path, code.sources, wanted, is_idle):
            return _Route(code, None, self._generation_of(None))
        guest = guest or self._new_guest(code, path, wanted)
        guest.occupancy.accept(wanted)
        self._guests = [*(each for each in self._guests if each is not guest), guest]
        return _Route(code, guest, self._generation_of(guest))

    def _admit(
        self, path: tuple[str, ...], sources: Mapping[str, Source], wanted: Surroundings, is_idle: bool
    ) -> bool:
        """Prepare this process for a run, or return False."""
        if force := self._is_guest and self._modules.path is None:
            self._occupancy = Occupancy(dataclasses.replace(wanted, program=""))
        if not self._occupancy.accepts(wanted, is_idle=is_idle):
            return False
        current = self._occupancy.current
        has_served_others = bool(self._programs - {wanted.program})
        must_drop = (
            is_idle and has_served_others and has_variables_of_calls(current.variables, wanted.variables)
        )
        decision = self._modules.admit(path, sources, is_idle=is_idle, force=force, must_drop=must_drop)
        if decision is Decision.REFUSED:
            return False
        if is_idle:
            is_same_program = wanted.is_of_program(current) and not has_served_others
            move_into(wanted, current, is_same_program=is_same_program)
            self._programs.clear()
        if decision is Decision.DROPPED:
            self._objects.forget_calls()
            self._objects.forget_values()
        self._occupancy.accept(wanted)
        IMPORTER.packages = {**IMPORTER.packages, **wanted.packages}
        self._admissions += 1
        return True

    def _find_guest(self, path: tuple[str, ...], wanted: Surroundings) -> _Guest | None:
        for guest in reversed(self._guests):
            process = guest.process
            if (
                guest.path == path
                and guest.occupancy.accepts(wanted, is_idle=process.is_idle)
                and process.keep()
            ):
                return guest
        return None

    def _new_guest(self, code: RunCode, path: tuple[str, ...], wanted: Surroundings) -> _Guest:
        surplus = [each for each in self._guests if each.process.is_idle][:-IDLE_GUESTS]
        for each in surplus:
            each.process.end()
        self._guests = [each for each in self._guests if each not in surplus]
        libraries = self._first_path
        if wanted.prefix != sys.prefix:
            libraries = tuple(
                each for each in code.path if each in code.installed or is_library(each + os.sep)
            )
        # It exports spans as its worker does. Its first run then sets these variables too.
        variables = {name: value for name, value in wanted.variables.items() if not name.startswith("OTEL_")}
        variables |= {
            name: value for name, value in self._start.variables.items() if name.startswith("OTEL_")
        }
        process = self._start_guest(libraries, dataclasses.replace(wanted, variables=variables))
        return _Guest(process, path, Occupancy(wanted))


class _PoolState:
    """The state of a pool process, which runs one task at a time."""

    modules: ProgramModules | None = None
    admissions = -1
    program: str | None = None
    """That of its latest task."""


def _sync_pool_process(
    admissions: int,
    path: tuple[str, ...],
    sources: Mapping[str, Source],
    packages: Packages,
    program: str | None,
) -> None:
    must_drop = False
    if program is not None:
        if _PoolState.program not in (None, program):
            must_drop = reset_pool_variables()
        _PoolState.program = program
    if must_drop or admissions != _PoolState.admissions:
        modules = _PoolState.modules = _PoolState.modules or ProgramModules()
        if modules.admit(path, sources, is_idle=True, force=True, must_drop=must_drop) is Decision.DROPPED:
            forget_shipped()
        _PoolState.admissions, IMPORTER.packages = admissions, packages
