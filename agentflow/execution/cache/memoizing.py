"""Implements `Cache.memoize`: a call is looked up, observed and stored as a task's is, in the thread that makes it.

A memoized function has the fingerprint of the function that it decorates, so the key of an outer call covers its code.
Its files reach the outer call's observation from its own observation, or from the facts in its entry.

Invariant: the cache's own work happens while nothing observes, so no result depends on the cache's folder.

As the function of a task, it leaves the caching to a cluster with the same folder. With `chunksize=` or `cache=False`,
or below another decorator, it looks its calls up by itself. `Cache.table` may then have a row for the task and one for
the call.
"""

from __future__ import annotations

import functools
import inspect
import math
import time
from collections.abc import Callable
from types import FunctionType, MethodType
from typing import Any, Final

import msgspec

from agentflow._util.templates import fields_in
from agentflow.core.nodes.messages import sendable
from agentflow.core.scheduling import Call, Workflow
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.values.value_copies import is_constant
from agentflow.errors import InvalidConfig, ObjectLost
from agentflow.execution.cache import lookup, reasons, storing
from agentflow.execution.cache.accepted_variables import facts_to_check
from agentflow.execution.cache.ambient import begin_call, end_call
from agentflow.execution.cache.entry_files import Entry
from agentflow.execution.cache.key_maker import CallKeys, KeyMaker
from agentflow.execution.cache.keys import CallKey, RunKeys
from agentflow.execution.cache.numbering import TaskCall
from agentflow.execution.cache.observing.hints import Hints, combined
from agentflow.execution.cache.observing.observation import PATCHES, Findings, Observation
from agentflow.execution.cache.parameters import plain_call
from agentflow.execution.cache.survey import UNNAMED, CodeWatch
from agentflow.execution.cache.surveyor import Surveyor
from agentflow.execution.cache.unstored import warnings_about
from agentflow.execution.cache.versions import is_unedited
from agentflow.execution.fingerprints.cache_key import without_ignored
from agentflow.execution.fingerprints.calls import Fingerprinter
from agentflow.execution.global_state.calls import call_here, listener
from agentflow.execution.global_state.chart_settings import changed_rc_params
from agentflow.execution.task_context.caller_settings import CallerSettings, library_settings
from agentflow.introspection.memoized import without_memoize
from agentflow.task_output.task_warnings import show_as_is

_TASK: Final = "call"
_CHANGES_ARGUMENT: Final = (
    "it changes an argument, which a cached result would not; work on a copy of a table or a list, and pass a seed "
    "instead of a random generator"
)
_CHANGES_SELF: Final = (
    "it changes an attribute of its object, which a cached result would not; return the value instead"
)


def memoize(fn: Callable[..., Any], maker: KeyMaker) -> Callable[..., Any]:
    """Return a function whose calls use the cache of a key maker.

    It is a real function, so that it becomes a method in a class, and is pickled like any other.
    """
    agentflow_memoized_calls = MemoizedCalls(fn, maker)  # `without_memoize` knows the function by this name

    def call(*args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        with agentflow_memoized_calls.begin(args, kwargs) as attempt:
            if not attempt.is_found:
                attempt.value = attempt.fn(*args, **kwargs)
        return attempt.value

    async def await_call(*args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        with agentflow_memoized_calls.begin(args, kwargs) as attempt:
            if not attempt.is_found:
                attempt.value = await attempt.fn(*args, **kwargs)
        return attempt.value

    is_async = inspect.iscoroutinefunction(fn) or inspect.iscoroutinefunction(type(fn).__call__)
    memoized: Any = functools.update_wrapper(await_call if is_async else call, fn, updated=())
    if type(fn) is FunctionType:
        vars(memoized).update(vars(fn), __wrapped__=fn)
    elif not hasattr(fn, "__name__"):
        memoized.__name__ = name_of(fn)
    return memoized  # type: ignore[no-any-return]


class _HashedCode(msgspec.Struct, frozen=True):
    """A function's code as an earlier call has hashed it, and the keys that it has without arguments."""

    call_keys: CallKeys
    keys: RunKeys
    key: CallKey
    watches: list[CodeWatch]
    hints: Hints

    def is_current(self) -> bool:
        """Return whether the code, its variables and the settings of libraries are still the same."""
        earlier = self.call_keys.settings
        has_same_settings = earlier.values == library_settings() and earlier.rc_params == changed_rc_params()
        return has_same_settings and all(map(CodeWatch.is_current, self.watches))

    def has_other_keys(self) -> bool:
        """Return whether a result may be stored under a key from before an accepted edit or an upgrade."""
        key = self.key
        return bool(key.accepted_digests or key.former_digests) or not is_unedited(
            self.keys.folder, key.version
        )


# Pickled into homes with the code of `memoize`: its module, its name and all that this code uses must stay.
class MemoizedCalls:
    """The calls of one memoized function. Any thread may use it; its fields change in single operations."""

    def __init__(self, fn: Callable[..., Any], maker: KeyMaker) -> None:
        self.fn = fn
        self.maker = maker
        self._hashed: _HashedCode | None = None
        self._warned: set[tuple[str, str, int]] = set()

    def __reduce__(self) -> tuple[Any, ...]:
        return MemoizedCalls, (self.fn, self.maker)

    def begin(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> _Attempt:
        """Return the context manager for a call."""
        if args and self._is_method_of(args[0]):
            # This is how a task has it, which shares the object instead of copying it.
            return _Attempt(self, Call(MethodType(self.fn, args[0]), args[1:], kwargs))
        return _Attempt(self, Call(self.fn, args, kwargs))

    def _is_method_of(self, first: Any) -> bool:
        owner, _, name = getattr(self.fn, "__qualname__", "").rpartition(".")
        if not owner or owner.endswith("<locals>"):
            return False
        is_class = issubclass(type(first), type)
        members = (vars(base).get(name) for base in (first if is_class else type(first)).__mro__)
        if is_class:
            members = (each.__func__ for each in members if type(each) is classmethod)
        return any(without_memoize(each) is self.fn for each in members)

    def current_code(self) -> _HashedCode | None:
        """Return the code as an earlier call has hashed it, if nothing has changed since."""
        hashed = self._hashed
        if hashed is None or hashed.is_current():
            return hashed
        self._hashed = None  # it holds the old values of variables
        return None

    def hash_code(self, fn: Any) -> CallKeys:
        """Return what makes the key of a call, and keep the hashed code for later calls if that is safe."""
        call_keys = CallKeys(self.maker.folder, CallerSettings.capture())
        # The object of a method differs between calls, and a partial has arguments of its own.
        if type(fn) is FunctionType and without_memoize(fn) is fn:
            keys = self.maker.of_tasks(call_keys, [TaskCall(_TASK, Call(fn))], "")
            key = keys.calls[_TASK]
            if key.digest and all(watch.may_be_kept for watch in key.watches):
                self._hashed = _HashedCode(call_keys.copy(), keys, key, key.watches, _hints_of(key))
        return call_keys

    def warn(self, reason: str) -> None:
        """Warn, once, that the function's results are not stored."""
        for warning in warnings_about(self.fn, reason, self._warned, opt_out="remove @cache.memoize"):
            show_as_is(warning)


class _Attempt:
    """One call. Unless its `value` `is_found`, the block makes the call and sets that. The calling thread or coroutine owns it."""

    is_found = _has_entry = False
    value: Any = None
    _observation: Observation | None = None
    _unstored_reason = ""
    _keys: RunKeys
    _key: CallKey
    _data_before: bytes
    _partial: functools.partial[Any]
    _began: float

    def __init__(self, calls: MemoizedCalls, call: Call) -> None:
        self.fn = calls.fn
        self._calls = calls
        self._call = call
        self._listener = listener.get()
        is_observed = self._listener is not None and self._listener.is_open
        self._outer: Observation | None = self._listener if is_observed else None

    def __enter__(self) -> _Attempt:
        if self._outer and self._outer.is_stored_call(self._calls.fn, self._calls.maker.folder.path):
            return self  # its worker has looked it up, and a retry is meant to run
        listener.set(None)
        try:
            PATCHES.hold(self)
            self._begin()
        finally:
            if self._observation is None:
                listener.set(self._listener)
            PATCHES.release(self, lingers=True)
        return self

    def __exit__(self, error_type: type | None, *_: object) -> None:
        has_returned = error_type is None
        if self._observation is not None:
            # The collector closes an abandoned coroutine in whatever context is running, which keeps its own listener.
            after = self._listener if listener.get() is self._observation else listener.get()
            listener.set(None)
            try:
                self._end(self._observation, has_returned=has_returned)
            finally:
                listener.set(after)
        if self._unstored_reason and has_returned:
            self._calls.warn(self._unstored_reason)

    # --- Before the call ------------------------------------------------------------------------------------

    def _begin(self) -> None:
        """Find the result, or else begin to observe the call if that may be stored."""
        call, maker = self._call, self._calls.maker
        hashed = self._calls.current_code() if call.fn is self._calls.fn else None
        if hashed and (simple := hashed.call_keys.simple_key(call, hashed.key)):
            keys = hashed.keys
            keys.lost_writes.clear()  # a run may have noted one since the last call
            # Listing the folder is put off, because most calls find their result in a pack that is known.
            if self._find(keys, simple) or (maker.folder.refresh() and self._find(keys, simple)):
                return
            if not hashed.has_other_keys():
                self._observe(hashed.hints, _present_digest)
                return
        maker.folder.refresh()
        call_keys = hashed.call_keys.copy() if hashed else self._calls.hash_code(call.fn)
        keys = maker.of_tasks(call_keys, [TaskCall(_TASK, call)], "")
        key = keys.calls[_TASK]
        self._unstored_reason = key.uncacheable_reason
        if key.digest and not self._find(keys, key):
            self._observe(_hints_of(key), call_keys.data_digest)

    def _find(self, keys: RunKeys, call: CallKey) -> bool:
        self._keys, self._key = keys, call
        key = lookup.key_to_find(keys, call, ())
        found = lookup.find_entries(keys, (key,), is_used=True).get(key)
        self._has_entry = found is not None
        if found is None or lookup.stale_reason(keys, found.entry):
            return False
        try:
            self.value = lookup.reference(keys, found).load(-1)
        except ObjectLost:  # it was evicted meanwhile, or is damaged, so it is computed again
            return False
        if self._outer:
            self._pass_entry_on(self._outer, found.entry)
        self.is_found = True
        return True

    def _pass_entry_on(self, outer: Observation, entry: Entry) -> None:
        """Make the outer call depend on all that this one has depended on."""
        has_chart = self._keys.chart_version in entry.versions
        findings = Findings(tuple(facts_to_check(self._keys.folder, entry)), has_chart=has_chart)
        outer.draws.note_skipped_seeds(entry.seeded)
        accepted = set(entry.facts or ()) - set(findings.facts)
        outer.include(findings, self._declared_files(entry.files), accepted)

    def _declared_files(self, of_result: tuple[tuple[bytes, bytes], ...]) -> list[bytes]:
        of_call = (file for reach in self._key.reaches for file in reach.files)
        return [path for path, _ in (*of_call, *of_result)]

    def _observe(self, hints: Hints, digest_of_data: Callable[[Call], bytes]) -> None:
        call = self._call
        # Unlike a task, the call gets the caller's own objects.
        self._data_before = digest_of_data(plain_call(call)) if _has_mutable_data(call) else b""
        self._partial = functools.partial(call.fn, *call.args, **call.kwargs)
        begin_call(self._key.ambient, self._partial)
        self._observation = Observation(
            self._partial, hints, cache=self._keys.path, is_task=False, outer=self._outer
        )
        self._began = time.monotonic()

    # --- After the call -------------------------------------------------------------------------------------

    def _end(self, observation: Observation, *, has_returned: bool) -> None:
        ended = time.monotonic()
        findings = observation.close(self.value)
        mismatch = end_call(self._key.ambient, self._partial)
        if self._outer:  # also after an exception, which the outer call may catch
            self._outer.include(findings, self._declared_files(()), ())
        if has_returned:
            self._unstored_reason = self._why_not(findings, ended) or mismatch or self._store(findings, ended)

    def _why_not(self, findings: Findings, ended: float) -> str:
        """Return the reason not to store the result, or ""."""
        if isinstance(self.value, Workflow):  # a task would have to run it
            return reasons.RETURNED_WORKFLOW
        running = call_here()
        if running and running.may_see_cancellation and not running.is_wanted:
            return reasons.CUT_SHORT
        return (
            self._why_not_code(ended)
            or findings.uncacheable_reason
            or (running.find_interference() if running else "")
            or storing.why_not_value(self._call.fn, findings, is_none=False)
            or (_CHANGES_ARGUMENT if self._has_changed_arguments() else "")
        )

    def _why_not_code(self, ended: float) -> str:
        reason = storing.why_not_code(
            self._keys, self._key, self._key.watches, math.inf, ended, has_copies=False
        )
        changed = fields_in(reasons.CHANGED, reason) if reason else None
        if changed is None:
            return reason
        if changed["part"] == UNNAMED and type(self._call.fn) is MethodType:
            return _CHANGES_SELF
        return reasons.CHANGED_MEANWHILE.format(**changed)

    def _has_changed_arguments(self) -> bool:
        return bool(self._data_before) and self._data_before != _present_digest(plain_call(self._call))

    def _store(self, findings: Findings, ended: float) -> str:
        """Write the result. Return the reason if that has failed."""
        keys, key, secs = self._keys, self._key, ended - self._began
        result = storing.digest_of_result(keys, Surveyor(keys.folder), self.value)
        entry = storing.entry_of_call(
            keys, key, key.digest, (), key.checksums(()).parts, result, secs, findings
        )
        name = sendable(key.function)
        try:
            keys.folder.prepare_if_missing()
            _, record = storing.stage(
                keys,
                entry,
                self.value,
                is_built_in=result.is_built_in,
                workflow="",
                task=name,
                function=name,
                created=time.time(),
            )
            keys.folder.publish({entry.key: record}, keys.max_bytes, erases=self._has_entry)
        except storing.Unstorable as error:
            return str(error)
        except (OSError, InvalidConfig) as error:
            return storing.why_unwritten(error, keys.path)
        for watch in key.watches:
            watch.guard([(entry.key, ended)])
            watch.finish()
        return ""


def _hints_of(key: CallKey) -> Hints:
    return combined(reach.hints for reach in key.reaches)


def _has_mutable_data(call: Call) -> bool:
    call = without_ignored(plain_call(call))
    kinds: set[type] = set(map(type, (*call.args, *call.kwargs.values())))
    return not all(map(is_constant, kinds))


def _present_digest(call: Call) -> bytes:
    return Fingerprinter(is_thorough=True).data_digest(call)
