"""The state of what a `once_per_process` function reads, variable by variable.

Unlike a fingerprint it always exists: an object that cannot be compared, or is too large for a quick look, counts by its
identity. So a loader that uses a connection or a large table still notices that the name of its model has changed.
"""

from __future__ import annotations

import hashlib
import os
import types
import weakref
from collections.abc import Callable, Collection
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.execution.fingerprints.code_hash import CodeHash, is_environment_lookup, only_writes
from agentflow.execution.fingerprints.part_names import environment_variable
from agentflow.execution.fingerprints.value_hash import Budget
from agentflow.execution.fingerprints.value_parts import Incomparable
from agentflow.execution.reach.local_code import is_local
from agentflow.introspection.code_reading import Use
from agentflow.introspection.global_names import assigned_outside
from agentflow.introspection.reach import ABSENT
from agentflow.objects.copying import has_immutable_items

_LOADER: Final = ""
"""Takes the place of a variable's name, for the function itself."""

_CONTAINERS: Final = (list, tuple, dict, set, frozenset)

_Tokens: TypeAlias = dict[int, tuple[Callable[[], Any], bytes]]
"""For each object that counts by its identity, a function that returns it and a random token, by `id`."""


class _Variable(NamedTuple):
    digest: bytes
    identity: int
    is_settings: bool
    """Whether it is code, or has named parts that a user may edit."""


class LoaderInputs(CodeHash):
    """What a function reads at one moment. It does not change once it has been made.

    Parameters
    ----------
    loader : callable
        The function.
    limit_bytes : float
        The most data that is hashed for one variable.
    earlier : LoaderInputs, optional
        An earlier state, with which this one can be compared.
    own : collection of str
        The variables that count by their identity, because the function uses them up; see `used_up_since`.

    Attributes
    ----------
    digest : bytes
        The digest of all variables.
    is_comparable : bool
        Whether no object counts by its identity, so that another definition may have the same digest.
    """

    has_whole_clients = True  # what a loader derives from a client must get its new timeout

    def __init__(
        self, loader: Any, limit_bytes: float, earlier: LoaderInputs | None, own: Collection[str]
    ) -> None:
        super().__init__(Budget(limit_bytes))
        self._own = own
        self._limit_bytes = limit_bytes
        self._variables: dict[str, list[_Variable]] = {}
        self._exposed = {_LOADER}
        """The variables whose objects the code may modify."""
        self._absent: set[str] = set()
        self._exported: set[str] = set()
        """The environment variables that the code assigns."""
        self._tokens: _Tokens = {}
        self._earlier_tokens: _Tokens = earlier._tokens if earlier else {}
        self._is_in_library = False
        self.add_variable(_LOADER, loader)
        digests = [variable.digest for alike in self._variables.values() for variable in alike]
        self.digest = hashlib.sha256(b"".join(digests)).digest()
        self.is_comparable = not self._tokens
        self._codes = [fn.__code__ for fn in self.functions]
        # It lasts as long as the loader, and must not keep the data alive.
        self.seen, self._plain, self.scopes, self._earlier_tokens = {}, [], [], {}
        self.functions, self.variables, self.natives = [], [], []

    def has_lost(self, earlier: LoaderInputs) -> bool:
        """Return whether a variable has been deleted since an earlier state."""
        return not self._absent.isdisjoint(earlier._variables)

    def may_follow_from(self, earlier: LoaderInputs) -> bool:
        """Return whether the loader itself can have made all changes since an earlier state, as by counting its calls."""
        assigned = {name for code in self._codes for name in assigned_outside(code)}
        return all(
            old.digest == new.digest or (old.identity == new.identity and name in self._exposed)
            for name in self._variables.keys() - assigned - self._exported
            for old, new in zip(earlier._variables.get(name, ()), self._variables[name], strict=False)
        )

    def used_up_since(self, earlier: LoaderInputs) -> set[str]:
        """Return the variables whose objects were modified and hold no settings, such as a random generator or a list."""
        return {
            name
            for name, alike in self._variables.items()
            for old, new in zip(earlier._variables.get(name, ()), alike, strict=False)
            if old.digest != new.digest and old.identity == new.identity and not new.is_settings
        }

    # --- Hashing ------------------------------------------------------------------------------------------------

    def add_variable(self, name: str, value: Any, module: str | None = None) -> None:
        """Hash a variable on its own, and with its own budget."""
        outer = self._hash, self._budget, self._is_in_library
        self._hash, self._budget, self._is_in_library = hashlib.sha256(), Budget(self._limit_bytes), False
        try:
            self.add(self._token(value) if name in self._own else value)
        except (Incomparable, RecursionError):
            self._hash = hashlib.sha256(self._token(value))
        is_settings = callable(value) or issubclass(type(value), dict) or _is_record(value)
        self._variables.setdefault(name, []).append(_Variable(self._hash.digest(), id(value), is_settings))
        self._hash, self._budget, self._is_in_library = outer

    def add(self, value: Any) -> None:
        """Add a value, or else its identity, so that the rest of a container or of a user's object still counts."""
        kind = type(value)
        # Tuples, and the parts of a library's object, may be made anew each time, so their identity means nothing.
        if self._is_in_library or issubclass(kind, tuple):
            super().add(value)
            return
        before = self._hash.copy()
        try:
            super().add(value)
        except RecursionError:
            raise
        except Exception:  # an object's own code may raise anything
            self._hash = before
            self.write(b"identity", self._token(value))

    def add_object(self, value: Any) -> None:  # noqa: D102
        if only_writes(value):
            self.write(b"written", value.__qualname__.encode())
            return
        outer, self._is_in_library = self._is_in_library, not _is_record(value)
        try:
            super().add_object(value)
        finally:
            self._is_in_library = outer

    def is_new(self, value: Any) -> bool:
        """Write no number for a second visit: it would depend on the other variables."""
        return id(value) not in self.seen and super().is_new(value)

    def refuse(self, fn: types.FunctionType, error: Incomparable) -> None:
        """Go on with the other variables of a function. Each definition of it counts as another."""
        self.write(b"identity", self._token(fn))

    def _add_use(self, use: Use, value: Any, fn: types.FunctionType, done: set[object]) -> None:
        if value is ABSENT:
            self._absent.add(use.name)
        elif use.sets_literal and is_environment_lookup(use, value):
            self._exported.add(environment_variable(use.literal or ""))
        elif not _only_reads(use, value):
            self._exposed.update((use.name, *(use.path or ())))
        super()._add_use(use, value, fn, done)

    def add_generator_state(self, module: str, state: Any) -> None:
        """Add nothing: a draw elsewhere is no reason to load again."""

    def add_unloaded_edit(self, namespace: dict[str, Any]) -> None:
        """Add nothing: an edit matters once the module is reloaded."""

    def _token(self, value: Any) -> bytes:
        known = self._tokens.get(id(value)) or self._earlier_tokens.get(id(value))
        if known is None or known[0]() is not value:
            known = weakref.ref(value) if type(value).__weakrefoffset__ else lambda: value, os.urandom(16)
        self._tokens[id(value)] = known
        return known[1]


def _is_record(value: Any) -> bool:
    """Return whether an object is the user's, or only holds the user's values, as a namespace or a partial does."""
    module = type(value).__module__
    return is_local(module) or module in ("types", "argparse", "functools") or type(value) is types.MethodType


def _only_reads(use: Use, value: Any) -> bool:
    """Return whether a use takes an immutable item or attribute from an object, and so cannot modify it."""
    if use.is_store or not (use.is_lookup or use.path):
        return False
    if type(value) in _CONTAINERS:
        return (use.is_lookup or use.path == ("get",)) and has_immutable_items(value)
    attributes = getattr(value, "__dict__", {}) if _is_record(value) else {}
    name = use.path[0] if use.path else ""
    return name in attributes and has_immutable_items([attributes[name]]) and not callable(attributes[name])
