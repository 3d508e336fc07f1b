"""Making a cluster again in the same cell gives the cluster that is there.

Law: at most one live cluster has a name, or belongs to one place in one cell. With the same arguments it
is handed back, and a notebook says so; with others it is replaced if it is idle, and kept, with `Refused`, if it is not.
"""

from __future__ import annotations

import functools
import inspect
import weakref
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, TypeAlias

from agentflow._util.cells import current_cell
from agentflow._util.forks import in_children
from agentflow._util.late_annotations import signature_of
from agentflow._util.tracebacks import without_ours
from agentflow.errors import AgentflowError, Refused

Place: TypeAlias = tuple[str, ...]

_made: weakref.WeakValueDictionary[Place, Any] = weakref.WeakValueDictionary()
_arguments: dict[Place, Any] = {}
_counting: dict[str, tuple[int, int]] = {}
_said: dict[Place, tuple[str, int]] = {}
"""In which execution of which cell it was said last that the cluster of a place goes on."""

# A forked child makes clusters of its own, whatever its parent has at that place.
in_children(_made.clear)


class Reusing(type):
    """Metaclass whose classes are made once a place."""

    @property
    def __signature__(cls) -> inspect.Signature:
        """What is to be given, as the class says it: of a metaclass, people would be shown `*args, **kwargs`."""
        made: Any = cls
        whole = signature_of(made.__init__)
        return whole.replace(parameters=list(whole.parameters.values())[1:], return_annotation=whole.empty)

    def _kind_for(cls, arguments: Mapping[str, Any]) -> type:
        """Return the class to make for these arguments: this one, or one derived from it."""
        return cls

    def _settled(cls, args: tuple[Any, ...], arguments: dict[str, Any]) -> dict[str, Any]:
        """Return the named arguments with those that follow from others."""
        return arguments

    if not TYPE_CHECKING:  # who checks types reads `__init__`, as people do

        def __call__(cls, *args: Any, **kwargs: Any) -> Any:
            """Give the living object of this place, or make one."""
            kind = cls._kind_for(kwargs)
            kwargs = cls._settled(args, kwargs)
            try:
                return _one(kind, functools.partial(type.__call__, kind), args, kwargs)
            except (
                AgentflowError
            ) as error:  # as `errors_end_at_caller` does, and without a frame that a warning would count
                error.__traceback__ = without_ours(error.__traceback__)
                raise


def _one(cls: type, make: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    place = place_of(kwargs.get("name"))
    if place is None:
        return make(*args, **kwargs)
    place = (cls.__qualname__, *place)
    arguments = _arguments_of(cls, args, kwargs)
    known = _made.get(place)
    replace = kwargs.get("replace", False)
    if known is not None and known._goes_on():
        if _equal(_arguments.get(place), arguments) and not replace:
            known._open_again()
            _say_again(known, place)
            return known
        busy = [run.id for run in known.runs.values() if not run.done]
        if busy and not replace:
            raise Refused(
                f"{known!r} exists already and still works on {', '.join(busy)}; "
                "wait for it, close it, or pass replace=True",
            )
    # The new one first: arguments that cannot work must not cost the old one.
    made = make(*args, **kwargs)
    if known is not None:
        known.close()
    _made[place] = made
    _arguments[place] = arguments
    return made


def _say_again(known: Any, place: Place) -> None:
    """Say in the notebook that the cluster is not a new one, once in each execution of a cell."""
    cell = current_cell()
    if cell is None or _said.get(place) == cell:
        return
    _said[place] = cell
    which = f"Cluster {known.name!r}" if known.name else "The cluster of this cell"
    runs = len(known.runs)
    kept = f" with its {runs} runs" if runs > 1 else " with its run" if runs else ""
    print(f"{which} goes on{kept}. For a new one, {known._for_a_new_one}.")


def _arguments_of(cls: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """The arguments by name, defaults included: `Cluster(3)` and `Cluster(masters=3)` are the same."""
    try:
        bound = signature_of(cls).bind(*args, **kwargs)
    except TypeError:
        return args, kwargs  # the class itself will say what is wrong with them
    bound.apply_defaults()
    return {name: value for name, value in bound.arguments.items() if name != "replace"}


def place_of(name: str | None) -> Place | None:
    """What a cluster made now is known by; None in a script without a name."""
    if isinstance(name, str) and name:
        return ("name", name)
    cell = current_cell()
    if cell is None:
        return None
    cell_id, execution = cell
    last, count = _counting.get(cell_id, (-1, 0))
    count = count + 1 if last == execution else 0
    _counting[cell_id] = (execution, count)
    return ("cell", cell_id, str(count))


def _equal(one: Any, other: Any) -> bool:
    try:
        return bool(one == other)
    except Exception:
        # Arguments that cannot be compared (arrays, say) are not known to be the same.
        return False
