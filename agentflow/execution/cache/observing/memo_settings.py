"""Follows the plain settings of what a memoized helper has returned, which a program may edit: `get_settings().rate = 10`.

A key describes a helper by its code, and so stands for the settings as the helper *made* them. It has the settings themselves
only if they differ from those. A `once_per_process` function knows what it has made. For a `functools.cache` function it is
what the call that ran it has found, in this process or, by a note in the cache, in another.

Invariant: a result is stored only if the helper in the process that computed it has the settings that its key stands for.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from types import FunctionType
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.execution.fingerprints.calls import CODE_BYTES
from agentflow.execution.fingerprints.code_hash import CodeHash
from agentflow.execution.fingerprints.value_hash import Budget, digest_of
from agentflow.execution.module_variables.program_writes import ProgramWrites
from agentflow.execution.reach.finding import CONSTRUCTORS, called_among
from agentflow.execution.reach.plain_data import PlainParts, plain_without
from agentflow.execution.reach.remembered import NO_ARGUMENTS, Remembered
from agentflow.execution.reach.search import functions_called, functions_in
from agentflow.introspection.global_names import assigned_attributes
from agentflow.introspection.statements import RESULT, Chain, definition_of, mentions_in

Digests: TypeAlias = dict[bytes, bytes]
"""A digest of the settings in each value that a helper remembers, by that of its arguments."""

_FILLED: Final = "*"
"""Is among the names of the state if the calls fill the helper's value itself."""


# Pickled into homes: its module, its name and the order of its fields must stay.
class MemoSettings(NamedTuple):
    """The settings of a helper's values at a submission.

    Attributes
    ----------
    identity : bytes
        The digest of the helper with all that it reads.
    state : frozenset of str
        The attributes and keys that the calls write. They are no settings.
    present : Digests
        Those of the program's values.
    edited : Digests
        Those among them that are in the key.
    is_whole : bool
        Whether the key thereby has all that the helper returns.
    clients : bytes
        The digest of the clients that it has made outside a task, whose environment variables nothing has observed.
    """

    identity: bytes
    state: frozenset[str]
    present: Digests
    edited: Digests
    is_whole: bool
    clients: bytes

    def note_key(self, arguments: bytes) -> bytes:
        """Return the key of the note that has the digest of the settings which the helper makes for some arguments."""
        return digest_of("settings", self.identity, sorted(self.state), arguments)

    def digest_of(self, parts: PlainParts) -> bytes:
        """Return the digest of the settings among some parts."""
        kept = {} if _FILLED in self.state else plain_without(parts, self.state)
        return digest_of(sorted(kept.items()))

    def check(self, values: Sequence[Remembered], made: Digests, *, is_shared: bool) -> Digests | None:
        """Return None if a helper has other settings after a call than its key stands for, and else those to be noted.

        `made` gains what is seen for the first time. A helper that `is_shared` is the program's own.
        """
        new = {}
        for each in (each for each in values if each.parts):
            digest = self.digest_of(each.parts)
            if each.arguments in (self.present if is_shared else self.edited):
                expected = self.present[each.arguments]
            elif each.first_parts is not None:
                expected = self.digest_of(each.first_parts)
            else:
                expected = made.setdefault(self.note_key(each.arguments), digest)
                if each.arguments not in self.present:
                    new[self.note_key(each.arguments)] = digest
            if digest != expected:
                return None
        return new


def settings_of(
    helper: Any,
    values: Sequence[Remembered],
    functions: Collection[FunctionType],
    identity: bytes,
    made: Callable[[bytes], bytes | None],
    *,
    has_unobserved: bool,
) -> MemoSettings:
    """Describe the values of a helper, given the functions that its call reaches. `made` reads a note by its key."""
    settings = MemoSettings(identity, _state_of(helper, functions), {}, {}, False, b"")
    for each in (each for each in values if each.parts and _FILLED not in settings.state):
        digest = settings.present[each.arguments] = settings.digest_of(each.parts)
        if each.first_parts is not None:
            is_edited = digest != settings.digest_of(each.first_parts)
        elif (first := made(settings.note_key(each.arguments))) is not None:
            is_edited = digest != first
        else:
            # A helper with arguments is mostly a memo of results, whose entries would make each key a new one.
            is_edited = each.arguments == NO_ARGUMENTS or _may_be_edited(helper, each.parts)
        if is_edited:
            settings.edited[each.arguments] = digest
    code = getattr(helper.__wrapped__, "__code__", None)
    has_one_value = code is not None and not (code.co_argcount or code.co_kwonlyargcount) and len(values) == 1
    is_plain = has_one_value and plain_without(values[0].parts, settings.state) == values[0].parts
    clients = [digest for each in values if has_unobserved and (digest := _digest_of_client(each.value))]
    has_only_clients = 0 < len(clients) == len(values)
    is_whole = (is_plain and bool(settings.edited)) or has_only_clients
    return settings._replace(is_whole=is_whole, clients=digest_of(sorted(clients)) if clients else b"")


def _may_be_edited(helper: Any, parts: PlainParts) -> bool:
    names = {helper.__name__, *(name for path in parts for name in path)}
    return any(map(ProgramWrites(helper.__module__).writes_anywhere, names))


def _state_of(helper: Any, functions: Collection[FunctionType]) -> frozenset[str]:
    """Return the attributes and keys that the calls write in the helper's values, apart from the helper and constructors."""
    making, reached = functions_called([helper.__wrapped__]), functions_in([helper.__wrapped__])
    state: set[str] = set()
    for fn in called_among(functions, ["__call__"]):
        if fn in making or fn.__name__ in CONSTRUCTORS:
            continue
        is_method_of_value = fn in reached and fn.__code__.co_varnames[:1] == ("self",)
        if definition := definition_of(fn.__code__):
            owners = {helper.__name__, "self"} if is_method_of_value else {helper.__name__}
            mentions = mentions_in(definition)
            state.update(_parts_written(mentions.written | mentions.reset, owners))
        elif is_method_of_value:
            state.update(assigned_attributes(fn.__code__))
    return frozenset(state)


def _parts_written(chains: Collection[Chain], owners: Collection[str]) -> Iterator[str]:
    for chain in chains:
        for at in (at for at, name in enumerate(chain) if name in owners):
            rest = chain[at + 1 :]
            if rest in ((), (RESULT,)):
                yield _FILLED
            elif RESULT not in rest[1:]:  # a method may return a copy
                yield rest[-1]


def _digest_of_client(value: Any) -> bytes:
    hashed = CodeHash(Budget(CODE_BYTES))
    digest = hashed.digest_or_empty(value)  # a client is small, and is understood
    return digest if hashed.has_filtered_client else b""
