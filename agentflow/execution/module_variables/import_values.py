"""Reads from a module's file how an import makes the value of a variable.

Some values are made anew by each import, as with `getpid()` or `mkdtemp()`. Processes that shared one would overwrite each
other's files, so each keeps its own. Others are the same each time, so that the program can tell whether it has changed them.
"""

from __future__ import annotations

import ast
import functools
import importlib.util
import sys
from collections.abc import Iterable, Iterator
from types import ModuleType
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.execution.reach.finding import ModuleVariable, is_imported
from agentflow.introspection.reach import ABSENT, walk
from agentflow.introspection.statements import Definition, chain_of, name_called, names_in, tree_of, writes_in

_UNIQUE: Final = frozenset(
    {
        *(
            "current_process",
            "getpid",
            "token_bytes",
            "token_hex",
            "token_urlsafe",
            "urandom",
            "uuid1",
            "uuid4",
        ),
        *("NamedTemporaryFile", "TemporaryDirectory", "mkdtemp", "mkstemp", "mktemp"),
    }
)
"""The functions from which a module makes a name that no other process has."""

_CLOCKS: Final = frozenset({"monotonic", "now", "perf_counter", "time", "time_ns", "today", "utcnow"})

_PURE: Final = frozenset(
    {
        *(
            "Path",
            "PurePath",
            "abspath",
            "dirname",
            "expanduser",
            "home",
            "join",
            "joinpath",
            "normpath",
            "resolve",
        ),
        *("bool", "dict", "float", "frozenset", "int", "list", "set", "str", "tuple"),
        *("Decimal", "UUID", "date", "datetime", "timedelta"),
    }
)
"""The functions that may be called again to learn a file's value."""

_PURE_MODULES: Final = frozenset({"decimal", "os", "path", "pathlib", "uuid"})

UNKNOWN: Final = object()

_Name: TypeAlias = tuple[str, str]
"""A module, and a global in it."""


class Varying(NamedTuple):
    """What differs in a value from one import to the next.

    Attributes
    ----------
    is_unique : bool
        Whether it is made from something that no other process has.
    names : frozenset of str
        The variables, attributes and keys behind it that are made from that or from the clock.
    constants : frozenset of str
        The attributes and keys that are made from neither, nor from an argument.
    """

    is_unique: bool = False
    names: frozenset[str] = frozenset()
    constants: frozenset[str] = frozenset()


def varying_in(variables: Iterable[ModuleVariable]) -> Varying:
    """Examine the statements that make some globals, with the functions, classes and other globals that those use."""
    names = [(each.module, each.path[0]) for each in variables]
    return _varying_in(tuple(statement for name in _names_behind(names) for statement in _bindings_of(*name)))


@functools.lru_cache(1024)
def _varying_in(statements: tuple[ast.stmt, ...]) -> Varying:
    nodes = [node for statement in statements for node in ast.walk(statement)]
    renamed = {
        node.asname or node.name for node in nodes if isinstance(node, ast.alias) and node.name in _UNIQUE
    }
    is_unique = any(not _called_in(each).isdisjoint(_UNIQUE | renamed) for each in statements)
    sources = _UNIQUE | _CLOCKS | renamed
    pairs = [pair for each in statements for pair in _named_values(each)]
    varying = {name for name, value in pairs if not _called_in(value).isdisjoint(sources)}
    while new := {name for name, value in pairs if name not in varying and names_in(value) & varying}:
        varying |= new
    parameters = {node.arg for node in nodes if isinstance(node, ast.arg)}
    given = {name for name, value in pairs if names_in(value) & parameters}
    return Varying(is_unique, frozenset(varying), frozenset({name for name, _ in pairs} - varying - given))


def _called_in(tree: ast.AST) -> set[str]:
    """Return the functions that some source calls, or passes on as `default_factory=` does."""
    nodes = list(ast.walk(tree))
    passed = (name for node in nodes if isinstance(node, ast.keyword) for name in chain_of(node.value)[-1:])
    return {*passed, *(name_called(node) for node in nodes if isinstance(node, ast.Call))}


def _named_values(statement: ast.stmt) -> Iterator[tuple[str, ast.AST]]:
    """Yield each variable, attribute, key, keyword and definition in a statement, with the source of its value."""
    for write in writes_in(statement):
        yield from ((name, value) for name in write.chain[-1:] for value in write.values)
    for node in ast.walk(statement):
        match node:
            case ast.Dict(keys=keys, values=values):
                pairs = zip(keys, values, strict=True)
                yield from ((str(key.value), value) for key, value in pairs if isinstance(key, ast.Constant))
            case ast.keyword(arg=str(name), value=value):
                yield name, value
            case ast.alias(name=original, asname=str(name)):
                yield name, ast.Name(original)
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                yield node.name, node


def value_in_file(variable: ModuleVariable) -> Any:
    """Return the value that an import gives a variable, `ABSENT` if it gives none, or `UNKNOWN`."""
    return _value_in(_tree_of(variable.module), variable)


@functools.lru_cache(1024)
def _value_in(tree: ast.AST, variable: ModuleVariable) -> Any:
    module, (first, *attributes) = variable.module, variable.path
    statements = _bindings_of(module, first)
    if not statements:
        has_others = "*" in _bindings_in(tree) or not _bindings_in(tree)
        return UNKNOWN if attributes or has_others else ABSENT
    for name in attributes:
        classes = [each for each in statements if isinstance(each, ast.ClassDef)]
        statements = _bindings_in(classes[0]).get(name, []) if len(classes) == len(statements) == 1 else []
    return _evaluated(module, statements, tree)


def _evaluated(module: str, statements: list[ast.stmt], tree: ast.AST, depth: int = 8) -> Any:
    """Return the value of the only statement that binds a name, if that is a simple assignment which always runs."""
    match statements:
        case [ast.Assign(targets=[ast.Name()], value=value) | ast.AnnAssign(value=ast.expr() as value)]:
            is_pure = _called_in(value) <= _PURE and "environ" not in names_in(value)
        case _:
            return UNKNOWN
    if not (depth and is_pure) or _is_conditional(statements[0], tree):
        return UNKNOWN
    namespace = vars(sys.modules[module])
    inputs = {"__file__": namespace["__file__"]}
    for name in {node.id for node in ast.walk(value) if isinstance(node, ast.Name)}:
        if not (own := _bindings_of(module, name)):  # it is built in, or is `__file__`
            continue
        is_imported_name = all(isinstance(each, ast.Import | ast.ImportFrom) for each in own)
        if is_imported_name and name in _PURE | _PURE_MODULES and not _imported_by(module, name):
            inputs[name] = namespace.get(name)
        elif (found := _evaluated(module, own, tree, depth - 1)) is not UNKNOWN:
            inputs[name] = found
        else:
            return UNKNOWN
    try:
        return eval(compile(ast.Expression(value), namespace["__file__"], "eval"), inputs)
    except Exception:  # it needs something that only the import has, or the file is being edited
        return UNKNOWN


def _is_conditional(statement: ast.stmt, tree: ast.AST) -> bool:
    bodies = [
        each.body
        for each in (tree, *ast.iter_child_nodes(tree))
        if isinstance(each, ast.Module | ast.ClassDef)
    ]
    return not any(statement in body for body in bodies)


# --- The statements behind a name -------------------------------------------------------------------------------


def _names_behind(names: Iterable[_Name]) -> Iterator[_Name]:
    def following(name: _Name) -> Iterator[_Name]:
        module, own = name
        yield from _imported_by(module, own)
        namespace = vars(sys.modules[module])
        for statement in _bindings_of(module, own):
            used = _names_used(statement)
            yield from ((module, each) for each in used)
            others = (value for each in used if type(value := namespace.get(each)) is ModuleType)
            yield from (
                (other.__name__, each) for other in others if is_imported(other.__name__) for each in used
            )

    return walk(names, following, lambda name: name)


@functools.lru_cache(4096)
def _names_used(statement: ast.stmt) -> list[str]:
    return sorted(names_in(statement))


def _imported_by(module: str, name: str) -> list[_Name]:
    """Return the globals of the user's other modules that `from ... import` binds to a name."""
    found = []
    for statement in (*_bindings_of(module, name), *_bindings_of(module, "*")):
        if isinstance(statement, ast.ImportFrom):
            package = sys.modules[module].__package__
            try:
                other = importlib.util.resolve_name("." * statement.level + (statement.module or ""), package)
            except ImportError:  # the module's own import has failed alike, and has taken another branch
                continue
            originals = [
                name if each.name == "*" else each.name
                for each in statement.names
                if (each.asname or each.name) in (name, "*")
            ]
            found += [(other, original) for original in originals if is_imported(other)]
    return found


def _tree_of(module: str) -> ast.AST:
    return tree_of(vars(sys.modules[module])["__file__"])


def _bindings_of(module: str, name: str) -> list[ast.stmt]:
    return _bindings_in(_tree_of(module)).get(name, [])


@functools.lru_cache(256)
def _bindings_in(scope: ast.AST) -> dict[str, list[ast.stmt]]:
    """Return the statements of a module or a class that bind or fill each name, also in its branches and loops."""
    found: dict[str, list[ast.stmt]] = {}
    for statement in _statements_in(scope):
        if isinstance(statement, Definition | ast.ClassDef):
            names = {statement.name}
        elif isinstance(statement, ast.Import | ast.ImportFrom):
            names = {each.asname or each.name.partition(".")[0] for each in statement.names}
        else:
            has_body = hasattr(statement, "body")  # the statements in that come by themselves
            writes = [each for each in writes_in(statement) if each.node is statement or not has_body]
            names = {name for write in writes for name in write.chain[:1]}
        for name in names:
            found.setdefault(name, []).append(statement)
    return found


def _statements_in(node: ast.AST) -> Iterator[ast.stmt]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.stmt):
            yield child
        if not isinstance(child, Definition | ast.ClassDef | ast.expr):
            yield from _statements_in(child)
