"""Remembers the rows of a map with `batch_size=` that have failed in a call of their own.

A later run computes only the rows without a result. The bad ones would thus gather in its batches, and fail the few new rows
there. So a worker returns them to the masters, which give each its own call.

A note changes only how rows are batched. It is never a reason to fail one.
"""

from __future__ import annotations

from collections.abc import Mapping

from agentflow.execution.cache.keys import RunKeys
from agentflow.execution.cache.storing import write_notes
from agentflow.execution.cache.versions import note, read_note
from agentflow.execution.fingerprints.value_hash import digest_of
from agentflow.ids import AttemptId


def note_failed_row(keys: RunKeys, function: str, key: bytes) -> None:
    """Note that the row with a key has failed, and that its function has such a row."""
    write_notes(keys, [note(each, True, function) for each in (_key_of_function(function), _key_of_row(key))])


def has_failed_rows(keys: RunKeys, function: str) -> bool:
    """Return whether any row of a function has a note. This spares other functions a lookup for each row."""
    return bool(read_note(keys.folder, _key_of_function(function), bool))


def failed_among(keys: RunKeys, rows: Mapping[AttemptId, bytes]) -> list[AttemptId]:
    """Return the rows that have a note under their key, or under one from before an accepted edit."""
    wanted = {
        attempt: [_key_of_row(each) for each in (key, *keys.accepted_keys.get(key, ()))]
        for attempt, key in rows.items()
        if key
    }
    found = keys.folder.find_all(
        {key for candidates in wanted.values() for key in candidates}, refreshes=False
    )
    return [attempt for attempt, candidates in wanted.items() if not found.keys().isdisjoint(candidates)]


def _key_of_function(function: str) -> bytes:
    return digest_of("function with failed rows", function)


def _key_of_row(key: bytes) -> bytes:
    return digest_of("failed row", key)
