"""Looks the keys of a run up in its cache, and checks that the entries are still valid.

A lookup sees the folder as it was at its last `refresh`. An entry that is found under a former key moves to the current one.
One from before an accepted edit stays, since the edit may be undone.
"""

from __future__ import annotations

import itertools
import os
import time
from collections.abc import Collection, Sequence
from typing import Final

import msgspec

from agentflow._util.text import seconds
from agentflow.execution.cache.accepted_variables import facts_to_check
from agentflow.execution.cache.entry_files import Entry, Found
from agentflow.execution.cache.file_digests import changed_file
from agentflow.execution.cache.keys import RC_PARAMS, CallKey, RunKeys
from agentflow.execution.cache.lost_writes import LOST_WRITE, has_lost_write
from agentflow.execution.cache.values import CachedValue, Receipt
from agentflow.execution.file_facts.facts import describe_change
from agentflow.execution.fingerprints.package_versions import updated_version, version_of

_MAX_STALE_REASONS: Final = 1 << 16

_stale_reasons: Final[dict[tuple[str, bytes], str]] = {}
"""Why entries were rejected, by run and key. Any thread changes it, in single operations.

It is not in `RunKeys`, because a worker may read those from the store again between a lookup and the end of its call.
"""


def key_to_find(
    keys: RunKeys, call: CallKey, inputs: Sequence[bytes], item: bytes | None = None, at: int = 0
) -> bytes:
    """Return `call.key`, and prepare `find` and `find_all` to look under the call's earlier keys too."""
    key = call.key(inputs, item, at)
    if key and (call.former_digest or call.former_digests):
        formers = call.former_keys(inputs, item, at)
        if former := next(filter(keys.folder.may_hold, formers), None):
            keys.former_keys[key] = former, call, inputs
    if key and (call.accepted_digests or len(call.forms) > 1):
        keys.accepted_keys[key] = call.accepted_keys(inputs, item, at)
    return key


def find(keys: RunKeys, key: bytes, *, is_used: bool = True) -> CachedValue | None:
    """Return a reference to the result with this key, if the cache has a valid one."""
    return find_all(keys, (key,), is_used=is_used).get(key) if key else None


def find_all(
    keys: RunKeys, wanted: Collection[bytes], *, is_used: bool = True, has_copies: bool = False
) -> dict[bytes, CachedValue]:
    """Do what `find` does for many keys. `has_copies` says that the calls are known not to share the program's variables."""
    hits = {}
    for key, found in find_entries(keys, wanted, is_used=is_used).items():
        # A first run makes the same calls as one without a cache, unless it has already paid for an abandoned one.
        if found.entry.run == keys.run and key not in keys.late_keys:
            continue
        if reason := stale_reason(keys, found.entry, has_copies=has_copies):
            if len(_stale_reasons) >= _MAX_STALE_REASONS:
                _stale_reasons.clear()
            _stale_reasons[keys.run, key] = reason
        else:
            hits[key] = reference(keys, found)
    return hits


def find_again(keys: RunKeys, key: bytes, digest: bytes) -> CachedValue | None:
    """Return a reference to a value that this run has had, whatever became of the files that its call read."""
    entries = keys.folder.find_all([key, *keys.accepted_keys.get(key, ())]) if key else {}
    found = next((each for each in entries.values() if each.entry.digest == digest), None)
    if found is None:
        return None
    knows_its_classes = keys.classes.keys() >= set(found.entry.classes)
    return reference(keys, found) if knows_its_classes else None


def find_entries(keys: RunKeys, wanted: Collection[bytes], *, is_used: bool) -> dict[bytes, Found]:
    """Return the entries with these keys, valid or not. Where a key has none, return the latest from before an accepted edit."""
    found = _find_or_move(keys, wanted, is_used=is_used)
    if keys.accepted_keys:
        missing = {key: keys.accepted_keys.get(key, ()) for key in wanted if key not in found}
        earlier_keys = set(itertools.chain.from_iterable(missing.values()))
        earlier = keys.folder.find_all(earlier_keys, is_used=is_used, refreshes=False)
        for key, candidates in missing.items():
            if entries := [earlier[each] for each in candidates if each in earlier]:
                found[key] = max(entries, key=lambda each: each.entry.created)
    return found


def _find_or_move(keys: RunKeys, wanted: Collection[bytes], *, is_used: bool) -> dict[bytes, Found]:
    """Return the entries with these keys. One with a former key is moved if it `is_used`."""
    folder, former_keys = keys.folder, keys.former_keys
    found = folder.find_all(wanted, is_used=is_used, refreshes=False)
    with_former_key = filter(former_keys.__contains__, wanted)
    # Two spellings of a call had an entry each. If one has moved, the other still finds its own.
    current_by_former = {
        former_keys[key][0]: key
        for key in with_former_key
        if key not in found or not found[key].entry.version_digest
    }
    taken = set(found)
    if not current_by_former:
        return found
    moves = []
    for former, old in folder.find_all(current_by_former, is_used=False, refreshes=False).items():
        key = current_by_former[former]
        _, call, inputs = former_keys[key]
        if old.entry.created < call.built_at:
            continue
        found[key] = old  # it serves unless it moves
        if key in taken:
            continue
        new = msgspec.structs.replace(
            old.entry,
            key=key,
            call=call.digest,
            checksums=msgspec.msgpack.encode(call.checksums(inputs)),
            versions=tuple(_updated(version, old.entry) for version in old.entry.versions),
        )
        moves.append((old, new))
    if is_used and moves:
        folder.move(moves)
    return found | folder.find_all([new.key for _, new in moves], is_used=False, refreshes=False)


def stale_reason(keys: RunKeys, entry: Entry, *, has_copies: bool = False) -> str:
    """Return why the value of an entry is out of date although its key fits, or ""."""
    if keys.max_age is not None and (age := time.time() - entry.created) > keys.max_age:
        return f"its result is {seconds(age)} old, and max_age is {seconds(keys.max_age)}"
    for version in entry.versions:
        if version.startswith(RC_PARAMS):
            if version != keys.chart_version:
                return "Matplotlib's rcParams changed"
        elif version_of(package := version.partition(" ")[0]) != _updated(version, entry):
            return f"the version of {package} changed"
    for digest in entry.classes:
        if digest not in keys.classes:
            return "the class of its result changed"
    if entry.files and (path := changed_file(entry.files, keys.folder)):
        return f"its result {path} {'changed' if os.path.exists(path) else 'is missing'}"
    if entry.facts and (change := describe_change(facts_to_check(keys.folder, entry))):
        return change
    return LOST_WRITE if not has_copies and has_lost_write(keys, entry) else ""


def _updated(version: str, entry: Entry) -> str:
    return version if version.startswith(RC_PARAMS) else updated_version(version, entry.created)


def pop_stale_reason(keys: RunKeys, key: bytes) -> str:
    """Return and forget why `find` has rejected an entry, or "". After the call, a missing output could not be seen."""
    return _stale_reasons.pop((keys.run, key), "")


def reference(keys: RunKeys, found: Found) -> CachedValue:
    """Return a reference to the value of an entry that has no `stale_reason`."""
    entry = found.entry
    classes = {digest: keys.classes[digest] for digest in entry.classes} if entry.classes else None
    receipt = Receipt(entry.digest, entry.token, entry.items, is_hit=True, created=entry.created)
    return CachedValue(receipt, keys.path, entry.key, size=found.size, packed=found.packed, classes=classes)
