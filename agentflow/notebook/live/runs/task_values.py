"""What a task was given and what it returned, for its card.

Law: only values that exist are read. No task is called again, and no large value is loaded from a file or a service.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from agentflow._util.text import plural
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.runs import StateCode
from agentflow.core.scheduling import MapHandle, TaskHandle
from agentflow.core.scheduling.handles import substitute
from agentflow.errors import AgentflowError, ObjectLost
from agentflow.execution.cache.values import CachedValue
from agentflow.ids import TaskId
from agentflow.notebook.live.runs.previews import Preview, figures_in, plain, preview, preview_of_argument
from agentflow.notebook.pictures.svg import megabytes
from agentflow.objects.base import Key, ObjectStore
from agentflow.observe.status.arguments import Argument, tasks_of
from agentflow.observe.status.descriptions import call_for_card
from agentflow.observe.status.disclosure import Disclosure

LOADED_BYTES: Final = 16_000_000
"""The size of the largest value that is loaded. One that is in memory anyway may be larger."""

INPUTS: Final = 3
"""How many results are shown of an argument that collects several."""

PATIENCE_SECS: Final = 0.1
"""How long the other actions of the views wait for values. After that the browser has to ask again."""

READINGS: Final = 4
"""How many tasks of one view may be read at once."""

HIDDEN: Final = (
    "This page shows no arguments or results. Its owner can allow them with serve(values=True) or --values."
)


class _NotLoaded(Exception):
    """A value exists but is not read. The message says why."""


class _Reading(NamedTuple):
    thread: threading.Thread
    found: dict[str, Any]


class CardValues:
    """Reads values in threads of their own, since unpickling and drawing take any time. The action thread owns it."""

    def __init__(self) -> None:
        self._readings: dict[tuple[int, int], _Reading] = {}
        """By task and the attempt that made its result, until they are delivered."""

    def read(self, run: RunProgress, task: int, *, is_allowed: bool) -> dict[str, Any]:
        """Return the reply to a card's request. It `is_pending` until the values have been read."""
        found = self._collect(run, task) if is_allowed else {"note": HIDDEN}
        return {"values": {"task": task, **(found or {"is_pending": True})}}

    def _collect(self, run: RunProgress, task: int) -> dict[str, Any] | None:
        key = task, run.attempts[task]
        if key not in self._readings:
            if len(self._readings) >= READINGS:  # the cards that asked for these have probably been closed
                self._readings = {at: each for at, each in self._readings.items() if each.thread.is_alive()}
            if len(self._readings) >= READINGS:
                return None
            found: dict[str, Any] = {}
            thread = threading.Thread(
                target=lambda: found.update(_values(run, task)),
                name="agentflow-values",
                daemon=True,
            )
            self._readings[key] = _Reading(thread, found)
            thread.start()
            thread.join(PATIENCE_SECS)
        return None if self._readings[key].thread.is_alive() else self._readings.pop(key).found


def _values(run: RunProgress, task: int) -> dict[str, Any]:
    found: dict[str, Any] = {}
    if run.states[task] == StateCode.COMPLETED:
        found["returned"] = _row("returned", partial(_result, run, run.ids[task], run.ids[task]))
    try:
        read = partial(_stored_or_none, run.backend.calls.objects)
        if (known := call_for_card(run, task, read)) is None:
            return {**found, "given": []}
        call, disclosure = known
        text = plain(disclosure.call_text())
        given = [
            row
            for each in call.arguments
            for row in _argument(run, each, disclosure, text, has_handles=call.has_handles)
        ]
    except Exception as error:  # the classes of the arguments may raise anything
        return {**found, "note": f"The arguments {_failure(error)}"}
    if call.may_have_changed:
        found["note"] = (
            "The arguments are shown as the program has them, and may have changed since the submission."
        )
    return {**found, "call": text, "given": given}


def _argument(
    run: RunProgress, argument: Argument, disclosure: Disclosure, call: str, *, has_handles: bool
) -> Iterator[dict[str, Any]]:
    """Yield the rows for one argument, unless the text of the call already says it all."""
    handles: list[TaskHandle | MapHandle] = []
    if has_handles:
        substitute(argument.value, handles.append)
    label = f"given {argument.name}".strip()
    if handles:
        yield from _inputs(run, label, [task for each in handles for task in tasks_of(each)])
        return
    row = _row(label, partial(preview_of_argument, argument, disclosure))
    if row.keys() != {"label", "text"} or row["text"] not in call:
        yield row


def _inputs(run: RunProgress, label: str, tasks: Sequence[TaskId]) -> Iterator[dict[str, Any]]:
    for task in tasks[:INPUTS]:
        at = run.position.get(task)
        is_awaited = at is not None and run.states[at] != StateCode.COMPLETED
        yield {**_row(label, partial(_result, run, task, label)), "source": at, "is_awaited": is_awaited}
    if len(tasks) > INPUTS:
        yield {"label": "", "about": f"and {plural(len(tasks) - INPUTS, 'more result')}"}


def _row(label: str, make: Callable[[], Preview]) -> dict[str, Any]:
    try:
        made = make()
    except Exception as error:  # unpickling and drawing run the user's code
        made = Preview(_failure(error))
    return {"label": plain(label), **msgspec.to_builtins(made)}


def _failure(error: Exception) -> str:
    return plain(f"cannot be shown: {type(error).__name__}: {error}")


def _result(run: RunProgress, task: TaskId, name: str) -> Preview:
    at = run.find(task)
    with run.changed:
        state, attempt, is_freed = run.states[at], run.attempts[at], at in run.released
    if state != StateCode.COMPLETED:
        return Preview("no result" if run.done else "no result yet")
    if is_freed:
        return Preview("freed to save memory; keep=True keeps every result")
    try:
        return preview(_stored(run.backend.calls.objects, ("value", attempt)), name)
    except _NotLoaded as why:
        return Preview(plain(f"not loaded, because {why}; result({task!r}) reads it"))
    except ObjectLost:
        return Preview("not stored any more")


def _stored_or_none(objects: ObjectStore, key: Key) -> Any:
    try:
        return _stored(objects, key)
    except (_NotLoaded, AgentflowError):  # `call_of` marks what it had to do without
        return None


def _stored(objects: ObjectStore, key: Key) -> Any:
    """Return a value that must not be modified, or raise `_NotLoaded` or `ObjectLost`."""
    if (kept := objects.peek(key)) is not None:
        value = kept.value
    elif objects.on_engine(key) is not None:  # the engine would compute a lost value again
        raise _NotLoaded("it is on Dask or Ray")
    else:
        value = _load(objects.size(key), partial(objects.get, key))
    if type(value) is CachedValue:
        size = sum(each.size for each in value.parts or (value,))
        return _load(size, partial(value.load, int(key[1])))
    return value


def _load(size_bytes: int, load: Callable[[], Any]) -> Any:
    if size_bytes > LOADED_BYTES:
        raise _NotLoaded(f"it has {megabytes(size_bytes)}")
    value = load()
    # Unpickling opens a figure in pyplot, which would show it under the next cell.
    if pyplot := sys.modules.get("matplotlib.pyplot"):
        for figure in figures_in(value):
            pyplot.close(figure)
    return value
