"""Describes a task by its call and those of its inputs, back to plain arguments: `fit(clean(load('oslo.csv')))`.

A description that would be long keeps only the arguments that differ between the calls of each function.
Nothing is computed or loaded, and `disclosure` decides what is shown of each argument.
"""

from __future__ import annotations

import functools
import random
import weakref
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final, NamedTuple

from agentflow._util.text import shorten
from agentflow.core.control.runs import StateCode
from agentflow.core.scheduling import MapHandle, TaskHandle
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.workflow import calls_in
from agentflow.core.task_ids import ParsedId, item_id
from agentflow.objects.base import Key
from agentflow.objects.value_text import is_secret
from agentflow.observe.status.arguments import (
    Argument,
    ShownCall,
    added_call_of,
    call_of,
    callee_of,
    tasks_of,
)
from agentflow.observe.status.disclosure import Disclosure, choose_peers
from agentflow.observe.status.run_facts import RunFacts

WHOLE_CHARS: Final = 100
"""A description up to this length has all arguments."""

MAX_CHARS: Final = 200
LEVELS: Final = 3
"""After this many nested calls, a description skips to the start of the chain."""

CALLS: Final = 12
SAMPLES: Final = 200
FUNCTIONS: Final = 1000
"""How many calls of a function are compared, and of how many functions. A smaller sample only hides more."""


class _Task(NamedTuple):
    run: RunFacts
    at: int
    offset: int | None = None
    """The position of an item in the task's chunk, if only its call is meant."""

    def peek(self, key: Key) -> Any:
        kept = self.run.backend.calls.objects.peek(key)
        return kept and kept.value

    def call(self) -> ShownCall | None:
        call = call_of(self.run, self.at, self.peek, self.offset)
        if self.run.ids[self.at] in self.run.flow:
            return call
        if call is None:
            return added_call_of(self.run, self.at, self.peek)
        if (item := self._item_of_earlier_map()) is not None:
            call.arguments[0] = call.arguments[0]._replace(value=item)
        return call

    def disclosure(self, call: ShownCall) -> Disclosure:
        """Return the formatter for this task's call."""

        def peers() -> Iterator[ShownCall | None]:
            tasks = _peers_of(self.run, call)
            if self.offset is None:
                yield from (_Task(self.run, at).call() for at in tasks if at != self.at)
            else:
                yield from (_Task(self.run, at, end).call() for at in tasks for end in (0, -1))

        return Disclosure(call, filter(None, peers()))

    def _item_of_earlier_map(self) -> TaskHandle | None:
        """Return the task that made this one's item, if its map is over another dynamic map."""
        item = ParsedId(self.run.ids[self.at])
        stem, index = item.stem, item.index
        if stem is None or index is None:
            return None
        items = self.run.flow.expansions[stem]
        if (source := self.input(items)) is None:
            return None
        run = source.run
        is_map = run.ids[source.at] in run.flow.expansions
        # A task that skipped itself has no root cause, and shifts the later items.
        may_have_gaps = is_map and run.states.count(StateCode.SKIPPED) > len(run.roots)
        return TaskHandle(self.run.flow, item_id(items.id, index)) if is_map and not may_have_gaps else None

    def input(self, handle: TaskHandle | MapHandle) -> _Task | None:
        """Return the first task of a handle, which may be in an earlier run."""
        run: RunFacts | None = self.run
        name = next(iter(tasks_of(handle)), "")
        sources = self.run.flow.sources
        if name in sources or (name not in self.run.position and ParsedId(name).stem in sources):
            earlier, name = ParsedId(name).source
            run = self.run.find_run(earlier)
        return _Task(run, run.position[name]) if run is not None and name in run.position else None


class Descriptions:
    """Describes the tasks of a run, and caches the results in `texts`. Any thread may add an entry."""

    def __init__(self, run: RunFacts, texts: dict[int, str] | None = None) -> None:
        self._run = run
        self._texts = {} if texts is None else texts
        self._starts: dict[_Task, _Task] = {}

    def of(self, at: int) -> str:
        """Return the description of a task, or "" if this process does not know its call."""
        if at not in self._texts:
            try:
                self._texts[at] = self._describe(_Task(self._run, at))
            except Exception as error:
                return _unreadable(error)
        return self._texts[at]

    def of_item(self, at: int, offset: int) -> str:
        """Return the description of one call in a task's chunk."""
        try:
            return self._describe(_Task(self._run, at, offset))
        except Exception as error:
            return _unreadable(error)

    def _describe(self, task: _Task) -> str:
        if (call := task.call()) is None:
            return ""
        text = self._text(task, call, set(), 1, is_brief=False)
        if len(text) > WHOLE_CHARS:
            text = self._text(task, call, set(), 1, is_brief=True)
        return shorten(text, MAX_CHARS, keep_end=True)

    def _text(self, task: _Task, call: ShownCall, seen: set[_Task], level: int, *, is_brief: bool) -> str:
        def follow(handle: TaskHandle | MapHandle) -> str:
            if (direct := task.input(handle)) is None:
                return ""
            source = direct if level < LEVELS else self._start_of(direct)
            if source in seen or len(seen) >= CALLS or level > LEVELS:
                return "..."
            seen.add(source)
            if (inner := source.call()) is None or not inner.arguments:
                return f"<result of {source.run.ids[source.at]!r}>"  # only its id sets it apart
            text = self._text(source, inner, seen, level + 1, is_brief=is_brief)
            if source != direct:
                text = f"...({text})"
            return f"[{text}, ...]" if len(tasks_of(handle)) > 1 else text

        disclosure = task.disclosure(call)
        shown = _distinct(call, disclosure) if is_brief else range(len(call.arguments))
        parts: list[str] = []
        for at, each in enumerate(call.arguments):
            if at in shown:
                parts.append(each.prefix + disclosure.text(each, follow))
            elif parts[-1:] != ["..."]:
                parts.append("...")
        return f"{call.function}({', '.join(parts)})"

    def _start_of(self, task: _Task) -> _Task:
        """Follow the first input that sets each call apart, as far as there is one."""
        passed = []
        while task not in self._starts:
            passed.append(task)
            call = task.call()
            handle = call and _first_handle(
                call.arguments[at] for at in _distinct(call, task.disclosure(call))
            )
            if handle is None or (source := task.input(handle)) is None:
                self._starts[task] = task
            else:
                task = source
        self._starts.update(dict.fromkeys(passed, self._starts[task]))
        return self._starts[task]


def call_for_card(
    run: RunFacts, task: int, read: Callable[[Key], Any]
) -> tuple[ShownCall, Disclosure] | None:
    """Return a task's call with its formatter, if this process knows it. `read` may load the values that it needs."""
    # The peers must come from the same copy of the arguments, or one that has changed since would seem to differ.
    read = functools.cache(read)

    def find(at: int) -> ShownCall | None:
        return call_of(run, at, read) or added_call_of(run, at, read)

    if (call := find(task)) is None:
        return None
    return call, Disclosure(call, filter(None, map(find, _peers_of(run, call))))


def _unreadable(error: Exception) -> str:
    """Return the description if an argument's class raises, which must not hide the task's error."""
    return f"<a call whose arguments raise {type(error).__name__}>"


def _first_handle(arguments: Iterable[Argument]) -> TaskHandle | MapHandle | None:
    for name, value, _ in arguments:
        first = value[0] if type(value) in (list, tuple) and value else value
        if isinstance(first, TaskHandle | MapHandle) and not is_secret(name):
            return first
    return None


def _distinct(call: ShownCall, disclosure: Disclosure) -> list[int]:
    """Return the positions of the arguments that differ between the calls of a function, or all if none does."""
    every = list(range(len(call.arguments)))
    return [at for at in every if disclosure.differs(call.arguments[at])] or every


class _Peers(NamedTuple):
    """The tasks to compare each function's calls with, among the first `size` of a run.

    Their arguments are read again for each comparison, because the program may have changed an object that they share.
    """

    size: int
    tasks: dict[Hashable, list[int]]


_peers: Final[weakref.WeakKeyDictionary[RunFacts, _Peers]] = weakref.WeakKeyDictionary()
"""Any thread reads or sets an entry."""


def _peers_of(run: RunFacts, call: ShownCall) -> list[int]:
    """Return the tasks to compare a call with. A run that has grown is searched only in its new tasks."""
    known = _peers.get(run, _Peers(0, {}))
    size = len(run.ids)
    if known.size < size:
        tasks = list(chain(*known.tasks.values()))
        for group in islice(_groups(run, range(known.size, size)), FUNCTIONS):
            # Evenly spaced tasks could all have the same value of a grid's axis.
            tasks += sorted(random.Random(0).sample(group, min(len(group), SAMPLES)))
        calls = ((at, found) for at in tasks if (found := _Task(run, at).call()) is not None)
        known = _peers[run] = _Peers(size, choose_peers(calls))
    return known.tasks.get(call.callee, [])


def _groups(run: RunFacts, tasks: range) -> Iterable[Sequence[int]]:
    """Group tasks by their function, or by their id if they were added. A sample of all could miss a rare function."""
    if type(calls_in(run.flow)) is CallColumns and tasks.stop <= len(run.flow):
        return [tasks]
    groups: defaultdict[Hashable, list[int]] = defaultdict(list)
    calls = run.flow.calls
    callees: dict[int, Hashable] = {}
    for at, name in zip(tasks, run.ids[tasks.start : tasks.stop], strict=True):
        if (call := calls.get(name)) is None:
            group: Hashable = ParsedId(name).name.rstrip("[]-0123456789")
        else:
            if id(call.fn) not in callees:
                callees[id(call.fn)] = callee_of(call.fn)
            group = callees[id(call.fn)]
        groups[group].append(at)
    return groups.values()
