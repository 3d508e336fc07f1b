"""What a code object does and which outside variables it uses, read from its bytecode.

Law: a use that is not recognised counts as reading the whole variable. New opcodes can therefore cause a needless
recomputation, but no variable is missed.
"""

from __future__ import annotations

import dis
import hashlib
import itertools
import types
from collections.abc import Iterator, Sequence
from typing import Any, Final, Literal, NamedTuple

__all__ = ["Reading", "Use", "reading_of"]

_VARIABLE_OPCODES: Final = frozenset({*dis.haslocal, *dis.hasfree})
_JUMPS: Final = frozenset({*dis.hasjrel, *dis.hasjabs})
_GLOBAL_LOADS: Final = frozenset({"LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"})
_CELL_LOADS: Final = frozenset({"LOAD_DEREF", "LOAD_CLASSDEREF", "LOAD_FROM_DICT_OR_DEREF"})
_ATTRIBUTE_LOADS: Final = frozenset({"LOAD_ATTR", "LOAD_METHOD"})
_SIMPLE_LOADS: Final = frozenset(
    {"LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT", "LOAD_FAST", "LOAD_FAST_BORROW"}
)
_ITEM_INCREMENT: Final = ("COPY", "COPY", "BINARY", "SIMPLE", "BINARY", "SWAP", "SWAP", "STORE_SUBSCR")
"""The instructions after the key in `counts[key] += 1`."""

_CACHED_AT_MOST: Final = 4096


class Use(NamedTuple):
    """One use of a global, of a variable of an enclosing function, or of a module that the code imports."""

    scope: Literal["global", "closure", "import"]
    name: str
    """The variable; for an import the module, with the leading dots of a relative one."""
    path: tuple[str, ...] | None
    """The attributes that follow, as `("linalg", "norm")`. None for the import statement itself."""
    is_store: bool = False
    """Whether the code only stores into it: `seen[key] = 1`, `calls += 1`."""
    is_unconditional: bool = False
    """Whether it comes before the first branch or loop."""


class Reading(NamedTuple):
    """What is known of a code object, its inner functions included."""

    digest: bytes
    """Of its instructions and constants; the file and the line numbers do not count."""
    uses: tuple[Use, ...]
    names: frozenset[str]
    """All global, attribute and module names in it."""
    strings: tuple[str, ...]
    """Its string literals."""


# Keyed by identity: equal code objects can differ, and hashing one is slow. The entry keeps the code alive.
_readings: dict[int, tuple[types.CodeType, Reading]] = {}


def reading_of(code: types.CodeType) -> Reading:
    """Analyse a code object, once.

    Examples
    --------
    >>> reading = reading_of((lambda x: np.linalg.norm(x) * RATE).__code__)
    >>> [(use.name, use.path) for use in reading.uses]
    [('np', ('linalg', 'norm')), ('RATE', ())]
    """
    known = _readings.get(id(code))
    if known is None:
        if len(_readings) >= _CACHED_AT_MOST:
            _readings.clear()
        known = _readings[id(code)] = code, _read(code)
    return known[1]


def _read(code: types.CodeType) -> Reading:
    constants = list(_constants(code))
    parts = [each for each in constants if isinstance(each, types.CodeType)]
    names = frozenset(name for part in parts for name in part.co_names)
    steps = [[step for step in dis.get_instructions(part) if step.opname != "EXTENDED_ARG"] for part in parts]
    uses: list[Use] = []
    imported: dict[str, list[Use]] = {}
    for store, use in itertools.chain.from_iterable(map(_imports, steps)):
        uses.append(use._replace(path=None))
        imported.setdefault(_variables(store)[0], []).append(use)
        if store.opname in ("STORE_GLOBAL", "STORE_NAME"):  # other code can read it there
            uses.append(use)
    for part, own in zip(parts, steps, strict=True):
        uses += _uses(part, own, code, imported)
    if not names.isdisjoint(("locals", "vars")):
        uses += [Use("closure", name, ()) for name in code.co_freevars]
        uses += itertools.chain.from_iterable(imported.values())
    digest = hashlib.sha256(ascii(_plain(code)).encode()).digest()
    return Reading(digest, tuple(dict.fromkeys(uses)), names, tuple(c for c in constants if type(c) is str))


def _constants(value: Any) -> Iterator[Any]:
    """Yield a code object and everything among its constants, recursively."""
    yield value
    if isinstance(value, types.CodeType | tuple | frozenset):
        for each in value.co_consts if isinstance(value, types.CodeType) else value:
            yield from _constants(each)


def _plain(value: Any) -> Any:
    """Turn code or one of its constants into data whose `repr` is the same in every process."""
    if isinstance(value, frozenset):
        return sorted(map(ascii, value))
    if not isinstance(value, types.CodeType):
        return value
    constants = list(map(_plain, value.co_consts))
    if "__firstlineno__" in value.co_names and not value.co_flags & 1:  # a class body, from Python 3.13 on
        return value.co_name, _class_body(value), _layout(value)
    return value.co_name, value.co_code, constants, _layout(value)


def _layout(code: types.CodeType) -> tuple[Any, ...]:
    variables = code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars
    signature = code.co_flags, code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount
    return variables, signature, code.co_exceptiontable


def _class_body(code: types.CodeType) -> list[Any]:
    """List the instructions of a class body, without the one that loads its line number."""
    return [
        (step.opname, _plain(step.argval))
        for step, following in itertools.pairwise(dis.get_instructions(code))
        if following.argval != "__firstlineno__"
    ]


def _variables(step: dis.Instruction) -> tuple[str, ...]:
    """Return the variables of an instruction; one such as `LOAD_FAST_LOAD_FAST` has two."""
    return step.argval if isinstance(step.argval, tuple) else (step.argval,)


def _imports(steps: Sequence[dis.Instruction]) -> Iterator[tuple[dis.Instruction, Use]]:
    """Yield each instruction that stores something imported, with what it stores."""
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
    part: types.CodeType,
    steps: Sequence[dis.Instruction],
    code: types.CodeType,
    imported: dict[str, list[Use]],
) -> Iterator[Use]:
    """Yield the uses in the instructions of `part`, which is `code` or lies inside it."""
    is_unconditional, cells = part is code, {*part.co_cellvars, *part.co_freevars}
    for at, step in enumerate(steps):
        is_unconditional &= step.opcode not in _JUMPS
        is_global = step.opname in _GLOBAL_LOADS
        if not is_global and not (step.opcode in _VARIABLE_OPCODES and "LOAD" in step.opname):
            continue
        *others, name = _variables(step)
        after = steps[at + 1 : at + 12]
        loads = itertools.takewhile(lambda each: each.opname in _ATTRIBUTE_LOADS, after)
        path = tuple(each.argval for each in loads)
        if is_global or (step.opname in _CELL_LOADS and name in code.co_freevars):
            is_store = _is_store(name, after)
            yield Use("global" if is_global else "closure", name, path, is_store, is_unconditional)
        # Other loads of a cell hand it to an inner function, whose own uses count.
        is_handed_on = name in cells and step.opname not in _CELL_LOADS
        for use in () if is_handed_on else imported.get(name, ()):
            yield use._replace(path=(*(use.path or ()), *path), is_unconditional=is_unconditional)
        if others and step.opname.startswith("LOAD"):
            yield from imported.get(others[0], ())


def _is_store(name: str, after: Sequence[dis.Instruction]) -> bool:
    """Whether the instructions after the load of a variable only store into it."""
    kinds = tuple(
        "SIMPLE" if step.opname in _SIMPLE_LOADS else "BINARY" if "BINARY" in step.opname else step.opname
        for step in after
    )
    if kinds[:3] in (("SIMPLE", "BINARY", "STORE_GLOBAL"), ("SIMPLE", "BINARY", "STORE_DEREF")):
        return bool(after[2].argval == name)
    return kinds[:2] == ("SIMPLE", "STORE_SUBSCR") or kinds[:9] == ("SIMPLE", *_ITEM_INCREMENT)
