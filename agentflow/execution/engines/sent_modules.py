"""Gives each call in a worker of Dask or Ray the modules of its own program.

Other people may use that process, so `sys.path` is left alone, and the sources are offered only while a call runs.
Between calls, the engine's own tasks get back the modules that they may be using. The modules of a program that hides none
of those stay imported.

Invariant: calls that run at the same time have the same sources, or come from one program and agree on the modules that
they share. Other calls take turns, because a process has only one `sys.modules`.
"""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import os
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

from agentflow._util.patching import Patches
from agentflow.errors import Refused
from agentflow.execution.processes.importer import IMPORTER, is_current, is_engine
from agentflow.execution.processes.run_code import RunCode, unpack_code
from agentflow.execution.reach.local_code import Source, SourceLoader
from agentflow.executors.own_modules import module_attribute

KEPT_TURNS: Final = 4
"""How many programs keep their imported modules while it is another's turn."""

PATIENCE_SECS: Final = 1.0
"""How long a call at first holds back so that a waiting program gets its turn.

It cannot wait for ever, since a running call may need it. The time doubles whenever it was too short.
"""

POLL_SECS: Final = 0.25


@dataclasses.dataclass(eq=False)
class _Turn:
    """The sources of some calls, and between their turns the modules that they have imported."""

    program: str = ""
    sources: Mapping[str, Source] = dataclasses.field(default_factory=dict)
    modules: dict[str, ModuleType] = dataclasses.field(default_factory=dict)
    hides_own: bool = False
    """Whether it replaces or puts aside modules that the engine's own tasks can import."""

    def add(self, sources: Mapping[str, Source]) -> None:
        self.sources = {**self.sources, **sources}
        self.hides_own |= _hide_own(sources)

    def added_by(self, code: RunCode) -> dict[str, Source]:
        return {name: code.sources[name] for name in code.sources.keys() - self.sources.keys()}

    def suits(self, code: RunCode) -> bool:
        """Return whether a call may use these modules. A program's later runs have the modules that it has imported since."""
        if code.program != self.program:
            return code.sources == self.sources
        agrees = all(self.sources.get(name, source) == source for name, source in code.sources.items())
        # The engine's own tasks may be using these modules, so they must not be put aside for a further one.
        return agrees and (self.hides_own or not _hide_own(self.added_by(code)))


@dataclasses.dataclass(eq=False)
class _Arrival:
    code: RunCode
    arrived_at: float


class _Turns:
    """Decides whose calls run in this process. `_changed` guards it, and the attributes of the importer."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._turn = _Turn()
        self._resting: _Turn | None = None
        """The turn to return to when no call runs, if the present one hides the engine's modules."""
        self._earlier: collections.deque[_Turn] = collections.deque(maxlen=KEPT_TURNS)
        self._running: list[_Arrival] = []
        self._waiting: list[_Arrival] = []
        self._patience_secs = PATIENCE_SECS
        self._opened_at = 0.0
        """The calls that arrived before this time join the present turn without holding back."""
        self._patches = Patches()

    @contextlib.contextmanager
    def importing_from(self, code: bytes) -> Iterator[None]:
        """Offer the modules of a packed `RunCode` for the duration of a call, which may have to wait for its turn."""
        call = _Arrival(unpack_code(code), time.monotonic())
        try:
            with self._changed:
                if may_begin := not self._waiting and (not self._running or self._may_join(call.code)):
                    self._begin(call)
            if not may_begin:
                with _outside_dask_pool():
                    self._await_turn(call)
            yield
        finally:
            self._end(call)

    def _await_turn(self, call: _Arrival) -> None:
        with self._changed:
            self._waiting.append(call)
            while not self._may_begin(call):
                self._changed.wait(POLL_SECS)
            self._waiting.remove(call)
            self._begin(call)
            self._changed.notify_all()

    def _may_begin(self, call: _Arrival) -> bool:
        code, ahead = call.code, self._waiting[: self._waiting.index(call)]
        if not self._running:
            return not ahead
        if not self._may_join(code):
            self._check_no_deadlock(code)
            return False
        if (
            code.is_nested
            or call.arrived_at <= self._opened_at
            or all(self._may_join(each.code) for each in ahead)
        ):
            return True
        if has_lost_patience := (now := time.monotonic()) > call.arrived_at + self._patience_secs:
            self._patience_secs, self._opened_at = 2 * self._patience_secs, now
        return has_lost_patience

    def _may_join(self, code: RunCode) -> bool:
        """Return whether a call may run beside those that are running."""
        if not self._turn.suits(code):
            return False
        added = self._turn.added_by(code)
        has_strangers = any(each.code.program != code.program for each in self._running)
        return not added or not (has_strangers or _is_any_imported_otherwise(added))

    def _check_no_deadlock(self, code: RunCode) -> None:
        """Refuse to wait if the running calls may be waiting, in another worker, for the call that submitted this one.

        Of two such programs only the one with the lower id may wait, so there is no cycle.
        """
        if code.is_nested and IMPORTER.has_submitted and code.program >= self._turn.program:
            raise Refused(
                "this call was submitted by a task, and its worker is running tasks with other modules that submit calls too. "
                "They could wait for each other for ever, so it was not started. Run the two one after the other, or give "
                "the nested calls retries="
            )

    def _begin(self, call: _Arrival) -> None:
        code = call.code
        if not self._running and not self._may_join(code):
            self._switch(code)
        turn = self._turn
        if added := turn.added_by(code):
            turn.add(added)
        if not self._running:
            turn.program, self._opened_at = code.program, time.monotonic()
        self._running.append(call)
        IMPORTER.sources, IMPORTER.program = turn.sources, turn.program
        self._patches.hold(call)
        if turn.sources:
            self._patches.add_finder(IMPORTER)

    def _switch(self, code: RunCode) -> None:
        """Change to the call's own last turn, or to a new one."""
        last, self._patience_secs = self._turn, PATIENCE_SECS
        found = next((each for each in self._earlier if each.suits(code)), None)
        turn, is_new = found or _Turn(), found is None
        restored = turn.modules
        self._resume(turn)
        turn.add(turn.added_by(code))
        if is_new and _hide_own(last.sources):
            # A file was edited. Where only our calls have imported the old version, the engine should read the new one.
            last.modules = {name: each for name, each in last.modules.items() if not _is_ours(each)}
        is_imported = _is_any_imported_otherwise(code.sources)
        turn.hides_own = turn.hides_own or is_imported or any(map(_package_of, last.modules))
        # A turn that will be put aside must not take any of the engine's modules with it.
        if is_imported or (is_new and turn.hides_own):
            removed = IMPORTER.unload(_unloadable(turn.sources))
            last.modules |= {name: removed[name] for name in removed.keys() - restored.keys()}
        if turn.hides_own:
            self._resting = last
        self._drop_unneeded(code.program)

    def _drop_unneeded(self, program: str) -> None:
        """Forget the earlier turns that have no modules, and those of a program that none of the waiting calls can use."""
        for each in list(self._earlier):
            is_outdated = each.program == program and not any(each.suits(call.code) for call in self._waiting)
            if is_outdated or not each.modules:
                self._earlier.remove(each)

    def _resume(self, turn: _Turn) -> None:
        """Put the modules of the present turn aside, with those that another turn replaces, and bring that one's back."""
        if turn in self._earlier:
            self._earlier.remove(turn)
        last, self._turn = self._turn, turn
        self._earlier.appendleft(last)
        last.modules = IMPORTER.unload(_unloadable({**last.sources, **turn.sources}))
        IMPORTER.restore(turn.modules)
        turn.modules = {}

    def _end(self, call: _Arrival) -> None:
        with self._changed:
            for calls in (self._running, self._waiting):
                if call in calls:
                    calls.remove(call)
            self._patches.release(call)
            if not self._running:
                IMPORTER.sources, IMPORTER.program, IMPORTER.has_submitted = {}, "", False
                if (resting := self._resting) is not None:
                    self._resting = None
                    self._resume(resting)
            self._changed.notify_all()


def _unloadable(sources: Mapping[str, Source]) -> list[str]:
    return [name for name in sources if not is_engine(name)]


def _is_any_imported_otherwise(sources: Mapping[str, Source]) -> bool:
    return any(
        _differs(sys.modules[name], sources[name]) for name in _unloadable(sources) if name in sys.modules
    )


def _hide_own(sources: Mapping[str, Source]) -> bool:
    return any(_has_other_version(name, sources[name]) for name in _unloadable(sources))


def _has_other_version(name: str, source: Source) -> bool:
    """Return whether this process's own path has another text for a module."""
    if (spec := _package_of(name)) is None:
        return False
    if parts := name.split(".")[1:]:
        stems = [os.path.join(folder, *parts) for folder in spec.submodule_search_locations or ()]
        files = [file for stem in stems for file in (f"{stem}.py", os.path.join(stem, "__init__.py"))]
    else:
        files = [spec.origin] if spec.origin else []
    return not all(is_current(Source(file, source.text)) for file in files)


def _package_of(name: str) -> ModuleSpec | None:
    """Find a module's top-level package in this process's own path, without importing it."""
    return IMPORTER.find_own(name.partition(".")[0])


def _is_ours(module: ModuleType) -> bool:
    """Return whether a module was imported for a call, or is a mere folder."""
    loader, file = module_attribute(module, "__loader__"), module_attribute(module, "__file__")
    return isinstance(loader, SourceLoader) or file is None


def _differs(module: ModuleType, source: Source) -> bool:
    """Return whether a module was imported from another source."""
    loader = module_attribute(module, "__loader__")
    if isinstance(loader, SourceLoader):
        return loader.source.text != source.text
    if (file := module_attribute(module, "__file__")) is None:
        return module_attribute(module, "__path__") is not None  # a folder of the same name
    try:
        import psutil

        # The engine has imported it, at some time since this process started.
        with open(file, "rb") as opened:
            is_edited = os.stat(file).st_mtime > psutil.Process().create_time() + 1.0
            return is_edited or opened.read() != source.text
    except OSError:
        return True


@contextlib.contextmanager
def _outside_dask_pool() -> Iterator[None]:
    """Free this thread's place in a Dask worker, where the running calls may be waiting for tasks of their own."""
    pool = sys.modules.get("distributed.threadpoolexecutor")
    if pool is None or not getattr(pool.thread_state, "proceed", False):
        yield
        return
    distributed = sys.modules["distributed"]
    distributed.secede()
    try:
        yield
    finally:
        distributed.rejoin()


importing_from: Final = _Turns().importing_from
