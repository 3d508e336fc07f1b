"""Keeps out the results of a call whose memoized helper may remember an answer that its key does not describe.

A key has the variables of a helper as they are today. A `functools.cache` helper keeps what it computed from earlier ones, as
it does in a plain loop. It may also have read a file while nothing was observing. A `once_per_process` function loads again
when its variables change, so only its files matter, and the memoized helpers that it calls.

Invariant: a result is stored only if each helper was empty when an observed call first used it, and has had the same inputs
at every submission since. A helper that reads nothing but its arguments needs no such history.
"""

from __future__ import annotations

import dataclasses
import threading
import weakref
from collections.abc import Callable, Collection, Iterable
from inspect import CO_VARARGS, CO_VARKEYWORDS
from types import CodeType, FunctionType
from typing import Any, Final, NamedTuple

from agentflow._util.system.forks import free_in_children
from agentflow.execution.cache.observing.memo_files import forget_outdated, outdated_in
from agentflow.execution.cache.observing.memo_settings import Digests, MemoSettings, settings_of
from agentflow.execution.cache.reasons import CHANGED
from agentflow.execution.file_facts.facts import subject_of
from agentflow.execution.fingerprints.part_names import code_part, settings_part
from agentflow.execution.global_state.callers import KNOWN_MEMOS, Definition, definition_of, name_of_code
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.reach.remembered import Remembered, has_plain_keys, memos_named, remembered_by
from agentflow.execution.reach.search import defined_name
from agentflow.execution.task_context.once_per_process import Name, OncePerProcess, count_loads, version_here
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.reach import reach
from agentflow.serialization.pickling import kept_cache

_FILES: Final = "a time when its files were not observed, such as outside a task"
_VARIABLES: Final = "outside a task, when its variables may have been different"
_OTHER_VARIABLES: Final = "a time when its variables were different"
_HELPER: Final = "a time when a helper of its own may have been out of date"


# Pickled into homes: its module, its name and the order of its fields must stay.
class Inputs(NamedTuple):
    """What a survey of some values has found."""

    digest: bytes
    variables: dict[str, int]
    """The checksums of its variables and functions, by their names in messages."""
    ambient: tuple[bytes, ...]
    """The digests of what another process has of its own: environment variables and modules."""
    reads_environment: bool
    has_helpers: bool
    """Whether it has met a `functools.cache` function."""
    only_computes: bool
    """Whether all that it has met is known to use no file."""


# Pickled into homes: its module, its name and the order of its fields must stay.
@dataclasses.dataclass(eq=False)
class Memo:
    """A memoized helper as a submission found it. Its fields do not change.

    It pickles without the last three. Another process has a cache of its own for each version of a notebook's helper, and
    its modules are checked by `ambient`. So only `Inputs.ambient` can change under a cache there.
    """

    module: str
    name: str
    definitions: tuple[Definition, ...]
    """Its entry in `KNOWN_MEMOS`, if it wraps a function of the user's."""
    names: tuple[str, ...]
    """The `memo_name` of that function."""
    reads_files: bool
    """False only if it is known to only compute."""
    reads_variables: bool
    inputs: Inputs
    loader: tuple[Name, bytes] | None
    """The arguments of `version_here`, if it is a `once_per_process` function."""
    settings: MemoSettings | None = None
    """Those of its values, if its call may be cached."""
    helper: Any = None
    holders: dict[int, tuple[weakref.ref[Any], Inputs]] = dataclasses.field(default_factory=dict)
    """The objects that it may get as arguments, such as `self`, with the attributes that its code names, by `id`."""
    is_unchanged: Callable[[], bool] = bool

    def __reduce__(self) -> tuple[Any, ...]:
        return Memo, (
            self.module,
            self.name,
            self.definitions,
            self.names,
            self.reads_files,
            self.reads_variables,
            self.inputs,
            self.loader,
            self.settings,
        )

    @property
    def display_name(self) -> str:
        """Its name in messages."""
        return self.name.rpartition(">.")[2]

    @property
    def may_be_outdated(self) -> bool:
        """Whether its code shows that it reads something besides its arguments."""
        return self.reads_files or self.reads_variables

    @property
    def is_in_key(self) -> bool:
        """Whether the key has all of its value, so that it does not matter from what that was made."""
        if self.settings is None or not self.settings.is_whole:
            return False
        # Edited settings are compared in every process, but the key has only the program's own clients.
        return bool(self.settings.edited) or self.helper is not None

    def note_change(self) -> None:
        """Distrust the helper if its inputs have changed while tasks were running, which may have filled it."""
        if type(self.helper) is MEMOIZED and not self.is_unchanged():
            with _lock:
                history = _histories.setdefault(self.helper, _History())
                history.suspect_period = "while its variables were changing"

    def has_new_settings(self) -> bool:
        """Return whether the program's `functools.cache` function has settings that it lacked at the submission."""
        if self.settings is None or type(self.helper) is not MEMOIZED:
            return False
        return any(
            each.parts and each.arguments not in self.settings.present for each in remembered_by(self.helper)
        )

    def distrust_settings(self) -> None:
        """Forget what the helper seemed to have made, because the program may have edited that before a call saw it."""
        with _lock:
            _histories.setdefault(self.helper, _History()).may_be_edited = True


def memo_of(
    helper: Any,
    functions: Collection[FunctionType],
    objects: Iterable[Any],
    survey: Callable[[Any], Inputs],
    noted: Callable[[bytes], bytes | None] | None,
) -> Memo | None:
    """Describe a memoized helper, given the functions and objects that its call reaches. Return None if it needs no check.

    If the call may be cached, `noted` reads the cache's note on some settings by its key.
    """
    fn, is_loader = helper.__wrapped__, type(helper) is OncePerProcess
    if not is_loader and not is_local(getattr(helper, "__module__", None)):
        return None  # a library's own reads none of the user's variables
    own = [func for func in reach([fn], lambda _: frozenset({"wrapped", "function"})) if func in functions]
    definitions = tuple(definition_of(func.__code__) for func in own[-1:])  # below any other decorators
    KNOWN_MEMOS.update(definitions)
    names, called = _names_and_callees(own, functions)
    # The survey cannot follow a call on an argument, such as `self.path()`.
    takes_arguments = any(_has_parameters(func.__code__) for func in own)
    methods = [func for func in called if "." in func.__qualname__.rpartition(">.")[2] and takes_arguments]
    inputs = survey([fn, *methods])
    holders = {}
    if takes_arguments and not is_loader:
        for holder in objects:
            if attributes := _attributes(holder, names):
                holders[id(holder)] = weakref.ref(holder), survey(attributes)
    own_names = {code_part(defined_name(func)) for func in (*own, *methods)}
    reads_variables = bool(holders or inputs.variables.keys() - own_names)
    # An argument may be an object that reads files. Those of a `functools.cache` function are examined when it is used.
    reads_files = not inputs.only_computes or (is_loader and takes_arguments)
    if is_loader and not (noted or reads_files or (inputs.has_helpers and reads_variables)):
        return None  # a loader runs again by itself when its variables change

    def is_unchanged() -> bool:
        alive = [(holder, before) for ref, before in holders.values() if (holder := ref()) is not None]
        return survey([fn, *methods]).digest == inputs.digest and all(
            survey(_attributes(holder, names)).digest == before.digest for holder, before in alive
        )

    return Memo(
        module=helper.__module__,
        name=getattr(helper, "__qualname__", type(fn).__name__),
        definitions=definitions,
        names=tuple(name_of_code(inner.__code__) for inner in own[-1:]),
        reads_files=reads_files,
        reads_variables=reads_variables,
        inputs=inputs,
        loader=helper._identity() if is_loader else None,
        settings=_settings_of(helper, functions, inputs.digest, noted) if noted else None,
        helper=helper,
        holders=holders,
        is_unchanged=is_unchanged,
    )


def _has_parameters(code: CodeType) -> bool:
    return bool(code.co_argcount or code.co_kwonlyargcount or code.co_flags & (CO_VARARGS | CO_VARKEYWORDS))


def _settings_of(
    helper: Any, functions: Collection[FunctionType], identity: bytes, noted: Callable[[bytes], bytes | None]
) -> MemoSettings:
    if type(helper) is OncePerProcess:
        version = version_here(*helper._identity())
        values = version.remembered() if version else []
        has_unobserved = version is not None and version.has_unobserved
        return settings_of(helper, values, functions, identity, noted, has_unobserved=has_unobserved)
    with _lock:
        history = _histories.get(helper) or _History()
        # Whatever has run or cleared it since the last observed call was not observed.
        has_run = not history.users and _has_run(history, _counts(helper))
        made = {} if history.may_be_edited else history.settings.copy()
    return settings_of(
        helper,
        remembered_by(helper),
        functions,
        identity,
        lambda key: made.get(key) or noted(key),
        has_unobserved=has_run or history.has_unobserved,
    )


def _names_and_callees(
    roots: list[FunctionType], functions: Collection[FunctionType]
) -> tuple[set[str], list[FunctionType]]:
    """Return the names in some functions and in the others that they may call, and those others."""
    names = {name for root in roots for name in reading_of(root.__code__).names}
    callees: list[FunctionType] = []
    others = [other for other in functions if other not in roots]
    while called := [other for other in others if not names.isdisjoint(other.__qualname__.split("."))]:
        callees += called
        others = [other for other in others if other not in called]
        names.update(*(reading_of(callee.__code__).names for callee in called))
    return names, callees


def _attributes(value: Any, names: set[str]) -> dict[str, Any]:
    """Return the data attributes with these names of one of the user's objects or classes."""
    kind = value if isinstance(value, type) else type(value)
    if not is_local(kind.__module__) or not type(value).__weakrefoffset__:
        return {}
    attributes = dict(getattr(value, "__dict__", {})).items()
    return {name: part for name, part in attributes if name in names and not hasattr(type(part), "__get__")}


class _Counts(NamedTuple):
    """What a helper has done since it was cleared."""

    runs: int = 0
    """How often it has begun to run."""
    hits: int = 0
    entries: int = 0


@dataclasses.dataclass
class _History:
    """The history of a helper's cache in this process."""

    memo: Memo | None = None
    """The helper when its cache was last seen empty, without the references to it."""
    users: int = 0
    counts: _Counts = dataclasses.field(default_factory=_Counts)
    """Its counts when the last observed call ended."""
    suspect_period: str = ""
    """When some of its entries were made, if that is a reason to distrust them."""
    has_unobserved: bool = False
    """Whether it has run outside an observed call."""
    settings: Digests = dataclasses.field(default_factory=dict)
    """What calls have first found in its values, by `MemoSettings.note_key`."""
    may_be_edited: bool = False
    """Whether the program may have been quicker."""


_histories: Final[weakref.WeakKeyDictionary[Any, _History]] = weakref.WeakKeyDictionary()
_lock: Final = free_in_children(threading.RLock())


class MemoUse:
    """An observed call's use of its memoized helpers. It has a `uncacheable_reason` if one of them cannot be trusted.

    The call's thread owns it, and the module's `_lock` guards the histories.
    """

    def __init__(self, memos: Iterable[Memo]) -> None:
        self.uncacheable_reason = ""
        self._used: list[tuple[Memo, Any, _History, int, bool]] = []
        self._memos: list[Memo] = []
        self._missing: list[Memo] = []
        self._loaders: list[tuple[Memo, Name, tuple[object, int]]] = []
        for memo in memos:
            if type(memo) is not Memo:  # a run that an earlier release has stored has only its name
                self.uncacheable_reason = "its memoized helpers were not checked when it was submitted"
                continue
            KNOWN_MEMOS.update(memo.definitions)
            self._memos.append(memo)
            if memo.loader:
                self._loaders.append((memo, memo.loader[0], count_loads(memo.loader[0])))
                self._distrust(memo, _suspect_period_of_loader(memo))
                is_empty = (version := version_here(*memo.loader)) is None or not version.loads
            elif caches := _caches_of(memo):
                for cache in caches:
                    self._begin(memo, cache)
                is_empty = not any(_counts(cache).runs for cache in caches)
            else:
                self._missing.append(memo)
                is_empty = False
            if is_empty:
                for name in memo.names:
                    forget_outdated(name)

    def native_loads(self) -> list[str]:
        """Return the names of the helpers that may use native code and may have run since the start. Any thread may ask."""
        have_run = [
            *(memo for memo in self._missing if any(_counts(cache).runs for cache in _caches_of(memo))),
            *(memo for memo, cache, _, runs, _ in self._used if _counts(cache).runs != runs),
            *(memo for memo, name, loads in self._loaders if count_loads(name) != loads),
        ]
        return [name for memo in have_run if memo.reads_files for name in memo.names]

    def suspect_load(self) -> str:
        """Return the reason if a loader cannot be trusted any more, or "". The call may have waited for another thread's load."""
        for memo, _, _ in self._loaders:
            if not memo.is_in_key and (period := _suspect_period_of_loader(memo)):
                return _remembers(memo, period)
        return ""

    def check_settings(self) -> tuple[str, Digests]:
        """Return the reason if a helper has other settings than the key stands for, and those for the cache to note."""
        new: Digests = {}
        for memo in self._memos:
            if memo.settings is None:
                continue
            for values, made in _values_of(memo):
                found = memo.settings.check(values, made, is_shared=memo.helper is not None)
                if found is None:
                    return _why_settings_differ(memo), {}
                new |= found
        return "", new

    def outdated_file(self) -> str:
        """Return the reason if a helper remembers a file or an environment variable that has changed since, or ""."""
        for memo in self._memos:
            for aspect, path in (key for name in memo.names for key in outdated_in(name)):
                return f"{memo.display_name}() remembers {subject_of(aspect, path)} from before it changed; {_clearing(memo)}"
        return ""

    def _begin(self, memo: Memo, cache: Any) -> None:
        with _lock:
            history, counts = _histories.setdefault(cache, _History()), _counts(cache)
            if not history.users:
                _catch_up(history, memo, cache, counts)
            history.users += 1
            suspect_period = history.suspect_period or _change(history, memo)
        self._used.append((memo, cache, history, counts.runs, bool(suspect_period)))
        self._distrust(memo, suspect_period)

    def _distrust(self, memo: Memo, period: str) -> None:
        if period and not (self.uncacheable_reason or memo.is_in_key):
            self.uncacheable_reason = _remembers(memo, period)

    def close(self) -> None:
        """Count the helpers' runs since the start as observed."""
        while self._used:
            memo, cache, history, runs_before, was_suspect = self._used.pop()
            with _lock:
                history.users -= 1
                history.counts = _counts(cache)
                has_run = history.counts.runs != runs_before
                if has_run and was_suspect:
                    history.suspect_period = history.suspect_period or _OTHER_VARIABLES
                elif has_run and self.uncacheable_reason and memo.inputs.has_helpers:
                    history.suspect_period = _HELPER
        while self._missing:  # the call may have imported its module
            for cache in _caches_of(memo := self._missing.pop()):
                with _lock:
                    _histories.setdefault(cache, _History(detached(memo), 0, _counts(cache)))


def _suspect_period_of_loader(memo: Memo) -> str:
    if memo.loader is None or (version := version_here(*memo.loader)) is None:
        return ""
    if version.has_unobserved and memo.reads_files:
        return _FILES
    has_helpers = memo.inputs.has_helpers and memo.may_be_outdated
    return _HELPER if has_helpers and (version.has_unobserved or version.has_uncacheable) else ""


def _catch_up(history: _History, memo: Memo, cache: Any, counts: _Counts) -> None:
    """Note what has happened to a helper while no observed call was using it."""
    if not counts.runs:
        history.memo, history.suspect_period = detached(memo), ""
        history.settings, history.has_unobserved, history.may_be_edited = {}, False, False
        return
    is_new, has_run = _is_refilled(history, counts), _has_run(history, counts)
    history.has_unobserved |= has_run
    if has_run and (memo.reads_files or not has_plain_keys(cache)):
        history.suspect_period = _FILES
    elif is_new and _may_differ(memo):
        history.suspect_period = _VARIABLES
    elif is_new:
        history.memo = detached(memo)


def _is_refilled(history: _History, counts: _Counts) -> bool:
    """Return whether the entries may be from any inputs, as after a `cache_clear`."""
    return history.memo is None or counts.runs < history.counts.runs or counts.hits < history.counts.hits


def _has_run(history: _History, counts: _Counts) -> bool:
    # A run that began during an observed call may have ended after it, in a thread that the call left behind.
    has_grown = counts.runs != history.counts.runs or counts.entries != history.counts.entries
    return has_grown or _is_refilled(history, counts)


def _values_of(memo: Memo) -> list[tuple[list[Remembered], Digests]]:
    """Return the values of each of a helper's caches in this process, with the `settings` of its history."""
    if memo.loader:
        version = version_here(*memo.loader)
        return [(version.remembered(), {})] if version else []
    with _lock:
        return [
            (remembered_by(cache), history.settings if (history := _histories.get(cache)) else {})
            for cache in _caches_of(memo)
        ]


def _why_settings_differ(memo: Memo) -> str:
    if memo.helper is not None:
        return CHANGED.format(part=settings_part(memo.display_name))
    return (
        f"{settings_part(memo.display_name)} are different in the process that ran it, which an edit by your program does "
        "not reach; pass the value as an argument"
    )


def _may_differ(memo: Memo) -> bool:
    """Return whether entries of unknown age may stem from other inputs."""
    return memo.inputs.reads_environment if memo.helper is None else memo.reads_variables


def detached(memo: Memo) -> Memo:
    """Return a copy that does not keep the helper alive."""
    return dataclasses.replace(memo, helper=None, holders=dict(memo.holders), is_unchanged=bool)


def _change(history: _History, memo: Memo) -> str:
    """Return what has changed since a helper was empty, or ""."""
    first = history.memo
    if first is None:
        return ""
    if memo.helper is None:
        is_same = first.inputs.ambient == memo.inputs.ambient
        return "" if is_same else f"before {_changed_variable(first.inputs, memo.inputs)} changed"
    if first.inputs.digest != memo.inputs.digest:
        return f"before {_changed_variable(first.inputs, memo.inputs)} changed"
    for key, (ref, now) in memo.holders.items():
        earlier_ref, earlier = first.holders.setdefault(key, (ref, now))
        if earlier_ref() is not ref():
            first.holders[key] = ref, now
        elif earlier.digest != now.digest:
            return "before an attribute that it reads changed"
    return ""


def _changed_variable(old: Inputs, new: Inputs) -> str:
    changed = (name for name, checksum in new.variables.items() if old.variables.get(name) != checksum)
    return next(changed, "something that it reads")


def _remembers(memo: Memo, period: str) -> str:
    return f"{memo.display_name}() remembers a call from {period}; {_remedy(memo)}"


def _remedy(memo: Memo) -> str:
    if memo.loader or not memo.reads_variables:
        return _clearing(memo)
    return f"{_clearing(memo)}, or use @af.once_per_process, which loads again after a change"


def _clearing(memo: Memo) -> str:
    return f"call {memo.display_name}.{'release' if memo.loader else 'cache_clear'}() first"


def _counts(cache: Any) -> _Counts:
    info = cache.cache_info()
    return _Counts(info.misses, info.hits, info.currsize)


def _caches_of(memo: Memo) -> list[Any]:
    """Return the objects that hold a helper's results in this process. Closures of one function have the same name."""
    if memo.helper is not None:
        return [memo.helper]
    if (kept := kept_cache(f"{memo.module}.{memo.name}")) is not None:
        return [kept]
    return memos_named(memo.module, memo.name)
