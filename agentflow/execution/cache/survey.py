"""Takes the fingerprint of code for the cache, and notes what the code reaches.

The digest is that of `CodeHash`, with two differences, because an entry outlives its program. A `File` counts by its
contents, so that writing it again unchanged does not matter. The state of a global random generator does not count,
because a call that draws from it unseeded is observed, and not stored.
"""

from __future__ import annotations

import functools
import hashlib
import math
import os
import threading
import time
import types
import zlib
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

import msgspec

from agentflow._util.system.forks import free_in_children
from agentflow.execution.cache.ambient import Ambient, ambient_of
from agentflow.execution.cache.file_digests import file_digest
from agentflow.execution.cache.folder import CacheFolder
from agentflow.execution.cache.observing.computing import only_computes
from agentflow.execution.cache.observing.hints import Hints, hints_of
from agentflow.execution.cache.observing.memos import Inputs, Memo, memo_of
from agentflow.execution.cache.set_up import SetUp, earlier_set_up
from agentflow.execution.fingerprints.bindings import Bindings
from agentflow.execution.fingerprints.code_hash import CodeHash, Replaced
from agentflow.execution.fingerprints.files import File, path_now
from agentflow.execution.fingerprints.package_versions import former_versions
from agentflow.execution.fingerprints.part_names import (
    code_part,
    is_package_part,
    name_in,
    package_part,
    settings_part,
    variable_in,
)
from agentflow.execution.fingerprints.value_hash import Budget, NumberTemplate, digest_of
from agentflow.execution.fingerprints.value_parts import Incomparable
from agentflow.execution.module_variables.digests import ENVIRONMENT, EVERYTHING, digest_anywhere, replacing
from agentflow.execution.reach.finding import ModuleVariable
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.reach.search import defined_name, is_users_function
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.execution.task_context.once_per_process import OncePerProcess
from agentflow.introspection.global_names import assigned_outside
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.parameter_writes import writes_to
from agentflow.introspection.statements import definition_of, mentions_in
from agentflow.objects.copying import NEVER_COPIED

CHEAP_SECS: Final = 0.002
"""Code that is hashed within this time is checked after every task."""

UNWRAPPED_SECS: Final = 0.1
"""Code that is hashed within this time is hashed once more, to be watched without its wrappers."""

UNNAMED: Final = "something that it uses"


class Survey(CodeHash):
    """A `CodeHash` that notes what it visits.

    It belongs to the thread that takes the fingerprint. Without a cache's `folder`, a `File` counts by its stamp.

    Attributes
    ----------
    parts : dict
        A checksum of each function, class, variable, file and package on its own, by its name in messages. They only
        serve to say what has changed.
    files : dict
        The digest of each `File`, by its absolute path.
    classes : list
        The user's classes.
    """

    def __init__(self, budget: Budget, folder: CacheFolder | None) -> None:
        super().__init__(budget)
        self.parts: dict[str, int] = {}
        self.files: dict[bytes, bytes] = {}
        self.classes: list[type] = []
        self.folder = folder
        self.began_cpu_secs = time.thread_time()
        self._earlier_set_up: dict[ModuleVariable, Any] = {}
        self._checksum = 0
        self._has_objects = False
        self._memoized: dict[Any, frozenset[str]] = {}
        """The memoized helpers, each with the names that `cache_key` leaves out where it is called."""
        self._written: list[tuple[str, WrittenVariable | None]] = []
        self._reads: dict[tuple[str, str], None] = {}
        """The arguments of `ambient_of`, in order."""

    @property
    def is_frozen(self) -> bool:
        """Whether it has met only functions and immutable values, so that its `Bindings` show any change."""
        return not (self._has_objects or self.files or self.scopes) and len(self.seen) == len(self.functions)

    @property
    def all_parts(self) -> dict[str, int]:
        """The `parts`, and one for all that has no name."""
        return self.parts | ({UNNAMED: self._checksum} if self._checksum else {})

    @property
    def written(self) -> list[tuple[str, WrittenVariable | None]]:
        """The variables that the code only writes, by name; None stands for one that every call writes."""
        exempt = {*self.parts, *(code_part(variable.name) for variable in self.set_up.initial)}
        return [(name, variable) for name, variable in self._written if name not in exempt]

    @functools.cached_property
    def set_up(self) -> SetUp:
        """What the code sets up in imported modules. Read it after the digest is taken."""
        only_written = [name_in(name) for name, _ in self._written if name not in self.parts]
        return SetUp(self.functions, only_written, self._earlier_set_up)

    def note_written(self, name: str, read: Callable[[], Any] | None, method: str) -> None:  # noqa: D102
        self._written.append((code_part(name), None if read is None else WrittenVariable(read, method)))

    def add_object(self, value: Any) -> None:  # noqa: D102
        self._has_objects |= type(value) not in NEVER_COPIED
        if type(value) in (MEMOIZED, OncePerProcess):
            self._memoized.setdefault(value, self._ignored)
        super().add_object(value)

    def forget_after(self, count: int) -> None:  # noqa: D102
        self._has_objects |= len(self.seen) > count  # `is_frozen` cannot count them afterwards
        super().forget_after(count)

    def write(self, tag: bytes, data: Any = b"") -> None:  # noqa: D102
        super().write(tag, data)
        if tag == b"installed":
            self.parts.update(_version_part(data))
        else:
            self._checksum = zlib.crc32(_for_checksum(tag, data), self._checksum)

    def write_number(self, template: NumberTemplate, data: bytes) -> None:  # noqa: D102
        super().write_number(template, data)
        head, tail, versions = _surveyed(template)
        self.parts.update(versions)
        self._checksum = zlib.crc32(head + _for_checksum(b"plain", data) + tail, self._checksum)

    def add_other(self, value: Any) -> None:  # noqa: D102
        if type(value) is File and self.folder is not None:
            path = os.fsencode(os.path.abspath(path_now(value)))
            digest = self.files[path] = file_digest(path, self.folder)
            self.parts[str(value)] = zlib.crc32(digest)
            super().write(b"file", os.fsencode(value) + digest)
        elif value is os.environ:
            self._reads[ENVIRONMENT, EVERYTHING] = None
            self._add_part("the environment", super().add_other, value)
        else:
            if type(value) is types.ModuleType:
                self._note_read(value.__name__, EVERYTHING)
            super().add_other(value)

    def add_function(self, fn: types.FunctionType) -> None:  # noqa: D102
        self._note_read(fn.__module__, fn.__qualname__.partition(".")[0])
        if fn.__name__ == "<lambda>":  # it counts for the variable that holds it
            super().add_function(fn)
        else:
            self._add_part(code_part(defined_name(fn)), super().add_function, fn)

    def add_class(self, cls: type) -> None:  # noqa: D102
        self.classes.append(cls)
        self._note_read(cls.__module__, cls.__qualname__.partition(".")[0])
        self._add_part(code_part(cls.__name__), super().add_class, cls)

    def add_variable(self, name: str, value: Any, module: str | None = None) -> None:  # noqa: D102
        self._note_read(module, name)
        self._add_part(code_part(name), self.add, value)

    def add_environment_variable(self, name: str) -> None:  # noqa: D102
        self._reads[ENVIRONMENT, name] = None
        super().add_environment_variable(name)

    def _note_read(self, module: str | None, name: str) -> None:
        if module and is_local(module):
            self._reads[module, name] = None

    def add_generator_state(self, module: str, state: Any) -> None:
        """Add nothing: a call that draws from it unseeded is not stored."""

    def _add_part(self, name: str, add: Callable[[Any], None], value: Any) -> None:
        outer, self._checksum = self._checksum, 0
        add(value)
        if self._checksum:
            self.parts.setdefault(name, self._checksum)
        self._checksum = outer

    def reach(self, code: Any, digest: bytes) -> Reach:
        """Return the findings that a run keeps, given the code that was surveyed and its digest."""
        needs_watch = digest and type(code) is not File  # `files` shows the change of a file
        set_up = self.set_up.states(digest_anywhere) if digest else ()
        hints = hints_of(self, self.memos)
        loaders = [loader.memo_name for state in set_up for loader in state.loaders]
        settings = {memo.display_name: memo.settings for memo in self.memos if memo.settings}
        edited = {
            name: digest_of(sorted(each.edited.items())) for name, each in settings.items() if each.edited
        }
        clients = {name: each.clients for name, each in settings.items() if each.clients}
        in_key = {settings_part(name): zlib.crc32(digest) for name, digest in (clients | edited).items()}
        return Reach(
            parts=self.all_parts | in_key,
            files=tuple(self.files.items()),
            watch=self._watch(code, digest) if needs_watch else None,
            ambient=ambient_of(self._reads, set_up) if digest else (),
            hints=msgspec.structs.replace(hints, memos=(*hints.memos, *loaders)),
            written_variable=next((name for name, variable in self.written if variable is None), ""),
            uncacheable_reason=self.set_up.uncacheable_reason if digest else "",
            settings=digest_of(edited) if edited else b"",
            clients=digest_of(clients) if clients else b"",
        )

    def _watch(self, code: Any, digest: bytes) -> CodeWatch:
        """Return a watch of the code. Our wrappers never change, and take longer to hash than most functions."""
        inner = code
        while isinstance(inner, Wrapper):
            inner = inner.fn
        # A query may name a variable by a string that only the wrapper holds.
        is_separable = inner is not code and type(inner) is types.FunctionType and not self.scopes
        if is_separable and time.thread_time() - self.began_cpu_secs < UNWRAPPED_SECS:
            survey = Survey(Budget(math.inf), self.folder)
            survey.replaced = self.replaced
            survey.set_up = self.set_up
            # If another thread has just changed it, only the first digest shows that.
            with suppress(Incomparable):
                inner_digest = survey.digest_of(inner)
                if survey.parts.items() <= self.parts.items():
                    survey.memos = self.memos
                    return CodeWatch(inner, survey, inner_digest, digest)
        return CodeWatch(code, self, digest, digest)

    @functools.cached_property
    def memos(self) -> tuple[Memo, ...]:
        """The memoized helpers that may be out of date. Loaders are brought up to date instead."""
        found = []
        for helper, ignored in self._memoized.items():
            if type(helper) is OncePerProcess:
                helper._renew(is_thorough=True)  # the key has the contents of its large variables too
            objects = (value for _, value in self.seen.values())
            survey = functools.partial(_inputs_of, helper, ignored, self.folder)
            noted = functools.partial(_noted_settings, self.folder) if self.folder else None
            found.append(memo_of(helper, self.functions, objects, survey, noted))
        return tuple(filter(None, found))


class KeySurvey(Survey):
    """The `Survey` of a piece of code for a key."""

    def digest_of(self, value: Any) -> bytes:  # noqa: D102
        with former_versions(are_used=False):  # the records of the set-up have the present ones
            self._earlier_set_up = earlier_set_up(value, functools.partial(_digest_of, self.folder))
        self.replaced = replacing(self._earlier_set_up)
        return super().digest_of(value)


def _digest_of(folder: CacheFolder | None, value: Any, replaced: Replaced) -> bytes:
    """Implement `set_up_state.Digester` with the digest of a key."""
    survey = Survey(Budget(math.inf), folder)
    survey.replaced = replaced
    return survey.digest_or_empty(value)


def _noted_settings(folder: CacheFolder, key: bytes) -> bytes | None:
    found = folder.find_all([key], refreshes=False).get(key)
    return found.entry.digest if found else None


def _version_part(installed: bytes) -> dict[str, int]:
    """Return what the name of installed code adds to the `parts` of a survey."""
    module, _, version = installed.partition(b":")[0].partition(b" ")
    return {package_part(module.partition(b".")[0].decode()): zlib.crc32(version)} if version else {}


def _for_checksum(tag: bytes, data: Any) -> Any:
    """Return the bytes that a write adds to the checksum of a part."""
    if tag == b"plain":
        # Checksums are written to disk, and that of a password would give away four of its bytes.
        return hashlib.sha256(data).digest()
    # A version is a part of its own, and the number of an object depends on the other parts.
    return b"" if tag in (b"installed", b"again") else data


@functools.lru_cache(64)
def _surveyed(template: NumberTemplate) -> tuple[bytes, bytes, dict[str, int]]:
    """Return what a template adds to a checksum before and after its number, and what it adds to the parts."""
    head = b"".join(_for_checksum(tag, data) for tag, data in template.before)
    tail = b"".join(_for_checksum(tag, data) for tag, data in template.after)
    return head, tail, dict(part for name in template.installed for part in _version_part(name).items())


def memos_in(code: Any) -> tuple[Memo, ...]:
    """Return the `memos` of comparable code, for a run without a cache."""
    survey = Survey(Budget(math.inf), None)
    # Without a digest, another thread has changed it since its mark was taken, which `reuse=` will notice.
    return survey.memos if survey.digest_or_empty(code) else ()


def _inputs_of(helper: Any, ignored: frozenset[str], folder: CacheFolder | None, value: Any) -> Inputs:
    """Survey something that a memoized helper reads. A recursive call of the helper adds nothing."""
    survey = Survey(Budget(math.inf), folder)
    survey._ignored = ignored
    survey.is_new(helper)
    digest = survey.digest_or_empty(value)
    return Inputs(
        digest=digest or os.urandom(16),  # that equals no other
        variables={name: crc for name, crc in survey.parts.items() if not is_package_part(name)},
        ambient=tuple(ambient.digest for ambient in ambient_of(survey._reads)),
        reads_environment=any(module == ENVIRONMENT for module, _ in survey._reads),
        has_helpers=any(type(other) is MEMOIZED for other in survey._memoized if other is not helper),
        only_computes=bool(digest) and not ignored and only_computes(survey),
    )


# Pickled into homes: its module, its name and the order of its fields must stay.
class Reach(msgspec.Struct):
    """The `parts` and `files` of a `Survey`, a `CodeWatch` of its code if that needs one, and what it reads from its process."""

    parts: dict[str, int]
    files: tuple[tuple[bytes, bytes], ...] = ()
    watch: CodeWatch | None = None
    ambient: tuple[Ambient, ...] = ()
    hints: Hints = Hints()
    written_variable: str = ""
    """The name of a variable that every call writes."""
    uncacheable_reason: str = ""
    """Why no key describes the results of its code, although that can be compared."""
    settings: bytes = b""
    clients: bytes = b""
    """What the values of its memoized helpers add to a key; see `MemoSettings`."""


def parts_of(reaches: Iterable[Reach]) -> dict[str, int]:
    """Return the parts of all the code of a call."""
    return {name: checksum for reach in reaches for name, checksum in reach.parts.items()}


def changed_parts(old: dict[str, int], new: dict[str, int]) -> list[str]:
    """Return the names of the parts that differ, or else of those that are new.

    Examples
    --------
    >>> changed_parts({"f": 1, "g": 2}, {"f": 1, "g": 3, "h": 4}), changed_parts({"f": 1}, {"f": 1, "h": 4})
    (['g'], ['h'])
    """
    changed = [name for name in new if name in old and old[name] != new[name]]
    return changed or [name for name in new if name not in old]


class WrittenVariable:
    """A variable that some code writes and never reads, such as a list of results, at the submission of a call.

    Its contents are not in the key. A call that changes it has an effect that a cached result would skip.

    Parameters
    ----------
    read : callable
        Returns its current value.
    method : str
        The method by which the code writes, or "" for an assignment to it or to an item.
    """

    def __init__(self, read: Callable[[], Any], method: str) -> None:
        self._read = read
        self._before = value = read()
        grows = method and (type(value) is list or (type(value) is deque and value.maxlen is None))
        # Writing an item that is already there leaves no trace, so other containers must stay empty.
        self._length = len(value) if grows else 0

    def may_have_changed(self) -> bool:
        """Return False if no task can have written it since."""
        value = self._read()
        return value is not self._before or (type(value) is not int and len(value) != self._length)


class CodeWatch:
    """Detects that code has changed since its fingerprint was taken.

    A task in this process, or in one that it started, sees helpers and globals as they are when it runs. Its result must
    not be stored under the fingerprint of other code. A pickled run has a copy of its code, so a watch unpickles as None.

    Task threads share it. `_lock` guards the removal of unconfirmed entries; checks may overlap, since none clears a
    change.

    Parameters
    ----------
    code : Any
        The code.
    survey : Survey
        The survey of it.
    digest : bytes
        Its digest.
    key_digest : bytes
        The digest in the key, which includes agentflow's wrappers.

    Attributes
    ----------
    is_frozen : bool
        As for `Survey`.
    written_variable : str
        The name of a variable outside the key that `change` has found the tasks may have written, or "".
    """

    def __init__(self, code: Any, survey: Survey, digest: bytes, key_digest: bytes) -> None:
        self.code = code
        self._digest = digest
        self._key_digest = key_digest
        self._set_up = survey.set_up
        self._folder, self._parts, self._functions = survey.folder, survey.parts, survey.functions
        self.is_frozen = survey.is_frozen and not self._set_up.may_be_state
        self._written, self._memos = survey.written, survey.memos
        self._unfilled = [memo for memo in self._memos if memo.settings and not memo.settings.present]
        """The memoized helpers whose settings, if they have any, no call has seen yet."""
        self._bound = Bindings(self._functions)
        self._change = self.written_variable = ""
        self._cost, self._next_check = time.thread_time() - survey.began_cpu_secs, 0.0
        self._is_checking = False
        self._checked_at = self._confirmed_at = -math.inf
        self._unconfirmed: list[tuple[bytes, float]] = []
        """The entries from `guard` whose tasks ended after the last check began."""
        self._lock = free_in_children(threading.Lock())

    def __reduce__(self) -> tuple[Any, ...]:
        return type(None), ()

    def change(self, task_secs: float, ended: float) -> str:
        """Return the name of a part that has changed, or "", after a task that took this long and has `ended`.

        That is a time on the monotonic clock. A check serves all tasks that had ended when it began.

        Hashing large globals may take much longer than a task. It then gets a tenth of the time, and in between only
        assignments to variables are noticed; see `guard`.
        """
        if ended >= self._checked_at:
            began = time.monotonic()
            are_same = self._bound.are_same(self._functions) and self._bound.are_files_same()
            self._check(task_secs, has_same_bindings=are_same)
            self._checked_at = max(began, self._checked_at)
        return self._change

    @property
    def may_be_kept(self) -> bool:
        """Whether `is_current` tells all that a new survey would, and the code holds no large variable alive."""
        has_state = self._memos or self._written or self._set_up.initial
        return not has_state and (self.is_frozen or self._cost < CHEAP_SECS)

    def is_current(self) -> bool:
        """Return whether code that `may_be_kept` has its digest at this moment. It records nothing."""
        if self._change or not (self._bound.are_same(self._functions) and self._bound.are_files_same()):
            return False
        return (
            self.is_frozen
            or Survey(Budget(math.inf), self._folder).digest_or_empty(self.code) == self._digest
        )

    def is_own_change(self, part: str) -> bool:
        """Return whether the code itself writes the variable that has changed, and the program is not suspected of that."""
        name = variable_in(part)
        own = [fn.__code__ for fn in filter(is_users_function, self._functions)]
        in_source = (mentions_in(definition) for definition in filter(None, map(definition_of, own)))
        is_written = any(name in assigned_outside(code) or writes_to(code, name) for code in own) or any(
            chain[0] == name or chain[-2:] == ("environ", name)
            for mentions in in_source
            for chain in mentions.written
        )
        return is_written and not self._set_up.may_be_the_programs(name)

    def check_between_calls(self, task_secs: float) -> None:
        """Check between two calls of a batch, since the next may undo a change. Edits of files are left to `change`."""
        self._check(task_secs, has_same_bindings=self._bound.are_same(self._functions))

    def _check_new_settings(self) -> None:
        """Make sure that the first settings which a call has seen in a helper were not edited by the program."""
        for memo in filter(Memo.has_new_settings, self._unfilled):
            self._unfilled = [each for each in self._unfilled if each is not memo]
            if self._set_up.program.may_have_called(memo.helper):
                memo.distrust_settings()
                self._change = self._change or settings_part(memo.display_name)
                self._resolve()

    def _check(self, task_secs: float, *, has_same_bindings: bool) -> None:
        if self._unfilled:
            self._check_new_settings()
        is_due = not self.is_frozen and (
            self._cost < max(CHEAP_SECS, task_secs) or time.monotonic() >= self._next_check
        )
        # Many tasks may end at once. They need not all hash a large model, since a later check covers them.
        is_covered = self._is_checking and self._cost >= CHEAP_SECS
        if (is_due and not is_covered) or not has_same_bindings:
            self._survey_again()
        else:
            self._note_written()

    def _note_written(self) -> None:
        for name, variable in self._written:
            if variable and variable.may_have_changed():
                self.written_variable = self.written_variable or name

    def _survey_again(self) -> None:
        if self._change:
            return
        self._is_checking = True
        began, survey, digest = time.monotonic(), Survey(Budget(math.inf), self._folder), b""
        survey.replaced = replacing(self._set_up.initial)
        bound = self._bound
        if not (bound.are_same(self._functions) and bound.are_files_same()):
            bound = Bindings(self._functions)
        try:
            digest = survey.digest_of(self.code)
        except Incomparable as error:  # it was comparable before, so it has changed
            survey.parts[code_part(error.variable) if error.variable else UNNAMED] = 0
        if digest != self._digest:
            self._change = next(iter(changed_parts(self._parts, survey.parts)), UNNAMED)
            for memo in self._memos:
                memo.note_change()
        elif name := self._set_up.note_values(self._key_digest, functools.partial(_digest_of, self._folder)):
            self._change = code_part(name)
        elif not self._change and not self._set_up.may_be_state:  # then only the end of the run confirms
            self._confirmed_at = max(began, self._confirmed_at)
        self._note_written()
        self._bound = bound
        self._functions, self._cost = survey.functions, time.monotonic() - began
        self._checked_at = max(began, self._checked_at)
        self._next_check = began + 10 * self._cost
        self._is_checking = False
        self._resolve()

    def guard(self, entries: Iterable[tuple[bytes, float]]) -> None:
        """Remove entries again if the first check after their task finds a change. Each is a key and when its task ended."""
        if not self.is_frozen:
            with self._lock:
                self._unconfirmed += [(key, ended) for key, ended in entries if ended >= self._confirmed_at]
            if self._change:
                self._resolve()

    def finish(self) -> None:
        """Check the entries that `guard` still holds, because no further task will."""
        if self._unconfirmed:
            self._survey_again()

    def _resolve(self) -> None:
        """Drop the entries that a check has confirmed, and remove the others from the cache if the code has changed."""
        with self._lock:
            if self._confirmed_at > -math.inf:
                self._unconfirmed = [pair for pair in self._unconfirmed if pair[1] >= self._confirmed_at]
            if self._change and self._unconfirmed:
                assert self._folder is not None, "only a cache has entries to guard"
                self._folder.remove(*[key for key, _ in self._unconfirmed])
                self._unconfirmed = []
