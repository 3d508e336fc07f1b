"""Gives the value of a future the classes of the call that receives it.

Dask and Ray unpickle such a value themselves. A class from a notebook is then their own copy, and one from a module is the
worker's version, so `isinstance`, `==` and enums would fail against the classes that came with the call.
"""

from __future__ import annotations

import copyreg
import importlib
import io
import pickle
import sys
from collections.abc import Mapping
from types import FunctionType
from typing import Any, Final

from agentflow._util.live_handles import future_types
from agentflow.execution.processes.importer import IMPORTER
from agentflow.introspection.lookup import find_named
from agentflow.serialization.sent_classes import Classes, definition_of, regard_as_copy

_PICKLERS: Final = ("cloudpickle.cloudpickle", "ray.cloudpickle.cloudpickle")
"""Those of Dask and Ray. Each gives a class an id of its own, which has no public accessor."""


def definitions_by_engine_id() -> dict[str, str]:
    """In the program, return the definition of each class that an engine has sent by value."""
    return {engine_id: definition_of(cls) for engine_id, cls in _tracked_classes().items()}


def with_classes(
    values: Mapping[str, Any], classes: Classes, definitions: Mapping[str, str]
) -> dict[str, Any]:
    """In a worker, rebuild those values that need the `classes` of a call or its modules, and return only them.

    `definitions` are those of `definitions_by_engine_id`. The results share their arrays with the engine's values.
    """
    counterparts = {}
    for engine_id, cls in _tracked_classes().items():
        if (definition := definitions.get(engine_id)) is not None:
            regard_as_copy(cls, definition)  # a result may contain it, if the call does not
            counterparts[cls] = classes.get(definition, cls)
    rebuilt = {}
    for name, value in values.items():
        if (pickled := _Replacer(value, counterparts)).has_replaced:
            rebuilt[name] = pickled.load()
    return rebuilt


def _tracked_classes() -> dict[str, type]:
    found = {}
    for module in filter(None, map(sys.modules.get, _PICKLERS)):
        with module._DYNAMIC_CLASS_TRACKER_LOCK:
            found.update(module._DYNAMIC_CLASS_TRACKER_BY_ID)
    return {engine_id: each for engine_id, each in found.items() if isinstance(each, type)}


class _Replacer(pickle.Pickler):
    """Pickles a value for this process. Classes, functions and what cannot be pickled are positions in a list."""

    def __init__(self, value: Any, counterparts: Mapping[type, type]) -> None:
        self.has_replaced = False
        self._counterparts = counterparts
        self._futures = future_types()
        self._held: list[Any] = []
        self._file = io.BytesIO()
        self._buffers: list[pickle.PickleBuffer] = []
        super().__init__(self._file, 5, buffer_callback=self._buffers.append)
        try:
            self.dump(value)
        except RecursionError:  # a value that is too deep to pickle can still be copied
            if self.has_replaced:
                raise

    def reducer_override(self, obj: Any) -> Any:
        if obj is _held_at:
            return NotImplemented
        if isinstance(obj, type):
            own = self._counterparts[obj] if obj in self._counterparts else _in_sent_module(obj)
            self.has_replaced |= own is not obj
            return self._hold(own)
        # A function is not looked up by name: a wrapper has the name of the function that it wraps.
        if isinstance(obj, (FunctionType, *self._futures)):
            return self._hold(obj)
        try:
            reduce = copyreg.dispatch_table.get(type(obj))
            reduced = reduce(obj) if reduce else obj.__reduce_ex__(5)
        except Exception:  # such as a lock, in a value that has never left its worker
            return self._hold(obj)
        return self._hold(obj) if isinstance(reduced, str) else reduced

    def _hold(self, obj: Any) -> tuple[Any, ...]:
        self._held.append(obj)
        return _held_at, (len(self._held) - 1,)

    def load(self) -> Any:
        """Return the value with the replacements."""
        held = self._held

        class Unpickler(pickle.Unpickler):
            def find_class(self, module: str, name: str) -> Any:
                found = super().find_class(module, name)
                return held.__getitem__ if found is _held_at else found

        self._file.seek(0)
        return Unpickler(self._file, buffers=self._buffers).load()


def _held_at(position: int) -> Any:
    """Stand for the list of a `_Replacer` in its pickle."""
    raise AssertionError("only `_Replacer.load` reads these pickles")


def _in_sent_module(cls: type) -> type:
    """Return the class of the same name in the program's version of its module, if there is one."""
    if cls.__module__ not in IMPORTER.sources:
        return cls
    importlib.import_module(cls.__module__)
    found = find_named(cls.__module__, cls.__qualname__)
    return found if isinstance(found, type) else cls
