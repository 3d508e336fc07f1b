"""Gives each call in a worker of Dask or Ray the modules of its own program.

Other people may use that process, so `sys.path` is left alone, and the sources are offered only while a call runs.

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
from types import ModuleType
from typing import Final

from agentflow._util.patching import Patches
from agentflow.errors import Refused
from agentflow.execution.importer import IMPORTER, Source, SourceLoader, is_engine
from agentflow.execution.run_code import RunCode, unpack_code
from agentflow.executors.own_modules import module_attribute

__all__ = ["importing_from"]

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

    program: str
    sources: Mapping[str, Source]
    modules: dict[str, ModuleType] = dataclasses.field(default_factory=dict)

    def suits(self, code: RunCode) -> bool:
        """Return whether a call may use these modules. A program's later runs have the modules that it has imported since."""
        if code.program != self.program:
            return code.sources == self.sources
        return all(self.sources.get(name, source) == source for name, source in code.sources.items())


@dataclasses.dataclass(eq=False)
class _Call:
    code: RunCode
    arrived_at: float


class _Turns:
    """Decides whose calls run in this process. `_changed` guards it, and the attributes of the importer."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._turn = _Turn("", {})
        self._earlier: collections.deque[_Turn] = collections.deque(maxlen=KEPT_TURNS)
        self._running: list[_Call] = []
        self._waiting: list[_Call] = []
        self._patience_secs = PATIENCE_SECS
        self._opened_at = 0.0
        """The calls that arrived before this time join the present turn without holding back."""
        self._patches = Patches()

    @contextlib.contextmanager
    def importing_from(self, code: bytes) -> Iterator[None]:
        """Offer the modules of a packed `RunCode` for the duration of a call, which may have to wait for its turn."""
        call = _Call(unpack_code(code), time.monotonic())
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

    def _await_turn(self, call: _Call) -> None:
        with self._changed:
            self._waiting.append(call)
            while not self._may_begin(call):
                self._changed.wait(POLL_SECS)
            self._waiting.remove(call)
            self._begin(call)
            self._changed.notify_all()

    def _may_begin(self, call: _Call) -> bool:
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
        added = self._added_by(code)
        has_strangers = any(each.code.program != code.program for each in self._running)
        return not added or not (has_strangers or _is_any_imported_otherwise(added))

    def _added_by(self, code: RunCode) -> dict[str, Source]:
        return {name: code.sources[name] for name in code.sources.keys() - self._turn.sources.keys()}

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

    def _begin(self, call: _Call) -> None:
        code = call.code
        if not self._running and not self._may_join(code):
            self._switch(code)
        turn = self._turn
        if added := self._added_by(code):
            turn.sources = {**turn.sources, **added}
        if not self._running:
            turn.program, self._opened_at = code.program, time.monotonic()
        self._running.append(call)
        IMPORTER.sources, IMPORTER.program = turn.sources, turn.program
        self._patches.hold(call)
        if turn.sources:
            self._patches.add_finder(IMPORTER)

    def _switch(self, code: RunCode) -> None:
        """Put the modules of the last turn aside, and bring back those of the call's own last turn."""
        last, self._patience_secs = self._turn, PATIENCE_SECS
        last.modules = IMPORTER.unload(_unloadable(last.sources))
        suitable = (each for each in self._earlier if each.suits(code))
        if turn := next(suitable, None):
            self._earlier.remove(turn)
            IMPORTER.unload(_unloadable(turn.sources))
            IMPORTER.restore(turn.modules)
        if _is_any_imported_otherwise(code.sources):
            IMPORTER.unload(_unloadable({**(turn.sources if turn else {}), **code.sources}))
        self._turn = _Turn(code.program, turn.sources if turn else code.sources)
        is_outdated = last.program == code.program and not any(
            last.suits(each.code) for each in self._waiting
        )
        if last.modules and not is_outdated:
            self._earlier.appendleft(last)

    def _end(self, call: _Call) -> None:
        with self._changed:
            for calls in (self._running, self._waiting):
                if call in calls:
                    calls.remove(call)
            self._patches.release(call)
            if not self._running:
                IMPORTER.sources, IMPORTER.program, IMPORTER.has_submitted = {}, "", False
            self._changed.notify_all()


def _unloadable(sources: Mapping[str, Source]) -> list[str]:
    return [name for name in sources if not is_engine(name)]


def _is_any_imported_otherwise(sources: Mapping[str, Source]) -> bool:
    return any(
        _differs(sys.modules[name], sources[name]) for name in _unloadable(sources) if name in sys.modules
    )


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
