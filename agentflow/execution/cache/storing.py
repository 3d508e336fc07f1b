"""Decides whether a result may be stored, and makes its entry. Workers and memoized functions both do that."""

from __future__ import annotations

import math
import os
import time
import zlib
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from agentflow._util.text import a_kind, shorten
from agentflow.errors import InvalidConfig
from agentflow.execution.cache import reasons
from agentflow.execution.cache.ambient import ambient_mismatch
from agentflow.execution.cache.entry_files import Entry
from agentflow.execution.cache.far_writes import Written
from agentflow.execution.cache.file_digests import changed_file
from agentflow.execution.cache.folder import record_of_written
from agentflow.execution.cache.keys import CallKey, KeyChecksums, RunKeys
from agentflow.execution.cache.observing.observation import Findings
from agentflow.execution.cache.packs import Record
from agentflow.execution.cache.survey import CodeWatch
from agentflow.execution.cache.surveyor import Surveyor
from agentflow.execution.cache.values import new_token, pack
from agentflow.execution.cache.versions import Note
from agentflow.execution.file_facts.facts import ABSENT, Aspect, Fact
from agentflow.execution.file_facts.paths import is_within
from agentflow.execution.fingerprints.cache_key import ignored_by_task
from agentflow.execution.fingerprints.value_hash import combine_digests
from agentflow.execution.reach.wrappers import function_in
from agentflow.introspection.memoized import as_undecorated


class Unstorable(Exception):
    """A result cannot be written. The message is its `Receipt.unstored_reason`."""


class ResultDigest(NamedTuple):
    """The digest of a value, empty if it is incomparable, the `File`s in it, and whether it is all built-in data."""

    digest: bytes
    files: tuple[tuple[bytes, bytes], ...] = ()
    is_built_in: bool = False


def digest_of_result(keys: RunKeys, surveyor: Surveyor, value: Any) -> ResultDigest:
    """Hash a result. The surveyor may refer to parts of it afterwards."""
    if type(value) is Written:
        return ResultDigest(value.entry.digest)
    data, code, is_built_in = surveyor.of_value(value)
    if not code:
        return ResultDigest(combine_digests([data]), (), is_built_in)
    known = keys.class_digests
    digests = [known.get(id(piece)) or surveyor.code_mark(piece)[1] for piece in code]
    files = [file for piece in code if id(piece) not in known for file in surveyor.reach(piece).files]
    return ResultDigest(combine_digests([data, *digests]), tuple(files))


def why_not_code(
    keys: RunKeys, call: CallKey, watches: list[CodeWatch], secs: float, ended: float, *, has_copies: bool
) -> str:
    """Return the reason if a call has not seen the code and the variables of its key, or has changed them; else "".

    Only some `watches` count. `secs` and `ended` are as for `CodeWatch.change`.
    """
    for reach in call.reaches:
        watch = reach.watch if reach.watch in watches else None
        file = changed_file(reach.files, keys.folder)
        if part := file or (watch and watch.change(secs, ended)):
            is_own = not (file or has_copies) and watch and watch.is_own_change(part)
            return (reasons.WRITTEN if is_own else reasons.CHANGED).format(part=part)
        # A write to a copy is lost anyway, and has a warning of its own.
        always_written = "" if has_copies else reach.written_variable
        if part := always_written or (watch and watch.written_variable):
            return reasons.WRITTEN.format(part=part)
    return ambient_mismatch(call.ambient)


def why_not_value(fn: Any, findings: Findings, *, is_none: bool) -> str:
    """Return the reason if a call was made for its effect, or its result is random; else ""."""
    # Whoever memoizes a function means None as an answer.
    is_for_effect = is_none and not (findings.is_among_values or _is_memoized(function_in(fn)))
    if is_for_effect and not any(
        fact.aspect is Aspect.OUTPUT and fact.state != ABSENT for fact in findings.facts
    ):
        return reasons.RETURNED_NONE
    is_random = findings.randomness and "random" not in ignored_by_task(fn)
    return findings.randomness if is_random else ""


def _is_memoized(fn: Any) -> bool:
    return as_undecorated(fn) is not fn


def entry_of_call(
    keys: RunKeys,
    call: CallKey,
    key: bytes,
    inputs: Sequence[bytes],
    parts: dict[str, int],
    result: ResultDigest,
    secs: float,
    findings: Findings,
) -> Entry:
    """Return the entry to `stage` for a call with these `KeyChecksums.parts`, and write the notes that it needs."""
    if findings.settings and (new := set(findings.settings) - keys.noted_settings):
        keys.noted_settings.update(new)
        write_notes(keys, [(Entry(note, made, created=time.time()), [b""]) for note, made in new])
    checksums = KeyChecksums(parts, call.arguments, tuple(map(zlib.crc32, inputs)))
    return Entry(
        key=key,
        digest=result.digest,
        secs=secs,
        files=result.files,
        checksums=msgspec.msgpack.encode(checksums),
        call=call.digest,
        versions=(keys.chart_version,) if findings.has_chart else (),
        facts=_undeclared(tuple(findings.facts), result.files, call) if findings.facts else (),
        has_shared_variables=not findings.had_copies,
        arguments=findings.arguments[0] if findings.arguments else b"",
        version_digest=call.version_digest,
        owner=call.owner,
        seeded=findings.seeded,
    )


def stage(
    keys: RunKeys,
    entry: Entry,
    value: Any,
    *,
    is_built_in: bool,
    workflow: str,
    task: str,
    function: str,
    created: float,
) -> tuple[Entry, Record]:
    """Pickle a value, unless it is `Written`. Return its whole entry and the record to publish, or raise `Unstorable`."""
    written = value if type(value) is Written else None
    token = written.entry.token if written else new_token()
    try:
        packed = written.packed if written else pack(value, keys.class_digests, is_built_in=is_built_in)
    except Exception as error:
        reason = f"its result, {a_kind(value)}, cannot be pickled ({shorten(str(error), 200)})"
        raise Unstorable(reason) from None
    whole = msgspec.structs.replace(
        entry,
        digest=entry.digest or token,  # an incomparable value equals only itself
        token=token,
        run=keys.run,
        workflow=workflow,
        task=task,
        function=function,
        created=created,
        versions=entry.versions + packed.versions,
        classes=packed.classes,
    )
    try:
        if written is None:
            record = keys.folder.stage(whole, packed.parts, keys.max_bytes)
        elif (record := record_of_written(whole, written.size)).size > (keys.max_bytes or math.inf):
            record = None
    except (OSError, InvalidConfig) as error:
        raise Unstorable(why_unwritten(error, keys.path)) from None
    if record is None:
        raise Unstorable(f"its result is larger than the cache's limit of {keys.max_bytes:,} bytes")
    return whole, record


def write_notes(keys: RunKeys, notes: Sequence[Note]) -> None:
    """Write entries that are no results."""
    with suppress(OSError, InvalidConfig):  # writing the results reports it
        keys.folder.write_all(notes, keys.max_bytes)


def why_unwritten(error: Exception, path: str) -> str:
    """Return the `Receipt.unstored_reason` for an error in writing to the cache."""
    if isinstance(error, FileNotFoundError):
        return f"its worker does not see the folder {path}"
    return f"the process that ran it cannot write to {path} ({error})"


def _undeclared(
    facts: Sequence[Fact], files: Sequence[tuple[bytes, bytes]], call: CallKey
) -> tuple[Fact, ...]:
    """Drop the facts about the `files` of a result and of its call. They count by their contents, and not by their stamps."""
    of_call = [file for reach in call.reaches for file in reach.files]
    declared = {os.fsdecode(path) for path, _ in (*files, *of_call)}
    return tuple(
        fact
        for fact in facts
        if fact.aspect is Aspect.METADATA or not is_within(os.fsdecode(fact.path), declared)
    )
