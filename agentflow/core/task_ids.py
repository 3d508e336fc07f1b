"""The format of task ids: `ParsedId` reads them, and the functions below it build them.

    form                example         the task
    name                load            is named after its function, or by the user
    name-count          load-2          is a later one with that name
    id[index]           clean[7]        is an item of a map, or a chunk of items
    id[key]             load['rows']    extracts a part of a result
    id/items            clean/items     lists the items of a dynamic map: its *expander*
    id/all              clean/all       joins the results of a map's chunks: its *joiner*
    id/id               plan/load       belongs to the workflow that `plan` returned
    id#tries/id         plan#2/load     likewise, when `plan` has returned another workflow before
    run/id              run-1/load      stands for a result of another run: a *source*

The forms nest, as in `plan[3]/clean/items`. A dynamic map's own id is that of the task that gathers its results.

Users may choose any non-empty string, and nothing is escaped. So an id tells only what a task may be: `load[0]` is an item, a
part or a user's name. Where that matters, look the stem up in the workflow. Homes and caches store ids, so the format must stay.
"""

from __future__ import annotations

from typing import Final

import msgspec

from agentflow.ids import RunId, TaskId

_EXPANDER_SUFFIX: Final = "/items"
_JOINER_SUFFIX: Final = "/all"

_INDEX_DIGITS_MAX: Final = 640
"""`int` may be configured to reject longer numbers."""

_TAILS: Final = [f"{at:02}]" for at in range(100)]


class ParsedId(msgspec.Struct, frozen=True, gc=False):
    """The parts of a task id. Any string is accepted.

    Each part is computed when it is read, because most callers need one part of each of millions of ids.

    Examples
    --------
    >>> item = ParsedId("plan/clean[7]")
    >>> item.stem, item.index, item.name
    ('plan/clean', 7, 'clean[7]')
    >>> expander = ParsedId("clean/items")
    >>> expander.stem, expander.is_expander, expander.without_expander
    (None, True, 'clean')
    """

    id: TaskId

    @property
    def stem(self) -> TaskId | None:
        """What precedes the last opening bracket, if there is one.

        It is the map of an item, and also of the tasks of a workflow that the item returned: `clean` for `clean[7]/load`.
        """
        stem, bracket, _ = self.id.rpartition("[")
        return stem if bracket else None

    @property
    def index(self) -> int | None:
        """The number in the brackets that end the id, if there is one. A user may have written it as in `day[07]`."""
        _, bracket, rest = self.id.rpartition("[")
        digits = rest[:-1]
        if bracket and digits.isdecimal() and rest[-1] == "]" and len(digits) <= _INDEX_DIGITS_MAX:
            return int(digits)
        return None

    @property
    def ends_with_bracket(self) -> bool:
        """Whether the id is like that of an item, or of a part of a result."""
        return self.id.endswith("]")

    @property
    def is_expander(self) -> bool:
        """Whether the id is like that of a task that lists the items of a dynamic map."""
        return self.id.endswith(_EXPANDER_SUFFIX)

    @property
    def without_expander(self) -> TaskId:
        """The id of the map if this is its expander, else the id itself. The workflow has the task's call under it."""
        return self.id.removesuffix(_EXPANDER_SUFFIX)

    @property
    def is_joiner(self) -> bool:
        """Whether the id is like that of a task that joins the results of a map's chunks."""
        return self.id.endswith(_JOINER_SUFFIX)

    @property
    def without_joiner(self) -> TaskId:
        """The id of the map if this is its joiner, else the id itself."""
        return self.id.removesuffix(_JOINER_SUFFIX)

    @property
    def name(self) -> str:
        """What follows the last slash, which leaves out the tasks that returned this one's workflow."""
        return self.id.rpartition("/")[2]

    @property
    def name_with_parent(self) -> str:
        """The last two names: `clean/items` for `plan/clean/items`."""
        return "/".join(self.id.split("/")[-2:])

    @property
    def source(self) -> tuple[RunId, TaskId]:
        """The run and the task that this one stands for, if it is a source."""
        run, _, task = self.id.partition("/")
        return run, task

    def is_item_of(self, stem: TaskId) -> bool:
        """Return whether the id has this stem and an index. It is twice as fast as reading both."""
        head, bracket, rest = self.id.rpartition("[")
        return head == stem and bracket != "" and rest[:-1].isdecimal() and rest[-1] == "]"

    def is_item_at(self, index: int) -> bool:
        """Return whether `item_id` writes this id for that index of some map. It never writes `day[07]`."""
        return self.id.endswith(f"[{index}]")

    def is_in_map(self, stem: TaskId) -> bool:
        """Return whether the id is that of an item of a map, or derives from one."""
        return self.id.startswith(f"{stem}[")

    def is_within(self, task: TaskId) -> bool:
        """Return whether the id is that of a task, or derives from it through a slash or a bracket."""
        return self.id == task or self.id.startswith((f"{task}/", f"{task}["))


def item_position(task: TaskId) -> int:
    """Return `ParsedId(task).index` of a task that is known to be an item. It is faster, because it checks nothing."""
    return int(task[task.rfind("[") + 1 : -1])


def item_id(stem: TaskId, index: int) -> TaskId:
    """Return the id of an item of a map."""
    return f"{stem}[{index}]"


def numbered_ids(stem: TaskId, size: int) -> tuple[TaskId, ...]:
    """Return the ids of a map's items. Joining hundreds and remainders is faster than formatting each number."""
    ids = [item_id(stem, at) for at in range(min(size, 100))]
    heads = [f"{stem}[{hundreds}" for hundreds in range(1, size // 100 + 1)]
    ids += [head + tail for head in heads for tail in _TAILS]
    del ids[size:]
    return tuple(ids)


def part_id(task: TaskId, key: str) -> TaskId:
    """Return the id of the task that extracts a part of a result, given the text of its key."""
    return f"{task}[{key}]"


def counted_id(name: str, count: int) -> TaskId:
    """Return the id of one of several tasks with the same name. They are counted from 1."""
    return name if count == 1 else f"{name}-{count}"


def expander_id(stem: TaskId) -> TaskId:
    """Return the id of the task that lists the items of a dynamic map."""
    return stem + _EXPANDER_SUFFIX


def joiner_id(stem: TaskId) -> TaskId:
    """Return the id of the task that joins the results of a map's chunks."""
    return stem + _JOINER_SUFFIX


def child_id(parent: TaskId, task: TaskId) -> TaskId:
    """Return the id that a task of a returned workflow has in the run."""
    return f"{parent}/{task}"


def retried_id(parent: TaskId, tries: int) -> TaskId:
    """Return what stands for a task in the ids of its children, if those of an earlier attempt have taken its id."""
    return f"{parent}#{tries}"


def source_id(run: RunId, task: TaskId) -> TaskId:
    """Return the id of the task that stands for a result of another run."""
    return f"{run}/{task}"
