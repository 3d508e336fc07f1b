"""Keeps the results of calls whose writes went to copies from the calls that share the program's variables.

On threads such a function fills a list, or draws from one generator after another call, and a stored result would skip
that. A write is noticed only after some calls have been stored, so it is noted for the function's code and not for an entry.
"""

from __future__ import annotations

import functools
from typing import Final

import msgspec

from agentflow.execution.cache.entry_files import Entry
from agentflow.execution.cache.keys import KeyChecksums, RunKeys
from agentflow.execution.cache.versions import Note, note, read_note
from agentflow.execution.fingerprints.value_hash import digest_of

LOST_WRITE: Final = "its stored result is from a call whose write to a copied variable was lost"


def notes_of_lost_write(function: str, parts: dict[str, int]) -> list[Note]:
    """Return the notes for a function, given the `KeyChecksums.parts` of its call."""
    return [note(key, True, function) for key in (_key_of_name(function), _key_of_code(function, parts))]


def has_lost_write(keys: RunKeys, entry: Entry) -> bool:
    """Return whether an entry was computed on copies, by code that is known to write to them."""
    if entry.has_shared_variables or not entry.checksums:
        return False
    # The note on the name spares the entries of other functions the decoding of their checksums.
    if not _is_noted(keys, _key_of_name(entry.function)):
        return False
    parts = msgspec.msgpack.decode(entry.checksums, type=KeyChecksums).parts
    return _is_noted(keys, _key_of_code(entry.function, parts))


def _is_noted(keys: RunKeys, key: bytes) -> bool:
    if (is_noted := keys.lost_writes.get(key)) is None:
        is_noted = keys.lost_writes[key] = bool(read_note(keys.folder, key, bool))
    return is_noted


@functools.lru_cache(256)
def _key_of_name(function: str) -> bytes:
    return digest_of("lost write", function)


def _key_of_code(function: str, parts: dict[str, int]) -> bytes:
    return digest_of("lost write", function, sorted(parts.items()))
