"""Pickles the user's calls and results, with errors that name the part that cannot be pickled.

"cannot pickle '_thread.lock' object" does not help a user; "variable 'cache' of load() (a lock)" does.
"""

from __future__ import annotations

import functools
import io
import types
from collections.abc import Iterator
from typing import Any

from agentflow._util.text import a_kind
from agentflow.errors import Unpicklable
from agentflow.introspection.reach import SCALARS, Links, Part, parts_of
from agentflow.serialization.constants import NO_CONSTANTS, Constants
from agentflow.serialization.pickling import BufferCallback, PickleLinks, dumps, is_picklable

_SHOWN_STEPS = 6
"""A message names this many steps of the path to the part that fails."""

_PICKLED = Links(
    {"function", "argument", "owner", "closure", "default", "global", "key", "item", "attribute"}
)
CREATE_IN_TASK = "make it inside the task (with @af.once_per_process, once for all tasks of a process)"
ADVICE = f"{CREATE_IN_TASK}, or use af.Cluster(executor='threads')"
_LIST = "it can be read only once; make a list of its items"
_MANAGER = "share one from multiprocessing.Manager() instead, such as its Lock() or Queue()"


def pack(
    value: Any,
    subject: str,
    *,
    advice: str = ADVICE,
    buffer_callback: BufferCallback | None = None,
    links: PickleLinks | None = None,
    constants: Constants = NO_CONSTANTS,
) -> bytes:
    """Pickle a value, or raise `Unpicklable` with the path to the part that fails.

    Parameters
    ----------
    value : Any
        A call, its arguments included, or a result.
    subject : str
        A description for the error message, such as "the result".
    advice : str
        The remedy that the error message suggests.
    buffer_callback : callable, optional
        As for `pickle.dumps`.
    links : PickleLinks, optional
        Refers to the objects of other pickles.
    constants : Constants, optional
        The objects that keep their identity.

    Examples
    --------
    >>> from threading import Lock
    >>> cache = Lock()
    >>> pack(functools.partial(print, [1, cache]), "the call")
    Traceback (most recent call last):
    ...
    agentflow.errors.Unpicklable: the call cannot be sent to another process: argument 1 of print(), item 1
    (a lock) cannot be pickled (...); make it inside the task (with @af.once_per_process, once for all tasks
    of a process), or use af.Cluster(executor='threads')
    """
    try:
        return dumps(value, buffer_callback, links, constants)
    except Unpicklable as error:  # a part raised its own explanation
        raise Unpicklable(
            f"{subject} cannot be sent to another process: {error}", culprit=error.culprit
        ) from None
    except Exception as error:
        culprit, inner = find_culprit(value)
        if isinstance(inner, Iterator) and not isinstance(inner, io.IOBase):
            advice = _LIST
        elif isinstance(error, RuntimeError) and "through inheritance" in str(error):
            advice = _MANAGER  # one for each process would exclude nobody, and share nothing
        part = f"{culprit} cannot be pickled" if culprit else f"{a_kind(value)} cannot be pickled"
        reason = f"{type(error).__name__}: {error}"
        raise Unpicklable(
            f"{subject} cannot be sent to another process: {part} ({reason}); {advice}", culprit=culprit
        ) from None


def find_culprit(value: Any) -> tuple[str, Any]:
    """Return the path to the innermost part of `value` that cannot be pickled ("" if there is none), and that part.

    Examples
    --------
    >>> from threading import Lock
    >>> def outer():
    ...     guard = {"lock": Lock()}
    ...     def task(): return guard
    ...     return task
    >>> find_culprit(outer())[0]
    "variable 'guard' of task(), item 'lock' (a lock)"
    """
    if not isinstance(value, types.FunctionType):
        value = getattr(value, "__wrapped__", value)  # the user's own function, if a call wraps its task
    steps: list[str] = []
    been = {id(value)}
    for _ in range(_SHOWN_STEPS):
        for part in parts_of(value, _PICKLED):
            if (
                type(part.value) not in SCALARS
                and id(part.value) not in been
                and not is_picklable(part.value)
            ):
                been.add(id(part.value))
                steps.append(_describe(part, value))
                value = part.value
                break
        else:
            break
    return f"{', '.join(steps)} ({a_kind(value)})" if steps else "", value


def _describe(part: Part, whole: Any) -> str:
    """Say which part of an object this is."""
    match part.link:
        case "function":
            return f"function {_name(part.value)}"
        case "owner":
            return f"the object of method {_name(whole)}"
        case "key" | "item":
            return f"{part.link} {part.name!r}"
        case "attribute":
            return f"attribute {part.name!r} of {a_kind(whole)}"
    noun = {"closure": "variable", "global": "global variable"}.get(part.link, part.link)
    name = part.name + 1 if type(part.name) is int else part.name
    return f"{noun} {name!r} of {_name(whole.func if isinstance(whole, functools.partial) else whole)}"


def _name(function: Any) -> str:
    return f"{getattr(function, '__name__', type(function).__name__)}()"
