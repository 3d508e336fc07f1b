"""Says which tasks of a workflow would run, and why. It loads no value, and writes no result."""

from __future__ import annotations

import enum
import itertools
import zlib
from collections.abc import Collection, Hashable, Iterable, Iterator, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple

import msgspec

from agentflow.core.scheduling import Call, Workflow
from agentflow.core.scheduling.signatures import PassesKeywords
from agentflow.core.task_ids import item_id
from agentflow.execution.cache import lookup
from agentflow.execution.cache.entry_files import Entry
from agentflow.execution.cache.keys import (
    FROM_TASK,
    JOINT,
    CallKey,
    KeyChecksums,
    RunKeys,
    items_key,
    map_receipt,
)
from agentflow.execution.cache.lost_writes import LOST_WRITE
from agentflow.execution.cache.numbering import number_handles
from agentflow.execution.cache.parameters import Parameters, parameters_of, plain_call
from agentflow.execution.cache.plan import AFTER_FAILURE, in_order
from agentflow.execution.cache.serving import NO_VALUE
from agentflow.execution.cache.survey import changed_parts
from agentflow.execution.cache.values import Receipt
from agentflow.execution.fingerprints.part_names import variable_in
from agentflow.execution.fingerprints.value_hash import combine_digests, flat_digest
from agentflow.ids import TaskId
from agentflow.introspection.late_annotations import signature_of

NAMED: Final = 5
"""A reason names at most this many changes."""

_ABSENT: Final = "it has no result in the cache"


class Outdated(NamedTuple):
    """A task that would run. It is `certain` to, unless that depends on the results of other tasks."""

    task: TaskId
    reason: str
    certain: bool = True


def outdated(flow: Workflow, keys: RunKeys) -> Iterator[Outdated]:
    """Yield the tasks of a workflow that would not be served from the cache, each after its dependencies."""
    forecast = _Forecast(flow, keys)
    for task, before, rule in in_order(flow):
        if task not in keys.calls:
            forecast.pass_on(task, before)
        elif rule in AFTER_FAILURE:
            yield Outdated(task, "it runs if a dependency fails", certain=False)
        else:
            yield from forecast.of(task)


class _Forecast:
    """Follows a workflow through the cache, as its submission and its workers would. The calling thread owns it."""

    def __init__(self, flow: Workflow, keys: RunKeys) -> None:
        self._flow = flow
        self._keys = keys
        self._receipts: dict[TaskId, Receipt] = {}
        self._stored: dict[tuple[str, int], _StoredCalls] = {}

    def pass_on(self, task: TaskId, before: Sequence[TaskId]) -> None:
        """Account for a task without a function."""
        if task not in self._flow.sources:
            tokens = [self._receipt(parent).token for parent in before]
            self._receipts[task] = Receipt(NO_VALUE, combine_digests(tokens))

    def of(self, task: TaskId) -> Iterator[Outdated]:
        """Yield a task, or those items of a map, that would run."""
        call, source = self._keys.calls[task], self._flow.expansions.get(task)
        if call.uncacheable_reason:
            yield Outdated(task, call.uncacheable_reason)
            return
        inputs = call.inputs(self._receipt)
        if source is None:
            items: Sequence[tuple[TaskId, bytes | None]] = [(task, None)]
        elif (digests := self._items_in(source.id)) is not None:
            items = [(item_id(task, at), digest) for at, digest in enumerate(digests)]
        else:
            if self._has_result(task, call):
                yield Outdated(task, f"it runs for new items of {source.id!r}", certain=False)
            else:
                yield Outdated(task, self._changes(task, item_id(task, 0), call, inputs) or _ABSENT)
            return
        found = []
        for at, (name, item) in enumerate(items):
            key = lookup.key_to_find(self._keys, call, inputs, item, at)
            if (hit := lookup.find(self._keys, key, is_used=False)) is not None:
                found.append(hit.receipt)
            else:
                yield self._why(task, name, call, inputs, key)
        if len(found) == len(items):
            self._receipts[task] = found[0] if source is None else map_receipt(found)

    def _has_result(self, task: TaskId, call: CallKey) -> bool:
        """Return whether the cache may have a result of a call for some inputs."""
        forms = (form.digest for form in call.forms[1:])
        earlier = *forms, *call.former_digests, *call.accepted_digests
        if not self._calls.isdisjoint((call.digest, *earlier)):
            return True
        # Another call may have been given the values that this one takes from tasks.
        given = plain_call(self._flow.calls[task])
        if not _arguments_with_handles(given):
            return False
        if (key := (call.function, id(given.fn))) not in self._stored:
            entries = (entry for entry in self._entries if entry.function == call.function)
            self._stored[key] = _StoredCalls(given.fn, entries)
        return self._stored[key].may_equal(call.checksums(()), has_edits=len(call.forms) > 1)

    def _receipt(self, task: TaskId) -> Receipt:
        return self._receipts.get(task) or Receipt()

    def _items_in(self, task: TaskId) -> Sequence[bytes] | None:
        source = self._receipt(task)
        if source.items is not None:
            return source.items
        found = lookup.find(self._keys, items_key(source), is_used=False)
        return None if found is None else found.receipt.items

    def _why(
        self, task: TaskId, name: TaskId, call: CallKey, inputs: Sequence[bytes], key: bytes
    ) -> Outdated:
        if key and (found := lookup.find_entries(self._keys, [key], is_used=False).get(key)):
            reason = lookup.stale_reason(self._keys, found.entry)
            if reason == LOST_WRITE:
                return Outdated(name, f"it runs if it shares your variables, because {reason}", certain=False)
            return Outdated(name, reason or "its entry in the cache is damaged")
        unknown = [at for at, digest in enumerate(inputs) if not digest]
        if not unknown or not self._has_result(task, call):
            absent = _ABSENT if name == task else f"{_ABSENT} for its item"
            return Outdated(name, self._changes(task, name, call, inputs) or absent)
        if unknown[-1] >= len(call.takes):
            awaited = call.after[unknown[-1] - len(call.takes)]
            return Outdated(name, f"it runs whenever {awaited!r} does", certain=False)
        return Outdated(name, f"it runs if the result of {call.takes[unknown[0]]!r} changes", certain=False)

    def _changes(self, task: TaskId, name: TaskId, call: CallKey, inputs: Sequence[bytes]) -> str:
        """Name what differs from the result that a task used last."""
        latest = self._latest
        entry = latest.get((name, self._keys.workflow, None)) or latest.get((name, None, call.function))
        if entry is None:
            return ""
        return listed([change.text for change in changes_since(entry, call, inputs, self._flow.calls[task])])

    @cached_property
    def _entries(self) -> list[Entry]:
        """The entries of calls, least recently used first."""
        results = sorted(self._keys.folder.results(), key=lambda found: found.used)
        return [found.entry for found in results if found.entry.call]

    @cached_property
    def _calls(self) -> set[bytes]:
        """The calls that have a result for some inputs."""
        return {entry.call for entry in self._entries}

    @cached_property
    def _latest(self) -> dict[tuple[TaskId, str | None, str | None], Entry]:
        """The most recently used entry of each task id, within each workflow and for each function."""
        latest: dict[tuple[TaskId, str | None, str | None], Entry] = {}
        for entry in self._entries:
            latest[entry.task, entry.workflow, None] = latest[entry.task, None, entry.function] = entry
        return latest


class _StoredCalls:
    """The stored calls of one function, indexed so that a task is not compared with all of them. One thread owns it."""

    def __init__(self, fn: Any, entries: Iterable[Entry]) -> None:
        self._fn = fn
        self._names = _positional_parameters(fn)
        self._defaults = _default_checksums(parameters_of(fn, flat_digest))
        stored = (
            msgspec.msgpack.decode(entry.checksums, type=KeyChecksums)
            for entry in entries
            if entry.facts is not None
        )
        self._calls = list({_without_inputs(each): each for each in stored}.values())
        self._by_argument: dict[tuple[int | str, int], list[KeyChecksums]] = {}
        for each in self._calls:
            for which, checksum in each.arguments.items():
                self._by_argument.setdefault((self._names.get(which, which), checksum), []).append(each)
        self._answers: dict[tuple[Hashable, bool], bool] = {}

    def may_equal(self, new: KeyChecksums, *, has_edits: bool) -> bool:
        """Return whether a call may turn out to be a stored one, once the results that it takes are known."""
        if (key := (_without_inputs(new), has_edits)) not in self._answers:
            self._answers[key] = any(
                # Code among those results adds parts, and an edit may have been accepted.
                (has_edits or new.parts.items() <= old.parts.items())
                and not any(_changed_arguments(self._fn, old.arguments, new.arguments, ()))
                for old in self._candidates(new)
            )
        return self._answers[key]

    def _candidates(self, new: KeyChecksums) -> Iterable[KeyChecksums]:
        """Return the calls that may agree with the argument of a call that the fewest do."""
        fewest: Sequence[list[KeyChecksums]] = [self._calls]
        for which, checksum in new.arguments.items():
            name = self._names.get(which, which)
            if checksum in (FROM_TASK, self._defaults.get(name)):  # a stored call need not have it
                continue
            agreeing = [self._by_argument.get((name, each), []) for each in (checksum, FROM_TASK)]
            if sum(map(len, agreeing)) < sum(map(len, fewest)):
                fewest = agreeing
        return itertools.chain.from_iterable(fewest)


def _without_inputs(checksums: KeyChecksums) -> Hashable:
    return tuple(checksums.parts.items()), tuple(checksums.arguments.items())


def _default_checksums(parameters: Parameters) -> dict[int | str, int]:
    return {name: zlib.crc32(digest) for name, digest in parameters.defaults.items() if digest}


class ChangeKind(enum.Enum):
    """What a `Change` is about."""

    NAMED_ARGUMENT = enum.auto()
    ITEMS = enum.auto()
    """The items that a wrapper gets in one argument, such as a chunk."""
    OTHER = enum.auto()


class Change(NamedTuple):
    """One difference between two calls."""

    text: str
    kind: ChangeKind = ChangeKind.OTHER
    variable: str = ""
    """The name of the variable or function that has changed, if it is one."""


def changes_since(entry: Entry, call: CallKey, inputs: Sequence[bytes], given: Call) -> list[Change]:
    """Return what differs between the `given` call and that of an entry, apart from inputs that are not known yet."""
    if entry.facts is None:
        return [
            Change("its result is from an earlier agentflow, which did not record the files that it used")
        ]
    old, new = msgspec.msgpack.decode(entry.checksums, type=KeyChecksums), call.checksums(inputs)
    changes = [
        Change(f"{part} changed", variable=variable_in(part)) for part in changed_parts(old.parts, new.parts)
    ]
    # Another function or file is an argument that differs too, but its name says more.
    unnamed: set[int | str] = {0} if changes else set()
    given = plain_call(given)
    if len(old.inputs) != len(inputs):  # that is named below
        unnamed |= _arguments_with_handles(given)
    changes += _changed_arguments(given.fn, old.arguments, new.arguments, unnamed)
    if len(old.inputs) != len(inputs):
        changes.append(Change("its dependencies changed"))
    else:
        for at, task in enumerate((*call.takes, *call.after)):
            if inputs[at] and old.inputs[at] != new.inputs[at]:
                is_taken = at < len(call.takes)
                text = f"the result of {task!r} changed" if is_taken else f"{task!r} ran again"
                changes.append(Change(text))
    return changes


def listed(changes: Sequence[str]) -> str:
    """Join the first few changes, and count the others."""
    more = f", and {len(changes) - NAMED:,} more" if len(changes) > NAMED else ""
    return ", ".join(changes[:NAMED]) + more


def _arguments_with_handles(call: Call) -> set[int | str]:
    """Return the keywords, and the positions from 1, of the arguments that hold results of other tasks."""
    arguments: list[tuple[int | str, Any]] = [*enumerate(call.args, 1), *call.kwargs.items()]
    return {which for which, value in arguments if number_handles(value)[1]}


def _changed_arguments(
    fn: Any, old: dict[int | str, int], new: dict[int | str, int], unnamed: Collection[int | str]
) -> Iterator[Change]:
    """Compare the checksums of two calls' arguments, by keyword or by position from 1. Position 0 is the function."""
    parameters = _positional_parameters(fn)
    own = parameters_of(fn, flat_digest)
    defaults = _default_checksums(own)
    before, after = ({parameters.get(which, which): which for which in each} for each in (old, new))
    for name in before | after:
        was, now = before.get(name), after.get(name)
        # The result of a task may equal any value, and a change of it is named elsewhere.
        checksums = {each[which] for each, which in ((old, was), (new, now)) if which is not None}
        if was is None or now is None:
            is_equal = False
            is_same = name in defaults and checksums <= {defaults[name], FROM_TASK}
        else:
            is_equal = len(checksums) == 1
            is_same = (is_equal and (was == now or name in own.keywords)) or (FROM_TASK in checksums)
        if now in unnamed or is_same:
            continue
        if name == JOINT:  # the size itself is in no key
            yield Change(f"batch_size= was {'removed' if now is None else 'added'}")
        elif is_equal:
            how = "by keyword, and was by position" if now == name else "by position, and was by keyword"
            yield Change(f"the argument `{name}` is passed {how}")
        elif isinstance(name, str):
            yield Change(f"the argument `{name}` {_verb(was, now)}", ChangeKind.NAMED_ARGUMENT)
        elif name == 0:
            yield Change("its function changed")
        elif isinstance(fn, PassesKeywords):
            yield Change("its items changed", ChangeKind.ITEMS)
        else:
            yield Change(f"argument {name} changed")


def _verb(was: object, now: object) -> str:
    if was is None:
        return "was added"
    return "was left out" if now is None else "changed"


def _positional_parameters(fn: Any) -> dict[int | str, int | str]:
    """Return the names of the parameters that a function takes by position, from 1, as far as they are known."""
    if isinstance(fn, PassesKeywords):
        return {}
    try:
        parameters = signature_of(fn).parameters.values()
    except (TypeError, ValueError):  # it has no signature
        return {}
    return dict(enumerate((each.name for each in parameters if each.kind < each.VAR_POSITIONAL), 1))
