"""Derives the default name of a schedule, and compares the work of two schedules.

A name depends only on code and immutable values, so it is the same in every program and each time a cell runs.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import enum
import functools
import hashlib
import sys
from collections.abc import Callable, Iterator
from itertools import zip_longest
from pathlib import Path, PurePath
from types import BuiltinMethodType, CellType, FunctionType, MethodType, ModuleType
from typing import Any, Final, TypeAlias

from agentflow._util.user_code import is_user_source
from agentflow.core.scheduling import MapHandle, TaskHandle, Workflow
from agentflow.core.scheduling.task_options import name_of
from agentflow.execution.code_reading import reading_of
from agentflow.executors.own_modules import module_attribute

__all__ = ["Work", "default_name", "is_same_work", "plain_name", "work_digest"]

Work: TypeAlias = Workflow | Callable[[], Any]

_SHOWN_BY_REPR: Final = (
    *(int, float, complex, str, bytes, range, type(None), type),
    *(enum.Enum, PurePath, dt.date, dt.timedelta, TaskHandle, MapHandle),
)


def plain_name(work: Work) -> str:
    """Return the name of a workflow or function."""
    return work.name if isinstance(work, Workflow) else name_of(work)


def default_name(work: Work) -> str:
    """Return the name of the work, with a digest for a lambda or partial, whose names are not distinctive.

    Examples
    --------
    >>> default_name(print), default_name(lambda: 1) == default_name(lambda: 1) != default_name(lambda: 2)
    ('print', True)
    """
    name = plain_name(work)
    return f"{name}-{digest_of(work)}" if name == "lambda" or isinstance(work, functools.partial) else name


def digest_of(work: Work) -> str:
    """Return a short digest of the code and immutable arguments. Other objects contribute only their type."""
    parts = [each if type(each) is str else type(each).__name__ for each in _parts(work, {}, (tuple,))]
    return hashlib.sha256(ascii(parts).encode()).hexdigest()[:8]


def work_digest(work: Work) -> str:
    """Return `digest_of`, extended by the source of the user's modules that the work is defined in or refers to.

    Two projects can make identical calls of `utils.report` and mean different work.
    """
    seen: dict[int, Any] = {}
    used = list(_parts(work, seen, (tuple,)))
    for function in [each for each in seen.values() if isinstance(each, FunctionType)]:
        used += [function, *map(function.__globals__.get, reading_of(function.__code__).names)]
    sources = set()
    for each in used:
        module = sys.modules.get(each.__module__) if isinstance(each, FunctionType | type) else each
        file = module_attribute(module, "__file__") if isinstance(module, ModuleType) else None
        if (
            isinstance(file, str)
            and is_user_source(file)
            and module_attribute(module, "__name__") != "__main__"
        ):
            with contextlib.suppress(OSError):  # it was deleted, or lies in an archive
                sources.add(Path(file).read_text(encoding="latin-1"))
    return hashlib.sha256(ascii([digest_of(work), *sorted(sources)]).encode()).hexdigest()[:8]


def is_same_work(old: Work, new: Work) -> bool:
    """Return whether both certainly run the same code with the same arguments."""
    pairs = zip_longest(*(_parts(each, {}, (tuple, list, dict)) for each in (old, new)))
    return all(one is other or (type(one) is type(other) is str and one == other) for one, other in pairs)


def _parts(value: Any, seen: dict[int, Any], containers: tuple[type, ...]) -> Iterator[Any]:
    """Yield strings that describe a value, and the opaque objects in it."""
    if isinstance(value, _SHOWN_BY_REPR):
        yield repr(value)
    elif isinstance(value, ModuleType):
        yield value.__name__
    elif id(value) in seen:
        yield "..."
    elif (inner := _contents(value, containers)) is None:
        yield value
    else:
        yield f"{type(value).__name__} of {len(inner)}"
        if type(value) is not tuple:  # whether equal tuples are one object is up to the compiler
            seen[id(value)] = value
        for each in inner:
            yield from _parts(each, seen, containers)


def _contents(value: Any, containers: tuple[type, ...]) -> list[Any] | None:
    """Return the parts of a value, or None if it is opaque."""
    if type(value) in containers:
        return list(value.items() if type(value) is dict else value)
    if isinstance(value, FunctionType):
        code = reading_of(value.__code__).digest
        return [code, value.__defaults__, *(value.__kwdefaults__ or {}).items(), *(value.__closure__ or ())]
    if isinstance(value, CellType):
        return [] if value == CellType() else [value.cell_contents]
    if isinstance(value, functools.partial):
        return [value.func, value.args, *sorted(value.keywords.items())]
    if isinstance(value, MethodType | BuiltinMethodType):
        return [value.__name__, value.__self__]
    if isinstance(value, Workflow):
        calls = value.calls.items()
        return [value.name, *((task, call.fn, call.args, *call.kwargs.items()) for task, call in calls)]
    return None
