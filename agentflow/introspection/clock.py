"""Finds out whether the user's code asks for the date or the time of day, other than to time itself or to log.

The clocks are native and called everywhere, so they have no hooks. Instead, each reading in the code is followed to where it
is used. It is harmless if it only reaches a message, or is subtracted from or compared with another reading. Variables,
attributes and helpers are followed by their names, through all the functions of a call.
"""

from __future__ import annotations

import datetime
import functools
import inspect
import re
import time
from collections.abc import Iterable, Iterator, Sequence
from types import CodeType, FunctionType, MethodType
from typing import Any, Final, NamedTuple

from agentflow.introspection.bytecode import nested_code
from agentflow.introspection.code_reading import Use, reading_of
from agentflow.introspection.expressions import Expressions
from agentflow.introspection.reach import ABSENT, cells_of, value_of

_TIMERS: Final = frozenset({"time", "time_ns"})
_NOW: Final = frozenset({"now", "today", "utcnow"})
_DEFAULT_TO_NOW: Final = {"asctime": 0, "ctime": 0, "gmtime": 0, "localtime": 0, "strftime": 1}
"""The functions of `time` that read the clock if they get only this many arguments."""
_NAMES: Final = _TIMERS | _NOW | _DEFAULT_TO_NOW.keys()
_DATE_PACKAGES: Final = frozenset({"arrow", "datetime", "django", "pandas", "pendulum"})
_PARSERS: Final = frozenset({"Period", "Timestamp", "bdate_range", "date_range", "datetime64", "to_datetime"})
"""They take one of the `_WORDS` for a date."""
_WORDS: Final = frozenset({"now", "today"})

_MESSAGES: Final = frozenset(
    {
        *("print", "display", "echo"),
        *("log", "debug", "info", "warn", "warning", "error", "exception", "critical"),
        *("set_description", "set_postfix", "sleep"),
    }
)
_SQL: Final = re.compile(
    r"(?is)\b(?:select|where)\b.*?(\bcurrent_(?:date|time|timestamp)\b|\b(?:now|today|getdate|curdate)\(\)|'now')"
)

_QUERY: Final = re.compile(r"""[<>]=?\s*(['"](?:now|today)['"])""")
_STREAMS: Final = frozenset({"stderr", "stdout", "tqdm"})


# Pickled into homes: its module, its name and the order of its fields must stay.
class ClockUse(NamedTuple):
    """What asks for the time, and the parameter of the task's function that takes its place if it is passed."""

    clock: str
    unless: str = ""


def clock_in(
    functions: Sequence[FunctionType], strings: Sequence[str], variables: Iterable[Any]
) -> tuple[ClockUse, ...]:
    """Return what asks for the time in a call's functions, the first of which is its own, and in their strings.

    Examples
    --------
    >>> def timed():
    ...     began = time.time()
    ...     return time.time() - began
    >>> clock_in([timed], [], []), clock_in([lambda due, now=None: (now or time.time()) > due], [], [])
    ((), (ClockUse(clock='time()', unless='now'),))
    """
    for text in strings:
        if found := _SQL.search(text) or _QUERY.search(text):
            return (ClockUse(found[1]),)
    if (word := word_for_now(variables)) and parses_dates(functions):
        return (ClockUse(word),)
    clocks = frozenset(each for fn in functions for each in _clocks_of(fn))
    if not clocks and _WORDS.isdisjoint(strings):
        return ()
    return _harmful(tuple(fn.__code__ for fn in functions), clocks)


def parses_dates(functions: Iterable[FunctionType]) -> bool:
    """Return whether some functions name a parser that takes a `word_for_now`."""
    return any(not _PARSERS.isdisjoint(reading_of(fn.__code__).names) for fn in functions)


def word_for_now(values: Iterable[Any]) -> str:
    """Return the `repr` of the first value that pandas and NumPy would take for the current date, or ""."""
    return next((repr(each) for each in values if type(each) is str and each in _WORDS), "")


class _Clock(NamedTuple):
    """The own name of a clock, and how code calls it: as `alias`, or as `owner.alias`."""

    name: str
    alias: str
    owner: str


def _clocks_of(fn: FunctionType) -> Iterator[_Clock]:
    cells = cells_of(fn)
    for use in reading_of(fn.__code__).uses:
        may_be_clock = use.path == () or (use.path and use.path[-1] in _NAMES)
        if may_be_clock and (clock := _clock_named(use, value_of(use, fn, cells))):
            # What a function imports itself may have any name.
            *_, owner, alias = ("", use.name, *(use.path or ()))
            yield _Clock(clock, alias, "" if use.scope == "import" else owner)


def _clock_named(use: Use, value: Any) -> str:
    """Return the name of the clock that a use of a variable leads to, or ""."""
    path = use.path or ()
    if not path:
        if not inspect.isbuiltin(value) and type(value) not in (FunctionType, MethodType):
            return ""
        name, owner = value.__name__, getattr(value, "__self__", None) or inspect.getmodule(value)
    elif value is ABSENT:  # the task will import it
        return path[-1] if use.name.partition(".")[0] in _DATE_PACKAGES and path[-1] in _NOW else ""
    else:
        name, owner = path[-1], value
        for each in path[:-1]:
            owner = inspect.getattr_static(owner, each, None)
    if owner is time:
        return name if name in _NAMES else ""
    if inspect.ismodule(owner):
        return name if name in _NOW and owner.__name__.partition(".")[0] in _DATE_PACKAGES else ""
    kind = owner if isinstance(owner, type) else type(owner)
    is_date = issubclass(kind, datetime.date) or str(kind.__module__).partition(".")[0] in _DATE_PACKAGES
    return name if name in _NOW and is_date else ""


class _Value(NamedTuple):
    """An expression whose value depends on a clock."""

    code: Expressions
    name: str
    """That of the function."""
    at: int


@functools.lru_cache(256)
def _harmful(functions: tuple[CodeType, ...], clocks: frozenset[_Clock]) -> tuple[ClockUse, ...]:
    flow = _Flow(functions)
    readings = [(clock.name, each) for clock in sorted(clocks) for each in flow.readings(clock)]
    readings += flow.parsed_words()
    # A difference is harmless if both sides depend on a clock, which is known only when all have been followed.
    for clock, reading in readings:
        flow.follow(reading, clock)
    return tuple(
        ClockUse(f"{clock}()" if clock in _NAMES else clock, _default_of(reading, functions[0]))
        for clock, reading in readings
        if flow.follow(reading, clock)
    )


def _default_of(reading: _Value, function: CodeType) -> str:
    """Return the function's parameter if a reading is made only without it, as in `today or date.today()`."""
    steps = [each for each in reading.code.steps[: reading.at + 1] if each.opname not in ("COPY", "TO_BOOL")]
    at = max((at for at, step in enumerate(steps) if step.is_jump or step.is_jump_target), default=0)
    jump, test = steps[at], steps[at - 1]
    skips_if_given = "IF_TRUE" in jump.opname or "IF_NOT_NONE" in jump.opname
    if reading.name != function.co_name or not (skips_if_given and test.opname == "LOAD_FAST"):
        return ""
    is_assigned = any(each.opname == "STORE_FAST" and each.argval == test.argval for each in steps)
    parameters = function.co_varnames[: function.co_argcount + function.co_kwonlyargcount]
    return test.argval if test.argval in parameters and not is_assigned else ""


class _Flow:
    """The values that depend on a clock, in the code of one call. The thread that made it owns it."""

    def __init__(self, functions: tuple[CodeType, ...]) -> None:
        self._own_name = functions[0].co_name
        self._bodies = [(Expressions(code), code) for each in functions for code in nested_code(each)]
        self._dependent: set[_Value] = set()
        self._appends = any("a" in code.co_consts for _, code in self._bodies)

    def readings(self, clock: _Clock) -> Iterator[_Value]:
        """Yield the calls of a clock, and the places where it is passed on as a function."""
        for load in self._loads(clock.alias):
            code, call = load.code, load.code.enclosing(load.at)
            if clock.owner and code.steps[load.at - 1].argval != clock.owner:
                continue
            if call is not None and code.steps[call].opname == "LOAD_ATTR":  # the module, in `time.sleep`
                continue
            if call is None or code.callee(call) != clock.alias:
                yield load
            elif len(code.operands(call)) - 1 <= _DEFAULT_TO_NOW.get(clock.name, 9):
                yield load._replace(at=call)

    def parsed_words(self) -> list[tuple[str, _Value]]:
        """List the calls that turn a word into the current date, and the comparisons in which pandas does."""
        return [
            (repr(step.argval), _Value(code, function.co_name, outer))
            for code, function in self._bodies
            for at, step in enumerate(code.steps)
            if step.opname == "LOAD_CONST" and type(step.argval) is str and step.argval in _WORDS
            if (outer := code.enclosing(at)) is not None
            if code.callee(outer) in _PARSERS or code.steps[outer].argval in ("<", "<=", ">", ">=")
        ]

    def follow(self, reading: _Value, clock: str) -> bool:
        """Follow a reading, and return whether it may reach the result or an effect."""
        waiting, seen, is_harmful = [reading], {reading}, False
        while waiting:
            value = waiting.pop()
            self._dependent.add(value)
            following = self._next(value, is_timer=clock in _TIMERS)
            is_harmful |= following is None
            waiting += set(following or ()) - seen
            seen.update(following or ())
        return is_harmful

    def _next(self, value: _Value, *, is_timer: bool) -> list[_Value] | None:
        """List the expressions that a value passes into directly. Return None if it decides something, or leaves the call."""
        code, own = value.code, value.code.steps[value.at].opname
        if own == "RAISE_VARARGS":  # it is in the message of an error, and a call that fails is not stored
            return []
        if own == "RERAISE" or value.at + 1 == len(code.steps):
            return None  # the trail has led into code that only cleans up
        after = code.steps[value.at + 1]
        if after.opname == "POP_TOP":  # a date may have gone into the name of a file
            return [] if is_timer else None
        if after.opname in ("RETURN_VALUE", "YIELD_VALUE"):
            callers = [] if value.name == self._own_name else self._loads(value.name)
            return callers or None
        if (target := self._target(value)) is not None:
            name, is_local = target
            return self._loads(name) or ([] if is_local or is_timer else None)
        if (outer := code.enclosing(value.at)) is None:
            return None
        step, callee = code.steps[outer], code.callee(outer)
        if self._is_message(code, outer):
            return []
        compares = step.opname == "COMPARE_OP" or step.operator in ("-", "-=")
        if compares and all(value._replace(at=each) in self._dependent for each in code.operands(outer)):
            return []
        if step.is_jump:
            return None
        return self._parameters(value, outer, callee) or [value._replace(at=outer)]

    def _is_message(self, code: Expressions, call: int) -> bool:
        """Return whether a call logs. What goes to a file is part of the result, unless the code appends to files."""
        callee = code.callee(call)
        if callee == "write":
            file: int | None = code.operands(call)[0] - 1
        else:
            file = code.keyword(call, "file") if callee == "print" else None
        if file is None:
            return callee in _MESSAGES
        return self._appends or code.steps[file].argval in _STREAMS

    def _target(self, value: _Value) -> tuple[str, bool] | None:
        """Return the variable, attribute or container to which a value is assigned, and whether it is a variable."""
        steps = value.code.steps[value.at + 1 : value.at + 5]
        if steps[0].opname in ("STORE_FAST", "STORE_DEREF", "STORE_GLOBAL", "STORE_NAME"):
            return steps[0].argval, True
        for at, step in enumerate(steps[1:], 1):
            if step.opname in ("STORE_ATTR", "STORE_SUBSCR") and value.code.contains(
                value.at + 1 + at, value.at + 1
            ):
                return (step if step.opname == "STORE_ATTR" else steps[at - 2]).argval, False
        return None

    def _parameters(self, value: _Value, call: int, callee: str) -> list[_Value]:
        """List the uses of the parameter that receives a value, if it is passed to a helper; all, if it has a keyword."""
        found = []
        for code, function in self._bodies:
            if function.co_name == callee and (position := value.code.operands(call).index(value.at)):
                count = function.co_argcount + function.co_kwonlyargcount
                names = [each for each in function.co_varnames[:count] if each not in ("self", "cls")]
                is_exact = len(names) == len(value.code.operands(call)) - 1
                for name in names[position - 1 : position] if is_exact else names:
                    found += [each for each in self._loads(name) if each.code is code]
        return found

    def _loads(self, name: str) -> list[_Value]:
        return [
            _Value(code, function.co_name, at)
            for code, function in self._bodies
            for at, step in enumerate(code.steps)
            if step.opname in ("LOAD_FAST", "LOAD_FAST_CHECK", "LOAD_DEREF", "LOAD_GLOBAL", "LOAD_ATTR")
            and step.argval == name
        ]
