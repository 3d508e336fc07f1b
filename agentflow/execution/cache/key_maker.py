"""Makes the keys of calls from their fingerprints."""

from __future__ import annotations

import functools
import itertools
import os
import zlib
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec

from agentflow.core.scheduling import Call, TaskHandle, Workflow
from agentflow.core.scheduling.batch_sizes import tasks_with_batch_size
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.scheduling.subgraphs import whole_of
from agentflow.core.scheduling.workflow import calls_in
from agentflow.execution.cache.folder import CacheFolder, folder_at
from agentflow.execution.cache.former_keys import FormerKeys
from agentflow.execution.cache.key_forms import ITEM, LIST_OF_RESULTS, ONE_RESULT, KeyForm, Slot
from agentflow.execution.cache.keys import FROM_TASK, JOINT, SALT, SEED, VERSIONS, CallKey, RunKeys
from agentflow.execution.cache.numbering import ITEM_ID, CallNumbers, TaskCall, number_handles, number_inputs
from agentflow.execution.cache.parameters import (
    Name,
    Parameters,
    owner_of,
    parameters_of,
    plain_call,
    row_arguments,
)
from agentflow.execution.cache.reasons import OPTED_OUT, REDEFINED
from agentflow.execution.cache.survey import Reach
from agentflow.execution.cache.surveyor import Surveyor
from agentflow.execution.cache.versions import Edit, Versions
from agentflow.execution.fingerprints.cache_key import ignored_by_task, without_ignored
from agentflow.execution.fingerprints.calls import (
    Fingerprint,
    Fingerprinter,
    Thorough,
    code_digest,
    simple_digests,
)
from agentflow.execution.fingerprints.package_versions import PackageVersion
from agentflow.execution.fingerprints.value_hash import combine_digests, digest_of
from agentflow.execution.reach.wrappers import unwrapped
from agentflow.execution.submission.repeats import Repeats
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.execution.task_context.task_seeds import seeds_of
from agentflow.ids import TaskId

_JOINT_SEED: Final = JOINT.encode()


class KeyMaker:
    """Makes the keys of the runs that use one cache. Any thread may use it."""

    def __init__(self, path: str, max_bytes: int | None, max_age: float | None) -> None:
        self._path, self._max_bytes, self._max_age = path, max_bytes, max_age
        self._runs = map(f"{os.urandom(12).hex()}-{{}}".format, itertools.count())

    def __reduce__(self) -> tuple[Any, ...]:
        return KeyMaker, (self._path, self._max_bytes, self._max_age)

    @property
    def folder(self) -> CacheFolder:
        """The folder of the cache."""
        return folder_at(self._path)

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
        self.folder.refresh()
        call_keys = CallKeys(self.folder, settings)
        opted_out = {node.id for _, node in whole_of(flow).parts()[2] if not node.cache}
        uncached: dict[TaskId, CallKey] = {}
        tasks = []
        for task in _tasks_to_number(flow):
            if task.task in opted_out:
                uncached[task.task] = call_keys.uncached(task.call, OPTED_OUT)
            else:
                tasks.append(task)
        keys = self.of_tasks(call_keys, tasks, flow.name, repeats, is_used=is_used)
        keys.calls.update(uncached)
        if whole_of(flow) is not flow:
            keys.calls = {task: key for task, key in keys.calls.items() if task in flow}
        return keys

    def of_tasks(
        self,
        call_keys: CallKeys,
        tasks: Sequence[TaskCall],
        workflow: str,
        repeats: Repeats | None = None,
        *,
        is_used: bool = True,
    ) -> RunKeys:
        """Return the keys of some tasks, together with those that they had before accepted edits and upgrades."""
        versions = Versions(self.folder, is_used=is_used)
        calls = call_keys.of(tasks, repeats or Repeats(), versions)
        versions.store(self._max_bytes)
        rc_params = call_keys.settings.rc_params
        return RunKeys(
            path=self._path,
            max_bytes=self._max_bytes,
            workflow=workflow,
            calls=calls,
            classes=call_keys.classes(),
            run=next(self._runs),
            rc_params=digest_of(rc_params).hex() if rc_params else "",
            max_age=self._max_age,
        )


def maker_of(keys: RunKeys) -> KeyMaker:
    """Return a maker of further keys for the cache of a run."""
    return KeyMaker(keys.path, keys.max_bytes, keys.max_age)


def revised_keys(keys: RunKeys, flow: Workflow | None, settings: CallerSettings) -> RunKeys:
    """Return the keys for a retry with redefined functions. Without their workflow, no further result is cached.

    That is so for an unfinished run, a subgraph, and a workflow that a task returned. The next submission stores their results.
    """
    if flow is None:
        unknown = CallKey(uncacheable_reason=REDEFINED)
        return msgspec.structs.replace(keys, calls=dict.fromkeys(keys.calls, unknown))
    new = maker_of(keys).of_flow(flow, settings)
    return msgspec.structs.replace(keys, calls=new.calls, classes=keys.classes | new.classes)


def _tasks_to_number(flow: Workflow) -> Iterable[TaskCall]:
    """Return the tasks of a workflow. Those of a subgraph are numbered among all of its whole that may be equal to them."""
    if (whole := whole_of(flow)) is flow:
        return _tasks_in(flow)
    tasks = list(_tasks_in(whole))
    functions = {name_of(task.call.fn) for task in tasks if task.task in flow}
    return [task for task in tasks if name_of(task.call.fn) in functions]


def _tasks_in(flow: Workflow) -> Iterator[TaskCall]:
    """Yield the tasks of a workflow that have a function."""
    ids, dependencies, _ = flow.parts()
    seeds, joint = seeds_of(flow), tasks_with_batch_size(flow)
    sources = {task: source.id for task, source in flow.expansions.items()}
    given = calls_in(flow)  # reading `flow.calls` would dissolve the columns of a map
    listed = given if type(given) is CallColumns else map(flow.calls.get, ids)
    for task, before, call in zip(ids, dependencies, listed, strict=True):
        if call is None:
            continue
        call, takes = number_inputs(call, is_map=task in sources) if call.has_handles else (call, ())
        seed = b""
        if task in seeds:
            seed = seeds[task].label
        elif task in joint:
            seed = _JOINT_SEED
        yield TaskCall(task, call, takes, before, sources.get(task), seed)


class _Function(msgspec.Struct, frozen=True):
    """What calls share if they have one function and reach the same code, as those of a map do.

    Attributes
    ----------
    call : Call
        A call without arguments. It keeps the `id` of the function from being used again.
    own : Fingerprint
        That of this call.
    data_digest : bytes
        The digest that `thorough` yields for the function.
    has_all_code : bool
        Whether the arguments of its calls lead to no further code.
    takes_simple_values : bool
        Whether `simple_digests` applies to its arguments.
    settings, clients : bytes
        As in `Reach`, for all `reaches`.
    """

    call: Call
    name: str
    owner: str
    own: Fingerprint
    data_digest: bytes
    version_digest: bytes
    parameters: Parameters
    ignored: Collection[Name]
    has_all_code: bool
    takes_simple_values: bool
    reaches: tuple[Reach, ...]
    uncacheable_reason: str
    settings: bytes
    clients: bytes

    def head(self, salt: bytes, code: bytes, seed: bytes) -> bytes:
        """Return the `KeyForm.head`, given the `code` of its fingerprint, now or before an edit."""
        return salt + self.own.data + code + seed


class _PlainTask(msgspec.Struct, frozen=True, gc=False):
    """A task's `plain_call`, in which each argument numbers its own handles, and their inputs by position or keyword."""

    call: Call
    inputs: dict[int | str, tuple[int, ...]] | None


class CallKeys:
    """Makes the `CallKey` of calls at one point in time. The thread that made it owns it, but any may `copy` it."""

    def __init__(self, folder: CacheFolder, settings: CallerSettings) -> None:
        self.settings = settings
        self._folder = folder
        self._surveyor = Surveyor(folder)
        self._salt, self._settings_reach, self._settings_reason = _of_settings(settings)
        self._functions: dict[tuple[int, ...], _Function] = {}
        self._former: FormerKeys | None = None
        self._renamed: set[PackageVersion] | None = set() if folder.is_upgraded() else None
        """For `FormerKeys`; None if the folder needs none."""

    def copy(self) -> CallKeys:
        """Return one that takes the code so far as it was, and does not hash it again."""
        made = object.__new__(CallKeys)
        vars(made).update(vars(self), _surveyor=self._surveyor.copy(), _functions=self._functions.copy())
        made._former = None  # it would hash the copy's arguments, and keep them alive
        made._renamed = None if self._renamed is None else self._renamed.copy()
        return made

    def classes(self) -> dict[bytes, type]:
        """Return the user's classes that the calls so far reach, by digest."""
        return (self._former.classes() if self._former else {}) | self._surveyor.classes()

    def data_digest(self, call: Call) -> bytes:
        """Return the digest that the data in a call's arguments had when its key was made."""
        return self._surveyor.data_digest(call)

    def uncached(self, call: Call, reason: str) -> CallKey:
        """Return the key of a call that is never cached."""
        self._surveyor.reach(call.fn)  # the results of later tasks may hold instances of its classes
        return CallKey(uncacheable_reason=reason)

    def of(self, tasks: Sequence[TaskCall], repeats: Repeats, versions: Versions) -> dict[TaskId, CallKey]:
        """Return the keys of a workflow's tasks."""
        if self._settings_reason:
            return {task.task: self.uncached(task.call, self._settings_reason) for task in tasks}
        repeats.begin()
        numbers = CallNumbers(repeats.number)
        if self._renamed is not None:
            spelled = [task.call for task in tasks]
            self._former = FormerKeys(
                self._folder, self._surveyor, versions, repeats, self._salt, spelled, self._renamed
            )
        plain_tasks = list(map(_plain_task, tasks))
        found = self._surveyor.thorough([plain.call for plain in plain_tasks])
        keys = {}
        for at, (task, plain, thorough) in enumerate(zip(tasks, plain_tasks, found, strict=True)):
            key = self._key(task, plain, thorough, numbers, versions)
            if self._former and key.digest:
                former = self._former.digests(at, task, self._settings_reach)
                key = msgspec.structs.replace(
                    key,
                    former_digests=former.own,
                    accepted_digests=key.accepted_digests + former.accepted,
                    built_at=former.built_at,
                )
            keys[task.task] = key
        return keys

    def simple_key(self, call: Call, without_arguments: CallKey) -> CallKey | None:
        """Return the key of a call that is alone in its run, quickly, if `simple_digests` applies. Any thread may call this.

        This object must have made only the key `without_arguments`, for the same function. The new one lacks the keys from
        before accepted edits and upgrades.
        """
        function = next(iter(self._functions.values()))
        compared = without_ignored(call) if function.ignored else call
        digests = (
            simple_digests((*compared.args, *compared.kwargs.values()))
            if function.takes_simple_values
            else None
        )
        if digests is None:
            return None
        task, plain = TaskCall("", call), _PlainTask(call, None)
        arguments = _Arguments(task, plain, [combine_digests([each]) for each in digests], function.ignored)
        head = function.head(self._salt, function.own.code, function.settings + function.clients)
        return msgspec.structs.replace(
            without_arguments,
            digest=KeyForm(head, arguments.named_by(function.parameters)).digest,
            arguments=_argument_checksums(task, plain, [function.data_digest, *digests]),
            accepted_digests=(),
            former_digests=(),
        )

    def _key(
        self,
        task: TaskCall,
        plain: _PlainTask,
        thorough: Thorough,
        numbers: CallNumbers,
        versions: Versions,
    ) -> CallKey:
        call = plain.call
        fingerprint, digests, code = thorough
        if fingerprint.incomparable_reason:
            for piece in code:  # as in `uncached`
                self._surveyor.reach(piece)
            return CallKey(uncacheable_reason=fingerprint.incomparable_reason)
        _, fingerprinter, _ = self._surveyor.fingerprints(call, fingerprint, code)
        function = self._function(call.fn, code, fingerprinter)
        if function.uncacheable_reason:
            return CallKey(uncacheable_reason=function.uncacheable_reason)
        # The digests of most arguments need no code added, and are not taken a second time.
        is_as_hashed = function.has_all_code and fingerprinter is self._surveyor
        values: list[bytes] | None
        if is_as_hashed and len(digests) == 1 + len(call.args) + len(call.kwargs) and not function.ignored:
            values, rest = [combine_digests([each]) for each in digests[1:]], b""
        else:
            values, rest = fingerprinter.argument_digests(call)
        arguments = _Arguments(task, plain, values, function.ignored)
        seed = task.seed + function.settings + rest + arguments.shared_inputs
        head = function.head(self._salt, function.own.code, seed + function.clients)
        form = KeyForm(head, arguments.named_by(function.parameters))
        digest = form.digest  # equal calls share it until they are numbered
        number, after = numbers.add(task.task, digest, task.takes, task.before, task.source)
        if number != form.number:
            form = KeyForm(head, form.arguments, number)
            digest = form.digest

        met = versions.meet(function.call, fingerprinter, function.reaches)
        edits = met.edits
        if function.clients:  # a result without them in its key has facts about their environment variables
            edits = [Edit(function.own.code, None), *edits]
        accepted = [
            KeyForm(
                function.head(self._salt, edit.code, seed),
                arguments.named_by(edit.parameters or function.parameters),
                number,  # the calls that are equal to it were equal then too
            )
            for edit in edits
        ]
        has_inputs = bool(task.takes or after or task.source)
        return CallKey(
            digest=digest,
            takes=task.takes,
            after=after,
            function=function.name,
            arguments=_argument_checksums(task, plain, digests),
            reaches=function.reaches,
            version=met.key,
            accepted_digests=() if has_inputs else tuple(each.digest for each in accepted),
            forms=(form, *accepted) if has_inputs else (),
            version_digest=function.version_digest,
            owner=function.owner,
        )

    def _function(self, fn: Any, code: Sequence[Any], fingerprinter: Fingerprinter) -> _Function:
        key = (id(fn), 0 if fingerprinter is self._surveyor else id(fingerprinter), *map(id, code))
        if (known := self._functions.get(key)) is not None:
            return known
        own, digests, own_code = next(fingerprinter.thorough([Call(fn)]))
        reaches = (self._settings_reach, *map(self._surveyor.reach, code))
        reasons = (own.incomparable_reason, *(reach.uncacheable_reason for reach in reaches))
        known = self._functions[key] = _Function(
            call=Call(fn),
            name=name_of(fn),
            owner=owner_of(fn),
            own=own,
            data_digest=digests[0],
            version_digest=_version_digest(fn, own, fingerprinter),
            parameters=parameters_of(fn, fingerprinter.value_digest),
            ignored=ignored_by_task(fn),
            has_all_code=len(code) == len(own_code),
            takes_simple_values=fingerprinter is self._surveyor
            and not fingerprinter.follows_strings(own_code),
            reaches=reaches,
            uncacheable_reason=next(filter(None, reasons), ""),
            settings=b"".join(reach.settings for reach in reaches),
            clients=b"".join(reach.clients for reach in reaches),
        )
        return known


def _version_digest(fn: Any, own: Fingerprint, fingerprinter: Fingerprinter) -> bytes:
    """Return a short digest of a function's code and globals, whatever wrappers it has."""
    inner = plain_call(Call(unwrapped(fn))).fn
    if inner is not fn:
        own, _, _ = next(fingerprinter.thorough([Call(inner)]))
    return digest_of(own.data, own.code)[:4]


def _plain_task(task: TaskCall) -> _PlainTask:
    call = plain_call(task.call)
    if not (task.takes or task.source):
        return _PlainTask(call, None)
    inputs = {}

    def renumbered(which: int | str, argument: Any) -> Any:
        new, ids = number_handles(argument)
        if ids:
            inputs[which] = tuple(ITEM if each == ITEM_ID else int(each) for each in ids)
        return new

    args = tuple(itertools.starmap(renumbered, enumerate(call.args)))
    kwargs = {name: renumbered(name, value) for name, value in call.kwargs.items()}
    return _PlainTask(Call(call.fn, args, kwargs), inputs)


class _Arguments:
    """The digests of a call's arguments, to be named by the parameters of some version of its function.

    `values` is None if the arguments have only a common digest. They then count as they are spelled.
    """

    __slots__ = ("_call", "_ignored", "_inputs", "_rows", "_values", "shared_inputs")

    def __init__(
        self, task: TaskCall, plain: _PlainTask, values: Sequence[bytes] | None, ignored: Collection[Name]
    ) -> None:
        self._call = without_ignored(plain.call) if ignored else plain.call
        self._inputs, self._values, self._ignored = plain.inputs, values, ignored
        self._rows = row_arguments(task.call) if task.seed == _JOINT_SEED else ()
        self.shared_inputs = b""
        """Which inputs go where, unless each goes to one argument that has a name. Two arguments may get one object."""
        if plain.inputs:
            positions = list(itertools.chain.from_iterable(plain.inputs.values()))
            if values is None or len(set(positions)) < len(positions):
                self.shared_inputs = digest_of(list(plain.inputs.items()))

    def named_by(self, parameters: Parameters) -> list[tuple[Name, bytes | Slot]]:
        """Return the `KeyForm.arguments`."""
        call, values = self._call, self._values
        if values is None:
            return [(f"rows in {which}", b"") for which in sorted(map(str, self._rows))]
        found: list[tuple[Name, bytes | Slot]] = []
        for name, at, which in _bound(
            parameters.positional, parameters.keywords, len(call.args), *call.kwargs
        ):
            if name in self._ignored:
                continue
            if which in self._rows:  # the function gets a list of such values, which equals no default
                name = f"[{name}]"
            default = parameters.defaults.get(name, b"") if isinstance(name, str) else b""
            if self._inputs and which in self._inputs:
                argument = call.args[which] if isinstance(which, int) else call.kwargs[which]
                inputs = self._inputs[which]
                found.append((name, Slot(_around(argument, values[at], len(inputs)), inputs, default)))
            elif values[at] != default:
                found.append((name, values[at]))
        return found


@functools.lru_cache(256)  # the calls of a map are spelled alike
def _bound(
    positional: tuple[str, ...], by_keyword: tuple[str, ...], count: int, *keywords: str
) -> list[tuple[Name, int, int | str]]:
    """Return what `Parameters.bind` does, each with the position or keyword by which it is passed."""
    spelled: tuple[int | str, ...] = (*range(count), *keywords)
    return [(name, at, spelled[at]) for name, at in Parameters(positional, by_keyword).bind(count, keywords)]


def _around(argument: Any, digest: bytes, count: int) -> bytes:
    """Return the `Slot.around` of an argument that has so many different handles."""
    if type(argument) is TaskHandle:
        return ONE_RESULT
    is_list = type(argument) is list and len(argument) == count
    return LIST_OF_RESULTS if is_list and all(type(each) is TaskHandle for each in argument) else digest


def _argument_checksums(task: TaskCall, plain: _PlainTask, digests: Sequence[bytes]) -> dict[int | str, int]:
    """Return the `arguments` of a `CallKey`, given the digests of the function and the arguments."""
    call = plain.call
    names: tuple[int | str, ...] = (*range(len(call.args) + 1), *call.kwargs)
    # Arguments that share a mutable part have only one digest, which then counts for each.
    checksums = dict(zip(names, map(zlib.crc32, itertools.cycle(digests)), strict=False))
    for which in plain.inputs or ():
        argument = call.args[which] if isinstance(which, int) else call.kwargs[which]
        if type(argument) is TaskHandle:
            checksums[which + 1 if isinstance(which, int) else which] = FROM_TASK
    if task.seed == _JOINT_SEED:
        checksums[JOINT] = 1
    elif task.seed:
        checksums[SEED] = zlib.crc32(task.seed)
    return checksums


def _of_settings(settings: CallerSettings) -> tuple[bytes, Reach, str]:
    """Return what library settings add to every key, their reach, and the reason if they are incomparable."""
    if settings.initializer:
        reason = "the cache cannot see what initializer= sets up; @af.once_per_process works with it"
        return SALT, Reach(VERSIONS), reason
    if not settings.values:
        return SALT, Reach(VERSIONS), ""
    digests = {f"the {kind}": code_digest(values) for kind, values in sorted(settings.values.items())}
    reason = next((f"{kind} cannot be compared" for kind, digest in digests.items() if not digest), "")
    parts = {kind: zlib.crc32(digest) for kind, digest in digests.items()}
    return digest_of(SALT, digests), Reach(VERSIONS | parts), reason
