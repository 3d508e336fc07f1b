"""Implements `Cache.table`. It changes nothing in the cache, not even the order of eviction."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Self

from agentflow._util.rows import TEXT, Column, Schema, frame_of
from agentflow._util.system.garbage import gc_paused
from agentflow.core.scheduling import Call
from agentflow.errors import Unpicklable
from agentflow.execution.cache.accepted_variables import facts_to_check
from agentflow.execution.cache.entry_files import Entry, Found
from agentflow.execution.cache.folder import CacheFolder
from agentflow.execution.cache.stored_arguments import unpack_arguments
from agentflow.execution.cache.surveyor import Surveyor
from agentflow.execution.cache.values import unpack_with
from agentflow.execution.file_facts.facts import describe_change
from agentflow.objects.value_files import Damaged
from agentflow.observe.tables.tidy import exact_column, free_name, tidy_table, with_gaps

if TYPE_CHECKING:
    import pandas as pd

_NOTES = Schema(
    "stored calls",
    "",
    (Column("version", TEXT, ""), Column("outdated", TEXT, ""), Column("not_loaded", TEXT, "")),
)


class StoredObject(SimpleNamespace):
    """Takes the place of an instance of a class that has been edited since, or is not defined. It has its attributes."""

    def __new__(cls, *args: Any) -> Self:
        """Keep the arguments of its class as `args`. A named tuple or a member of an enum has nothing else."""
        made = super().__new__(cls)
        if args:
            made.args = args
        return made

    def __init__(self, *args: Any) -> None:
        super().__init__()

    def __setstate__(self, state: Any) -> None:
        # An object with slots has its values in two dicts, or without their names.
        if type(state) is tuple and all(each is None or type(each) is dict for each in state):
            state = {name: value for each in state for name, value in (each or {}).items()}
        vars(self).update(state if type(state) is dict else {"state": state})


def table_of_calls(
    folder: CacheFolder, name: str, owner: str, fn: Callable[..., Any] | None, max_bytes: float
) -> pd.DataFrame:
    """Return a row for each stored call of the function with a name. `fn` leads to the classes of its results."""
    import pandas as pd

    with gc_paused():
        calls = sorted(folder.calls_of(name, owner), key=lambda found: found.entry.created)
        needed = {digest for found in calls for digest in found.entry.classes}
        classes: dict[bytes, type] = dict.fromkeys(needed, StoredObject)
        if needed and fn is not None:
            classes |= _classes_of(folder, fn)
        outcomes = [_result(folder, found, classes, max_bytes) for found in calls]
        inputs = _arguments([unpack_arguments(found.entry.arguments) for found in calls])
    table = tidy_table(inputs, [value for value, _ in outcomes], [None] * len(calls)).iloc[:, :-1]
    versions = [found.entry.version_digest.hex() or None for found in calls]
    notes = frame_of(
        _NOTES,
        [
            versions,
            [_changed_file(folder, found.entry) for found in calls],
            [reason for _, reason in outcomes],
        ],
    )
    created = pd.Series([found.entry.created for found in calls], dtype="float64")
    own = {
        "created_at": pd.to_datetime(created, unit="s", utc=True).dt.round("ms"),
        "run_s": pd.Series([found.entry.secs for found in calls], dtype="float64"),
        **notes,
    }
    # The table's own columns keep their names, so that `table.version` always means the same.
    taken = {*table.columns, *own}
    names = [
        free_name(each, "input" if at < len(inputs.columns) else "result", taken) if each in own else each
        for at, each in enumerate(table.columns)
    ]
    table = pd.concat([table, pd.DataFrame(own)], axis=1)
    table.columns = pd.Index([*names, *own], tupleize_cols=False)
    return table


def _changed_file(folder: CacheFolder, entry: Entry) -> str | None:
    return (describe_change(facts_to_check(folder, entry)) if entry.facts else "") or None


def _classes_of(folder: CacheFolder, fn: Callable[..., Any]) -> dict[bytes, type]:
    surveyor = Surveyor(folder)
    _, _, code = next(surveyor.thorough([Call(fn)]))
    for piece in code:
        surveyor.reach(piece)
    return surveyor.classes()


def _result(
    folder: CacheFolder, found: Found, classes: Mapping[bytes, type], max_bytes: float
) -> tuple[Any, str | None]:
    """Return a result, or None and the reason why it was not loaded."""
    size = found.size if found.packed is None else len(found.packed)
    if size > max_bytes:
        return None, f"it has {size:,} bytes, which is more than max_bytes="
    try:
        packed = found.packed or folder.packed_value(found.entry.key, found.entry.digest)
        return unpack_with(packed, classes), None
    except (OSError, Damaged, Unpicklable) as error:
        return None, str(error)


def _arguments(calls: Sequence[Mapping[str, Any]]) -> pd.DataFrame:
    """Return a column for each name, with gaps for the calls that lack it."""
    import pandas as pd

    cells: dict[str, dict[int, Any]] = {}
    for row, arguments in enumerate(calls):
        for name, value in arguments.items():
            cells.setdefault(name, {})[row] = value
    index = pd.RangeIndex(len(calls))
    columns = {
        name: with_gaps(exact_column(list(values.values())), pd.Index(list(values)).get_indexer(index))
        for name, values in cells.items()
    }
    return pd.DataFrame(columns, index=index)
