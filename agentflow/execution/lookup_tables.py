"""Arguments that a function only looks things up in, so that the calls of a chunk can share one copy.

Law: an argument counts only if it is a plain container of immutable values, and every use of its parameter in the
function's bytecode is recognised as reading.
"""

from __future__ import annotations

import dis
import functools
import types
from collections.abc import Mapping, Sequence
from typing import Any, Final

from agentflow.execution.wrappers import Wrapper
from agentflow.objects.immutable import IMMUTABLE, is_flat

__all__ = ["lookup_tables"]

_READING_METHODS: Final = frozenset({"get", "keys", "values", "items", "index", "count"})
_FRAME_READERS: Final = frozenset({"locals", "vars", "eval", "exec", "f_locals", "query"})
_PLAIN_LOADS: Final = ("LOAD_FAST", "LOAD_CONST", "LOAD_SMALL_INT", "LOAD_GLOBAL", "LOAD_DEREF")


def lookup_tables(fn: Any, kwargs: Mapping[str, Any]) -> list[Any]:
    """Return the containers among the arguments of `fn(item, **kwargs)` that the call cannot change or hand on.

    Examples
    --------
    >>> lookup_tables(lambda word, weights, seen: seen.add(weights[word]), {"weights": {"a": 1}, "seen": set()})
    [{'a': 1}]
    """
    args: tuple[Any, ...] = ()
    while type(fn) is functools.partial or isinstance(fn, Wrapper):
        if isinstance(fn, Wrapper):
            fn = fn.fn
        else:
            fn, args, kwargs = fn.func, (*fn.args, *args), {**fn.keywords, **kwargs}
    if type(fn) is not types.FunctionType or len(args) > fn.__code__.co_argcount:
        return []
    code = fn.__code__
    named = [*zip(code.co_varnames, args, strict=False), *kwargs.items()]
    mutable = [(name, value) for name, value in named if type(value) not in IMMUTABLE]
    # Another argument could hold the same container, and the function could change it there.
    if not all(is_flat(value) for _, value in mutable):
        return []
    read = _only_read(code)
    by_keyword = code.co_varnames[code.co_posonlyargcount :]
    read -= {name for name in kwargs if name not in by_keyword}
    others = {id(value) for name, value in mutable if name not in read}
    return [value for _, value in mutable if id(value) not in others]


@functools.lru_cache(maxsize=256)
def _only_read(code: types.CodeType) -> frozenset[str]:
    """Name the parameters that code only indexes, searches or iterates over."""
    names = set(code.co_varnames[: code.co_argcount + code.co_kwonlyargcount])
    parts = [code]
    for part in parts:
        parts += [each for each in part.co_consts if isinstance(each, types.CodeType)]
        if not _FRAME_READERS.isdisjoint(part.co_names):
            return frozenset()
        steps = [step for step in dis.get_instructions(part) if step.opname != "EXTENDED_ARG"]
        cells = {*part.co_cellvars, *part.co_freevars}
        for at, step in enumerate(steps):
            if step.opcode not in (*dis.haslocal, *dis.hasfree) or "LOAD" not in step.opname:
                continue
            loaded = step.argval if isinstance(step.argval, tuple) else (step.argval,)
            loaded = loaded[1:] if step.opname.startswith("STORE") else loaded
            for above, name in enumerate(reversed(loaded)):
                # Such a load hands the cell to an inner function, whose own uses are among the parts.
                is_cell = name in cells and "DEREF" not in step.opname
                if not is_cell and not _is_reading(steps[at + 1 :], above):
                    names.discard(name)
    return frozenset(names)


def _is_reading(steps: Sequence[dis.Instruction], above: int) -> bool:
    """Whether these instructions only read a value that lies under so many others on the stack."""
    if not above:
        first = steps[0]
        if first.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            return first.argval in _READING_METHODS
        if not first.opname.startswith(_PLAIN_LOADS):
            return first.opname in ("CONTAINS_OP", "GET_ITER")
    for step in steps:
        if above == 1 and (
            step.opname == "BINARY_SUBSCR" or (step.opname, step.argrepr) == ("BINARY_OP", "[]")
        ):
            return True
        if step.opcode in dis.hasjrel or step.opname.startswith(
            ("SWAP", "COPY", "STORE", "UNPACK", "RETURN")
        ):
            return False
        above += dis.stack_effect(step.opcode, step.arg)
        if above < 1:
            return False
    return False
