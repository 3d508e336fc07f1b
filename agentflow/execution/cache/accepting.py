"""Implements `Cache.accept_edit`: finds the version that a function had before its last edit, and joins the two.

That is the version that was submitted last. But closures of one function, or objects of one class, look like versions of each
other, so the checksums of their parts are compared too. Where they leave a doubt, nothing is accepted.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from agentflow._util.text import plural, seconds
from agentflow.core.nodes.messages import sendable
from agentflow.core.scheduling import Call
from agentflow.core.scheduling.signatures import name_of
from agentflow.errors import InvalidConfig
from agentflow.execution.cache.accepted_variables import VariableChange, notes_accepting, unaccepted_changes
from agentflow.execution.cache.entry_files import Entry, Found
from agentflow.execution.cache.folder import CacheFolder
from agentflow.execution.cache.keys import VERSIONS, CallKey, KeyChecksums
from agentflow.execution.cache.outdated import listed
from agentflow.execution.cache.parameters import plain_call
from agentflow.execution.cache.survey import UNNAMED, changed_parts
from agentflow.execution.cache.surveyor import Surveyor
from agentflow.execution.cache.versions import (
    Acceptance,
    Version,
    acceptance_key,
    acceptances,
    describe,
    identity_of,
    note,
    read_note,
    version_key,
)
from agentflow.execution.reach.wrappers import unwrapped

_START_AGAIN: Final = "undo the edit, submit the earlier code once, edit it again, and call accept_edit"

_ONCE: Final = "Remove the call of accept_edit, or it will accept your next edit too."

_Edit: TypeAlias = frozenset[tuple[str, int | None, int | None]]
"""The name of each part that differs between two versions, with its checksum before and after."""


def accept_edit(folder: CacheFolder, function: Any, max_bytes: int | None) -> str:
    """Accept the last edit of a function, and return what to tell the user; or raise `InvalidConfig`."""
    fn = plain_call(Call(unwrapped(function))).fn
    name = f"{name_of(fn)}()"
    if not identity_of(fn):
        raise _refusal(name, "it belongs to an installed package, whose version is always compared")
    new = _version_of(fn, folder, name)
    folder.refresh()
    history = _History(folder, name_of(fn), new)
    # If results of the present code have another value, the variable has changed after the code.
    own = history.results_of([new.digest])
    accepted = history.results_of(history.accepted_for(new.digest))
    changes = next(filter(None, (unaccepted_changes(folder, entry) for entry in [*own, *accepted[:1]])), [])
    if changes:
        folder.prepare()
        folder.write_all(notes_accepting(folder, changes, [*own, *accepted]), max_bytes)
        return f"Accepted for {name} that {listed(_variables(changes))}. {_ONCE}"
    if any(acceptances(folder, new.digest)):
        count = plural(history.results_accepted_for(new.digest), "earlier result")
        return f"The last edit of {name} was accepted already, with {count}. Nothing has changed."
    old = history.before_edit(name)
    if change := new.change_beyond_edit(old.version):
        raise _refusal(name, f"{change} has changed, which is always compared. To use the results, undo that")
    folder.prepare()
    stored_name = sendable(name_of(fn))
    acceptance = Acceptance(old.version.digest, old.in_keys, old.version.parameters)
    notes = [note(acceptance_key(new.digest), acceptance, stored_name)]
    # It becomes the most recently used version, since the next edit may come before any run.
    if read_note(folder, key := version_key(new.identity, new.in_key), Version) is None:
        notes.append(note(key, new, stored_name))
    earlier = history.results_of([old.version.digest, *history.accepted_for(old.version.digest)])
    if earlier and (changes := unaccepted_changes(folder, earlier[0])):
        notes += notes_accepting(folder, changes, earlier)
    folder.write_all(notes, max_bytes)
    return (
        f"Accepted the edit of {name}: {', '.join([_changes(old.version, new), *_variables(changes)])} since it was "
        f"submitted {seconds(time.time() - old.used)} ago. Calls with the same arguments and files get its "
        f"{plural(history.results_accepted_for(new.digest), 'earlier result')}. {_ONCE}"
    )


def is_acceptable(
    folder: CacheFolder, entry: Entry, version: bytes, call: CallKey, inputs: Sequence[bytes]
) -> bool:
    """Return whether only an edit that can be accepted keeps a call from an entry, whose call had this `version`."""
    old, new = (
        read_note(folder, key, Version, is_used=False) if key else None for key in (version, call.version)
    )
    if old is None or new is None or new.change_beyond_edit(old) or any(acceptances(folder, new.digest)):
        return False
    is_edit = old.digest != new.digest and (old.identity, old.wrappers) == (new.identity, new.wrappers)
    before, after = msgspec.msgpack.decode(entry.checksums, type=KeyChecksums), call.checksums(inputs)
    has_same_data = (before.arguments, before.inputs) == (after.arguments, after.inputs)
    # The other parts are those of settings, and of files and functions among the arguments.
    has_same_others = {*changed_parts(before.parts, after.parts)} <= {*new.parts_in_entry, UNNAMED}
    return is_edit and has_same_data and has_same_others


def _version_of(fn: Any, folder: CacheFolder, name: str) -> Version:
    """Describe a function as a submission would."""
    surveyor, call = Surveyor(folder), Call(fn)
    fingerprint, _, code = next(surveyor.thorough([call]))
    if fingerprint.incomparable_reason:
        raise _refusal(name, f"its results are not cached, because {fingerprint.incomparable_reason}")
    _, fingerprinter, _ = surveyor.fingerprints(call, fingerprint, code)
    return describe(fn, fingerprinter, [surveyor.reach(fn)])


class _Known(NamedTuple):
    """A version under all its wrappers: their `Acceptance.in_keys`, its first and last submission, and its results."""

    version: Version
    in_keys: list[tuple[bytes, bytes]]
    created: float
    used: float
    results: list[Entry]


class _History:
    """What a folder knows of the versions of one function, of which `new` is the present. The calling thread owns it."""

    def __init__(self, folder: CacheFolder, name: str, new: Version) -> None:
        self._folder, self._new = folder, new
        entries = folder.entries_where(lambda entry: entry.function == name)
        self._results: dict[frozenset[tuple[str, int]], list[Entry]] = {}
        for found in entries:
            if found.entry.checksums:
                self._results.setdefault(_parts_in(found), []).append(found.entry)
        notes: dict[bytes, list[tuple[Found, Version]]] = {}
        for found in sorted(entries, key=lambda found: -found.used):
            if version := self._version_in(found):
                notes.setdefault(version.digest, []).append((found, version))
        self._known = {digest: self._merged(same) for digest, same in notes.items()}
        """The most recently used first."""

    def _version_in(self, found: Found) -> Version | None:
        is_own = found.entry.call == self._new.identity
        return read_note(self._folder, found.entry.key, Version, is_used=False) if is_own else None

    def _merged(self, notes: Sequence[tuple[Found, Version]]) -> _Known:
        signs = [frozenset((VERSIONS | version.parts_in_entry).items()) for _, version in notes]
        groups = [entries for parts, entries in self._results.items() if any(map(parts.issuperset, signs))]
        return _Known(
            version=notes[0][1],
            in_keys=[(version.wrappers, version.in_key) for _, version in notes],
            created=min(found.entry.created for found, _ in notes),
            used=notes[0][0].used,
            results=[entry for entries in groups for entry in entries],
        )

    def results_accepted_for(self, digest: bytes) -> int:
        """Count the results of the other versions from which accepted edits lead to one."""
        return len(self.results_of(self.accepted_for(digest)))

    def accepted_for(self, digest: bytes) -> set[bytes]:
        """Return the digests of those versions."""
        return {each.earlier for each in acceptances(self._folder, digest)} - {digest}

    def results_of(self, digests: Iterable[bytes]) -> list[Entry]:
        """Return the results of some versions, latest first."""
        entries = (entry for each in digests if each in self._known for entry in self._known[each].results)
        return sorted(entries, key=lambda entry: -entry.created)

    def before_edit(self, name: str) -> _Known:
        """Return the version before the last edit, or raise `InvalidConfig`."""
        others = [known for digest, known in self._known.items() if digest != self._new.digest]
        if not others:
            raise _refusal(name, self._why_no_other())
        last = self._last_with_results(others, name)
        # The same edit was accepted for another closure or object, and this is its counterpart.
        accepted = self._accepted_edits()
        for known in others:
            if (edit := self._edit(known)) and any(edit <= each for each in accepted):
                return known
        # A part of the declared edit leads from one of these, so the rest only switches between variants.
        nearer = [known for known in others if frozenset() < self._edit(known) < self._edit(last)]
        if nearer := list(filter(self._has_results, nearer)):
            return min(nearer, key=lambda known: len(self._edit(known)))
        if rival := self._rival_of(last, others):
            raise _refusal(
                name,
                f"the cache has two variants of it. Since the latest, {_changes(last.version, self._new)}; since "
                f"another, {_changes(rival.version, self._new)}. Accept one change at a time, after submitting the "
                "variant that you mean",
            )
        return last

    def _last_with_results(self, others: Sequence[_Known], name: str) -> _Known:
        """Pass over the attempts at this very edit that have left no result, such as one with a mistyped password."""
        edited = _names(self._edit(others[0]))
        for known in others:
            if not _names(self._edit(known)) <= edited:
                break
            if self._has_results(known):
                return known
        raise _refusal(
            name,
            f"the cache has no results from just before {_changes(others[0].version, self._new)}. To accept several "
            f"edits together, {_START_AGAIN}",
        )

    def _rival_of(self, last: _Known, others: Sequence[_Known]) -> _Known | None:
        """Return an earlier version with results, to whose value of some part the edit from the `last` one has returned."""
        present = self._known.get(self._new.digest)
        edited_at = present.created if present else math.inf
        values = {(name, after) for name, _, after in self._edit(last)}
        for known in others:
            has_returned = known.created < edited_at and not values.isdisjoint(known.version.parts.items())
            if has_returned and self._has_results(known):
                return known
        return None

    def _accepted_edits(self) -> list[_Edit]:
        return [
            _edit_between(self._known[latest.earlier].version, known.version)
            for digest, known in self._known.items()
            if (latest := next(acceptances(self._folder, digest), None)) and latest.earlier in self._known
        ]

    def _edit(self, known: _Known) -> _Edit:
        return _edit_between(known.version, self._new)

    def _has_results(self, known: _Known) -> bool:
        return bool(known.results or self.results_accepted_for(known.version.digest))

    def _why_no_other(self) -> str:
        own = len(self.results_of([self._new.digest]))
        if own < sum(map(len, self._results.values())):
            return (
                "the other results under its name are those of another function, script or notebook, or were stored "
                f"before its file was moved, or by release 0.9 or earlier. If they are its own, {_START_AGAIN}"
            )
        if own:
            return "it has not changed since its results were stored"
        return (
            "the cache has no results of it. Pass the function of the task, also if you have edited a helper"
        )


def _parts_in(result: Found) -> frozenset[tuple[str, int]]:
    return frozenset(msgspec.msgpack.decode(result.entry.checksums, type=KeyChecksums).parts.items())


def _edit_between(old: Version, new: Version) -> _Edit:
    parts = ((name, old.parts.get(name), new.parts.get(name)) for name in old.parts | new.parts)
    return frozenset((name, before, after) for name, before, after in parts if before != after)


def _names(edit: _Edit) -> set[str]:
    return {name for name, _, _ in edit}


def _changes(old: Version, new: Version) -> str:
    return listed([f"{part} changed" for part in changed_parts(old.parts, new.parts) or [UNNAMED]])


def _variables(changes: Iterable[VariableChange]) -> list[str]:
    return [f"the environment variable {change.name} changed" for change in changes]


def _refusal(name: str, reason: str) -> InvalidConfig:
    return InvalidConfig(f"accept_edit has nothing to accept for {name}: {reason}", field="function")
