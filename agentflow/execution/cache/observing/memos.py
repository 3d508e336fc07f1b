"""Keeps out the results of a call whose memoized helper may remember an answer that its key does not describe.

A key has the variables of a helper as they are today. A `functools.cache` helper keeps what it computed from earlier ones, as
it does in a plain loop. It may also have read a file while nothing was observing. A `once_per_process` function loads again
when its variables change, so only its files matter, and the memoized helpers that it calls.

Invariant: a result is stored only if each helper was empty when an observed call first used it, and has had the same inputs
at every submission since. A helper that reads nothing but its arguments needs no such history.
"""

from __future__ import annotations

import dataclasses
import functools
import re
import sys
import threading
import weakref
from collections.abc import Callable, Collection, Iterable
from types import FunctionType
from typing import Any, Final, NamedTuple

from agentflow._util.system.forks import free_in_children
from agentflow.execution.cache.fingerprints.code_origin import is_local
from agentflow.execution.cache.observing.callers import KNOWN_MEMOS, Definition, definition_of, name_of_code
from agentflow.execution.cache.observing.facts import shown
from agentflow.execution.cache.observing.memo_files import forget_outdated, outdated_in
from agentflow.execution.submission.definitions import links_to_data
from agentflow.execution.task_context.once_per_process import Name, OncePerProcess, count_loads, version_here
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.reach import reach
from agentflow.serialization.pickling import kept_cache

_READER: Final = re.compile(
    r"(?:\b|_)(?:open|read|load|scan)|(?:read|[fF]ile|glob|dir|[dD]ataset|txt|_map)\b"
    r"|\b(?:connect|duckdb|exists|getmtime|getsize|parse|stat|subprocess|walk)\b"
)
"""Matches the names in code that may use a file. A helper that only computes, or makes a client, has none."""

_FILES: Final = "outside a task, whose files were not observed"
_VARIABLES: Final = "outside a task, when its variables may have been different"
_HELPER: Final = "a time when a helper of its own may have been out of date"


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
    is_opaque: bool
    """Whether it has met a package that may open files in native code."""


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
    reads_variables: bool
    inputs: Inputs
    loader: tuple[Name, bytes] | None
    """The arguments of `version_here`, if it is a `once_per_process` function."""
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
        )

    @property
    def shown(self) -> str:
        """Its name in messages."""
        return self.name.rpartition(">.")[2]

    @property
    def may_be_outdated(self) -> bool:
        """Whether its code shows that it reads something besides its arguments."""
        return self.reads_files or self.reads_variables

    def note_change(self) -> None:
        """Distrust the helper if its inputs have changed while tasks were running, which may have filled it."""
        if type(self.helper) is MEMOIZED and not self.is_unchanged():
            with _lock:
                _accounts.setdefault(self.helper, _Account()).flaw = "while its variables were changing"


def memo_of(
    helper: Any, functions: Collection[FunctionType], objects: Iterable[Any], survey: Callable[[Any], Inputs]
) -> Memo | None:
    """Describe a memoized helper, given the functions and objects that its call reaches. Return None if it needs no check."""
    fn, is_loader = helper.__wrapped__, type(helper) is OncePerProcess
    if not is_loader and not is_local(getattr(helper, "__module__", None)):
        return None  # a library's own reads none of the user's variables
    own = [each for each in reach([fn], lambda _: frozenset({"wrapped", "function"})) if each in functions]
    definitions = tuple(definition_of(each.__code__) for each in own[-1:])  # below any other decorators
    KNOWN_MEMOS.update(definitions)
    names, called = _names_and_callees(own, functions)
    reads_files = bool(_READER.search(" ".join(names)))
    # The survey cannot follow a call on an argument, such as `self.path()`.
    takes_arguments = any(each.__code__.co_argcount or each.__code__.co_kwonlyargcount for each in own)
    methods = [each for each in called if "." in each.__qualname__.rpartition(">.")[2] and takes_arguments]
    inputs = survey([fn, *methods])
    holders = {}
    if takes_arguments and not is_loader:
        for holder in objects:
            if attributes := _attributes(holder, names):
                holders[id(holder)] = weakref.ref(holder), survey(attributes)
    own_names = {f"`{each.__code__.co_qualname.rpartition('>.')[2]}`" for each in (*own, *methods)}
    reads_variables = bool(holders or inputs.variables.keys() - own_names)
    may_read_files = reads_files or inputs.is_opaque
    if is_loader and not may_read_files and not (inputs.has_helpers and reads_variables):
        return None  # a loader runs again by itself when its variables change

    def is_unchanged() -> bool:
        alive = [(each, before) for ref, before in holders.values() if (each := ref()) is not None]
        return survey([fn, *methods]).digest == inputs.digest and all(
            survey(_attributes(each, names)).digest == before.digest for each, before in alive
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
        helper=helper,
        holders=holders,
        is_unchanged=is_unchanged,
    )


def _names_and_callees(
    roots: list[FunctionType], functions: Collection[FunctionType]
) -> tuple[set[str], list[FunctionType]]:
    """Return the names in some functions and in the others that they may call, and those others."""
    names = {name for each in roots for name in reading_of(each.__code__).names}
    callees: list[FunctionType] = []
    others = [each for each in functions if each not in roots]
    while called := [each for each in others if not names.isdisjoint(each.__qualname__.split("."))]:
        callees += called
        others = [each for each in others if each not in called]
        names.update(*(reading_of(each.__code__).names for each in called))
    return names, callees


def _attributes(value: Any, names: set[str]) -> dict[str, Any]:
    """Return the data attributes with these names of one of the user's objects or classes."""
    kind = value if isinstance(value, type) else type(value)
    if not is_local(kind.__module__) or not type(value).__weakrefoffset__:
        return {}
    attributes = dict(getattr(value, "__dict__", {})).items()
    return {name: each for name, each in attributes if name in names and not hasattr(type(each), "__get__")}


@dataclasses.dataclass
class _Account:
    """The history of a helper's cache in this process."""

    memo: Memo | None = None
    """The helper when its cache was last seen empty, without the references to it."""
    users: int = 0
    runs: int = 0
    hits: int = 0
    """Its counts when the last observed call ended."""
    flaw: str = ""
    """When some of its entries were made, if that is a reason to distrust them."""


_accounts: Final[weakref.WeakKeyDictionary[Any, _Account]] = weakref.WeakKeyDictionary()
_lock: Final = free_in_children(threading.RLock())


class MemoUse:
    """An observed call's use of its memoized helpers. It has a `doubt` if one of them cannot be trusted.

    The call's thread owns it, and the module's `_lock` guards the accounts.
    """

    def __init__(self, memos: Iterable[Memo]) -> None:
        self.doubt = ""
        self._used: list[tuple[Memo, Any, _Account, int, bool]] = []
        self._memos: list[Memo] = []
        self._missing: list[Memo] = []
        self._loaders: list[tuple[Memo, Name, tuple[object, int]]] = []
        for memo in memos:
            if type(memo) is not Memo:  # a run that an earlier release has stored has only its name
                self.doubt = "its memoized helpers were not checked when it was submitted"
                continue
            KNOWN_MEMOS.update(memo.definitions)
            self._memos.append(memo)
            if memo.loader:
                self._loaders.append((memo, memo.loader[0], count_loads(memo.loader[0])))
                self._distrust(memo, _flaw_of_loader(memo))
                is_empty = (version := version_here(*memo.loader)) is None or not version.loads
            elif caches := _caches_of(memo):
                for cache in caches:
                    self._begin(memo, cache)
                is_empty = not any(_counts(cache)[0] for cache in caches)
            else:
                self._missing.append(memo)
                is_empty = False
            if is_empty:
                for name in memo.names:
                    forget_outdated(name)

    def native_loads(self) -> list[str]:
        """Return the names of the helpers that may use native code and may have run since the start. Any thread may ask."""
        have_run = [
            *(memo for memo in self._missing if any(_counts(cache)[0] for cache in _caches_of(memo))),
            *(memo for memo, cache, _, runs, _ in self._used if _counts(cache)[0] != runs),
            *(memo for memo, name, loads in self._loaders if count_loads(name) != loads),
        ]
        return [name for memo in have_run if memo.inputs.is_opaque or memo.reads_files for name in memo.names]

    def outdated_file(self) -> str:
        """Return the reason if a helper remembers a file that has changed since, or ""."""
        for memo in self._memos:
            for _, path in (key for name in memo.names for key in outdated_in(name)):
                return f"{memo.shown}() remembers {shown(path)} from before it changed; {_clearing(memo)}"
        return ""

    def _begin(self, memo: Memo, cache: Any) -> None:
        with _lock:
            account, (runs, hits) = _accounts.setdefault(cache, _Account()), _counts(cache)
            if not account.users:
                _catch_up(account, memo, runs, hits)
            account.users += 1
            flaw = account.flaw or _change(account, memo)
        self._used.append((memo, cache, account, runs, bool(flaw)))
        self._distrust(memo, flaw)

    def _distrust(self, memo: Memo, flaw: str) -> None:
        if flaw and not self.doubt:
            self.doubt = f"{memo.shown}() remembers a call from {flaw}; {_remedy(memo)}"

    def close(self) -> None:
        """Count the helpers' runs since the start as observed."""
        while self._used:
            memo, cache, account, runs_before, was_doubted = self._used.pop()
            with _lock:
                account.users -= 1
                account.runs, account.hits = _counts(cache)
                if account.runs != runs_before and was_doubted:
                    account.flaw = account.flaw or "a time when its variables were different"
                elif account.runs != runs_before and self.doubt and memo.inputs.has_helpers:
                    account.flaw = _HELPER
        while self._missing:  # the call may have imported its module
            for cache in _caches_of(memo := self._missing.pop()):
                with _lock:
                    _accounts.setdefault(cache, _Account(detached(memo), 0, *_counts(cache)))


def _flaw_of_loader(memo: Memo) -> str:
    if memo.loader is None or (version := version_here(*memo.loader)) is None:
        return ""
    if version.has_unobserved and memo.reads_files:
        return _FILES
    has_helpers = memo.inputs.has_helpers and memo.may_be_outdated
    return _HELPER if has_helpers and (version.has_unobserved or version.has_doubted) else ""


def _catch_up(account: _Account, memo: Memo, runs: int, hits: int) -> None:
    """Note what has happened to a helper while no observed call was using it."""
    if not runs:
        account.memo, account.flaw = detached(memo), ""
        return
    # After more calls with the same inputs the entries still fit. After a `cache_clear` they may be from any inputs.
    is_new = account.memo is None or runs < account.runs or hits < account.hits
    has_run = is_new or runs != account.runs
    if has_run and memo.reads_files:
        account.flaw = _FILES
    elif is_new and _may_differ(memo):
        account.flaw = _VARIABLES
    elif is_new:
        account.memo = detached(memo)


def _may_differ(memo: Memo) -> bool:
    """Return whether entries of unknown age may stem from other inputs."""
    return memo.inputs.reads_environment if memo.helper is None else memo.reads_variables


def detached(memo: Memo) -> Memo:
    """Return a copy that does not keep the helper alive."""
    return dataclasses.replace(memo, helper=None, holders=dict(memo.holders), is_unchanged=bool)


def _change(account: _Account, memo: Memo) -> str:
    """Return what has changed since a helper was empty, or ""."""
    first = account.memo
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


def _remedy(memo: Memo) -> str:
    if memo.loader or not memo.reads_variables:
        return _clearing(memo)
    return f"{_clearing(memo)}, or use @af.once_per_process, which loads again after a change"


def _clearing(memo: Memo) -> str:
    if memo.helper is None:  # the program cannot clear the cache of another process
        return "restart the workers' processes"
    return f"call {memo.shown}.{'release' if memo.loader else 'cache_clear'}() first"


def _counts(cache: Any) -> tuple[int, int]:
    """Return how often a helper has run, and how often it was spared that, since it was cleared."""
    info = cache.cache_info()
    return info.misses, info.hits


def _caches_of(memo: Memo) -> list[Any]:
    """Return the objects that hold a helper's results in this process. Closures of one function have the same name."""
    if memo.helper is not None:
        return [memo.helper]
    if (kept := kept_cache(f"{memo.module}.{memo.name}")) is not None:
        return [kept]
    if (module := sys.modules.get(memo.module)) is None or memo.module == "__main__":
        return []
    found = _search(weakref.ref(module), len(vars(module)), memo.name)  # it grows while it is imported
    return [helper for ref in found if (helper := ref()) is not None]


@functools.lru_cache(256)
def _search(module: weakref.ref[Any], _size: int, name: str) -> list[weakref.ref[Any]]:
    """Find the helpers with a qualified name in a module, also in its classes and closures."""
    return [
        weakref.ref(each)
        for each in reach(list(vars(module()).values()), links_to_data)
        if type(each) is MEMOIZED and getattr(each, "__qualname__", "") == name
    ]
