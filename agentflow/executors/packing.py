"""Pickles the user's calls and results, with errors that name the part that cannot be pickled.

"cannot pickle '_thread.lock' object" does not help a user; "variable 'cache' of load() (a lock)" does.
"""

from __future__ import annotations

import functools
import io
import types
from collections.abc import Iterator
from itertools import islice
from typing import Any

from agentflow._util.global_names import global_names
from agentflow._util.text import a_kind
from agentflow.errors import Unpicklable
from agentflow.executors.pickling import BufferCallback, dumps, is_picklable

_DEPTH = 6
_WIDTH = 1000
CREATE_IN_TASK = "make it inside the task (with @af.once_per_process, once for all tasks of a process)"
ADVICE = f"{CREATE_IN_TASK}, or run the task with executor='threads'"
_LIST = "it can be read only once; make a list of its items"


def pack(
    value: Any, subject: str, *, advice: str = ADVICE, buffer_callback: BufferCallback | None = None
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

    Examples
    --------
    >>> from threading import Lock
    >>> cache = Lock()
    >>> pack(functools.partial(print, [1, cache]), "the call")
    Traceback (most recent call last):
    ...
    agentflow.errors.Unpicklable: the call cannot be sent to another process: argument 1 of print(), item 1
    (a lock) cannot be pickled (...); make it inside the task (with @af.once_per_process, once for all tasks
    of a process), or run the task with executor='threads'
    """
    try:
        return dumps(value, buffer_callback)
    except Unpicklable as error:  # a part raised its own explanation
        raise Unpicklable(
            f"{subject} cannot be sent to another process: {error}", culprit=error.culprit
        ) from None
    except Exception as error:
        culprit, inner = find_culprit(value)
        if isinstance(inner, Iterator) and not isinstance(inner, io.IOBase):
            advice = _LIST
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
    for _ in range(_DEPTH):
        for step, part in islice(_parts(value), _WIDTH):
            if id(part) not in been and not is_picklable(part):
                been.add(id(part))
                steps.append(step)
                value = part
                break
        else:
            break
    return f"{', '.join(steps)} ({a_kind(value)})" if steps else "", value


def _parts(value: Any) -> Iterator[tuple[str, Any]]:
    """Yield the parts that a pickle of `value` would contain, each with a description."""
    if isinstance(value, functools.partial):
        name = _name(value.func)
        yield f"function {name}", value.func
        for number, part in enumerate(value.args):
            yield f"argument {number + 1} of {name}", part
        for key, part in value.keywords.items():
            yield f"argument {key!r} of {name}", part
    elif isinstance(value, types.MethodType):
        yield f"the object of method {_name(value.__func__)}", value.__self__
    elif isinstance(value, types.FunctionType):
        yield from _function_parts(value)
    elif isinstance(value, dict):
        for key, part in value.items():
            yield f"key {key!r}", key
            yield f"item {key!r}", part
    elif isinstance(value, (list, tuple, set, frozenset)):
        for number, part in enumerate(value):
            yield f"item {number}", part
    else:
        for key, part in getattr(value, "__dict__", {}).items():
            yield f"attribute {key!r} of {a_kind(value)}", part


def _function_parts(function: types.FunctionType) -> Iterator[tuple[str, Any]]:
    name, code = _name(function), function.__code__
    for variable, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        try:
            yield f"variable {variable!r} of {name}", cell.cell_contents
        except ValueError:  # the cell is still empty
            continue
    for number, part in enumerate(function.__defaults__ or ()):
        yield f"default {number + 1} of {name}", part
    for key, part in (function.__kwdefaults__ or {}).items():
        yield f"default {key!r} of {name}", part
    for variable in global_names(code):
        if variable in function.__globals__:
            yield f"global variable {variable!r} of {name}", function.__globals__[variable]


def _name(function: Any) -> str:
    return f"{getattr(function, '__name__', type(function).__name__)}()"
