"""Makes the keys of a run's results. `lookup` finds their entries.

Invariant: two results have the same key only if their calls have the same fingerprint and library settings, the values
that they take have the same digests, and the tasks that they only wait for have not run in between. The ids and
options of tasks do not count, except for the stream that `task_seed=` gives a call, and whether it has `batch_size=`.

Equal calls of one job that depend on equal calls are numbered, so that a hundred repetitions of a simulation stay a
hundred results.

In the keys of agentflow 0.5 all parts of a client count, and up to 0.6 some extras do; see `ValueHash`. A call with
either therefore has such a *former* key too, and so has one that uses a package with a former version; see
`package_versions`. After the user has accepted an edit of its function, a call also has the key that it had before; see
`versions`.
"""

from __future__ import annotations

import functools
import itertools
import os
import platform
import zlib
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypeVar

import msgspec

from agentflow.core.scheduling import Call, MapHandle, TaskHandle, Workflow, substitute
from agentflow.core.scheduling.batch_sizes import tasks_with_batch_size
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.scheduling.workflow import calls_in
from agentflow.execution.cache.ambient import Ambient
from agentflow.execution.cache.folder import CacheFolder, folder_at
from agentflow.execution.cache.observing.hints import names_in
from agentflow.execution.cache.reasons import OPTED_OUT, REDEFINED
from agentflow.execution.cache.survey import CodeWatch, KeySurvey, Reach, Survey, parts_of
from agentflow.execution.cache.unstored import NoneTally
from agentflow.execution.cache.values import Receipt
from agentflow.execution.cache.versions import Versions
from agentflow.execution.fingerprints.calls import Fingerprint, Fingerprinter, Thorough, code_digest
from agentflow.execution.fingerprints.package_versions import former_versions, noting_versions
from agentflow.execution.fingerprints.part_names import package_part
from agentflow.execution.fingerprints.value_hash import digest_of
from agentflow.execution.submission.repeats import Repeats
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.execution.task_context.task_seeds import seeds_of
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
_SALT: Final = f"keys {KEY_VERSION}".encode()
_INPUTS: Final = Workflow("inputs")
"""The workflow of the numbered handles that replace those of a call."""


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
        The `digest` for its former key; empty if it has none.
    version : bytes
        The key of its function's `Version`; empty if it has none.
    accepted_digests : tuple of bytes
        Its `digest` before each accepted edit, latest first.
    digests_of_0_9 : tuple of bytes
        Those three kinds of digest with the former versions of its packages, where they differ.
    built_at : float
        A result under a former key serves only if it was created after this time, when such a package was installed.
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
    digests_of_0_9: tuple[bytes, ...] = ()
    built_at: float = 0.0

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
        if item and SEED in self.arguments:  # each position has its own stream of random numbers
            item = digest_of(item, at)
        return digest_of(self.digest, inputs, item) if inputs or item else self.digest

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

    def maker(self) -> KeyMaker:
        """Return a maker of further keys for the same cache."""
        return KeyMaker(self.path, self.max_bytes, self.max_age)

    def revised(self, flow: Workflow | None, settings: CallerSettings) -> RunKeys:
        """Return the keys for a retry with redefined functions. Without their workflow, no further result is cached.

        That is so for an unfinished run, and for a workflow that a task returned. The next submission stores their results.
        """
        if flow is None:
            unknown = CallKey(uncacheable_reason=REDEFINED)
            return msgspec.structs.replace(self, calls=dict.fromkeys(self.calls, unknown))
        new = self.maker().of_flow(flow, settings)
        return msgspec.structs.replace(self, calls=new.calls, classes=self.classes | new.classes)

    @property
    def chart_version(self) -> str:
        """What the entry of a call that draws has among its `versions`. Earlier releases take it for an outdated package."""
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
    return digest_of(_SALT, "items", source.digest) if source.token else b""


def combine_digests(digests: Sequence[bytes]) -> bytes:
    """Return a digest of several, or empty bytes if one of them is unknown."""
    return digest_of("all", digests) if all(digests) else b""


def map_receipt(parts: Sequence[Receipt], *, is_hit: bool = False) -> Receipt:
    """Return the receipt of the list of a map's results."""
    digests = tuple(part.digest for part in parts)
    token = combine_digests([part.token for part in parts])
    return Receipt(combine_digests(digests), token, items=digests, is_hit=is_hit)


class Surveyor(Fingerprinter):
    """Takes thorough fingerprints with `Survey`. The thread that made it owns it."""

    def __init__(self, folder: CacheFolder) -> None:
        super().__init__(is_thorough=True, hasher=lambda budget: KeySurvey(budget, folder))
        self._reaches: dict[int, Reach] = {}
        self._classes: dict[int, type] = {}

    @functools.cached_property
    def former(self) -> Fingerprinter:
        """Takes the fingerprints for the keys of agentflow 0.5."""
        return Fingerprinter(
            is_thorough=True, hasher=self._hasher, has_whole_clients=True, counts_extras=True
        )

    @functools.cached_property
    def with_extras(self) -> Fingerprinter:
        """Takes the fingerprints for the keys of agentflow 0.6."""
        return Fingerprinter(is_thorough=True, hasher=self._hasher, counts_extras=True)

    def fingerprints(
        self, call: Call, current: Fingerprint, code: Sequence[Any]
    ) -> tuple[Fingerprint, Fingerprinter, Fingerprint | None]:
        """Return the fingerprint for a call's key, what took it, and that for its latest former key, given what `thorough` found."""
        whole = None
        if self.has_filtered_client(call, code):
            whole, _, _ = next(self.former.thorough([call]))
            is_comparable = not whole.incomparable_reason
            if is_comparable and any("cookies" in names_in(self.hash_of(piece)) for piece in code):
                return whole, self.former, None  # code that reads cookies depends on them
        if self.may_have_extras:
            with_extras, _, _ = next(self.with_extras.thorough([call]))
            if with_extras != current:
                if self._may_read_message_id(call, code):
                    return with_extras, self.with_extras, None
                return current, self, with_extras
        return current, self, whole

    def _may_read_message_id(self, call: Call, code: Sequence[Any]) -> bool:
        """Return whether a call holds a message of LangChain, whose random id counts for code that names it."""
        surveys = list(map(self.hash_of, code))
        installed = (name for part in (*surveys, *self._hash_data(call)[1]) for name in part.installed)
        has_message = any(name.startswith(b"langchain_core.messages") for name in installed)
        return has_message and any("id" in names_in(survey) for survey in surveys)

    def reach(self, code: Any) -> Reach:
        """Return what a piece of code reaches."""
        known = self._reaches.get(id(code))
        if known is None:
            survey = self.hash_of(code)
            assert isinstance(survey, Survey), "the hasher makes these"
            known = self._reaches[id(code)] = survey.reach(code, self.code_mark(code)[1])
            self._classes.update((id(cls), cls) for cls in survey.classes)
        return known

    def classes(self, of: Surveyor | None = None) -> dict[bytes, type]:
        """Return the user's classes in its reaches so far, or another's, by digest, except those that cannot be told apart."""
        found: dict[bytes, list[type]] = {}
        for cls in (of or self)._classes.values():
            hashed = self.hash_of(cls)
            digests = []
            if hashed.has_filtered_client:
                digests.append(self.former.code_mark(cls)[1])
            if hashed.may_have_extras:
                digests.append(self.with_extras.code_mark(cls)[1])
            digests.append(self.code_mark(cls)[1])  # last, since `class_digests` takes that one
            for digest in dict.fromkeys(digests):
                found.setdefault(digest, []).append(cls)
        return {digest: alike[0] for digest, alike in found.items() if digest and len(alike) == 1}


class CallDigests:
    """Makes the `digest` and `after` of the `CallKey` of each task of one workflow, for the cache and for `reuse=`.

    The thread that made it owns it.
    """

    def __init__(self, salt: bytes = b"", repeats: Repeats | None = None) -> None:
        self._salt = salt
        self._lineages: dict[TaskId | None, bytes] = {}
        self._repeats = repeats or Repeats()
        self._repeats.begin()
        self._number = 0

    def add(
        self,
        task: TaskId,
        call: Fingerprint,
        takes: tuple[TaskId, ...],
        before: tuple[TaskId, ...],
        source: TaskId | None,
        seed: bytes,
    ) -> tuple[bytes, tuple[TaskId, ...]]:
        """Add a task, given the fingerprint of its `number_inputs` call, its dependencies, a map's source, and its seed's label."""
        after: tuple[TaskId, ...] = ()
        data = call.data + seed
        lineage = data + call.code  # identifies the call together with all that it depends on
        if before:
            after = tuple(itertools.filterfalse({*takes, source}.__contains__, before))
            parents = [self._lineages.get(parent, parent) for parent in (*takes, *after, source)]
            lineage = digest_of(lineage, parents)
        self._lineages[task] = lineage
        self._number = self._repeats.number(lineage)
        return digest_of(self._salt, data, call.code, self._number), after

    def accepted_digests(self, call: Fingerprint, seed: bytes, codes: Sequence[bytes]) -> tuple[bytes, ...]:
        """Return the `accepted_digests` of the task that was added last, given its fingerprint's `code` before each edit."""
        if not codes:
            return ()
        # The calls that are equal to it were equal then too, so it has the same number.
        return tuple(digest_of(self._salt, call.data + seed, code, self._number) for code in codes)

    def former_digest(self, task: TaskId, call: Fingerprint, seed: bytes) -> bytes:
        """Return the `former_digest` of the task that was added last, given its former fingerprint."""
        number = self._repeats.number_again(self._lineages[task] + call.data + call.code)
        return b"" if call.incomparable_reason else digest_of(self._salt, call.data + seed, call.code, number)

    def former_digests(self, task: TaskId, calls: Sequence[Fingerprint], seed: bytes) -> tuple[bytes, ...]:
        """Do the same for several fingerprints."""
        return tuple(self.former_digest(task, call, seed) for call in calls) if calls else ()


class _KeysOfRelease09:
    """Takes the fingerprints that calls have with the former versions of their packages. The thread that made it owns it."""

    def __init__(self, folder: CacheFolder, calls: Sequence[Call]) -> None:
        self._surveyor = Surveyor(folder)
        self._versions = Versions(folder, is_used=False)
        self._found = self._surveyor.thorough(calls)

    def fingerprints(self, call: Call, current: Fingerprint, reaches: Iterable[Reach]) -> list[Fingerprint]:
        """Return the fingerprints for the `digests_of_0_9` of the next call. It has none if it has no such package."""
        with former_versions():
            fingerprint, _, code = next(self._found)
            if current.incomparable_reason or fingerprint.incomparable_reason:
                return []
            fingerprint, fingerprinter, earlier = self._surveyor.fingerprints(call, fingerprint, code)
            if fingerprint == current:
                return []
            _, codes_before = self._versions.meet(call, fingerprinter, reaches)
        accepted = [fingerprint._replace(code=code) for code in codes_before]
        return [fingerprint, *filter(None, [earlier]), *accepted]

    def classes(self, of: Surveyor) -> dict[bytes, type]:
        """Return the classes that another surveyor has met, by their former digests."""
        with former_versions():
            return self._surveyor.classes(of)


class KeyMaker:
    """Makes the keys of the runs that use one cache. Any thread may use it."""

    def __init__(self, path: str, max_bytes: int | None, max_age: float | None) -> None:
        self._path, self._max_bytes, self._max_age = path, max_bytes, max_age
        self._runs = map(f"{os.urandom(12).hex()}-{{}}".format, itertools.count())

    def of_flow(
        self,
        flow: Workflow,
        settings: CallerSettings,
        repeats: Repeats | None = None,
        *,
        is_used: bool = True,
    ) -> RunKeys:
        """Return the keys of a workflow's calls in their current state, and `refresh` the folder.

        If the keys are `is_used` by a run, the folder notes the versions of its functions.
        """
        folder = folder_at(self._path)
        folder.refresh()
        surveyor = Surveyor(folder)
        versions = Versions(folder, is_used=is_used)
        salt, settings_reach, settings_reason = _of_settings(settings)
        ids, dependencies, nodes = flow.parts()
        opted_out = {node.id: OPTED_OUT for _, node in nodes if not node.cache}
        calls: dict[TaskId, CallKey] = {}
        numbering, seeds = CallDigests(salt, repeats), seeds_of(flow)
        joint = tasks_with_batch_size(flow)
        sources = {task: source.id for task, source in flow.expansions.items()}
        given = calls_in(flow)  # reading `flow.calls` would dissolve the columns of a map
        listed = given if type(given) is CallColumns else map(flow.calls.get, ids)
        tasks = []
        for task, before, call in zip(ids, dependencies, listed, strict=True):
            if call is None:
                continue
            if task in opted_out or settings_reason:
                surveyor.reach(call.fn)  # the results of later tasks may hold instances of its classes
                calls[task] = CallKey(uncacheable_reason=opted_out.get(task, settings_reason))
                continue
            call, takes = number_inputs(call, is_map=task in sources) if call.has_handles else (call, ())
            tasks.append((call, task, takes, before))
        # The calls of a map share these, in memory and in the run's pickle.
        shared: dict[tuple[int, ...], tuple[str, tuple[Reach, ...]]] = {}
        fn = known_code = versioned_code = None
        to_hash = [call for call, _, _, _ in tasks]
        found: Iterable[Thorough] = surveyor.thorough(to_hash)
        of_0_9, built_at = None, 0.0
        if folder.is_upgraded():
            with noting_versions() as renamed:
                found = list(found)
            if renamed:
                of_0_9, built_at = _KeysOfRelease09(folder, to_hash), max(each.built_at for each in renamed)
        for (call, task, takes, before), (fingerprint, digests, code) in zip(tasks, found, strict=True):
            if call.fn is not fn or code is not known_code:
                fn, known_code = call.fn, code
                if (key := (id(fn), *map(id, code))) not in shared:
                    shared[key] = name_of(fn), (settings_reach, *map(surveyor.reach, code))
                function, reaches = shared[key]
                edited_settings = b"".join(reach.settings for reach in reaches)
                clients = b"".join(reach.clients for reach in reaches)
                reason_of_code = next(filter(None, (reach.uncacheable_reason for reach in reaches)), "")
                versioned_code = None
            if not fingerprint.incomparable_reason:
                fingerprint, fingerprinter, earlier = surveyor.fingerprints(call, fingerprint, code)
            in_0_9 = of_0_9.fingerprints(call, fingerprint, reaches) if of_0_9 else ()
            if reason := fingerprint.incomparable_reason or reason_of_code:
                calls[task] = CallKey(uncacheable_reason=reason)
                continue
            if fingerprint.code != versioned_code:
                versioned_code = fingerprint.code
                version, codes_before = versions.meet(call, fingerprinter, reaches)
                if clients:  # a result without them in its key has facts about their environment variables
                    codes_before = [fingerprint.code, *codes_before]
            seed, checksums = b"", _argument_checksums(call, digests)
            if task in seeds:
                seed = seeds[task].label
                checksums[SEED] = zlib.crc32(seed)
            elif task in joint:
                seed = JOINT.encode()
                checksums[JOINT] = 1
            seed += edited_settings
            digest, after = numbering.add(task, fingerprint, takes, before, sources.get(task), seed + clients)
            calls[task] = CallKey(
                digest=digest,
                takes=takes,
                after=after,
                function=function,
                arguments=checksums,
                reaches=reaches,
                former_digest=numbering.former_digest(task, earlier, seed) if earlier else b"",
                version=version,
                accepted_digests=numbering.accepted_digests(fingerprint, seed, codes_before),
                digests_of_0_9=numbering.former_digests(task, in_0_9, seed),
                built_at=built_at if in_0_9 else 0.0,
            )
        versions.store(self._max_bytes)
        return RunKeys(
            path=self._path,
            max_bytes=self._max_bytes,
            workflow=flow.name,
            calls=calls,
            classes=(of_0_9.classes(surveyor) if of_0_9 else {}) | surveyor.classes(),
            run=next(self._runs),
            rc_params=digest_of(settings.rc_params).hex() if settings.rc_params else "",
            max_age=self._max_age,
        )


def _argument_checksums(call: Call, digests: Sequence[bytes]) -> dict[int | str, int]:
    """Return the `arguments` of a `CallKey`, given the digests of the function and the arguments."""
    if not call.kwargs and len(digests) > 1:
        return dict(enumerate(map(zlib.crc32, digests)))
    names: tuple[int | str, ...] = (*range(len(call.args) + 1), *call.kwargs)
    # Arguments that share a mutable part have only one digest, which then counts for each.
    return dict(zip(names, map(zlib.crc32, itertools.cycle(digests)), strict=False))


def _of_settings(settings: CallerSettings) -> tuple[bytes, Reach, str]:
    """Return what library settings add to every key, their reach, and the reason if they are incomparable."""
    if settings.initializer:
        reason = "the cache cannot see what initializer= sets up; @af.once_per_process works with it"
        return _SALT, Reach(VERSIONS), reason
    if not settings.values:
        return _SALT, Reach(VERSIONS), ""
    digests = {f"the {kind}": code_digest(values) for kind, values in sorted(settings.values.items())}
    reason = next((f"{kind} cannot be compared" for kind, digest in digests.items() if not digest), "")
    parts = {kind: zlib.crc32(digest) for kind, digest in digests.items()}
    return digest_of(_SALT, digests), Reach(VERSIONS | parts), reason


def number_inputs(call: Call, *, is_map: bool) -> tuple[Call, tuple[TaskId, ...]]:
    """Replace the handles of a call by numbered ones. Return it, and the tasks in the order of their numbers."""
    numbered: dict[TaskId, TaskHandle] = {}

    def number(handle: TaskHandle | MapHandle) -> Any:
        if isinstance(handle, MapHandle) and handle.static:
            return [number(item) for item in handle]
        return numbered.setdefault(handle.id, TaskHandle(_INPUTS, str(len(numbered))))

    item = (TaskHandle(_INPUTS, "item"),) if is_map else ()
    args, kwargs = substitute(call.args[is_map:], number), substitute(call.kwargs, number)
    return Call(call.fn, (*item, *args), kwargs), tuple(numbered)
