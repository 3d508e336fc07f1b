"""Formats a task's call with its arguments, briefly however large they are.

Nothing is read from a disk or from another process, so the result of another task appears by its name.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import islice
from typing import Any, Final

from agentflow._util.text import short_repr, shorten
from agentflow.core.scheduling import MapHandle, TaskHandle
from agentflow.core.scheduling.task_options import name_of
from agentflow.execution.compile import ITEMS_SUFFIX
from agentflow.objects.memory import MemoryStore
from agentflow.observe.status.run_facts import RunFacts

VALUE_CHARS: Final = 100
CALL_CHARS: Final = 400
ITEMS: Final = 6
"""How many items of a list or a dict are shown."""

ARGUMENTS: Final = 20
SMALL_BYTES: Final = 1 << 20
"""The items of a map are looked up only in a list of at most this size; a larger one may be on disk."""

_ITEM: Final = re.compile(r"(.*)\[(\d+)\]", re.DOTALL)
_ARRAY_PACKAGES: Final = ("numpy", "pandas", "polars", "pyarrow")
_BRACKETS: Final[dict[type, str]] = {list: "[]", tuple: "()", set: "{}", frozenset: "{}"}


def call_text(run: RunFacts, task: int) -> str:
    """Return a task's call, such as `price(3, rate=0.2)`, or "" if this process does not know it."""
    name, objects = run.ids[task], run.backend.calls.objects
    # A map over another task's result has one call for all the items that it adds.
    item = None if name in run.flow else _ITEM.fullmatch(name)
    caller = item[1] if item and item[1] in run.flow.expansions else name
    call = run.flow.calls.get(caller)
    if call is None:
        return ""
    if isinstance(objects, MemoryStore) and ("payload", run.key) in objects:
        # The workflow holds the caller's own objects, which may have changed since. These are as submitted.
        call = objects.kept(("payload", run.key)).value.call_of(caller) or call
    parts = [value_text(each) for each in call.args[:ARGUMENTS]]
    if item is not None:
        parts[0] = _item_text(run, caller, int(item[2]))
    parts += [f"{key}={value_text(value)}" for key, value in islice(call.kwargs.items(), ARGUMENTS)]
    return f"{name_of(call.fn)}({shorten(', '.join(parts), CALL_CHARS)})"


def _item_text(run: RunFacts, stem: str, index: int) -> str:
    """Format an item of a map over another task's result."""
    objects = run.backend.calls.objects
    key = ("value", run.attempts[run.find(stem + ITEMS_SUFFIX)])
    if isinstance(objects, MemoryStore) and key in objects and objects.size(key) <= SMALL_BYTES:
        items = objects.kept(key).value
        if isinstance(items, list | tuple) and index < len(items):
            return value_text(items[index])
    return f"<item {index} of {run.flow.expansions[stem].id!r}>"


def value_text(value: Any, depth: int = 2) -> str:
    """Format a value on one line, without formatting all of a large one first.

    Examples
    --------
    >>> value_text({"rows": list(range(10**6)), "name": "x"})
    "{'rows': [0, 1, 2, 3, 4, 5, ...], 'name': 'x'}"
    """
    kind = type(value)
    if isinstance(value, TaskHandle | MapHandle):
        return f"<result of {value.id!r}>"
    if isinstance(value, str | bytes | bytearray) and len(value) > 2 * VALUE_CHARS:
        value = value[:VALUE_CHARS] + value[-VALUE_CHARS:]  # type: ignore[operator]
    elif isinstance(value, dict) and value:
        pairs = (f"{value_text(k, 0)}: {value_text(v, depth - 1)}" for k, v in value.items())
        return _listed("{}", pairs, len(value), depth)
    elif kind in _BRACKETS and value:
        return _listed(_BRACKETS[kind], (value_text(each, depth - 1) for each in value), len(value), depth)
    elif kind.__module__.startswith(_ARRAY_PACKAGES) and getattr(value, "shape", ()):
        return f"<{kind.__name__} of {' × '.join(f'{size:,}' for size in value.shape)}>"
    return short_repr(value, VALUE_CHARS, keep_end=True)


def _listed(brackets: str, items: Iterable[str], count: int, depth: int) -> str:
    shown = list(islice(items, ITEMS if depth > 0 else 0))
    return brackets[0] + ", ".join(shown + ["..."] * (len(shown) < count)) + brackets[1]
