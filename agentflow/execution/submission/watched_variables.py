"""Finds the variables that a function shares with the program, and tells which changes of them affect its results.

These are globals, keys of small global dicts, and variables of closures. `assignments` watches them while calls run.

An error on a correct program is a fault, so these do not count: flags such as `stop`, containers that the calls fill,
secrets such as a token, what is only logged or sets a pause, names that `cache_key` ignores, and variables that another
function assigns, such as counters and models that are loaded on first use. Nor do other changes in place, or attributes of
objects and modules.
"""

from __future__ import annotations

import functools
import re
import sys
import threading
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from types import BuiltinFunctionType, CellType, CodeType, FrameType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from agentflow.errors.url_secrets import SECRET_NAME
from agentflow.execution.fingerprints.cache_key import ignored_by
from agentflow.execution.fingerprints.calls import Fingerprinter
from agentflow.execution.reach.definitions import definitions_in
from agentflow.execution.reach.search import functions_in, is_users_function
from agentflow.execution.submission.settings_dicts import is_small_dict, keys_read, may_write
from agentflow.introspection.bytecode import nested_code
from agentflow.introspection.call_sites import only_pauses_or_logs
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.global_names import assigned_globals, assigned_outside
from agentflow.introspection.parameter_writes import WRITES
from agentflow.introspection.queries import referenced_values
from agentflow.introspection.reach import ABSENT, CONTAINERS, content_of, walk

MIN_SECRET_LENGTH: Final = 16

_FLAG_NAME: Final = re.compile(
    r"stop|cancel|abort|halt|quit|exit|pause|running|alive|going|done|finished|shut_?down|interrupt|verbose|debug|quiet",
    re.IGNORECASE,
)


class Place(NamedTuple):
    """Where a function finds a value: under a key of its globals or of a small dict, or in a cell."""

    reader: Any
    """The function. mypy would take a field of `FunctionType` for a method."""
    name: str
    """The variable in the reader's code. For a key of a dict, that of the dict."""
    holder: dict[Any, Any] | CellType
    key: Any = None

    @property
    def is_key(self) -> bool:
        """Whether it is a key of a small dict."""
        return type(self.holder) is not CellType and self.holder is not self.reader.__globals__

    @property
    def label(self) -> str:
        """The name of the variable, or the key."""
        return str(self.key) if self.is_key else self.name

    def identity(self) -> tuple[Any, ...]:
        """Return what it has in common with the place of a function that the next pass of a loop defines anew."""
        return self.reader.__code__.co_qualname, id(self.holder), self.key

    def getter(self) -> Callable[[], Any]:
        """Return a function that gives the present value, or `ABSENT`."""
        if isinstance(self.holder, CellType):
            return functools.partial(content_of, self.holder)
        return functools.partial(self.holder.get, self.key, ABSENT)


def places_read(functions: Sequence[FunctionType]) -> list[Place]:
    """List the places that functions only read, and that the program may assign."""
    uses = [(fn, use) for fn in functions for use in reading_of(fn.__code__).uses]
    # The contents of a log, a memo or a progress bar are no input.
    filled = {use.name for _, use in uses if use.is_store or not WRITES.isdisjoint(use.path or ())}
    found: dict[tuple[int, Any], Place] = {}
    for fn, use in uses:
        name = use.name
        if name in filled:
            continue
        if use.scope == "global" and _may_be_assigned(fn, name):
            found.setdefault((id(fn.__globals__), name), Place(fn, name, fn.__globals__, name))
        elif use.scope == "closure":
            cell = (fn.__closure__ or ())[fn.__code__.co_freevars.index(name)]
            found.setdefault((id(cell), None), Place(fn, name, cell))
    places = list(found.values())
    for fn, name, holder, _ in found.values():
        if not isinstance(holder, CellType) and is_small_dict(settings := holder.get(name, ABSENT)):
            keys = keys_read(functions, name, settings).intersection(settings)
            places += [Place(fn, name, settings, key) for key in keys]
    return places


def _may_be_assigned(fn: FunctionType, name: str) -> bool:
    value = fn.__globals__.get(name, ABSENT)
    if value is ABSENT or type(value) is ModuleType:
        return False
    # Our hooks replace the functions of libraries, and a cell that runs again its classes. So these count only under
    # another name than their own, as in `for metric in np.mean, np.median`.
    return _is_data(value) or _name_of(value) != name


def _name_of(code: Any) -> Any:
    return getattr(code, "__name__", None)


def _is_data(value: Any) -> bool:
    """Return whether a value is data or a function of the user's."""
    kind = type(value)
    is_code = issubclass(kind, ModuleType | type | BuiltinFunctionType) or hasattr(kind, "__get__")
    return not is_code or is_users_function(value)


class Binding:
    """The value that a place had at one or several submissions. Any thread may use it; `_lock` guards the comparison.

    Attributes
    ----------
    resubmitters : tuple or None
        The code that was running when the function was submitted again with another object in the place.
    """

    def __init__(self, place: Place) -> None:
        self.holder = place.holder  # while this exists, no other object has the id in `Place.identity`
        self.read = place.getter()
        self.value = self.read()
        self.resubmitters: tuple[CodeType, ...] | None = None
        self._different = ABSENT
        self._lock = threading.Lock()

    def note_resubmission(self, place: Place) -> None:
        """Record that this thread submits the function again."""
        frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()))
        self.resubmitters = tuple(
            frame.f_code for frame in frames if frame.f_globals is place.reader.__globals__
        )

    def has_changed(self) -> bool:
        """Return whether the place certainly has another value. Each new object is compared once."""
        with self._lock:
            now = self.read()
            if now is self.value or now is ABSENT:
                return False
            if now is self._different or differ(self.value, now):
                self._different = now
                return True
            self.value = now
            return False


def differ(old: Any, new: Any) -> bool:
    """Return whether two values certainly differ. A cell that runs again makes equal ones, or empties a memo."""
    if is_users_function(old):
        return definitions_in([old]) != definitions_in([new])
    if not _is_data(old):
        return bool(_name_of(old) != _name_of(new))
    if issubclass(type(new), CONTAINERS) and not new:
        return False
    before, after = (Fingerprinter(is_thorough=True).of_value(value)[0] for value in (old, new))
    return bool(before and after) and before != after


class Variable:
    """A place as the calls of one function in one run use it. Their code is examined only once it has changed.

    Task threads share it. Two may compute a cached property at once, with the same result.
    """

    def __init__(
        self, place: Place, binding: Binding, roots: Sequence[Any], functions: Sequence[FunctionType]
    ) -> None:
        self.place = place
        self.binding = binding
        self._roots = roots
        self._functions = functions

    def has_changed(self) -> bool:
        """Return whether a call that reads it now gets another value than at its submission, and that may matter."""
        return not self._is_meant_to_change and self.binding.has_changed()

    @property
    def is_mistake(self) -> bool:
        """Whether the program has shown that it meant each run to have its own value, and that value reaches the results."""
        return self.binding.resubmitters is not None and self._is_parameter

    @functools.cached_property
    def deserves_warning(self) -> bool:
        """Whether a change is suspect even if the function is not submitted again."""
        if type(self.place.holder) is CellType or not _is_data(self.binding.value) or self._is_flag():
            return False
        return not self._is_assigned_by(self._other_functions())

    def is_ahead_of(self, frames: Iterable[FrameType]) -> bool:
        """Return whether a call that has begun is still before a place in its code that reads the variable."""
        own = [frame for frame in frames if frame.f_code in self._reading_code]
        if not own:  # it is about to enter its function
            return True
        return any(frame.f_lasti < self._last_read_in(frame) for frame in own)

    def _last_read_in(self, frame: FrameType) -> int:
        """Return the offset at which the code of a frame last names the variable or a function that reads it."""
        names = dict.fromkeys([self.place.name, *(code.co_name for code in self._reading_code)], self)
        reads = referenced_values(frame.f_code, names, names)
        return max((step.offset for step, value in reads if value is self), default=-1)

    @functools.cached_property
    def _reading_code(self) -> set[CodeType]:
        """The code of the functions that read it, or call one that does."""

        def readers_of(name: str) -> Iterator[FunctionType]:
            for fn in self._functions:
                if name in (*reading_of(fn.__code__).names, *fn.__code__.co_freevars):
                    yield fn

        readers = walk(list(readers_of(self.place.name)), lambda fn: readers_of(fn.__name__), id)
        return {part for fn in (self._functions[0], *readers) for part in nested_code(fn.__code__)}

    @functools.cached_property
    def _is_meant_to_change(self) -> bool:
        is_ignored = any(self.place.name in ignored_by(fn) for fn in self._functions)
        return is_ignored or self._is_assigned_by(functions_in(self._roots))

    @functools.cached_property
    def _is_parameter(self) -> bool:
        """Whether the results depend on it. Read this only after a resubmission."""
        place, submitters = self.place, self.binding.resubmitters or ()
        is_incidental = all(only_pauses_or_logs(fn.__code__, place.name) for fn in self._functions)
        if is_incidental or self._is_flag() or self._is_secret():
            return False
        if type(place.holder) is CellType:  # a function beside the reader may assign it with `nonlocal`
            inner = [part for code in submitters for part in nested_code(code) if part not in submitters]
            return not any(
                place.name in part.co_freevars and place.name in assigned_outside(part) for part in inner
            )
        # A function that assigns it and then submits is like the top of a script.
        others = [fn for fn in self._other_functions() if fn.__code__ not in submitters]
        return not self._is_assigned_by(others)

    def _is_flag(self) -> bool:
        return type(self.binding.value) is bool and bool(_FLAG_NAME.search(self.place.label))

    def _is_secret(self) -> bool:
        value = self.binding.value
        is_word = isinstance(value, str) and len(value) < MIN_SECRET_LENGTH  # as in `for token in words`
        return not is_word and bool(SECRET_NAME.search(self.place.label))

    def _other_functions(self) -> list[FunctionType]:
        """List the functions of the reader's module, which a thread or a callback may run."""
        return functions_in(
            [value for value in list(self.place.reader.__globals__.values()) if callable(value)]
        )

    def _is_assigned_by(self, functions: Sequence[FunctionType]) -> bool:
        place = self.place
        if type(place.holder) is CellType:
            sharing = [fn for fn in functions if any(cell is place.holder for cell in fn.__closure__ or ())]
            return any(place.name in assigned_outside(fn.__code__) for fn in sharing)
        if place.is_key:
            users = [fn for fn in functions if place.name in reading_of(fn.__code__).names]
            return may_write(functions_in(users), place.name, place.key)
        neighbours = [fn for fn in functions if fn.__globals__ is place.holder]
        return any(place.name in assigned_globals(fn.__code__) for fn in neighbours)
