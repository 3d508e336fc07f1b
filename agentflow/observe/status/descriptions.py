"""Describes a task by its call and those of its inputs, back to plain arguments: `fit(clean(load('oslo.csv')))`.

A description that would be long keeps only the arguments that differ between the calls of each function.
Nothing is computed or loaded, and secrets are masked as in `arguments`.
"""

from __future__ import annotations

import random
import weakref
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from agentflow._util.text import shorten
from agentflow.core.control.runs import StateCode
from agentflow.core.scheduling import MapHandle, TaskHandle
from agentflow.observe.status.arguments import (
    Argument,
    ShownCall,
    added_call_of,
    call_of,
    is_secret,
    named_text,
    tasks_of,
    value_text,
)
from agentflow.observe.status.run_facts import RunFacts

WHOLE_CHARS: Final = 100
"""A description up to this length has all arguments."""

MAX_CHARS: Final = 200
LEVELS: Final = 3
"""After this many nested calls, a description skips to the start of the chain."""

CALLS: Final = 12
SAMPLES: Final = 1000
"""How many calls of a run are compared."""


class _Task(NamedTuple):
    run: RunFacts
    at: int

    def call(self) -> ShownCall | None:
        def peek(key: Any) -> Any:
            kept = self.run.backend.calls.objects.peek(key)
            return kept and kept.value

        call = call_of(self.run, self.at, peek)
        if self.run.ids[self.at] in self.run.flow:
            return call
        if call is None:
            return added_call_of(self.run, self.at, peek)
        if (item := self._item_of_earlier_map()) is not None:
            call.arguments[0] = call.arguments[0]._replace(value=item)
        return call

    def _item_of_earlier_map(self) -> TaskHandle | None:
        """Return the task that made this one's item, if its map is over another dynamic map."""
        stem, _, index = self.run.ids[self.at].rpartition("[")
        items = self.run.flow.expansions[stem]
        if (source := self.input(items)) is None:
            return None
        run = source.run
        is_map = run.ids[source.at] in run.flow.expansions
        # A task that skipped itself has no root cause, and shifts the later items.
        may_have_gaps = is_map and run.states.count(StateCode.SKIPPED) > len(run.roots)
        return TaskHandle(self.run.flow, f"{items.id}[{index}") if is_map and not may_have_gaps else None

    def input(self, handle: TaskHandle | MapHandle) -> _Task | None:
        """Return the first task of a handle, which may be in an earlier run."""
        run: RunFacts | None = self.run
        name = next(iter(tasks_of(handle)), "")
        sources = self.run.flow.sources
        if name in sources or (name not in self.run.position and name.rpartition("[")[0] in sources):
            earlier, _, name = name.partition("/")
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
                # An argument's class may raise anything, which must not hide the task's error.
                return f"<a call whose arguments raise {type(error).__name__}>"
        return self._texts[at]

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

        shown = _distinct(task.run, call) if is_brief else range(len(call.arguments))
        parts: list[str] = []
        for at, each in enumerate(call.arguments):
            if at in shown:
                keyword = f"{each.name}=" if each.is_keyword else ""
                parts.append(keyword + named_text(each.name, each.value, follow=follow))
            elif parts[-1:] != ["..."]:
                parts.append("...")
        return f"{call.function}({', '.join(parts)})"

    def _start_of(self, task: _Task) -> _Task:
        """Follow the first input that sets each call apart, as far as there is one."""
        chain = []
        while task not in self._starts:
            chain.append(task)
            call = task.call()
            handle = call and _first_handle(call.arguments[at] for at in _distinct(task.run, call))
            if handle is None or (source := task.input(handle)) is None:
                self._starts[task] = task
            else:
                task = source
        self._starts.update(dict.fromkeys(chain, self._starts[task]))
        return self._starts[task]


def _first_handle(arguments: Iterable[Argument]) -> TaskHandle | MapHandle | None:
    for name, value, _ in arguments:
        first = value[0] if type(value) in (list, tuple) and value else value
        if isinstance(first, TaskHandle | MapHandle) and not is_secret(name):
            return first
    return None


_Parameter = tuple[str, int]
"""The name of a function, and the position of an argument."""

_varying: Final[weakref.WeakKeyDictionary[RunFacts, tuple[int, set[_Parameter]]]] = (
    weakref.WeakKeyDictionary()
)
"""The size of each run when its calls were compared, and what differed. Any thread reads or sets an entry."""


def _distinct(run: RunFacts, call: ShownCall) -> list[int]:
    """Return the positions of the arguments that differ between the calls of a function, or all if none does."""
    size, varying = _varying.get(run, (0, set()))
    if size != len(run.ids):
        size, varying = _varying[run] = len(run.ids), _compare_calls(run)
    every = list(range(len(call.arguments)))
    return [at for at in every if (call.function, at) in varying] or every


def _compare_calls(run: RunFacts) -> set[_Parameter]:
    size = len(run.ids)
    first: dict[_Parameter, Any] = {}
    varying = set()
    # Evenly spaced tasks could all belong to one step of a loop.
    for task in random.Random(0).sample(range(size), min(size, SAMPLES)):
        if (call := _Task(run, task).call()) is not None:
            for at, each in enumerate(call.arguments):
                key = call.function, at
                if key not in varying and not _is_same(first.setdefault(key, each.value), each.value):
                    varying.add(key)
    return varying


def _is_same(one: Any, other: Any) -> bool:
    """Compare two arguments by their text, since `==` may be slow or raise."""
    return one is other or value_text(one) == value_text(other)
