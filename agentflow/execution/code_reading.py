"""Bytecode analysis: which outside variables a code object uses, and which parameters it only reads.

Both analyses are conservative. An unrecognized use counts as reading the whole variable, or as modifying the
parameter, so a new opcode can cause a needless recomputation or copy but never a wrong result.
"""

from __future__ import annotations

import dis
import functools
import hashlib
import itertools
import types
from collections.abc import Iterator, Sequence
from typing import Any, Final, Literal, NamedTuple

from agentflow._util.global_names import GLOBAL_LOADS, nested_code, string_literals

__all__ = ["CodeAnalysis", "Use", "read_only_parameters", "reading_of"]

_VARIABLE_OPCODES: Final = frozenset({*dis.haslocal, *dis.hasfree})
_JUMPS: Final = frozenset({*dis.hasjrel, *dis.hasjabs})
_CELL_LOADS: Final = frozenset({"LOAD_DEREF", "LOAD_CLASSDEREF", "LOAD_FROM_DICT_OR_DEREF"})
_ATTRIBUTE_LOADS: Final = frozenset({"LOAD_ATTR", "LOAD_METHOD"})
_SIMPLE_LOADS: Final = frozenset(
    {"LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT", "LOAD_FAST", "LOAD_FAST_BORROW"}
)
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
    """Whether it comes before the first branch or loop."""
    literal: str | None = None
    """The string by which it is indexed or with which it is called, as in `os.environ["HOME"]` or `os.getenv("HOME", "")`."""


class CodeAnalysis(NamedTuple):
    """The analysis of a code object, including its inner functions."""

    digest: bytes
    """The digest of its instructions and constants. The file name and line numbers are ignored."""
    uses: tuple[Use, ...]
    names: frozenset[str]
    """All global, attribute and module names in it."""
    strings: tuple[str, ...]
    """Its string literals."""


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
    steps = list(map(_instructions, parts))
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
    return CodeAnalysis(digest, tuple(dict.fromkeys(uses)), names, tuple(string_literals(code)))


def _instructions(code: types.CodeType) -> list[dis.Instruction]:
    return [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]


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
    part: types.CodeType,
    steps: Sequence[dis.Instruction],
    code: types.CodeType,
    imported: dict[str, list[Use]],
) -> Iterator[Use]:
    """Yield the uses in the instructions of `part`, which is `code` or is nested in it."""
    is_unconditional, cells = part is code, {*part.co_cellvars, *part.co_freevars}
    for at, step in enumerate(steps):
        is_unconditional &= step.opcode not in _JUMPS
        is_global = step.opname in GLOBAL_LOADS
        if not is_global and not (step.opcode in _VARIABLE_OPCODES and "LOAD" in step.opname):
            continue
        *others, name = _variables(step)
        after = steps[at + 1 : at + 12]
        loads = itertools.takewhile(lambda each: each.opname in _ATTRIBUTE_LOADS, after)
        path = tuple(each.argval for each in loads)
        literal = _literal(after[len(path) :])
        if is_global or (step.opname in _CELL_LOADS and name in code.co_freevars):
            is_store = _is_store(name, after)
            yield Use("global" if is_global else "closure", name, path, is_store, is_unconditional, literal)
        # Any other load of a cell passes it to an inner function, whose uses are found separately.
        is_passed_on = name in cells and step.opname not in _CELL_LOADS
        for use in () if is_passed_on else imported.get(name, ()):
            yield use._replace(
                path=(*(use.path or ()), *path), is_unconditional=is_unconditional, literal=literal
            )
        if others and step.opname.startswith("LOAD"):
            yield from imported.get(others[0], ())


def _literal(after: Sequence[dis.Instruction]) -> str | None:
    """Return the string with which these instructions index or call the value that was just loaded."""
    steps = [step for step in after if step.opname not in ("PUSH_NULL", "PRECALL")]
    if len(steps) < 2 or steps[0].opname != "LOAD_CONST" or type(steps[0].argval) is not str:
        return None
    count = 2 if steps[1].opname in _SIMPLE_LOADS else 1
    if len(steps) <= count or any(step.is_jump_target for step in after[: after.index(steps[count]) + 1]):
        return None
    is_call = (steps[count].opname, steps[count].arg) == ("CALL", count)
    return steps[0].argval if is_call or (count == 1 and _is_indexing(steps[1])) else None


def _is_indexing(step: dis.Instruction) -> bool:
    return step.opname == "BINARY_SUBSCR" or (step.opname, step.argrepr) == ("BINARY_OP", "[]")


def _is_store(name: str, after: Sequence[dis.Instruction]) -> bool:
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
_FRAME_READERS: Final = frozenset({"locals", "vars", "eval", "exec", "f_locals", "query"})
_PLAIN_LOADS: Final = ("LOAD_FAST", "LOAD_CONST", "LOAD_SMALL_INT", "LOAD_GLOBAL", "LOAD_DEREF")


@functools.lru_cache(maxsize=256)
def read_only_parameters(code: types.CodeType) -> frozenset[str]:
    """Return the names of the parameters that code only indexes, searches or iterates over."""
    names = set(code.co_varnames[: code.co_argcount + code.co_kwonlyargcount])
    for part in nested_code(code):
        if not _FRAME_READERS.isdisjoint(part.co_names):
            return frozenset()
        steps = _instructions(part)
        cells = {*part.co_cellvars, *part.co_freevars}
        for at, step in enumerate(steps):
            if step.opcode not in _VARIABLE_OPCODES or "LOAD" not in step.opname:
                continue
            loaded = _variables(step)
            loaded = loaded[1:] if step.opname.startswith("STORE") else loaded
            for above, name in enumerate(reversed(loaded)):
                # Such a load passes the cell to an inner function, whose uses are checked separately.
                is_cell = name in cells and "DEREF" not in step.opname
                if not is_cell and not _is_reading(steps[at + 1 :], above):
                    names.discard(name)
    return frozenset(names)


def _is_reading(steps: Sequence[dis.Instruction], above: int) -> bool:
    """Return whether these instructions only read the stack value that has `above` other values on top of it."""
    if not above:
        first = steps[0]
        if first.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            return first.argval in _READING_METHODS
        if not first.opname.startswith(_PLAIN_LOADS):
            return first.opname in ("CONTAINS_OP", "GET_ITER")
    for step in steps:
        if above == 1 and _is_indexing(step):
            return True
        if step.opcode in dis.hasjrel or step.opname.startswith(
            ("SWAP", "COPY", "STORE", "UNPACK", "RETURN")
        ):
            return False
        above += dis.stack_effect(step.opcode, step.arg)
        if above < 1:
            return False
    return False
