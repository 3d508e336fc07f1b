"""Bytecode analysis: which outside variables a code object uses, and which parameters it only reads.

Both analyses are conservative. An unrecognized use counts as reading the whole variable, or as modifying the
parameter, so a new opcode can cause a needless recomputation or copy but never a wrong result.
"""

from __future__ import annotations

import functools
import itertools
import types
from collections.abc import Iterator, Sequence
from typing import Final, Literal, NamedTuple

from agentflow.introspection.bytecode import (
    Instruction,
    code_digest,
    instructions,
    nested_code,
    string_literals,
)

_SIMPLE_LOADS: Final = frozenset({"LOAD_CONST", "LOAD_FAST"})
_ITEM_INCREMENT: Final = ("COPY", "COPY", "BINARY", "SIMPLE", "BINARY", "SWAP", "SWAP", "STORE_SUBSCR")
"""The instructions after the key in `counts[key] += 1`."""

_MAX_CACHED: Final = 4096


class Use(NamedTuple):
    """One use of a global, of a variable of an enclosing function, or of a module that the code imports."""

    scope: Literal["global", "closure", "import"]
    name: str
    """The variable's name. For an import, the module's name, with leading dots if it is relative."""
    path: tuple[str, ...] | None
    """The attributes that are accessed on it, such as `("linalg", "norm")`. None for the import statement itself."""
    is_store: bool = False
    """Whether the code only writes to it, as in `seen[key] = 1` or `calls += 1`."""
    is_unconditional: bool = False
    """Whether it comes before the first branch, loop or exception handler."""
    literal: str | None = None
    """The string by which it is indexed or with which it is called, as in `os.environ["HOME"]` or `os.getenv("HOME", "")`."""
    is_lookup: bool = False
    """Whether the code only indexes it, as in `prices[item]`."""
    sets_literal: bool = False
    """Whether the code assigns the item that `literal` names."""


class CodeAnalysis(NamedTuple):
    """The analysis of a code object, including its inner functions."""

    digest: bytes
    """Its `code_digest`."""
    uses: tuple[Use, ...]
    names: frozenset[str]
    """All global, attribute and module names in it."""
    strings: tuple[str, ...]
    """Its string literals."""
    assigned: tuple[str, ...]
    """The variables of `global` and `nonlocal` statements that it assigns and does not use otherwise."""


# Keyed by identity: equal code objects can differ, and hashing one is slow. The entry keeps the code alive.
_analyses: dict[int, tuple[types.CodeType, CodeAnalysis]] = {}


def reading_of(code: types.CodeType) -> CodeAnalysis:
    """Analyze a code object. The result is cached.

    Examples
    --------
    >>> analysis = reading_of((lambda x: np.linalg.norm(x) * RATE).__code__)
    >>> [(use.name, use.path) for use in analysis.uses]
    [('np', ('linalg', 'norm')), ('RATE', ())]
    """
    known = _analyses.get(id(code))
    if known is None:
        if len(_analyses) >= _MAX_CACHED:
            _analyses.clear()
        known = _analyses[id(code)] = code, _read(code)
    return known[1]


def _read(code: types.CodeType) -> CodeAnalysis:
    parts = list(nested_code(code))
    names = frozenset(name for part in parts for name in part.co_names)
    steps = list(map(instructions, parts))
    uses: list[Use] = []
    imported: dict[str, list[Use]] = {}
    for store, use in itertools.chain.from_iterable(map(_imports, steps)):
        uses.append(use._replace(path=None))
        imported.setdefault(store.argval, []).append(use)
        if store.opname in ("STORE_GLOBAL", "STORE_NAME"):  # other code can read it there
            uses.append(use)
    for part, own in zip(parts, steps, strict=True):
        uses += _uses(part, own, code, imported)
    if not names.isdisjoint(("locals", "vars")):
        uses += [Use("closure", name, ()) for name in code.co_freevars]
        uses += itertools.chain.from_iterable(imported.values())
    stored = {
        step.argval
        for step in itertools.chain.from_iterable(steps)
        if step.opname == "STORE_GLOBAL" or (step.opname == "STORE_DEREF" and step.argval in code.co_freevars)
    }
    assigned = tuple(sorted(stored.difference(imported, (use.name for use in uses))))
    return CodeAnalysis(
        code_digest(code), tuple(dict.fromkeys(uses)), names, tuple(string_literals(code)), assigned
    )


def _imports(steps: Sequence[Instruction]) -> Iterator[tuple[Instruction, Use]]:
    """Yield each instruction that stores an imported object, with the corresponding use."""
    for at, step in enumerate(steps):
        if step.opname != "IMPORT_NAME":
            continue
        level, members = steps[at - 2].argval, steps[at - 1].argval
        module = "." * level + step.argval
        stores = (each for each in steps[at:] if each.opname.startswith("STORE_"))
        if isinstance(members, tuple):
            for member, store in zip(members, stores, strict=False):
                yield store, Use("import", module, (member,))
        else:
            # `import a.b` binds `a`, and `import a.b as c` binds `a.b`.
            is_renamed = steps[at + 1].opname == "IMPORT_FROM"
            yield next(stores), Use("import", module if is_renamed else module.partition(".")[0], ())


def _uses(
    part: types.CodeType, steps: Sequence[Instruction], code: types.CodeType, imported: dict[str, list[Use]]
) -> Iterator[Use]:
    """Yield the uses in the instructions of `part`, which is `code` or is nested in it."""
    is_unconditional, cells = part is code, {*part.co_cellvars, *part.co_freevars}
    for at, step in enumerate(steps):
        is_unconditional &= not step.is_jump and step.opname != "PUSH_EXC_INFO"
        is_global = step.opname == "LOAD_GLOBAL"
        if not is_global and not step.loads_variable:
            continue
        name = step.argval
        after = steps[at + 1 : at + 12]
        loads = itertools.takewhile(lambda each: each.opname == "LOAD_ATTR", after)
        path = tuple(each.argval for each in loads)
        literal = _literal(after[len(path) :])
        sets_literal = literal is not None and after[len(path) + 1].opname == "STORE_SUBSCR"
        if is_global or (step.opname == "LOAD_DEREF" and name in code.co_freevars):
            is_store = _is_store(name, after)
            is_lookup = after[0].opname.startswith(_PLAIN_LOADS) and _is_reading(after, may_bind=False)
            yield Use(
                "global" if is_global else "closure",
                name,
                path,
                is_store,
                is_unconditional,
                literal,
                is_lookup,
                sets_literal,
            )
        # Any other load of a cell passes it to an inner function, whose uses are found separately.
        is_passed_on = name in cells and step.opname != "LOAD_DEREF"
        for use in () if is_passed_on else imported.get(name, ()):
            yield use._replace(
                path=(*(use.path or ()), *path),
                is_unconditional=is_unconditional,
                literal=literal,
                sets_literal=sets_literal,
            )


def _literal(after: Sequence[Instruction]) -> str | None:
    """Return the string with which these instructions index or call the value that was just loaded."""
    steps = [step for step in after if step.opname not in ("PUSH_NULL", "PRECALL")]
    if len(steps) < 2 or steps[0].opname != "LOAD_CONST" or type(steps[0].argval) is not str:
        return None
    count = 2 if steps[1].opname in _SIMPLE_LOADS else 1
    if len(steps) <= count or any(step.is_jump_target for step in after[: after.index(steps[count]) + 1]):
        return None
    is_call = (steps[count].opname, steps[count].argval) == ("CALL", count)
    is_index = count == 1 and steps[1].opname in ("BINARY_SUBSCR", "STORE_SUBSCR")
    return steps[0].argval if is_call or is_index else None


def _is_store(name: str, after: Sequence[Instruction]) -> bool:
    """Return whether the instructions after the load of a variable only write to it."""
    kinds = tuple(
        "SIMPLE" if step.opname in _SIMPLE_LOADS else "BINARY" if "BINARY" in step.opname else step.opname
        for step in after
    )
    if kinds[:3] in (("SIMPLE", "BINARY", "STORE_GLOBAL"), ("SIMPLE", "BINARY", "STORE_DEREF")):
        return bool(after[2].argval == name)
    return kinds[:2] == ("SIMPLE", "STORE_SUBSCR") or kinds[:9] == ("SIMPLE", *_ITEM_INCREMENT)


# --- parameters that are only read --------------------------------------------------------------------------

_READING_METHODS: Final = frozenset({"get", "keys", "values", "items", "index", "count"})
FRAME_READERS: Final = frozenset(
    {"locals", "vars", "eval", "exec", "f_locals", "currentframe", "_getframe", "query"}
)
_PLAIN_LOADS: Final = ("LOAD_FAST", "LOAD_CONST", "LOAD_GLOBAL", "LOAD_DEREF")


@functools.lru_cache(maxsize=256)
def read_only_parameters(
    code: types.CodeType, *, has_builtin_len: bool = False, may_bind: bool = True
) -> frozenset[str]:
    """Return the names of the parameters that code only indexes, searches or iterates over.

    If its globals are known not to redefine `len`, it may also take their length. Unless `may_bind` is false,
    it may keep a reading method for later, as in `get = table.get`.
    """
    names = set(code.co_varnames[: code.co_argcount + code.co_kwonlyargcount])
    for part in nested_code(code):
        if not FRAME_READERS.isdisjoint(part.co_names):
            return frozenset()
        steps = instructions(part)
        cells = {*part.co_cellvars, *part.co_freevars}
        for at, step in enumerate(steps):
            # Any other load of a cell passes it to an inner function, whose uses are checked separately.
            is_use = step.loads_variable and (step.argval not in cells or step.opname == "LOAD_DEREF")
            if is_use and not (
                _is_reading(steps[at + 1 :], may_bind)
                or _starts_generator(*steps[at - 1 : at + 2])
                or (has_builtin_len and _is_length(*steps[at - 1 : at + 2]))
            ):
                names.discard(step.argval)
    return frozenset(names)


def _starts_generator(before: Instruction, load: Instruction, after: Instruction) -> bool:
    """Return whether a variable is the iterable of a generator expression, where that calls `iter` itself (Python 3.15)."""
    return (
        before.opname in ("MAKE_FUNCTION", "SET_FUNCTION_ATTRIBUTE")
        and (after.opname, after.argval) == ("CALL", 0)
        and not load.is_jump_target
    )


def _is_length(before: Instruction, load: Instruction, after: Instruction) -> bool:
    """Return whether three instructions are `len(variable)`."""
    return (
        # A global that is loaded to be called takes two places on the stack.
        (before.opname, before.argval, before.stack_effect) == ("LOAD_GLOBAL", "len", 2)
        and (after.opname, after.argval) in (("PRECALL", 1), ("CALL", 1))
        and not load.is_jump_target
    )


def _is_reading(steps: Sequence[Instruction], may_bind: bool) -> bool:
    """Return whether these instructions only read the value on top of the stack."""
    first = steps[0]
    if first.opname == "LOAD_ATTR":
        # A method that is called at once takes a second place on the stack.
        return (may_bind or first.stack_effect == 1) and first.argval in _READING_METHODS
    if not first.opname.startswith(_PLAIN_LOADS):
        return first.opname in ("CONTAINS_OP", "GET_ITER")
    above = 0
    for step in steps:
        if above == 1 and step.opname == "BINARY_SUBSCR":
            return True
        if step.is_jump or step.opname.startswith(("SWAP", "COPY", "STORE", "UNPACK", "RETURN")):
            return False
        above += step.stack_effect
        if above < 1:
            return False
    return False
