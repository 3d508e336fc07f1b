"""The observation of one call, and its findings.

Invariant: observing never fails a call. If it goes wrong, the result is not stored.
"""

from __future__ import annotations

import functools
import os
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import PurePath
from types import MethodType
from typing import Any, Final

import msgspec

from agentflow._util.patching import Patches
from agentflow.core.scheduling.signatures import name_of
from agentflow.execution.cache.observing.cache_hooks import CACHE_HOOKS
from agentflow.execution.cache.observing.catalogs import Catalogs
from agentflow.execution.cache.observing.environment import Lookups, observe_environment
from agentflow.execution.cache.observing.file_log import FileLog
from agentflow.execution.cache.observing.hints import Hints, is_opaque, places_in
from agentflow.execution.cache.observing.hooks import FILE_HOOKS
from agentflow.execution.cache.observing.memo_files import LOADS
from agentflow.execution.cache.observing.memos import MemoUse
from agentflow.execution.cache.observing.patches import Hook, Hooks, bypasses_hook
from agentflow.execution.cache.observing.randomness import Draws, observe_numpy
from agentflow.execution.cache.stored_arguments import pack_arguments
from agentflow.execution.file_facts.facts import (
    DATA_ASPECTS,
    VARIABLE,
    Aspect,
    Fact,
    current_fact,
    facts_to_store,
)
from agentflow.execution.file_facts.folder_watch import WATCH, Window
from agentflow.execution.file_facts.paths import is_file_name, is_within, leaves, may_hold_path
from agentflow.execution.fingerprints.cache_key import ignored_by_task, positional_names
from agentflow.execution.fingerprints.files import File
from agentflow.execution.global_state.callers import caller
from agentflow.execution.global_state.calls import listener
from agentflow.execution.global_state.numpy_generator import NUMPY
from agentflow.execution.reach.wrappers import ChunkWrapper, function_in
from agentflow.execution.submission.joint_calls import items_and_constants
from agentflow.introspection.clock import word_for_now
from agentflow.introspection.memoized import without_memoize


def _patch_os(patches: Patches) -> None:
    observe_environment(patches)
    patches.undo_later(WATCH, WATCH.stop)


PATCHES: Final = Hooks([FILE_HOOKS, CACHE_HOOKS], {NUMPY: observe_numpy, "os": _patch_os})

HASHING_SHARE: Final = 0.02
"""Hashing large files may add this share to the time of a call."""

_UNHOOKED: Final = "it holds a reference to {0}() whose files cannot be observed; call {0}() by its name"
_ASKS_CLOCK: Final = "it asks for the current date or time"
_DECLARE: Final = "write af.File(path) for each, as an argument or in the function"


# Pickled into homes: its module, its name and the order of its fields must stay.
class Findings(msgspec.Struct, frozen=True, array_like=True):
    """The facts on which a result depends, the reason if it must not be stored, and the reason if it is random."""

    facts: tuple[Fact, ...] = ()
    uncacheable_reason: str = ""
    randomness: str = ""
    has_chart: bool = False
    """Whether the call made or saved a figure, and so depends on Matplotlib's settings."""
    facts_of_rows: tuple[tuple[Fact, ...], ...] = ()
    """For a joint call, the further facts on which each single row depends; see `row_facts`."""
    is_among_values: bool = False
    """For a row of a joint call, whether any of that call's results is not None."""
    had_copies: bool = False
    """Whether the call had copies of the program's variables."""
    has_lost_write: bool = False
    """Whether calls of its function have been seen to change those."""
    settings: tuple[tuple[bytes, bytes], ...] = ()
    """The notes that the cache needs on what its memoized helpers have made; see `memo_settings`."""
    arguments: tuple[bytes, ...] = ()
    """The `Entry.arguments` of a call that may be cached, or those of each of its rows."""
    seeded: tuple[str, ...] = ()
    """The global generators that it has seeded."""


def clock_reason(fn: Any, args: Sequence[Any], kwargs: Mapping[str, Any], hints: Sequence[Hints]) -> str:
    """Return the reason not to use a call's result again if its code asks for the date or time, or ""."""
    for use in (use for hint in hints for use in hint.clocks):
        given = dict(zip(positional_names(fn), args, strict=False)) | dict(kwargs) if use.unless else {}
        value = given.get(use.unless)
        if value is None or (isinstance(value, str | int | float) and not value):
            return _about_clock(fn, use.clock)
    if any(hint.parses_dates for hint in hints) and (word := word_for_now(leaves((*args, *kwargs.values())))):
        return _about_clock(fn, word, "pass the date or time itself")
    return ""


def _about_clock(fn: Any, clock: str, remedy: str = "pass that as an argument") -> str:
    if "clock" in ignored_by_task(fn):
        return ""
    return (
        f'{_ASKS_CLOCK} with {clock}; {remedy}, or keep the first result with @af.cache_key(ignore="clock")'
    )


def _unobserved(error: Exception) -> str:
    return f"what it did could not be observed ({type(error).__name__}: {error})"


class Observation:
    """Observes a call in the current context, and in the threads that it starts, until `close`.

    Those threads share it, and set its fields in single assignments. Only the call itself closes it.

    Parameters
    ----------
    call : partial
        The call.
    code : Hints
        Those of all its code.
    holds_hooks : bool
        Whether it puts the hooks in place itself, as a call without a batch must.
    cache : str
        The folder for which its result is meant, if any. Some of its arguments are then kept.
    is_task : bool
        False for the call of a memoized function.
    outer : Observation, optional
        That of the call within which a memoized function makes this one.

    Attributes
    ----------
    draws : Draws
        The randomness of the call.
    program : str
        The name of the first program that the user's code has started, or "".
    """

    # Most calls leave these as they are.
    has_chart = declares_files = False
    uncacheable_reason = ""
    _files: FileLog | None = None
    _lookups: Lookups | None = None
    _window: Window | None = None
    _memo_use: MemoUse | None = None
    _named: list[str] | None = None
    _declared: frozenset[str] = frozenset()
    _packed_arguments: tuple[bytes, ...] = ()
    program = ""

    def __init__(
        self,
        call: functools.partial[Any],
        code: Hints,
        *,
        holds_hooks: bool = True,
        cache: str = "",
        is_task: bool = True,
        outer: Observation | None = None,
    ) -> None:
        if listener.get() is not None:  # a worker's thread may have been started by a task
            listener.set(None)
        self.is_open = True
        self._call = call
        self._code = code
        self._cache_of_task = cache if is_task else ""
        self._holds_hooks = holds_hooks
        if holds_hooks:
            PATCHES.hold(self)
        reason = (code.clocks or code.parses_dates) and clock_reason(
            call.func, call.args, call.keywords, [code]
        )
        self.uncacheable_reason = reason or code.uncacheable_reason
        arguments = leaves(items_and_constants(call))
        # The others are not kept, since the call may free the items of a list.
        self._arguments = [each for each in arguments if issubclass(type(each), (str, PurePath))]
        readers = filter(bypasses_hook, (function_in(call.func), *arguments))
        if unhooked := code.unhooked or next((reader.__name__ for reader in readers), ""):
            self.uncacheable_reason = _UNHOOKED.format(unhooked)
        self.draws = Draws(code.uses_random, is_task=is_task)
        if outer is not None:
            self.draws.report_to(outer.draws, only_seeds="random" in ignored_by_task(call.func))
        if code.reading_memos:
            self._memo_use = MemoUse(code.reading_memos)
            self.uncacheable_reason = self.uncacheable_reason or self._memo_use.uncacheable_reason
        self._began = time.monotonic()
        try:
            if cache:
                self._packed_arguments = pack_arguments(call)
            self._begin(arguments)
        except Exception as error:
            self.uncacheable_reason = _unobserved(error)
        listener.set(self)

    @property
    def files(self) -> FileLog:
        """The files that the call has used so far. Most calls use none, so this is made on demand."""
        if self._files is None:
            self._files = vars(self).setdefault("_first_files", FileLog())
        return self._files

    @functools.cached_property
    def catalogs(self) -> Catalogs:
        """The definitions in the call's connections to DuckDB."""
        return Catalogs()

    @property
    def lookups(self) -> Lookups:
        """The call's uses of the environment. Most calls have none, so this is made on demand."""
        if self._lookups is None:
            made = Lookups(self._code.memos, self._code.ignored)
            self._lookups = vars(self).setdefault("_first_lookups", made)
        return self._lookups

    def resume(self) -> None:
        """Observe the current context too, in which the call's coroutine runs."""
        listener.set(self)

    def notice(self, hook: Hook, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Run a hook, without observing the hook itself."""
        if not self.is_open:  # its findings are being made, or a thread has outlived the call
            return None
        token = listener.set(None)
        try:
            return hook(self, *args, **kwargs)
        except Exception as error:
            self.uncacheable_reason = _unobserved(error)
            return None
        finally:
            listener.reset(token)

    def watch(self, places: Sequence[str] = (), program: str = "") -> None:
        """Watch folders for the rest of the call, because native code or another process works for it. The user may have named its `program`."""
        self._note_named_files()
        window = self._open_window()
        WATCH.widen(window, places)
        window.has_program |= bool(program)
        self.program = self.program or program

    def note_clock(self, clock: str) -> None:
        """Note that the call asks for the date or time."""
        self.uncacheable_reason = self.uncacheable_reason or _about_clock(self._call.func, clock)

    def is_stored_call(self, fn: Any, cache: str) -> bool:
        """Return True, once, if this task is itself a call of a memoized function, and uses that function's cache."""
        if cache != self._cache_of_task or isinstance(self._call.func, ChunkWrapper):
            return False
        called = function_in(self._call.func)
        called = called.__func__ if type(called) is MethodType else called
        if called is fn or without_memoize(called) is not fn:
            return False
        self._cache_of_task = ""  # any further call is a recursive one
        return True

    def include(self, inner: Findings, declared: Iterable[bytes], accepted: Iterable[Fact]) -> None:
        """Depend on all that a call of a memoized function depends on.

        That call has `declared` some files, and has `accepted` changes of some environment variables.
        """
        self.notice(Observation._include, (inner, declared, accepted), {})

    def _include(self, inner: Findings, declared: Iterable[bytes], accepted: Iterable[Fact]) -> None:
        is_ignored = inner.uncacheable_reason.startswith(_ASKS_CLOCK) and not _about_clock(
            self._call.func, ""
        )
        if not is_ignored:
            self.uncacheable_reason = self.uncacheable_reason or inner.uncacheable_reason
        self.has_chart |= inner.has_chart
        present = [current_fact(VARIABLE, os.fsdecode(fact.path)) for fact in accepted]
        facts = [
            fact
            for fact in (*inner.facts, *present)
            if fact.aspect is not VARIABLE or os.fsdecode(fact.path) not in self._code.ignored
        ]
        paths = set(map(os.fsdecode, declared))
        if facts or paths:
            memos = caller().memos
            self.declares_files |= bool(paths)
            self.files.include(facts, memos)
            for path in paths:
                self.files.read_all(path, memos)

    def close(self, value: Any) -> Findings:
        """Stop observing, and return the findings, given the call's result."""
        self.is_open = False
        try:
            return self._conclude(value)
        except Exception as error:
            return Findings(uncacheable_reason=_unobserved(error))
        finally:
            del self._call, self._arguments  # a thread that outlives the call must not keep its arguments
            if self._window is not None:
                LOADS.remove(self._window)
            if self._memo_use is not None:
                self._memo_use.close()
            if self._holds_hooks:
                PATCHES.release(self, lingers=True)

    def _begin(self, arguments: list[Any]) -> None:
        """Note the files that the call names, and watch folders if native code may open others."""
        is_native = self._code.is_opaque or is_opaque(function_in(self._call.func))
        for argument in arguments:
            if type(argument) is File:
                self._declared |= {os.path.abspath(argument)}
            is_native = is_native or (type(argument) is not str and is_opaque(argument))
        if self._code.names or may_hold_path(self._arguments):
            self._note_named_files()
        if is_native:
            self._open_window()

    def _note_named_files(self) -> list[str]:
        """Note the files that the call's arguments and code name, once. Return the paths of the former."""
        if self._named is None:
            files = self.files
            given = map(str, filter(is_file_name, self._arguments))
            self._named = list(filter(None, map(files.path_of, given)))
            for path in (*self._named, *filter(None, map(files.path_of, self._code.names))):
                files.name(path)
        return self._named

    def _open_window(self) -> Window:
        if self._window is None:
            places = [*places_in(self._arguments), *self._code.places]
            paths = [*self._note_named_files(), *map(os.path.abspath, places)]
            window = WATCH.open(name_of(self._call.func), paths)
            window.has_path = self._code.has_path or bool(paths)
            self._window = vars(self).setdefault("_first_window", window)
            if window is not self._window:  # another thread of the call was faster
                WATCH.close(window)
            elif self._memo_use is not None:
                LOADS.add(window, self._memo_use.native_loads)
        return self._window

    def _conclude(self, value: Any) -> Findings:
        if self._window is not None:
            WATCH.close(self._window)
        reason = self.uncacheable_reason or PATCHES.uncacheable_reason
        settings: tuple[tuple[bytes, bytes], ...] = ()
        if self._memo_use is not None:
            mismatch, made = self._memo_use.check_settings()
            reason = reason or self._memo_use.suspect_load() or mismatch
            settings = tuple(made.items())
        memos = self._code.memos
        randomness = self.draws.close(value)
        findings = Findings(
            uncacheable_reason=reason,
            randomness=randomness,
            has_chart=self.has_chart,
            settings=settings,
            arguments=self._packed_arguments,
            seeded=self.draws.seeded_generators(),
        )
        if not (self._files or memos):
            return findings
        spare_secs = (time.monotonic() - self._began) * HASHING_SHARE
        files = self.files
        facts, change = files.close(memos, self._window)
        if change and self._memo_use is not None:
            change = self._memo_use.outdated_file() or change
        reason = reason or change or self._why_files_were_missed(facts)
        if self._declared:
            # The key has the contents of a `File`, also of one that another task returned. Its stamp must not count.
            facts = [
                fact
                for fact in facts
                if fact.aspect is not Aspect.CONTENTS or not is_within(os.fsdecode(fact.path), self._declared)
            ]
        return msgspec.structs.replace(
            findings, facts=facts_to_store(facts, spare_secs), uncacheable_reason=reason
        )

    def _why_files_were_missed(self, facts: list[Fact]) -> str:
        """Return the reason if the call is known to have used files that were not seen, and declares none."""
        window = self._window
        if window is None or self._declared or self.declares_files:
            return ""
        if window.has_overflowed:
            return f"more files were opened while it ran than the system could report; {_DECLARE}"
        if self.program and window.unwatched_reason:
            return f"the files of the program {self.program} cannot be observed ({window.unwatched_reason}); {_DECLARE}"
        reader = self._code.reader
        if reader and not any(fact.aspect in DATA_ASPECTS for fact in facts):
            elsewhere = "none was in the working directory or in a folder that the call names"
            return (
                f"the files of {reader}() were not seen ({window.unwatched_reason or elsewhere}); {_DECLARE}"
            )
        return ""
