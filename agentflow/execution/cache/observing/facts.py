"""Facts about files and folders, on which a cached result depends.

Invariant: a fact holds only if looking again would show the same. A file with the same stamp is not read again. One with
another stamp counts as changed unless the fact has the digest of its contents.
"""

from __future__ import annotations

import enum
import functools
import glob
import hashlib
import io
import os
import re
import stat
import time
from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from agentflow.execution.cache.observing.folder_watch import WATCH
from agentflow.execution.cache.observing.patches import original_of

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


# Pickled into homes: its module, its name and the order of its fields must stay.
class Fact(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of an absolute path or pattern. It is None if the stamp cannot be trusted; only `digest` counts then."""

    aspect: Aspect
    path: bytes
    state: bytes | None
    digest: bytes = b""


_WITHOUT_STAMP: Final[dict[Aspect, Callable[[str], bytes]]] = {
    Aspect.WORKING_DIRECTORY: lambda _: os.getcwdb(),
    Aspect.NAMES: lambda path: _of_names(os.listdir(path)),
    Aspect.MATCHES: lambda path: _of_names(_matches(path)),
}
_OF_CONTENTS: Final = (Aspect.CONTENTS, Aspect.OUTPUT)
DATA_ASPECTS: Final = (*_OF_CONTENTS, Aspect.DATABASE)
_NO_FILE: Final = (ABSENT, FOLDER, OTHER)


def state_of(aspect: Aspect, path: str) -> bytes:
    """Return the current state of one aspect of a path."""
    return _examine(aspect, path)[0]


def _examine(aspect: Aspect, path: str) -> tuple[bytes, os.stat_result | None]:
    """Return the `state_of` a path, and the status of its file if that state is a stamp."""
    try:
        if aspect in _WITHOUT_STAMP:
            return _WITHOUT_STAMP[aspect](path), None
        status = original_of(os.stat)(path)  # passing its hook would take as long again
    except OSError:
        return ABSENT, None
    if not stat.S_ISREG(status.st_mode):
        return FOLDER if stat.S_ISDIR(status.st_mode) else OTHER, None
    if aspect is Aspect.EXISTENCE:
        return FILE, None
    changed_ns = status.st_ctime_ns
    if aspect is Aspect.DATABASE:
        # Even a reader of SQLite creates an empty log, and sets its owner, which changes `st_ctime`.
        if not status.st_size:
            return ABSENT, None
        changed_ns = 0
    return b"%d %d %d %d" % (status.st_size, status.st_mtime_ns, changed_ns, status.st_ino), status


def current_fact(aspect: Aspect, path: str, *, hashes: bool = True) -> Fact:
    """Return a fact that is true now. Without `hashes`, a file is read only if an edit need not change its stamp yet."""
    state, status = _examine(aspect, path)
    fact = Fact(aspect, os.fsencode(path), state)
    if status is None or aspect not in DATA_ASPECTS:
        return fact
    is_contents = aspect in _OF_CONTENTS
    wait_secs = secs_to_settle(status.st_mtime_ns, status.st_ctime_ns if is_contents else 0)
    if is_contents and status.st_size <= HASHED_BYTES * hashes + wait_secs * HASH_BYTES_PER_SEC:
        return msgspec.structs.replace(fact, digest=_digest(fact.path, fact.state))
    if wait_secs:  # waiting until the stamp can be trusted is faster than hashing
        time.sleep(wait_secs)
    return fact


def facts_to_store(facts: Iterable[Fact], spare_secs: float) -> tuple[Fact, ...]:
    """Return the facts to store. Further files are hashed within `spare_secs`, so that touching them does not matter."""
    found, spare_bytes = [], spare_secs * HASH_BYTES_PER_SEC
    for fact in facts:
        if fact.digest and fact.state is not None:  # the stamp may have been too recent when it was taken
            _, wait_secs = _size_and_wait(fact.state)
            if wait_secs or _remembered(fact.path, fact.state) != fact.digest:
                fact = msgspec.structs.replace(fact, state=None)
        elif spare_secs and is_stamp(fact) and (size := _size_and_wait(fact.state)[0]) <= spare_bytes:
            spare_bytes -= size
            fact = msgspec.structs.replace(fact, digest=_digest(fact.path, fact.state))
        found.append(fact)
    return tuple(found)


def describe_change(facts: Iterable[Fact]) -> str:
    """Describe the first fact that is not true any more, or return ""."""
    for fact in facts:
        path = os.fsdecode(fact.path)
        now = state_of(fact.aspect, path)
        if now == fact.state:
            continue
        if fact.digest and now[:1].isdigit() and _digest(fact.path, now) == fact.digest:
            continue  # it has another stamp, but the same contents
        if fact.aspect is Aspect.WORKING_DIRECTORY:
            return "the working directory changed"
        if fact.aspect in (Aspect.NAMES, Aspect.MATCHES):
            return f"the files {'in' if fact.aspect is Aspect.NAMES else 'that match'} {display_path(path)} changed"
        subject = f"its output {display_path(path)}" if fact.aspect is Aspect.OUTPUT else display_path(path)
        if now == ABSENT:
            return f"{subject} is missing"
        return f"{subject} was created" if fact.state == ABSENT else f"{subject} changed"
    return ""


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
    paths = glob.iglob(pattern, recursive=True, include_hidden=True)
    return [path for path in paths if not _NOISE.search(path)]


def _of_names(names: Iterable[str]) -> bytes:
    kept = sorted(name for name in names if not _NOISE.match(name))
    return hashlib.sha256(os.fsencode("\0".join(kept))).digest()


def is_stamp(fact: Fact) -> bool:
    """Return whether a fact describes the contents of a file by its stamp alone."""
    return not fact.digest and fact.aspect in _OF_CONTENTS and fact.state not in _NO_FILE


def _size_and_wait(stamp: bytes | None) -> tuple[int, float]:
    """Return a file's size, and its `secs_to_settle`."""
    assert stamp, "only a file that was just looked at is measured"
    size, modified, changed, _ = map(int, stamp.split())
    return size, secs_to_settle(modified, changed)


def secs_to_settle(*times_ns: int) -> float:
    """Return the time after which any change of a file with these timestamps gives it a later one."""
    latest = max(times_ns)
    tick_secs = SETTLED_SECS if latest % 10**9 else COARSE_SETTLED_SECS
    return max(0.0, tick_secs - abs(time.time() - latest / 1e9))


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
