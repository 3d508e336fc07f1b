"""Notes which changes of the environment variables that libraries look up the user has declared harmless.

Those variables are facts of an entry and no part of its key, so an `Acceptance` of code does not cover them.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec

from agentflow.execution.cache.entry_files import Entry
from agentflow.execution.cache.folder import CacheFolder
from agentflow.execution.cache.keys import KeyChecksums
from agentflow.execution.cache.versions import Note, note, read_note
from agentflow.execution.file_facts.facts import VARIABLE, Fact, holds, state_of
from agentflow.execution.fingerprints.value_hash import digest_of


# Stored in the cache as an array: the order of its fields must stay.
class VariableChange(NamedTuple):
    """The name of a variable, its state in an entry, and its present state."""

    name: str
    before: bytes
    after: bytes


def facts_to_check(folder: CacheFolder, entry: Entry) -> Sequence[Fact]:
    """Return the facts of an entry, except those about a variable whose change is accepted."""
    facts = entry.facts or ()
    changed = [fact for fact in facts if fact.aspect is VARIABLE and not holds(fact)]
    if not changed:
        return facts
    accepted = _accepted(folder, _key_of(entry))
    return [fact for fact in facts if fact not in changed or _change_of(fact) not in accepted]


def unaccepted_changes(folder: CacheFolder, entry: Entry) -> list[VariableChange]:
    """Return the changes that keep an entry from being used."""
    variables = (fact for fact in facts_to_check(folder, entry) if fact.aspect is VARIABLE)
    return [_change_of(fact) for fact in variables if not holds(fact)]


def notes_accepting(
    folder: CacheFolder, changes: Sequence[VariableChange], entries: Iterable[Entry]
) -> list[Note]:
    """Return the notes that accept some changes for the code of some entries. They extend earlier changes."""
    notes = []
    for key, function in {_key_of(entry): entry.function for entry in entries}.items():
        earlier = _accepted(folder, key)
        extended = [
            first._replace(after=second.after)
            for first in earlier
            for second in changes
            if first.name == second.name and second.before in (first.before, first.after)
        ]
        notes.append(note(key, sorted({*earlier, *extended, *changes}), function))
    return notes


def _change_of(fact: Fact) -> VariableChange:
    name = os.fsdecode(fact.path)
    return VariableChange(name, fact.state or b"", state_of(VARIABLE, name))


def _accepted(folder: CacheFolder, key: bytes) -> list[VariableChange]:
    return read_note(folder, key, list[VariableChange]) or []


def _key_of(entry: Entry) -> bytes:
    parts = msgspec.msgpack.decode(entry.checksums, type=KeyChecksums).parts
    return digest_of("accepted variables", entry.function, sorted(parts.items()))
