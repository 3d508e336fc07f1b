"""Dask's futures and Ray's object references as arguments: a call receives their values.

At submission each becomes a `FutureArgument`. For a job on the engine that has the value, that is pickled as a name,
and the engine supplies the value. For any other executor, this process fetches the value once.

They are replaced only in containers, as task handles are. Any other object, such as a persisted collection or a Ray
dataset, needs the future itself.
"""

from __future__ import annotations

import functools
import pickle
import sys
import threading
import uuid
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from operator import itemgetter
from typing import Any, Final

import msgspec

from agentflow._util.context_variables import setting
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling import Call, substitute
from agentflow.core.scheduling.argument_search import ArgumentSearch
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.handles import arguments_of
from agentflow.core.values.value_copies import library_of
from agentflow.errors import Refused, Unpicklable
from agentflow.execution.submission.compile import CallTable
from agentflow.objects.copying import Copier, CopyContext, pinned, register_resolver, register_shared
from agentflow.serialization.pickling import REDUCERS_BY_TYPE

_CLASSES: Final = {"distributed": "Future", "ray": "ObjectRef"}

_by_name: Final[ContextVar[Collection[FutureArgument]]] = ContextVar("agentflow_futures_by_name", default=())
_received: Final[ContextVar[Mapping[str, Any]]] = ContextVar("agentflow_values_of_futures")


def future_types() -> tuple[type, ...]:
    """Return the future classes of the engines that this process has imported."""
    found = (getattr(sys.modules.get(module), name, None) for module, name in _CLASSES.items())
    return tuple(filter(None, found))


class FutureArgument:
    """Stands for the value of a future in a run's calls, and keeps it on the engine.

    Any thread may use it; `_lock` guards the fetched value.
    """

    def __init__(self, future: Any) -> None:
        self._is_dask = isinstance(future, getattr(sys.modules.get("distributed"), "Future", ()))
        if self._is_dask and _status_of(future) not in (None, "cancelled"):
            future = type(future)(future.key, future.client)  # the program may `release()` its own
        self.future = future
        self.name = uuid.uuid4().hex
        self._status_on_ray = "pending"
        self._fetched: list[Any] = []
        self._lock = threading.Lock()

    def __repr__(self) -> str:
        return f"the Dask future {self.future.key!r}" if self._is_dask else f"Ray's {self.future!r}"

    def __reduce__(self) -> tuple[Any, ...]:
        if self in _by_name.get():
            return _read_value, (self.name,)
        try:
            return itemgetter(0), ([self.fetch()],)
        except Exception as error:  # a batch is then divided, so that only this call fails
            raise Unpicklable(
                f"{self!r} has no value ({type(error).__name__}: {error})", culprit=repr(self)
            ) from error

    @property
    def _status(self) -> str | None:
        """What is known of the value, in Dask's words. Ray tells only those who read it."""
        if self._fetched:
            return "finished"
        return _status_of(self.future) if self._is_dask else self._status_on_ray

    @property
    def is_lost(self) -> bool:
        """Whether it is known that the value is gone for good."""
        return self._status == "cancelled"

    def lose(self) -> None:
        """Record that Ray has lost the value for good."""
        self._status_on_ray = "cancelled"

    def check(self) -> None:
        """Raise the future's exception, or `Refused`, if it is known that it will have no value."""
        match self._status:
            case "error":
                self.fetch()
            case "cancelled":
                raise Refused(
                    f"{self!r} was cancelled, released, or lost with the process that held it, so the task did not "
                    "run; create it again, and pass the new one"
                )
            case None:
                raise Refused(
                    f"{self!r} was pickled and has no client, so the task did not run; pass its value"
                )

    def fetch(self) -> Any:
        """Wait for the value, and return it. The caller must not modify it."""
        with self._lock:
            if not self._fetched:
                self._fetched.append(_private_copy(self._gather()))
            return self._fetched[0]

    def _gather(self) -> Any:
        if not (self._is_dask or sys.modules["ray"].is_initialized()):  # `get` would start a new Ray
            self.lose()
            self.check()
        try:
            return self.future.result() if self._is_dask else sys.modules["ray"].get(self.future)
        except Exception as error:
            self._status_on_ray = "error"
            if self._status != "error":
                self.check()
            if (note := f"this is the error of an argument, {self!r}; the task did not run") not in getattr(
                error, "__notes__", ()
            ):
                error.add_note(note)  # Dask raises the same object every time
            raise


def _status_of(future: Any) -> str | None:
    """Return the status of a Dask future, or None if it has no client. Dask 2025.1 raises `AttributeError` then."""
    return getattr(future, "status", None)


def _copier_of(kind: type) -> Copier | None:
    """Share futures: a copy would not keep the value on the engine."""
    return pinned if issubclass(kind, future_types()) else None


register_resolver(_copier_of)
register_shared(FutureArgument)


# --- In the program -----------------------------------------------------------------------------------------------


def mark_futures(table: CallTable) -> None:
    """Replace the futures in the arguments of a table that has not been stored yet."""
    kinds, calls = future_types(), table.calls
    search, table.with_futures = ArgumentSearch(kinds), set()
    REDUCERS_BY_TYPE.update({kind: _reduce_reference for kind in kinds if library_of(kind) == "ray"})
    if type(calls) is CallColumns:
        arguments = [*arguments_of([calls.shared]), *calls.columns]
    else:
        arguments = arguments_of(filter(None, calls))
    if not search.find(arguments):
        return
    mark = functools.cache(FutureArgument)
    marked: dict[int, Any] = {}  # by `id`, since many calls may share one list of futures

    def replace(value: Any) -> Any:
        if id(value) not in marked:
            marked[id(value)] = substitute(value, mark, kinds) if search.find(value) else value
        return marked[id(value)]

    new, lent = list(calls), dict(table.lent)
    for at, call in enumerate(new):
        if call is not None and any(replace(each) is not each for each in arguments_of([call])):
            args, kwargs = map(replace, call.args), map(replace, call.kwargs.values())
            new[at] = msgspec.structs.replace(
                call, args=tuple(args), kwargs=dict(zip(call.kwargs, kwargs, strict=True))
            )
            table.with_futures.add(at)
            lent.setdefault(at, {})  # the value may be mutable, so each call needs a copy
    table.calls, table.lent = new, lent


def _reduce_reference(reference: Any) -> tuple[Any, ...]:
    """Reduce an `ObjectRef` that stays one. Only Ray's pickler records its owner, without which `ray.get` hangs."""
    return pickle.loads, (sys.modules["ray"].cloudpickle.dumps(reference),)


def checked_futures(table: CallTable, at: int) -> list[FutureArgument]:
    """Return the futures among the arguments of a call. Raise if one is known to have no value."""
    futures = _futures_of(table, at)
    for each in futures:
        each.check()
    return futures


def count_sharing(table: CallTable, futures: list[FutureArgument], orders: Sequence[Order]) -> int:
    """Return the number of leading orders whose calls have no futures but these."""
    known = set(futures)
    others = (at for at, each in enumerate(orders) if not known.issuperset(_futures_of(table, each.call)))
    return next(others, len(orders)) if table.with_futures else len(orders)


def _futures_of(table: CallTable, at: int) -> list[FutureArgument]:
    if at not in (table.with_futures or ()) or (call := table.calls[at]) is None:
        return []
    return list(
        dict.fromkeys(each for each, _ in ArgumentSearch((FutureArgument,)).find(arguments_of([call])))
    )


def with_values(call: Call) -> Call:
    """Return a call with the fetched values of its futures. The caller must not modify them."""
    args, kwargs = substitute((call.args, call.kwargs), FutureArgument.fetch, (FutureArgument,))
    return msgspec.structs.replace(call, args=args, kwargs=kwargs)


def pickled_by_name(futures: Iterable[FutureArgument]) -> AbstractContextManager[None]:
    """Pickle these futures without their values, which the receiver must pass to `values_by_name`."""
    return setting(_by_name, frozenset(futures))


# --- On the engine ------------------------------------------------------------------------------------------------


def values_by_name(values: Mapping[str, Any]) -> AbstractContextManager[None]:
    """Provide the engine's values of futures to the calls that are unpickled."""
    return setting(_received, values)


def _read_value(name: str) -> Any:
    return _private_copy(_received.get()[name])


class _WritableCopies(CopyContext):
    """Ray hands out read-only views of its store, whatever arrays were put there."""

    def copy(self, value: Any) -> Any:
        made = super().copy(value)
        is_array = isinstance(made, getattr(sys.modules.get("numpy"), "ndarray", ()))
        if is_array and made is not value:
            made.flags.writeable = True
        return made


def _private_copy(value: Any) -> Any:
    context = _WritableCopies()
    context.one_shots = []  # the engine's own tasks share an iterator too
    return context.copy_all(value)
