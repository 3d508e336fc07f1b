"""The calls of a map, stored as one list of values for each argument."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import repeat
from operator import itemgetter
from typing import Any

from agentflow.core.scheduling.handles import Call
from agentflow.core.task_ids import ParsedId
from agentflow.ids import TaskId


class CallColumns(Sequence[Call]):
    """Calls of one function, each of which is created when it is read.

    Parameters
    ----------
    shared : Call
        The function, and the arguments that follow those from the columns in every call.
    columns : list of list
        The values of each other argument. They must not be modified.
    names : tuple of str
        The keywords of the last columns.
    size : int
        The number of calls.

    Examples
    --------
    >>> last = CallColumns(Call(print, ("!",)), [[1, 2], ["-", "+"]], ("sep",), 2)[-1]
    >>> last.args, last.kwargs
    ((2, '!'), {'sep': '+'})
    """

    __slots__ = ("_size", "columns", "names", "shared")

    def __init__(self, shared: Call, columns: list[list[Any]], names: tuple[str, ...], size: int) -> None:
        self.shared = shared
        self.columns = columns
        self.names = names
        self._size = size

    def __len__(self) -> int:
        return self._size

    def __getitem__(self, at: int | slice) -> Any:
        shared, names, wanted = self.shared, self.names, range(self._size)[at]
        parts = [*map(itemgetter(at), self.columns)]
        if type(wanted) is range:
            return CallColumns(shared, parts, names, len(wanted))
        kwargs = shared.kwargs
        if names:
            kwargs = dict(zip(names, parts[-len(names) :], strict=True), **kwargs)
            del parts[-len(names) :]
        return Call(shared.fn, tuple(parts) + shared.args, kwargs, shared.has_handles, shared.is_async)

    def __iter__(self) -> Iterator[Call]:
        shared, first = self.shared, len(self.columns) - len(self.names)
        args = (
            zip(*self.columns[:first], *map(repeat, shared.args), strict=False)
            if first
            else repeat(shared.args)
        )
        keywords: Iterable[dict[str, Any]] = repeat(shared.kwargs, self._size)
        if self.names:
            # Filling copies of one dict column by column is twice as fast as building each.
            keywords = list(map(dict.copy, repeat(dict.fromkeys(self.names) | shared.kwargs, self._size)))
            for name, column in zip(self.names, self.columns[first:], strict=True):
                for kwargs, value in zip(keywords, column, strict=True):
                    kwargs[name] = value
        return map(
            Call, repeat(shared.fn), args, keywords, repeat(shared.has_handles), repeat(shared.is_async)
        )


class ItemPositions(Mapping[TaskId, int]):
    """The positions of a map's tasks, which their ids contain.

    Examples
    --------
    >>> positions = ItemPositions(["f[0]", "f[1]"])
    >>> [positions.get(task) for task in ("f[1]", "f[2]", "g[0]", "f")]
    [1, None, None, None]
    """

    def __init__(self, ids: Sequence[TaskId]) -> None:
        self._ids = ids

    def __getitem__(self, task: TaskId) -> int:
        at = ParsedId(task).index
        if at is not None and at < len(self._ids) and self._ids[at] == task:
            return at
        raise KeyError(task)

    def __iter__(self) -> Iterator[TaskId]:
        return iter(self._ids)

    def __len__(self) -> int:
        return len(self._ids)

    def __reduce__(self) -> tuple[Any, ...]:
        # Pickle it as a dict, so that stored runs do not depend on the name and module of this class.
        return dict, (dict(zip(self._ids, range(len(self)), strict=True)),)
