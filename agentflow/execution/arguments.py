"""Functions and arguments as they were when a workflow was submitted.

Law: what is done to an argument afterwards, in a later cell or by a task, no attempt sees. What several tasks take is
kept once.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, Final

import msgspec

from agentflow.core.scheduling import Call, MapHandle, TaskHandle, Workflow
from agentflow.errors import InvalidConfig
from agentflow.execution.wrappers import shared_part
from agentflow.ids import TaskId
from agentflow.objects.copy_objects import a_kind, read_once
from agentflow.objects.copying import Copying, Notes, hand_on
from agentflow.objects.immutable import IMMUTABLE
from agentflow.objects.lending import ValueKeeper

hand_on(TaskHandle, MapHandle, Workflow)

_HANDED_ON: Final = IMMUTABLE | {TaskHandle, MapHandle}


def keep_calls(
    calls: Sequence[Call | None],
    tasks: Sequence[TaskId],
    again: Collection[int] = (),
    late: Collection[TaskId] = (),
) -> tuple[list[Call | None], dict[int, Notes]]:
    """Keep the calls of a workflow as they are now.

    Parameters
    ----------
    calls : list
        A `Call`, or None for a task without a function.
    tasks : list of str
        Their ids, in the same order.
    again : collection of int
        The positions of tasks that may be tried again.
    late : collection of str
        Maps over what is not there yet: their calls are made for each item.

    Returns
    -------
    list, dict
        The calls, which nobody may change; and how those are copied that a task could change, by position.

    Raises
    ------
    InvalidConfig
        An argument can be read only once, as a generator, and may be asked for again.
    """
    keeper, kept = ValueKeeper(), list(calls)
    lent: dict[int, Notes] = {}
    takers: dict[int, str] = {}
    for at, call in enumerate(calls):
        if call is None or _is_still(call):
            continue
        made = kept[at] = _keep(keeper, call)
        once = keeper.take_once()
        for value in once:
            task = tasks[at]
            other = takers.setdefault(id(value), task)
            if other != task or at in again or task in late:
                why = f"{other!r} takes it too" if other != task else "it may be called more than once"
                raise InvalidConfig(
                    f"{task!r} takes {a_kind(value)}, which can be read only once, and {why}; pass a list",
                    field="args",
                    task=task,
                )
            keeper.notes[id(value)] = (value, _Once())
        if made is not call or once:
            lent[at] = keeper.notes
    keeper.done((call.args, call.kwargs) for call in map(kept.__getitem__, lent) if call is not None)
    return kept, lent


def keep_again(
    calls: list[Call | None], changeable: Collection[int], *, is_writable: bool = False
) -> dict[int, Notes]:
    """Keep calls that were read from a file, in their places; return how those are copied that a task could change.

    Large arrays that many of them take are lent read-only, unless every argument `is_writable`.
    """
    keeper = ValueKeeper()
    for at in changeable:
        call = calls[at]
        assert call is not None, "a task without a function takes nothing"
        calls[at] = _keep(keeper, call)
    takers = () if is_writable else map(calls.__getitem__, changeable)
    keeper.done((call.args, call.kwargs) for call in takers if call is not None)
    return dict.fromkeys(changeable, keeper.notes)


def _is_still(call: Call) -> bool:
    return (
        type(call.fn) in IMMUTABLE
        and _HANDED_ON.issuperset(map(type, call.args))
        and (not call.kwargs or _HANDED_ON.issuperset(map(type, call.kwargs.values())))
    )


def _keep(keeper: ValueKeeper, call: Call) -> Call:
    """Keep the parts of a call; one in which nothing can change is returned itself."""
    if (callee := shared_part(call.fn)) is not None:
        keeper.share(callee)
    old = [call.fn, *call.args, *call.kwargs.values()]
    new = [each if type(each) in _HANDED_ON else keeper.keep(each) for each in old]
    if all(one is other for one, other in zip(old, new, strict=True)):
        return call
    args = tuple(new[1 : 1 + len(call.args)])
    kwargs = dict(zip(call.kwargs, new[1 + len(args) :], strict=True))
    return msgspec.structs.replace(call, fn=new[0], args=args, kwargs=kwargs)


class _Once:
    """Hands on what can be read only once, and only once: a second attempt is told why it gets nothing."""

    __slots__ = ("is_taken",)

    def __init__(self) -> None:
        self.is_taken = False

    def __call__(self, copying: Copying, value: Any) -> Any:
        if self.is_taken:
            raise read_once(value)
        self.is_taken = True
        return value
