"""Notices an assignment to a variable that some functions read, without hashing them again."""

from __future__ import annotations

import functools
import operator
import os
import sys
import types
from collections.abc import Callable
from typing import Any

from agentflow.execution.fingerprints.code_hash import bound_to, is_environment_lookup
from agentflow.execution.fingerprints.code_origin import unloaded_edit
from agentflow.execution.reach.local_code import is_local
from agentflow.introspection.code_reading import Use, reading_of
from agentflow.introspection.memoized import without_memoize
from agentflow.introspection.reach import ABSENT, content_of


class Bindings:
    """The objects that `CodeHash` finds directly in some functions, and how to read each again. It never changes.

    While they stay the same objects, only a change inside one of them can change the digests of the functions.
    """

    def __init__(self, functions: list[types.FunctionType]) -> None:
        self._functions = functions
        self._readers: list[Callable[[], Any]] = []
        self._objects: list[Any] = []
        self._namespaces: dict[int, dict[str, Any]] = {}
        for fn in functions:
            self._namespaces[id(fn.__globals__)] = fn.__globals__
            for name in ("__name__", "__doc__", "__defaults__"):
                self._note(getattr, fn, name)
            for cell in fn.__closure__ or ():
                self._note(content_of, cell)
            for values in (self._note(getattr, fn, "__kwdefaults__") or {}, self._note(vars, fn)):
                self._note(len, values)
                for name in list(values):
                    self._note(values.get, name, ABSENT)
            for use in reading_of(self._note(getattr, fn, "__code__")).uses:
                self._note_use(use, fn)
        self._edits = list(map(unloaded_edit, self._namespaces.values()))

    def are_same(self, functions: list[types.FunctionType]) -> bool:
        """Return whether these are the functions, and nothing else has been assigned. It needs no system call."""
        now = map(operator.call, self._readers)
        return functions == self._functions and all(map(operator.is_, now, self._objects))

    def are_files_same(self) -> bool:
        """Return whether no file of the functions, or of the user's modules that they read, has been edited."""
        return list(map(unloaded_edit, self._namespaces.values())) == self._edits

    def _note_use(self, use: Use, fn: types.FunctionType) -> None:
        if use.scope != "global" or use.is_store:
            value = self._note(bound_to, use, fn)
        elif (value := self._note(fn.__globals__.get, use.name, ABSENT)) is ABSENT:
            value = self._note(fn.__builtins__.get, use.name, ABSENT)  # type: ignore[attr-defined, unused-ignore]
        if is_environment_lookup(use, value):
            self._note(lambda: (text := os.environ.get(use.literal or "")) and sys.intern(text))
        for name in use.path or ():
            if type(value) is not types.ModuleType:
                break
            if is_local(value.__name__):
                self._namespaces[id(vars(value))] = vars(value)
            value = self._note(vars(value).get, name, ABSENT)
        if without_memoize(value) is not value:  # the program may give it an attribute
            self._note(len, vars(value))

    def _note(self, read: Callable[..., Any], *args: Any) -> Any:
        self._readers.append(functools.partial(read, *args))
        self._objects.append(read(*args))
        return self._objects[-1]
