"""Notes which version of a function each run calls, and finds the earlier ones whose results the user has accepted.

A key is a digest, so the key that a call had before an edit cannot be derived from its present one. It can be made again
from the earlier digest of the function, since all else is still at hand: the arguments, their files, and the inputs. That
digest includes agentflow's wrappers, so a `Version` has it beside the digests of the function alone and of the wrappers alone.

Invariant: an `Acceptance` joins two exact digests of a function, and serves only calls with the same wrappers.
"""

from __future__ import annotations

import copy
import functools
import inspect
import math
import os
import sys
import time
import types
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

import msgspec

from agentflow.core.nodes.messages import sendable
from agentflow.core.scheduling import Call
from agentflow.core.scheduling.signatures import name_of
from agentflow.errors import InvalidConfig
from agentflow.execution.cache.entry_files import Entry
from agentflow.execution.cache.folder import CacheFolder
from agentflow.execution.cache.parameters import Parameters, parameters_of
from agentflow.execution.cache.survey import Reach, Survey, parts_of
from agentflow.execution.fingerprints.cache_key import version_declared
from agentflow.execution.fingerprints.calls import Fingerprinter
from agentflow.execution.fingerprints.code_origin import installed_name
from agentflow.execution.fingerprints.part_names import code_part, is_package_part
from agentflow.execution.fingerprints.value_hash import Budget, digest_of, is_code
from agentflow.execution.fingerprints.value_parts import Incomparable
from agentflow.execution.reach.wrappers import Wrapper, unwrapped
from agentflow.executors.own_modules import module_attribute
from agentflow.introspection.cells import program_path
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.memoized import without_memoize
from agentflow.objects.value_files import Damaged

_T = TypeVar("_T")

Note: TypeAlias = tuple[Entry, list[bytes]]
"""An entry that is no result, and its value."""

_ATTRIBUTE_BYTES: Final = 1 << 14
"""An attribute of a callable object is hashed again, to name it in a message, only up to this size."""


# Stored in the cache as an array: the order of its fields must stay.
class Version(msgspec.Struct, frozen=True, array_like=True):
    """A function in one state, as some run has called it.

    Attributes
    ----------
    identity : bytes
        What all versions of the function share; see `identity_of`.
    digest : bytes
        The digest of the function with all that it reaches.
    wrappers : bytes
        The digest of the wrappers and partials around it; empty if it has no wrapper.
    in_key : bytes
        The digest of both together, from which keys are made.
    parts : dict
        A checksum of each part of the function, by its name in messages.
    parts_in_entry : dict
        The `KeyChecksums.parts` by which its results are recognized.
    files, declared : bytes
        The digests of the `File`s that it reaches, and of the versions that `cache_key` declares.
    parameters : Parameters, optional
        Those of the function. Release 0.9 did not store them.
    """

    identity: bytes
    digest: bytes
    wrappers: bytes
    in_key: bytes
    parts: dict[str, int]
    parts_in_entry: dict[str, int]
    files: bytes
    declared: bytes
    parameters: Parameters | None = None

    def change_beyond_edit(self, earlier: Version) -> str:
        """Name a difference that cannot be accepted, or return ""."""
        if self.files != earlier.files:
            return "an af.File that it uses"
        if self.declared != earlier.declared:
            return "the version in its cache_key"
        packages = (name for name in self.parts if is_package_part(name) and name in earlier.parts)
        return next((name for name in packages if self.parts[name] != earlier.parts[name]), "")


# Stored in the cache as an array: the order of its fields must stay.
class Acceptance(msgspec.Struct, frozen=True, array_like=True):
    """Says that a version has the results of an `earlier` one.

    `in_keys` pairs that one's `wrappers` and `in_key`. Its `parameters` have named the arguments in its keys.
    """

    earlier: bytes
    in_keys: list[tuple[bytes, bytes]]
    parameters: Parameters | None = None

    def in_keys_with(self, wrappers: bytes) -> list[bytes]:
        """Return the `in_key` of the earlier version under some wrappers."""
        return [in_key for each, in_key in self.in_keys if each == wrappers] if wrappers else [self.earlier]


class Edit(NamedTuple):
    """The `code` of a call's fingerprint before an accepted edit, and the parameters of its function then, if they count."""

    code: bytes
    parameters: Parameters | None


class Met(NamedTuple):
    """The key of a function's `Version`, and its accepted edits, latest first."""

    key: bytes = b""
    edits: Sequence[Edit] = ()


class Versions:
    """The versions of the functions of one workflow. The thread that makes its keys owns it.

    If they are `is_used`, they become the most recently used, by which the last edit of a function is known.
    """

    def __init__(self, folder: CacheFolder, *, is_used: bool) -> None:
        self._folder, self._is_used = folder, is_used
        self._new: list[Note] = []
        self._met: dict[tuple[int, Fingerprinter], Met] = {}

    def meet(self, call: Call, fingerprinter: Fingerprinter, reaches: Iterable[Reach]) -> Met:
        """Add the function of a comparable call."""
        code = call.fn
        while type(code) is functools.partial:  # its arguments are hashed with those of the call
            code = code.func
        if (key := (id(code), fingerprinter)) not in self._met:
            self._met[key] = self._meet(code, fingerprinter, reaches)
        met = self._met[key]
        if not met.edits:
            return met
        edits = [edit._replace(code=fingerprinter.code_with(call, code, edit.code)) for edit in met.edits]
        return Met(met.key, edits)

    def _meet(self, code: Any, fingerprinter: Fingerprinter, reaches: Iterable[Reach]) -> Met:
        """Return the edits with the `in_key` of the function in place of their `code`."""
        if not (identity := identity_of(unwrapped(code))):
            return Met()
        key = version_key(identity, fingerprinter.code_mark(code)[1])
        # Describing a wrapped function hashes it a second time, so that is done only once for a folder.
        if (version := read_note(self._folder, key, Version, is_used=self._is_used)) is None:
            try:
                version = describe(code, fingerprinter, reaches)
            except Incomparable:  # another thread has changed it, so its results will not be stored either
                return Met()
            self._new.append(note(key, version, sendable(name_of(code))))
        edits = [
            # A wrapper passes the arguments on in its own way.
            Edit(in_key, None if version.wrappers else each.parameters)
            for each in acceptances(self._folder, version.digest)
            for in_key in each.in_keys_with(version.wrappers)
        ]
        return Met(key, edits)

    def store(self, max_bytes: int | None) -> None:
        """Write the versions that are new."""
        if self._new and self._is_used:
            with suppress(OSError, InvalidConfig):  # writing the results reports it
                self._folder.prepare()  # it may have been deleted
                self._folder.write_all(self._new, max_bytes)


def is_unedited(folder: CacheFolder, key: bytes) -> bool:
    """Return whether `Versions.meet` would find the version with this key, and no accepted edit. It counts as used."""
    if not key:  # a library's function has no versions
        return True
    version = read_note(folder, key, Version)
    return version is not None and not any(acceptances(folder, version.digest))


def identity_of(fn: Any) -> bytes:
    """Return a digest of where a function is defined, which an edit keeps; empty for a library's function."""
    fn = without_memoize(fn)
    if installed_name(fn) or not is_code(fn):
        return b""
    if inspect.isroutine(fn) and hasattr(fn, "__self__"):
        owner = fn.__self__
        named, member = owner if isinstance(owner, type) else type(owner), name_of(fn)
    else:
        named, member = fn if hasattr(fn, "__qualname__") else type(fn), ""
    if type(fn) is types.FunctionType and fn.__name__ == "<lambda>":
        # All lambdas have one name, and another lambda is no edit of this one.
        member = reading_of(fn.__code__).digest.hex()
    module = str(getattr(named, "__module__", ""))
    # Two projects may share a cache, and each have a `main.py` or a `utils.py`.
    file = program_path() if module == "__main__" else module_attribute(sys.modules.get(module), "__file__")
    place = os.path.realpath(file) if isinstance(file, str) else ""
    return digest_of(ascii((place, module, named.__qualname__, member)))


def describe(code: Any, fingerprinter: Fingerprinter, reaches: Iterable[Reach]) -> Version:
    """Return the version of a function that may be wrapped, or raise `Incomparable`. The reaches are those of its call."""
    fn = unwrapped(code)
    _, digest, reason = fingerprinter.code_mark(fn)
    if reason:
        raise Incomparable(reason)
    survey = fingerprinter.hash_of(fn)
    assert isinstance(survey, Survey), "the keys of a cache are made with these"
    own = survey.all_parts
    in_entry = parts_of(reaches)
    files = sorted((os.path.basename(path), contents) for path, contents in survey.files.items())
    declared = [version for each in survey.functions if (version := version_declared(each)) is not None]
    attributes = _attribute_parts(fn, survey.folder)
    return Version(
        identity=identity_of(fn),
        digest=digest,
        wrappers=b"" if fn is code else _wrappers_digest(code, survey),
        in_key=fingerprinter.code_mark(code)[1],
        parts=survey.parts | attributes if attributes else own,
        parts_in_entry={name: in_entry[name] for name in own if name in in_entry},
        files=digest_of(files),
        declared=digest_of(ascii(declared)),
        parameters=parameters_of(without_memoize(fn), fingerprinter.value_digest),
    )


def _attribute_parts(fn: Any, folder: CacheFolder | None) -> dict[str, int]:
    """Return a checksum of each attribute of a callable object or of a method's owner. A survey has one for all."""
    owner = fn.__self__ if type(fn) is types.MethodType else fn
    if isinstance(owner, type | types.FunctionType):
        return {}
    parts = {}
    for name, value in list(getattr(owner, "__dict__", {}).items()):
        with suppress(Incomparable):  # it is too large, so a change of it has no name
            parts[code_part(f"self.{name}")] = zlib.crc32(
                Survey(Budget(_ATTRIBUTE_BYTES), folder).digest_of(value)
            )
    return parts


def _wrappers_digest(wrapper: Wrapper, of_function: Survey) -> bytes:
    survey = Survey(Budget(math.inf), of_function.folder)
    survey.scopes = list(
        of_function.scopes
    )  # a query may name a variable by a string that only a wrapper holds
    return survey.digest_of(_without_function(wrapper))


def _without_function(fn: Any) -> Any:
    """Return a copy of the wrappers and partials around a function, with nothing that they took from it."""
    if type(fn) is functools.partial:
        return _without_function(fn.func), fn.args, fn.keywords
    if not isinstance(fn, Wrapper):
        return None
    empty = copy.copy(fn)
    empty.fn = _without_function(fn.fn)
    vars(empty).pop("__signature__", None)  # it has the function's defaults
    return empty


# --- In the folder ------------------------------------------------------------------------------------------


def note(key: bytes, value: Any, function: str = "") -> Note:
    """Return the entry that stores a value beside the results. `Cache.clear` deletes it with those of its `function`."""
    packed = msgspec.msgpack.encode(value)
    identity = value.identity if isinstance(value, Version) else b""
    return Entry(key, digest_of(packed), function=function, created=time.time(), call=identity), [packed]


def version_key(identity: bytes, in_key: bytes) -> bytes:
    """Return the key under which a version is stored."""
    return digest_of("version", identity, in_key)


def acceptance_key(digest: bytes) -> bytes:
    """Return the key of the `Acceptance` of the edit that led to a version."""
    return digest_of("accepted", digest)


def acceptances(folder: CacheFolder, digest: bytes) -> Iterator[Acceptance]:
    """Yield the chain of accepted edits that ends at a version, latest first."""
    seen = set()  # an edit and its undoing may both be accepted
    while digest not in seen and (found := read_note(folder, acceptance_key(digest), Acceptance)):
        seen.add(digest)
        yield found
        digest = found.earlier


def read_note(folder: CacheFolder, key: bytes, kind: type[_T], *, is_used: bool = True) -> _T | None:
    """Return the value of a note, if the folder had it at its last `refresh`."""
    found = folder.find_all([key], is_used=is_used, refreshes=False).get(key)
    if found is None:
        return None
    try:
        packed = found.packed or folder.packed_value(key, found.entry.digest)
    except (OSError, Damaged):  # it was evicted meanwhile
        return None
    return msgspec.msgpack.decode(packed, type=kind)
