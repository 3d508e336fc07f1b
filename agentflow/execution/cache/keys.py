"""The keys of a run's results. `key_maker` makes them, and `lookup` finds their entries.

Invariant: two results have the same key only if their functions have the same fingerprint and library settings, their
parameters get values with the same digests, and the tasks that they only wait for have not run in between. How a call was
submitted does not count, nor do the ids and options of tasks, except for the stream that `task_seed=` gives a call, and
whether it has `batch_size=`.

Equal calls of one job that depend on equal calls are numbered, so that a hundred repetitions of a simulation stay a
hundred results.

In a folder of an earlier release, a call also has *former* keys; see `former_keys`. After the user has accepted an edit of its
function, it also has the key that it had before; see `versions`.
"""

from __future__ import annotations

import functools
import itertools
import platform
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, TypeVar

import msgspec

from agentflow.execution.cache.ambient import Ambient
from agentflow.execution.cache.folder import CacheFolder, folder_at
from agentflow.execution.cache.former_keys import former_key
from agentflow.execution.cache.key_forms import KeyForm
from agentflow.execution.cache.survey import CodeWatch, Reach, parts_of
from agentflow.execution.cache.unstored import NoneTally
from agentflow.execution.cache.values import Receipt
from agentflow.execution.fingerprints.part_names import package_part
from agentflow.execution.fingerprints.value_hash import combine_digests, digest_of
from agentflow.ids import AttemptId, TaskId

_T = TypeVar("_T")

KEY_VERSION: Final = 1
"""Part of every key. Raise it only if stored results may be wrong: every user then computes all of them again."""

VERSIONS: Final = {
    package_part("Python"): zlib.crc32(platform.python_version().encode()),
    package_part("agentflow"): KEY_VERSION,
}
RC_PARAMS: Final = "matplotlib.rcParams"
SEED: Final = "task_seed="
"""Stands for that option among the `arguments` of a `CallKey`."""
JOINT: Final = "batch_size="
"""Likewise, and its bytes are part of the digest: `f(["ab"])[0]` is not `f("ab")`. The size makes no difference."""
FROM_TASK: Final = 0
"""The checksum among those `arguments` of one that is the result of another task, or an item of that."""
SALT: Final = f"keys {KEY_VERSION}".encode()


# Stored in the cache as an array: the order of its fields must stay.
class KeyChecksums(msgspec.Struct, frozen=True, array_like=True):
    """Checksums of what went into a key, by which `outdated` names a change. Arguments are by position or keyword."""

    parts: dict[str, int]
    arguments: dict[int | str, int]
    inputs: tuple[int, ...]


# Pickled into homes: its module, its name and the order of its fields must stay.
class CallKey(msgspec.Struct, frozen=True, array_like=True):
    """The part of a key that is known at submission.

    Attributes
    ----------
    digest : bytes
        The digest of the call; empty if it is never cached, for the reason in `uncacheable_reason`.
    takes, after : tuple of str
        The tasks whose values it takes, in order, and those that it only waits for. A map's source is in neither.
    function : str
        The name of its function.
    arguments : dict
        As in `KeyChecksums`. Position 0 is the function.
    reaches : tuple of Reach
        What its code reaches.
    former_digest : bytes
        One more of `former_digests`, in a run that an earlier release has submitted.
    version : bytes
        The key of its function's `Version`; empty if it has none.
    accepted_digests : tuple of bytes
        The digests from which `former_key` makes its keys from before accepted edits, latest first.
    former_digests : tuple of bytes
        Likewise for its former keys.
    built_at : float
        A result under a former key serves only if it was created after this time, when a package that it uses was installed.
    forms : tuple of KeyForm
        If it has inputs, the form of its key, followed by those from before accepted edits.
    version_digest : bytes
        A short digest of its function, for people.
    owner : str
        The `owner_of` its function.
    """

    digest: bytes = b""
    uncacheable_reason: str = ""
    takes: tuple[TaskId, ...] = ()
    after: tuple[TaskId, ...] = ()
    function: str = ""
    arguments: dict[int | str, int] = {}
    reaches: tuple[Reach, ...] = ()
    former_digest: bytes = b""
    version: bytes = b""
    accepted_digests: tuple[bytes, ...] = ()
    former_digests: tuple[bytes, ...] = ()
    built_at: float = 0.0
    forms: tuple[KeyForm, ...] = ()
    version_digest: bytes = b""
    owner: str = ""

    @property
    def ambient(self) -> list[Ambient]:
        """What it reads from the process that runs it."""
        return [ambient for reach in self.reaches for ambient in reach.ambient]

    @property
    def watches(self) -> list[CodeWatch]:
        """The watches of its code."""
        return [reach.watch for reach in self.reaches if reach.watch]

    def inputs(self, receipt_of: Callable[[TaskId], Receipt | None]) -> list[bytes]:
        """Return what each task of `takes` and `after` adds to the key; empty bytes where that is unknown."""
        if not (self.takes or self.after):
            return []
        return [
            *(receipt.digest if receipt else b"" for receipt in map(receipt_of, self.takes)),
            *(receipt.token if receipt else b"" for receipt in map(receipt_of, self.after)),
        ]

    def key(self, inputs: Sequence[bytes], item: bytes | None = None, at: int = 0) -> bytes:
        """Return the key of the result, for a map that of the item at a position; empty if it has none."""
        is_comparable = self.digest and all(inputs) and item != b""
        if not is_comparable:
            return b""
        if self.forms:
            return self.forms[0].key(inputs, item, self._position(at))
        if not (inputs or item):
            return self.digest
        # An earlier release has submitted its run.
        return former_key(self.digest, inputs, item, self._position(at))

    def former_keys(self, inputs: Sequence[bytes], item: bytes | None, at: int) -> Iterator[bytes]:
        """Yield the keys that earlier releases may have given the result, if it has a `key`."""
        for digest in filter(None, (self.former_digest, *self.former_digests)):
            yield former_key(digest, inputs, item, self._position(at))

    def accepted_keys(self, inputs: Sequence[bytes], item: bytes | None, at: int) -> list[bytes]:
        """Return the keys that the result had before accepted edits, if it has a `key`."""
        position = self._position(at)
        return [
            *(form.key(inputs, item, position) for form in self.forms[1:]),
            *(former_key(digest, inputs, item, position) for digest in self.accepted_digests),
        ]

    def _position(self, at: int) -> int | None:
        """Return the position of an item if that counts, because each has its own stream of random numbers."""
        return at if SEED in self.arguments else None

    def checksums(self, inputs: Sequence[bytes]) -> KeyChecksums:
        """Return the checksums of what went into the key."""
        return KeyChecksums(parts_of(self.reaches), self.arguments, tuple(map(zlib.crc32, inputs)))


# Pickled into homes: its module, its name and the order of its fields must stay.
class RunKeys(msgspec.Struct, dict=True):
    """What a run needs to use a cache. It is stored with the run's calls.

    Task threads share it. Its sets and dicts are created by `_shared`, and change in single operations.

    Attributes
    ----------
    path, max_bytes
        The folder and its limit.
    workflow : str
        The name of the workflow.
    calls : dict
        The `CallKey` of each task that has a function.
    classes : dict
        The user's classes that the calls reach, by digest.
    run : str
        Identifies the run. It never takes its own entries, so a first run calls the same functions as one without a cache.
    served : frozenset of str
        The tasks that were found at submission. If one is started anyway, it is meant to be computed.
    rc_params : str
        The digest of Matplotlib's settings at submission.
    max_age : float, optional
        The age in seconds at which an entry expires.
    """

    path: str
    max_bytes: int | None
    workflow: str
    calls: dict[TaskId, CallKey]
    classes: dict[bytes, type]
    run: str
    served: frozenset[TaskId] = frozenset()
    rc_params: str = ""
    max_age: float | None = None

    @property
    def chart_version(self) -> str:
        """What the entry of a call that draws has among its `versions`."""
        return f"{RC_PARAMS} {self.rc_params}"

    @functools.cached_property
    def folder(self) -> CacheFolder:
        """The folder. It stays the same object, because `lookup` relies on its last `refresh`."""
        return self._shared("folder", folder_at(self.path))

    @functools.cached_property
    def class_digests(self) -> dict[int, bytes]:
        """The digest of each of `classes`, by its `id`."""
        return {id(cls): digest for digest, cls in self.classes.items()}

    @functools.cached_property
    def warned(self) -> set[tuple[str, str, int]]:
        """The functions about which this process has sent a warning; see `warnings_about`."""
        return self._shared("warned", set())

    @functools.cached_property
    def tallies(self) -> dict[str, NoneTally]:
        """What this process has seen of the results of each map, by the map's id."""
        return self._shared("tallies", {})

    @functools.cached_property
    def former_keys(self) -> dict[bytes, tuple[bytes, CallKey, Sequence[bytes]]]:
        """The former key, the call and its inputs, by the current key. `lookup.key_to_find` adds them."""
        return self._shared("former_keys", {})

    @functools.cached_property
    def accepted_keys(self) -> dict[bytes, list[bytes]]:
        """The keys from before accepted edits, latest first, by the current key. `lookup.key_to_find` adds them."""
        return self._shared("accepted_keys", {})

    @functools.cached_property
    def late_keys(self) -> set[bytes]:
        """The keys of the late results that this process has stored, and that no task of the run has had; see `pending`."""
        return self._shared("late_keys", set())

    @functools.cached_property
    def lost_writes(self) -> dict[bytes, bool]:
        """Whether the folder has a note of `lost_writes`, by its key."""
        return self._shared("lost_writes", {})

    @functools.cached_property
    def noted_settings(self) -> set[tuple[bytes, bytes]]:
        """The `Findings.settings` that this process has written."""
        return self._shared("noted_settings", set())

    def note_completed(self, tasks: Iterable[TaskId]) -> None:
        """Finish the watches that no other task of the run still needs."""
        if not self._watched:
            return
        for task in filter(self.calls.__contains__, tasks):
            for watch in self.calls[task].watches:
                waiting = self._watched.get(watch, set())
                waiting.discard(task)
                if not waiting:
                    watch.finish()

    @functools.cached_property
    def _watched(self) -> dict[CodeWatch, set[TaskId]]:
        """The tasks that have not completed, for each watch that has entries to confirm."""
        found: dict[CodeWatch, set[TaskId]] = {}
        for _, group in itertools.groupby(self.calls, lambda task: id(self.calls[task].reaches)):
            tasks = list(group)
            for watch in self.calls[tasks[0]].watches:
                if not watch.is_frozen:
                    found.setdefault(watch, set()).update(set(tasks) - self.served)
        return self._shared("_watched", found)

    def _shared(self, name: str, value: _T) -> _T:
        """Return the first value made for a `cached_property`. From Python 3.12 on, several threads may each make one."""
        first: _T = vars(self).setdefault(name, value)
        return first

    def refresh_for(self, batch: AttemptId) -> None:
        """Take note of what other programs had written when a batch was assigned. Later batches have higher numbers."""
        if batch > vars(self).get("_listed_for", -1):
            self.folder.refresh()
            vars(self)["_listed_for"] = batch


def items_key(source: Receipt) -> bytes:
    """Return the key of the list of items in a value; empty unless that value is in the cache."""
    return digest_of(SALT, "items", source.digest) if source.token else b""


def map_receipt(parts: Sequence[Receipt], *, is_hit: bool = False) -> Receipt:
    """Return the receipt of the list of a map's results."""
    digests = tuple(part.digest for part in parts)
    token = combine_digests([part.token for part in parts])
    return Receipt(combine_digests(digests), token, items=digests, is_hit=is_hit)
