"""Makes the error of a failed task an instance of the class that its function raised, so that `except` catches both.

Stored errors refer to `_unpickled` by name, so it must not be renamed.
"""

from __future__ import annotations

import contextlib
import functools
import types
from concurrent.futures import CancelledError
from typing import Any, Final

from agentflow.errors import AgentflowError, CommandFailed, TaskFailed, UpstreamFailed
from agentflow.serialization.exceptions import allocate_exception, pack_exception, unpack_exception

_MISTAKEN: Final = (StopIteration, StopAsyncIteration, CancelledError, AgentflowError)
"""A caller would take these for the end of its loop, or for an error of its own wait."""


def with_own_type(error: TaskFailed | UpstreamFailed, raised: BaseException | None) -> TaskFailed:
    """Return a `TaskFailed` like `error` that also has the class and the attributes of `raised`, where that is safe.

    If that class cannot be extended, or is a `TimeoutError` like that of a wait, its nearest other base class is used.

    Examples
    --------
    >>> error = with_own_type(TaskFailed("'load' failed", task="load"), FileNotFoundError(2, "no such file"))
    >>> isinstance(error, OSError), error.errno, error.task, str(error)
    (True, 2, 'load', "'load' failed")
    """
    if isinstance(raised, _Combined):  # the task had waited for another
        raised = raised._raised
    is_mistaken = isinstance(raised, _MISTAKEN) and not isinstance(raised, CommandFailed)
    if is_mistaken or not isinstance(raised, Exception):
        if isinstance(error, TaskFailed):
            return error
        raised = Exception(*error.args)
    made = _instance(type(error), raised)
    vars(made).update(vars(error), _message=str(error), _raised=raised)
    return made


class _Combined(Exception):
    """Has the message and the facts of agentflow's error, and reads every other attribute from the function's."""

    _message: str
    _raised: Exception
    _shown_as: type[TaskFailed | UpstreamFailed]

    def __init_subclass__(cls) -> None:
        """Skip the hook of the user's class, which may require arguments or register the subclass."""

    def __getattribute__(self, name: str) -> Any:
        own = object.__getattribute__(self, "__dict__")
        if name in own:
            return own[name]
        is_ours = name.startswith("__") or (name != "args" and hasattr(TaskFailed, name))
        if is_ours or "_raised" not in own:
            return object.__getattribute__(self, name)
        return getattr(own["_raised"], name)

    def __getattr__(self, name: str) -> Any:
        # This hides the `__getattr__` of the user's class, which expects an instance that its constructor has filled.
        return object.__getattribute__(self, name)

    def __setattr__(self, name: str, value: Any) -> None:
        if name.startswith("__"):
            BaseException.__setattr__(self, name, value)
        else:
            vars(self)[name] = value

    def __dir__(self) -> list[str]:
        return list({*object.__dir__(self), *dir(self._raised)})

    def __str__(self) -> str:
        return self._message

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._message!r})"

    __eq__ = object.__eq__
    __hash__ = object.__hash__

    def __del__(self) -> None:
        """Leave files and connections to the function's exception, which owns them."""

    def __reduce__(self) -> tuple[Any, ...]:
        facts = dict(vars(self))
        message, raised = facts.pop("_message"), facts.pop("_raised")
        return _unpickled, (type(self)._shown_as(message, **facts), pack_exception(raised, with_outline=True))

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return self.__reduce__()


def _unpickled(error: TaskFailed | UpstreamFailed, raised: bytes) -> TaskFailed:
    return with_own_type(error, unpack_exception(raised))


def _instance(ours: type, raised: Exception) -> TaskFailed:
    """Return an empty instance of `ours` and of the most specific class of `raised` that allows it."""
    args = (raised.message, raised.exceptions) if isinstance(raised, ExceptionGroup) else ()
    classes: list[type] = [
        each
        for each in type(raised).__mro__
        if issubclass(each, Exception) and not issubclass(each, TimeoutError)
    ]
    for theirs in classes:
        with contextlib.suppress(Exception):  # the class is final, or needs its constructor
            made: TaskFailed = allocate_exception(_class_of(ours, theirs), *args)
            return made
    raise AssertionError("Exception itself can be extended")


@functools.lru_cache(maxsize=128)
def _class_of(ours: type[AgentflowError], theirs: type[Exception]) -> type:
    bases = tuple(dict.fromkeys((_Combined, ours, TaskFailed, theirs)))
    names = {"__module__": ours.__module__, "__doc__": ours.__doc__, "_shown_as": ours}
    return types.new_class(ours.__name__, bases, exec_body=lambda body: body.update(names))
