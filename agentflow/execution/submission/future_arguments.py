"""Dask's futures and Ray's object references as arguments: a call receives their values.

At submission each becomes a `FutureArgument`. For a job on the engine that has the value, that is pickled as a name,
and the engine supplies the value. For any other executor, this process fetches the value once.

They are replaced only in containers, as task handles are. Any other object, such as a persisted collection or a Ray
dataset, needs the future itself.
"""

from __future__ import annotations

import sys
import threading
import uuid
from collections.abc import Collection, Iterable, Mapping
from contextlib import AbstractContextManager
from contextvars import ContextVar
from operator import itemgetter
from typing import Any, Final

from agentflow._util.context_variables import setting
from agentflow._util.live_handles import EngineObject, future_types
from agentflow.errors import Refused, Unpicklable
from agentflow.objects.copying import Copier, CopyContext, pinned, register_resolver, register_shared

_by_name: Final[ContextVar[Collection[FutureArgument]]] = ContextVar("agentflow_futures_by_name", default=())
_received: Final[ContextVar[Mapping[str, Any]]] = ContextVar("agentflow_values_of_futures")


class FutureArgument(EngineObject):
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
            note = f"this is the error of an argument, {self!r}; the task did not run"
            if note not in getattr(error, "__notes__", ()):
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
