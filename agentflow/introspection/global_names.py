"""The names of the global variables that code reads, in its instructions and in the strings that it evaluates."""

from __future__ import annotations

import functools
import itertools
import re
import types
from collections.abc import Iterable
from typing import Final

from agentflow.introspection.bytecode import all_instructions, instructions, nested_code, string_literals

_EVALUATING_BUILTINS: Final = frozenset({"eval", "exec", "globals"})
_QUERY_METHODS: Final = frozenset({"query", "eval"})
_IDENTIFIER: Final = re.compile(r"(?<![\w.])([^\W\d]\w*)")
_QUERY_VARIABLE: Final = re.compile(r"(?<!\w)@([^\W\d]\w*)")
_FORMULA: Final = re.compile(r"~(?![/\\])")  # not a path in the home folder
_CALLED: Final = re.compile(r"(?<![\w.])([^\W\d]\w*)[\w.]*\(")


@functools.lru_cache(maxsize=1024)
def global_names(code: types.CodeType) -> tuple[str, ...]:
    """Return the globals and builtins that code reads, also in inner functions, class bodies and strings.

    `co_names` would not do: it has attributes too, and `file.read()` is not about a global `read`.

    Examples
    --------
    >>> global_names((lambda table: len(table.query("amount > @LEAST"))).__code__)
    ('len', 'LEAST')
    """
    return tuple(dict.fromkeys([*loaded_globals(code), *_quoted_names(code)]))


@functools.lru_cache(maxsize=1024)
def assigned_globals(code: types.CodeType, *, nested: bool = True) -> tuple[str, ...]:
    """Return the globals that code assigns, by default also in its inner functions."""
    steps = all_instructions(code) if nested else instructions(code)
    return tuple(step.argval for step in steps if step.opname == "STORE_GLOBAL")


@functools.lru_cache(maxsize=1024)
def assigned_attributes(code: types.CodeType) -> frozenset[str]:
    """Return the names of the attributes that code assigns, on whatever objects."""
    return frozenset(step.argval for step in all_instructions(code) if step.opname == "STORE_ATTR")


@functools.lru_cache(maxsize=1024)
def reassigned_attributes(code: types.CodeType) -> frozenset[str]:
    """Return those of the `assigned_attributes` that code also reads."""
    read = (step.argval for step in all_instructions(code) if step.opname == "LOAD_ATTR")
    return assigned_attributes(code).intersection(read)


@functools.lru_cache(maxsize=256)
def members_read(code: types.CodeType) -> frozenset[str]:
    """Return the attributes and literal keys that code reads, on whatever objects, also in its inner functions.

    Examples
    --------
    >>> sorted(members_read((lambda job: {"a": job.b, "c": job["d"], "e": job.get("f", 0)}).__code__))
    ['b', 'd', 'f', 'get']
    """
    names = set()
    for before, step in itertools.pairwise(all_instructions(code)):
        if step.opname == "LOAD_ATTR":
            names.add(step.argval)
        elif step.opname == "BINARY_SUBSCR" and before.opname == "LOAD_CONST":
            names.add(before.argval)
        elif step.opname == "LOAD_CONST" and (before.opname, before.argval) == ("LOAD_ATTR", "get"):
            names.add(step.argval)
    return frozenset(name for name in names if type(name) is str)


def attribute_names(code: types.CodeType) -> set[str]:
    """Return the names of all globals and attributes in code, also in its inner functions."""
    return {name for part in nested_code(code) for name in part.co_names}


def assigned_outside(code: types.CodeType) -> list[str]:
    """Return the globals and closure variables that code assigns, inner functions included."""
    return [step.argval for step in all_instructions(code) if step.opname in ("STORE_GLOBAL", "STORE_DEREF")]


def loaded_globals(code: types.CodeType) -> list[str]:
    """Return those of the `global_names` that are not in strings."""
    return [step.argval for step in all_instructions(code) if step.opname == "LOAD_GLOBAL"]


def formula_names(strings: Iterable[str]) -> list[str]:
    """Return the names in the model formulas among some strings, and those that the other strings then call.

    Most are columns, so they are no `global_names`, on which warnings and the cache rely.

    Examples
    --------
    >>> formula_names(["y ~ ", " + np.log(x)", "a title"])
    ['y', 'np']
    """
    patterns = {text: _IDENTIFIER if _FORMULA.search(text) else _CALLED for text in strings}
    if _IDENTIFIER not in patterns.values():
        return []
    return [name for text, pattern in patterns.items() for name in pattern.findall(text)]


def _quoted_names(code: types.CodeType) -> tuple[str, ...]:
    """Return the names that code may look up through its string literals.

    These are the `@name`s of code that calls `DataFrame.query` or `eval`, and all words of code that uses the builtins
    `eval`, `exec` or `globals`. A string that is built at run time can name others.
    """
    mentioned = attribute_names(code)
    if mentioned & _EVALUATING_BUILTINS and _EVALUATING_BUILTINS.intersection(loaded_globals(code)):
        pattern = _IDENTIFIER
    elif mentioned & _QUERY_METHODS:
        pattern = _QUERY_VARIABLE
    else:
        return ()
    strings = string_literals(code)
    own = {*code.co_varnames, *code.co_cellvars, *code.co_freevars} if "globals" not in mentioned else ()
    return tuple(dict.fromkeys(name for text in strings for name in pattern.findall(text) if name not in own))
