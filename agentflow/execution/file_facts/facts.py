"""Facts about files, folders and environment variables, on which a cached result depends.

Invariant: a fact holds only if looking again would show the same. A file with the same stamp is not read again. One with
another stamp counts as changed unless the fact has the digest of its contents.
"""

from __future__ import annotations

import enum
import fnmatch
import functools
import glob
import hashlib
import io
import itertools
import os
import re
import stat
import time
from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from agentflow._util.diverting import original_of
from agentflow.execution.file_facts.folder_watch import WATCH

ABSENT: Final = b""
FILE: Final = b"file"
FOLDER: Final = b"folder"
OTHER: Final = b"other"

HASHED_BYTES: Final = 1 << 18
"""A file up to this size always gets a digest."""

HASH_BYTES_PER_SEC: Final = 5e8

SETTLED_SECS: Final = 0.02
COARSE_SETTLED_SECS: Final = 2.0
"""A file that changed within this time can change again without getting a later timestamp."""

_NOISE: Final = re.compile(
    r"__pycache__|\.ipynb_checkpoints|[0-9a-f]{16}\.(?:pack|value)|[0-9a-f]{64}\.entry"
)
"""What Python, Jupyter and the cache itself add to a project's folder."""

_NOISE_WORDS: Final = ("__pycache__", ".ipynb_checkpoints", ".pack", ".value", ".entry")
"""Each match of `_NOISE` has one of these."""


class Aspect(enum.IntEnum):
    """What a call has seen of a path. Entries store the numbers, and pickles in homes also the name of this class."""

    EXISTENCE = 0
    METADATA = 1
    CONTENTS = 2
    NAMES = 3
    MATCHES = 4
    OUTPUT = 5
    WORKING_DIRECTORY = 6
    DATABASE = 7
    """Like `CONTENTS`, but never hashed: closing a file releases the POSIX locks of this process's connections to it."""
    LINK = 8
    """Where a symbolic link leads."""
    VARIABLE = 9
    """The value of an environment variable, whose name takes the place of the path."""


EXISTENCE: Final = Aspect.EXISTENCE
METADATA: Final = Aspect.METADATA
CONTENTS: Final = Aspect.CONTENTS
DATABASE: Final = Aspect.DATABASE
VARIABLE: Final = Aspect.VARIABLE
"""Aliases for the hot path: looking up an enum member costs more than calling an empty function."""


# Pickled into homes: its module, its name and the order of its fields must stay.
class Fact(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of an absolute path or pattern. It is None if the stamp cannot be trusted; only `digest` counts then.

    For an environment variable, `digest` is a second state in which the fact holds; see `environment`.
    """

    aspect: Aspect
    path: bytes
    state: bytes | None
    digest: bytes = b""


_WITHOUT_STAMP: Final[dict[Aspect, Callable[[str], bytes]]] = {
    Aspect.WORKING_DIRECTORY: lambda _: os.getcwdb(),
    Aspect.NAMES: lambda path: _of_names(os.listdir(path)),
    Aspect.MATCHES: lambda path: _of_names(_matches(path)),
    Aspect.LINK: lambda path: _target_of(path),
    Aspect.VARIABLE: lambda name: state_of_variable(name, os.environ.get(name)),
}
_OF_CONTENTS: Final = (Aspect.CONTENTS, Aspect.OUTPUT)
DATA_ASPECTS: Final = (*_OF_CONTENTS, Aspect.DATABASE)
NO_FILE: Final = frozenset({ABSENT, FOLDER, OTHER})


def state_of(aspect: Aspect, path: str) -> bytes:
    """Return the current state of one aspect of a path."""
    if aspect not in _WITHOUT_STAMP:
        return _state_in(aspect, _status_of(path))
    try:
        return _WITHOUT_STAMP[aspect](path)
    except OSError:
        return ABSENT


def state_of_variable(name: str, value: str | None) -> bytes:
    """Return the state of an environment variable with a value, which may be a secret."""
    return hashlib.sha256(ascii((name, value)).encode()).digest()


def _target_of(path: str) -> bytes:
    text = os.readlink(path) if os.path.islink(path) else ""
    return os.fsencode(f"{text}\0{os.path.realpath(path)}")


def _status_of(path: str) -> os.stat_result | None:
    try:
        status: os.stat_result = original_of(os.stat)(path)  # passing its hook would take as long again
    except OSError:
        return None
    return status


def _state_in(aspect: Aspect, status: os.stat_result | None) -> bytes:
    """Return the `state_of` a path that has this status, or is missing."""
    if status is None:
        return ABSENT
    if not stat.S_ISREG(status.st_mode):
        return FOLDER if stat.S_ISDIR(status.st_mode) else OTHER
    if aspect is EXISTENCE:
        return FILE
    changed_ns = status.st_ctime_ns
    if aspect is DATABASE:
        # Even a reader of SQLite creates an empty log, and sets its owner, which changes `st_ctime`.
        if not status.st_size:
            return ABSENT
        changed_ns = 0
    return b"%d %d %d %d" % (status.st_size, status.st_mtime_ns, changed_ns, status.st_ino)


def current_fact(aspect: Aspect, path: str) -> Fact:
    """Return a fact that is true now."""
    name = os.fsencode(path)
    if aspect in _WITHOUT_STAMP:
        return Fact(aspect, name, state_of(aspect, path))
    status = _status_of(path)
    state = _state_in(aspect, status)
    if status is None or aspect not in DATA_ASPECTS or state in NO_FILE:
        return Fact(aspect, name, state)
    is_contents = aspect is not DATABASE
    wait_secs = secs_to_settle(status.st_mtime_ns, status.st_ctime_ns if is_contents else 0)
    if is_contents and status.st_size <= HASHED_BYTES + wait_secs * HASH_BYTES_PER_SEC:
        return Fact(aspect, name, state, _digest(name, state))
    if wait_secs:  # waiting until the stamp can be trusted is faster than hashing
        time.sleep(wait_secs)
    return Fact(aspect, name, state)


def facts_to_store(facts: Iterable[Fact], spare_secs: float) -> tuple[Fact, ...]:
    """Return the facts to store. Further files are hashed within `spare_secs`, so that touching them does not matter."""
    found, spare_bytes = [], spare_secs * HASH_BYTES_PER_SEC
    for fact in facts:
        # The stamp may have been too recent when it was taken.
        if fact.digest and fact.state is not None and fact.aspect is not VARIABLE:
            _, wait_secs = _size_and_wait(fact.state)
            if wait_secs or _remembered(fact.path, fact.state) != fact.digest:
                fact = msgspec.structs.replace(fact, state=None)
        elif spare_secs and _is_stamp(fact) and (size := _size_and_wait(fact.state)[0]) <= spare_bytes:
            spare_bytes -= size
            fact = msgspec.structs.replace(fact, digest=_digest(fact.path, fact.state))
        found.append(fact)
    return tuple(found)


def holds(fact: Fact) -> bool:
    """Return whether a fact is still true."""
    now = state_of(fact.aspect, os.fsdecode(fact.path))
    if now == fact.state:
        return True
    if fact.aspect is VARIABLE:
        return now == fact.digest
    # A file may have another stamp, but the same contents.
    return bool(fact.digest) and now[:1].isdigit() and _digest(fact.path, now) == fact.digest


def describe_change(facts: Iterable[Fact]) -> str:
    """Describe the first fact that is not true any more, or return ""."""
    fact = next(itertools.filterfalse(holds, facts), None)
    if fact is None:
        return ""
    path = os.fsdecode(fact.path)
    if fact.aspect is Aspect.WORKING_DIRECTORY:
        return "the working directory changed"
    if fact.aspect in (Aspect.NAMES, Aspect.MATCHES):
        return (
            f"the files {'in' if fact.aspect is Aspect.NAMES else 'that match'} {display_path(path)} changed"
        )
    if state_of(fact.aspect, path) == ABSENT:
        return f"{subject_of(fact.aspect, path)} is missing"
    return f"{subject_of(fact.aspect, path)} {'was created' if fact.state == ABSENT else 'changed'}"


def is_unchanged(fact: Fact) -> bool:
    """Return whether a fact that was taken in this process holds, without reading a file again."""
    if fact.aspect is VARIABLE:
        return holds(fact)
    return state_of(fact.aspect, os.fsdecode(fact.path)) == fact.state


def subject_of(aspect: Aspect, path: str) -> str:
    """Name what a fact is about."""
    if aspect is VARIABLE:
        return f"the environment variable {path}"
    prefix = {Aspect.OUTPUT: "its output ", Aspect.LINK: "the link "}.get(aspect, "")
    return prefix + display_path(path)


def display_path(path: str) -> str:
    """Return an absolute path as messages show it: relative if it is within the working directory."""
    here = os.fsdecode(state_of(Aspect.WORKING_DIRECTORY, ""))
    return path.removeprefix(os.path.join(here, ""))


def files_of(source: str) -> tuple[str, list[str]]:
    """Return the pattern that a data set's folder or pattern stands for, and its files. A file has no pattern."""
    if os.path.isdir(source):
        source = os.path.join(glob.escape(source), "**")
    elif not glob.has_magic(source) or os.path.exists(source):
        return "", [source]
    return source, sorted(filter(os.path.isfile, _matches(source)))


def _matches(pattern: str) -> list[str]:
    folder, last = os.path.split(pattern)
    # The usual pattern is matched against one listing, which is faster than `glob`.
    if glob.has_magic(last) and last != "**" and not glob.has_magic(folder):
        try:
            names = os.listdir(folder or os.curdir)
        except OSError:  # as for `glob`, nothing matches then
            return []
        prefix = os.path.join(folder, "")
        paths = [prefix + name for name in fnmatch.filter(names, last)]
    else:
        paths = list(glob.iglob(pattern, recursive=True, include_hidden=True))
    return _without(_NOISE.search, paths)


def _without(is_noise: Callable[[str], object], names: list[str]) -> list[str]:
    # Most folders have no noise, and the regular expression takes longer than listing them.
    text = "\0".join(names)
    has_noise = any(word in text for word in _NOISE_WORDS)
    return list(itertools.filterfalse(is_noise, names)) if has_noise else names


def _of_names(names: list[str]) -> bytes:
    kept = sorted(_without(_NOISE.match, names))
    return hashlib.sha256(os.fsencode("\0".join(kept))).digest()


def _is_stamp(fact: Fact) -> bool:
    """Return whether a fact describes the contents of a file by its stamp alone."""
    return not fact.digest and fact.aspect in _OF_CONTENTS and fact.state not in NO_FILE


def _size_and_wait(stamp: bytes | None) -> tuple[int, float]:
    """Return a file's size, and its `secs_to_settle`."""
    assert stamp, "only a file that was just looked at is measured"
    size, modified, changed, _ = map(int, stamp.split())
    return size, secs_to_settle(modified, changed)


def secs_to_settle(modified_ns: int, changed_ns: int) -> float:
    """Return the time after which any change of a file with these timestamps gives it a later one."""
    latest_ns = modified_ns if modified_ns > changed_ns else changed_ns
    tick_secs = SETTLED_SECS if latest_ns % 10**9 else COARSE_SETTLED_SECS
    left_secs = tick_secs - abs(time.time() - latest_ns / 1e9)
    return left_secs if left_secs > 0 else 0.0


def _digest(path: bytes, stamp: bytes | None) -> bytes:
    _, wait_secs = _size_and_wait(stamp)
    if wait_secs:  # the file can still change and keep this stamp
        return _remembered.__wrapped__(path, stamp)
    return _remembered(path, stamp)


@functools.lru_cache(4096)
def _remembered(path: bytes, stamp: bytes | None) -> bytes:
    digest = hashlib.sha256()
    WATCH.explain(os.fsdecode(path))
    try:
        with io.FileIO(path) as file:  # unlike `open`, it has no hook to pass
            while block := file.read(1 << 16):
                digest.update(block)
    except OSError:  # without a digest, only the stamp counts
        return b""
    return digest.digest()
