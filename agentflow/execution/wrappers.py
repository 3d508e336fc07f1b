"""Callables that agentflow puts around the user's function, and which part of a task's function is copied.

Law: a wrapper does not change what is copied for a call and what is shared.
"""

from __future__ import annotations

import contextlib
import copy
import functools
from collections.abc import Callable
from typing import Any, Final

from agentflow._util.late_annotations import signature_of
from agentflow.core.scheduling.task_options import name_of
from agentflow.objects.copying import Copying, copy_by
from agentflow.objects.immutable import IMMUTABLE

__all__ = ["Wrapper", "shared_part"]

_DATA: Final = ("numpy", "pandas")


class Wrapper:
    """A callable that calls `fn`, and has its name and parameters."""

    def __init__(self, fn: Callable[..., Any]) -> None:
        self.fn = fn
        self.__name__ = name_of(fn)
        with contextlib.suppress(TypeError, ValueError):
            self.__signature__ = signature_of(fn)  # so that its parameters are not taken for options

    def __init_subclass__(cls) -> None:
        copy_by(_copy_wrapper, cls)


def _copy_wrapper(copying: Copying, wrapper: Wrapper) -> Wrapper:
    made, fn = wrapper, copying.copy(wrapper.fn)
    if fn is not wrapper.fn:
        made = copy.copy(wrapper)
        made.fn = fn
    copying.memo[id(wrapper)] = made
    return made


def shared_part(fn: Any) -> Any:
    """Return the object that all calls of a function share although it may change; None if there is none.

    A function has its globals, and an object of the user's its own state. The arguments in a partial are copied like
    others, and so is a table whose method is called: `df.describe`.
    """
    while type(fn) is functools.partial or isinstance(fn, Wrapper):
        fn = fn.fn if isinstance(fn, Wrapper) else fn.func
    module = type(getattr(fn, "__self__", None)).__module__
    is_data = module.partition(".")[0] in _DATA and not module.startswith("numpy.random")
    return None if is_data or type(fn) in IMMUTABLE else fn
