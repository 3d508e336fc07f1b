"""The fingerprint of a call: a digest of its function and arguments as they were at submission.

Invariant: two calls have the same fingerprint only if everything that they can reach was understood and is
equal. The fingerprint depends neither on the process nor on when the arguments were hashed.

Most runs are never compared with another, so a submission hashes little, and records a partial fingerprint
called a *mark*. Code and the data that it reads can change at any time, so they are hashed immediately, up to
`CODE_BYTES`. Hashing arguments beyond `ARGUMENT_BYTES` is deferred: the run has a private copy of them, which
is hashed on demand. If part of that copy turns out to be shared with other code, the call is incomparable.
"""

from __future__ import annotations

import functools
import hashlib
import itertools
import math
import sys
import types
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple, Self, TypeAlias

from agentflow.core.scheduling import Call
from agentflow.core.values.value_copies import is_constant, library_of
from agentflow.execution.fingerprints.argument_strings import (
    WITHOUT_CODE,
    names_getparent,
    origins_of,
    strings_in,
)
from agentflow.execution.fingerprints.cache_key import ignored_by_task, positional_names, without_ignored
from agentflow.execution.fingerprints.code_hash import CodeHash
from agentflow.execution.fingerprints.code_origin import installed_name
from agentflow.execution.fingerprints.files import File
from agentflow.execution.fingerprints.query_variables import QueryScope, variables_named
from agentflow.execution.fingerprints.value_hash import (
    ArgumentHash,
    Budget,
    combine_digests,
    flat_digest,
    is_code,
    small_array_digest,
)
from agentflow.execution.fingerprints.value_parts import Incomparable, TooLarge, is_small_array
from agentflow.execution.reach.local_code import is_local
from agentflow.introspection.bytecode import unknown_opcodes
from agentflow.serialization.documents import has_document, is_node, root_of

CODE_BYTES: Final = 256 << 10
"""The most data that a submission without `reuse=` hashes for one function."""

ARGUMENT_BYTES: Final = 16 << 10
"""The most data that a submission without `reuse=` hashes for all its arguments together."""

_SEARCHED_ITEMS: Final = 32
_SEARCHED_OBJECTS: Final = 512
"""The search for code in a deferred argument visits this many objects, and `_SEARCHED_ITEMS` per container."""

_PYTHON: Final = f"{sys.implementation.name} {sys.version_info[:3]}".encode()


class Fingerprint(NamedTuple):
    """The identity of a call, apart from the results of its dependencies."""

    data: bytes
    """The digest of the data in its arguments; empty if there is none."""
    code: bytes
    """The digest of the code in its function and arguments, and of the data that this code reads."""
    incomparable_reason: str
    """The reason why the call is incomparable; empty if it is comparable."""


_CodeMark: TypeAlias = tuple[str, bytes, str]
"""For a piece of code: its type's name, its digest, and the reason if it has no digest."""

Mark: TypeAlias = tuple[bytes, bytes, str] | list[_CodeMark]
"""The record of a call at submission, in built-in types: its fingerprint or, if that is deferred, the marks
of its code.

In a list, the first mark covers the globals that query strings in the arguments refer to. The others
correspond to the result of `_find_code`.
"""


Thorough: TypeAlias = tuple[Fingerprint, Sequence[bytes], tuple[Any, ...]]


def code_digest(code: Any) -> bytes:
    """Return the digest of a function or class and everything that it reaches, or empty bytes if it is incomparable."""
    return Fingerprinter().code_mark(code)[1]


class Fingerprinter:
    """Computes the fingerprints of calls at one point in time. An object that several calls share is hashed once.

    It belongs to the thread that creates it.

    Parameters
    ----------
    is_thorough : bool
        Hash everything at once, however large it is.
    hasher : callable
        Creates the `CodeHash` for each piece of code.
    has_whole_clients, counts_extras : bool
        As for `ValueHash`.

    Examples
    --------
    >>> def fingerprint(*args):
    ...     fingerprinter, call = Fingerprinter(), Call(sum, args)
    ...     return fingerprinter.complete(fingerprinter.mark(call), call)
    >>> fingerprint([1, 2]) == fingerprint([1, 2]), fingerprint([1, 2]) == fingerprint([1, 2.0])
    (True, False)
    """

    def __init__(
        self,
        *,
        is_thorough: bool = False,
        hasher: Callable[[Budget], CodeHash] = CodeHash,
        has_whole_clients: bool = False,
        counts_extras: bool = False,
    ) -> None:
        self.may_have_extras = False
        """Whether `counts_extras` may change any fingerprint so far."""
        self._counts_extras = counts_extras
        self._has_whole_clients = has_whole_clients
        self._has_met_client = False
        self._hasher = hasher
        self._code_bytes = math.inf if is_thorough else CODE_BYTES
        self._budget = Budget(math.inf if is_thorough else ARGUMENT_BYTES)
        # All by `id`; each entry keeps its object alive.
        self._code: dict[int, tuple[Any, _CodeMark, CodeHash]] = {}
        self._arguments: dict[int, tuple[Any, bytes | tuple[str, ...], ArgumentHash]] = {}
        self._found: dict[int, tuple[Any, list[Any]]] = {}
        self._strings: dict[int, tuple[Any, list[str]]] = {}
        self._installed: set[bytes] = set()
        self._private: set[ArgumentHash] = set()
        self._joined: dict[tuple[int, ...], tuple[bytes, str, tuple[Any, ...]]] = {}
        self._postponed: dict[tuple[int, ...], Mark] = {}

    def mark(self, call: Call) -> Mark:
        """Return the mark of a call in its current state.

        Calls that differ only in deferred data get the same object.
        """
        values = (*call.args, *call.kwargs.values())
        if self._budget.left > 0 and not (is_code(call.fn) and WITHOUT_CODE.issuperset(map(type, values))):
            try:
                data, hashes, _ = self._hash_data(call)
            except TooLarge:
                # Charge for the attempt, or a map would try every large item.
                self._budget.left -= ARGUMENT_BYTES // 16
            except Incomparable as error:
                return b"", b"", error.reason("an argument")
            else:
                return (data, *_join(self._marks(_code_in(hashes), call)))
        code = self._find_code(call)
        key = tuple(map(id, code))
        known = self._postponed.get(key)
        if known is None:
            known = self._marks(code, call)
            if self.is_shared(known):
                self._postponed[key] = known
        return known

    def thorough(self, calls: Iterable[Call]) -> Iterator[Thorough]:
        """Yield each call's whole fingerprint, the digests of its function and arguments, and the code that was hashed.

        Consecutive calls that differ only in flat data, as those of most maps do, take all else from the first.
        """
        for _, group in itertools.groupby(calls, lambda call: (id(call.fn), len(call.args), *call.kwargs)):
            first, *others = group
            yield (found := self._examine(first))
            (_, code, reason), _, hashed = found
            if reason or not others or not (columns := self._digest_columns([first, *others])):
                yield from map(self._examine, others)
                continue
            shape = _shape(len(first.args), *without_ignored(first).kwargs)
            for call, digests in zip(others, zip(*columns, strict=False), strict=False):
                if all(digests):
                    yield Fingerprint(_data_digest(shape, digests), code, ""), digests, hashed
                else:
                    yield self._examine(call)

    def _digest_columns(self, calls: list[Call]) -> list[Iterable[bytes]]:
        """Return the digests of the function and of each argument in the calls after the first, which is comparable.

        A digest is empty if its call has to be examined alone. There are no columns if all have to be.
        """
        _, hashes, digests = self._hash_data(calls[0])
        if ignored_by_task(calls[0].fn):
            calls = list(map(without_ignored, calls))
        shares_parts = len(digests) < len(_parts(calls[0]))
        if shares_parts or self._queried(_code_in(hashes), calls[0]) is not None:
            return []
        columns: list[Iterable[bytes]] = []
        mutable_columns, has_mutable_constant = 0, False
        value_columns = zip(*map(_parts, calls), strict=True)
        for values, hashed, digest in zip(value_columns, hashes, digests, strict=True):
            distinct = dict(zip(map(id, values), values, strict=True))
            if len(distinct) == 1:
                columns.append(itertools.repeat(digest))
                has_mutable_constant |= bool(hashed.seen)
            elif hashed.code:  # the other calls may not reach it
                return []
            else:
                by_id = dict(zip(distinct, map(flat_digest, distinct.values()), strict=True))
                columns.append(map(by_id.__getitem__, map(id, values[1:])))
                mutable_columns += not {list, dict}.isdisjoint(map(type, values))
        may_share_parts = mutable_columns + has_mutable_constant > 1
        return [] if may_share_parts else columns

    def _examine(self, call: Call) -> Thorough:
        try:
            data, hashes, digests = self._hash_data(call)
        except Incomparable as error:
            return Fingerprint(b"", b"", error.reason("an argument", self._incomparable_in(call))), (), ()
        code = _code_in(hashes)
        known = self._joined.get(key := tuple(map(id, code)))
        if known is None:
            queried = self._queried(code, call)
            known = *_join(self._marks(code, call)), (*code, *(queried or ()))
            if queried is None:  # otherwise the strings in the arguments matter too
                self._joined[key] = known
        digest, reason, hashed = known
        return Fingerprint(data, digest, reason), digests, hashed

    def argument_digests(self, call: Call) -> tuple[list[bytes] | None, bytes]:
        """Return the digest of each argument of a comparable call with the code in it, and one of all that those leave out.

        A value has the same digest as the result of a task. There is no list if arguments share a mutable part.
        """
        count = len(_parts(without_ignored(call)))
        data, hashes, digests = self._hash_data(call)
        code = _code_in(hashes)
        if len(digests) < count:
            # The function is left out, so that the digest outlasts an accepted edit.
            others = [piece for piece in code if piece is not call.fn]
            return None, self._with_code(data, [*others, *(self._queried(code, call) or ())])
        values = [
            self._with_code(digest, _code_in([hashed]))
            for digest, hashed in zip(digests[1:], hashes[1:], strict=True)
        ]
        queried = self._queried(code, call)
        return values, self._with_code(b"queried", queried) if queried else b""

    def value_digest(self, value: Any) -> bytes:
        """Return the digest that `argument_digests` has for a value, or empty bytes if it is incomparable."""
        try:
            digest, hashed = self._hash_argument(value)
        except Incomparable:
            return b""
        return self._with_code(digest, _code_in([hashed]))

    def _with_code(self, data: bytes, code: Iterable[Any]) -> bytes:
        return combine_digests([data, *(self.code_mark(piece)[1] for piece in code)])

    def copy(self) -> Self:
        """Return a fingerprinter that takes the objects so far as they were. This one does not learn of further objects."""
        made = object.__new__(type(self))
        vars(made).update(vars(self))
        for name, value in vars(self).items():
            if type(value) in (dict, set):
                setattr(made, name, value.copy())
        return made

    def code_with(self, call: Call, piece: Any, digest: bytes) -> bytes:
        """Return the `code` that the fingerprint of a comparable call would have if one piece of its code had this digest."""
        code = _code_in(self._hash_data(call)[1])
        queried, *marks = self._marks(code, call)
        marks = [("", digest, "") if each is piece else mark for each, mark in zip(code, marks, strict=True)]
        return _join([queried, *marks])[0]

    def has_filtered_client(self, call: Call, code: Iterable[Any]) -> bool:
        """Return whether `has_whole_clients` would change a comparable call, given the code that `thorough` found in it."""
        if not self._has_met_client:
            return False
        return any(part.has_filtered_client for part in (*map(self.hash_of, code), *self._hash_data(call)[1]))

    def of_value(self, value: Any) -> tuple[bytes, list[Any], bool]:
        """Return the digest of the data in a value, empty if it is incomparable, the code in it, and if it `is_built_in`."""
        if digest := flat_digest(value):
            return digest, [], True
        if is_small_array(value):
            return small_array_digest(value), [], False
        hashed = ArgumentHash(self._budget)
        hashed.has_whole_clients = True  # the cookies of a session may be all that a task has produced
        hashed.counts_extras = True  # the digest of a result has no former version
        digest = hashed.digest_or_empty(value)
        return digest, _code_in([hashed]), bool(digest) and hashed.is_built_in

    def is_shared(self, mark: Mark) -> bool:
        """Return whether a mark is also valid for the same code with any other plain arguments."""
        return isinstance(mark, list) and not mark[0][1]

    def complete(self, mark: Mark, call: Call) -> Fingerprint:
        """Return a call's fingerprint, given its mark and the copy of the call that was made at submission."""
        if not isinstance(mark, list):
            return Fingerprint(*mark)
        try:
            data, hashes, _ = self._hash_data(call)
            for hashed in set(hashes) - self._private:
                hashed.check_private()
                self._private.add(hashed)
            found, code = self._find_code(call), _code_in(hashes)
            marks = dict(zip(map(id, found), mark[1:], strict=False))
            is_aligned = [type(piece).__name__ for piece in found] == [code_mark[0] for code_mark in mark[1:]]
            if not is_aligned or not all(id(piece) in marks for piece in code):
                raise Incomparable(
                    "it is large, and code or a file deep inside was not hashed when the earlier run was submitted",
                    "pass that as an argument of its own, or reuse this run next time",
                )
        except Incomparable as error:
            return Fingerprint(b"", b"", error.reason("an argument"))
        return Fingerprint(data, *_join([mark[0], *(marks[id(piece)] for piece in code)]))

    def data_digest(self, call: Call) -> bytes:
        """Return the `data` of a call's fingerprint in its current state; empty if it is incomparable."""
        try:
            return self._hash_data(call)[0]
        except Incomparable:
            return b""

    def reached_by(self, call: Call) -> tuple[list[ArgumentHash], list[Any]] | None:
        """Return the hashes of a call's function and arguments, and the code in them; None unless all is comparable."""
        try:
            hashes = self._hash_data(call)[1]
        except Incomparable:
            return None
        code = _code_in(hashes)
        code += self._queried(code, call) or ()
        return (hashes, code) if all(self.code_mark(piece)[1] for piece in code) else None

    def code_mark(self, code: Any) -> _CodeMark:
        """Hash a piece of code and everything that it reaches."""
        known = self._code.get(id(code))
        if known is None:
            hashed, kind = self._hasher(Budget(self._code_bytes)), type(code).__name__
            hashed.has_whole_clients, hashed.counts_extras = self._has_whole_clients, self._counts_extras
            try:
                mark = kind, hashed.digest_of(code), ""
            except Incomparable as error:
                mark = kind, b"", error.reason("a parsed document" if is_node(code) else "its function")
            known = self._code[id(code)] = code, mark, hashed
            self._has_met_client |= hashed.has_filtered_client
            self.may_have_extras |= hashed.may_have_extras
        return known[1]

    def hashed_code(self) -> list[Any]:
        """List the pieces of code that have a mark."""
        return [code for code, _, _ in self._code.values()]

    def installed_in_arguments(self) -> set[bytes]:
        """Return the `ValueHash.installed` of the arguments that were hashed or searched."""
        return self._installed.union(*(hashed.installed for _, _, hashed in self._arguments.values()))

    def hash_of(self, code: Any) -> CodeHash:
        """Return the object that has hashed a piece of code."""
        self.code_mark(code)
        return self._code[id(code)][2]

    def _hash_data(self, call: Call) -> tuple[bytes, list[ArgumentHash], Sequence[bytes]]:
        """Hash each argument separately, so that calls share the work, unless they have a mutable part in common."""
        call = without_ignored(call)
        values = _parts(call)
        digests, hashes, mutable = [], [], []
        for value in values:
            digest, hashed = self._hash_argument(value)
            digests.append(digest)
            hashes.append(hashed)
            if hashed.seen:
                mutable.append(hashed.seen.keys())
        if len(mutable) > 1 and _overlap(mutable):
            digest, hashed = self._hash_argument(values)
            digests, hashes = [digest], [hashed]
        return _data_digest(_shape(len(call.args), *call.kwargs), digests), hashes, digests

    def _incomparable_in(self, call: Call) -> str:
        """Return the name of the argument on which `_hash_data` has failed, if it has one."""
        call = without_ignored(call)
        for name, value in (*zip(positional_names(call.fn), call.args, strict=False), *call.kwargs.items()):
            if (known := self._arguments.get(id(value))) and isinstance(known[1], tuple):
                return name
        return ""

    def _hash_argument(self, value: Any) -> tuple[bytes, ArgumentHash]:
        known = self._arguments.get(id(value))
        if known is None:
            hashed = ArgumentHash(self._budget)
            hashed.has_whole_clients, hashed.counts_extras = self._has_whole_clients, self._counts_extras
            try:
                known = value, hashed.digest_of(value), hashed
            except TooLarge:
                raise
            except Incomparable as error:
                known = value, error.args, hashed  # the error's traceback would keep the arguments alive
            self._arguments[id(value)] = known
            self._has_met_client |= hashed.has_filtered_client
            self.may_have_extras |= hashed.may_have_extras
        if isinstance(known[1], tuple):
            raise Incomparable(*known[1])
        return known[1], known[2]

    def _find_code(self, call: Call) -> list[Any]:
        """Return the code that a shallow search finds in a call. A copy of the call yields the same positions."""
        found: list[Any] = []
        for value in _parts(call):
            kind = type(value)
            if kind in WITHOUT_CODE:
                continue
            if kind in _SEARCHED and WITHOUT_CODE.issuperset(map(type, _first(value))):
                continue
            known = self._found.get(id(value))
            if known is None:
                known = self._found[id(value)] = value, list(_search(value, self._installed))
            found += known[1]
        return found

    def _marks(self, code: list[Any], call: Call) -> list[_CodeMark]:
        """Return the mark of the globals that a call queries, followed by those of its code."""
        queried = self._queried(code, call)
        first = ("", b"", "") if queried is None else ("", *_join(list(map(self.code_mark, queried))))
        return [first, *map(self.code_mark, code)]

    def follows_strings(self, code: Sequence[Any]) -> bool:
        """Return whether a string among the arguments of some code may lead to a global or a document."""
        return any(self._uses_of_strings(code))

    def _uses_of_strings(self, code: Sequence[Any]) -> tuple[list[QueryScope], bool]:
        """Return the scopes of the queries in some code, and whether it `names_getparent`."""
        hashes = list(map(self.hash_of, code))
        scopes = [scope for hashed in hashes for scope in hashed.scopes]
        return scopes, names_getparent(fn for hashed in hashes for fn in hashed.functions)

    def _queried(self, code: list[Any], call: Call) -> list[Any] | None:
        """Return the globals and documents that strings in the arguments lead to; None if the code follows no strings."""
        scopes, reads_parents = self._uses_of_strings(code)
        if not (scopes or reads_parents):
            return None
        strings: list[str] = []
        for value in _parts(call):
            if id(value) not in self._strings:
                self._strings[id(value)] = value, strings_in(value)
            strings += self._strings[id(value)][1]
        origins = origins_of(strings) if reads_parents else []
        if not scopes:
            return origins or None
        return [*variables_named(scopes, strings, counts_extras=self._counts_extras).values(), *origins]


def simple_digests(values: Sequence[Any]) -> list[bytes] | None:
    """Return the digests that `thorough` would yield for some arguments, without a fingerprinter; None unless all are simple.

    A simple value is flat, or is immutable and no code. The function must not follow the strings in its arguments.
    """
    digests = list(map(flat_digest, values))
    mutable = [id(value) for value in values if type(value) in (list, dict)]
    if len(set(mutable)) < len(mutable):
        return None
    for at, value in enumerate(values) if not all(digests) else ():
        kind: type = type(value)
        if not digests[at] and is_constant(kind):
            hashed = ArgumentHash(Budget(ARGUMENT_BYTES))
            digest = hashed.digest_or_empty(value)
            # The zone of a time is an object that another argument may share.
            is_simple = not (hashed.code or hashed.may_have_extras or hashed.seen)
            digests[at] = digest if is_simple else b""
    return digests if all(digests) else None


def _parts(call: Call) -> tuple[Any, ...]:
    return (call.fn, *call.args, *call.kwargs.values())


@functools.lru_cache(256)
def _shape(*count_and_keywords: int | str) -> bytes:
    return ascii(count_and_keywords).encode()


def _data_digest(shape: bytes, digests: Iterable[bytes]) -> bytes:
    return hashlib.sha256(shape + b"".join(digests)).digest()


def _code_in(hashes: Iterable[ArgumentHash]) -> list[Any]:
    return [code for hashed in hashes if hashed.code for _, code in hashed.code.values()]


def _join(marks: list[_CodeMark]) -> tuple[bytes, str]:
    digest = hashlib.sha256(b"".join([_PYTHON, *(part for _, part, _ in marks)])).digest()
    if unknown := unknown_opcodes():
        return digest, (
            f"this Python has opcodes that agentflow does not know, such as {unknown[0]}, so it cannot tell what a "
            "function depends on; upgrade agentflow, or use an earlier Python"
        )
    return digest, next((reason for _, _, reason in marks if reason), "")


def _overlap(groups: list[Any]) -> bool:
    """Return whether any two of the sets intersect, without iterating over the largest."""
    *others, largest = sorted(groups, key=len)
    members = set(itertools.chain.from_iterable(others))
    return len(members) < sum(map(len, others)) or not largest.isdisjoint(members)


_SEARCHED: Final = frozenset({list, tuple, dict})


def _first(container: Any) -> Iterable[Any]:
    """Return the items of a container that are searched for code: the first few, or all of a list of files."""
    items = container.values() if type(container) is dict else container
    if len(items) <= _SEARCHED_ITEMS or type(next(iter(items))) is File:
        return items
    return itertools.islice(items, _SEARCHED_ITEMS)


def _search(value: Any, installed: set[bytes]) -> Iterator[Any]:
    """Yield the code near the top of an argument, breadth first. That of libraries is only named in `installed`."""
    waiting = [value]
    for current in waiting:
        kind = type(current)
        inside: Iterable[Any] = ()
        if kind in WITHOUT_CODE:
            continue
        if kind in _SEARCHED:
            inside = _first(current)
        elif kind is functools.partial:
            inside = current.func, current.args, current.keywords
        elif is_code(current):
            if callable(current) and (name := installed_name(current)):
                installed.add(name.encode())
            else:
                yield current
        elif has_document(current):
            yield root_of(current)
        elif kind is types.MethodType:
            inside = (current.__func__,)
        # A Dask future leads to all of its client.
        elif library_of(kind) not in ("numpy", "pandas", "distributed"):
            if is_local(kind.__module__):
                yield kind
            inside = _first(getattr(current, "__dict__", ())) if kind.__dictoffset__ else ()
        if len(waiting) < _SEARCHED_OBJECTS:
            waiting += [part for part in inside if type(part) not in WITHOUT_CODE]
