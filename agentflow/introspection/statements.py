"""Reads from the source of a file or a cell what its statements write and call, by name alone."""

from __future__ import annotations

import ast
import functools
import linecache
import math
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from types import CodeType
from typing import Final, NamedTuple, TypeAlias

from agentflow.introspection.parameter_writes import WRITES
from agentflow.introspection.source import parsed

Chain: TypeAlias = tuple[str, ...]
"""The names along an expression. Those of `config.get().db["port"]` are `config`, `get`, `db` and `port`."""

Definition: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef

ARGUMENT: Final = "<argument>"
"""Begins a chain that starts at a parameter of a function."""

RESULT: Final = "()"
"""Stands for a call in the value of a variable. After `s = get()`, the chain of `s.rate` is also `get`, this, and `rate`."""

_METHODS: Final = WRITES | {"pop", "popitem", "remove"}
_SETTING_BY_NAME: Final = frozenset({"setattr", "delattr", "patch", "object"})
"""The last two are those of `unittest.mock`."""

_WORD: Final = re.compile(r"\w+")


class Write(NamedTuple):
    """A statement or a call that writes, what it writes to, and the expressions that give the value."""

    node: ast.stmt | ast.expr
    target: ast.expr
    values: list[ast.expr]

    @property
    def chain(self) -> Chain:
        """The names along its target."""
        return chain_of(self.target)

    @property
    def is_reset(self) -> bool:
        """Whether it assigns None."""
        return isinstance(self.node, ast.Assign) and ast.unparse(self.node.value) == "None"

    @property
    def accumulates(self) -> bool:
        """Whether it adds to what is there, as a counter or a log does."""
        is_adding_call = isinstance(self.node, ast.Call) and name_called(self.node) in (
            "add",
            "append",
            "extend",
        )
        return is_adding_call or isinstance(self.node, ast.AugAssign)


class Mentions(NamedTuple):
    """What some statements name. A function's own variables are not among the `written` and those that are `reset` to None.

    A chain that starts at a variable is also there with each chain that the source assigns to that variable.
    """

    written: frozenset[Chain] = frozenset()
    reset: frozenset[Chain] = frozenset()
    called: frozenset[Chain] = frozenset()
    names: frozenset[str] = frozenset()
    words: frozenset[str] = frozenset()
    """Those in its strings."""

    @classmethod
    def union(cls, parts: Iterable[Mentions]) -> Mentions:
        """Return what any of several name."""
        return cls(*(frozenset().union(*field) for field in zip(*parts, strict=True)))

    def writes(self, name: str) -> bool:
        """Return whether something is written to a name, or to a part of its value."""
        return any(name in chain for chain in self.written)


def stamp_of_source(file: str) -> tuple[int, int] | None:
    """Return what changes when a file is edited; None for a cell, which never is."""
    try:
        status = os.stat(file)
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size


def tree_of(file: str) -> ast.AST:
    """Return the syntax tree of a file as it is now, or of a cell. It is empty if there is no source."""
    stamp = stamp_of_source(file)
    if stamp is None and file not in linecache.cache:
        return ast.Module([], [])
    return _tree_at(file, stamp)


@functools.lru_cache(256)
def _tree_at(file: str, _stamp: object) -> ast.AST:
    linecache.checkcache(file)
    return parsed(file)[0]


def definition_of(code: CodeType) -> Definition | None:
    """Return the `def` of a function, if its source is known."""
    named = _definitions_in(tree_of(code.co_filename)).get(code.co_name, ())
    return min(named, key=lambda each: abs(each.lineno - code.co_firstlineno), default=None)


@functools.lru_cache(256)
def _definitions_in(tree: ast.AST) -> dict[str, list[Definition]]:
    found: dict[str, list[Definition]] = {}
    for node in ast.walk(tree):
        if isinstance(node, Definition):
            found.setdefault(node.name, []).append(node)
    return found


def chain_of(node: ast.AST) -> Chain:
    """Return the names along an expression.

    Examples
    --------
    >>> chain_of(ast.parse("config.get(1).db['port'][n]", mode="eval").body)
    ('config', 'get', 'db', 'port')
    """
    match node:
        case ast.Name(id=name):
            return (name,)
        case ast.Call(func=ast.Name(id="vars"), args=[owner]) | ast.Attribute(value=owner, attr="__dict__"):
            return chain_of(owner)
        case (
            ast.Attribute(value=owner, attr=name)
            | ast.Subscript(value=owner, slice=ast.Constant(value=str(name)))
        ):
            return (*chain_of(owner), name)
        case ast.Subscript(value=owner) | ast.Call(func=owner):
            return chain_of(owner)
    return ()


def name_called(call: ast.Call) -> str:
    """Return the last name of what a call calls, or ""."""
    return "".join(chain_of(call.func)[-1:])


def names_in(node: ast.AST) -> set[str]:
    """Return the variables and attributes that a piece of source names."""
    nodes = [each for each in ast.walk(node) if isinstance(each, ast.Name | ast.Attribute)]
    return {each.id if isinstance(each, ast.Name) else each.attr for each in nodes}


def writes_in(tree: ast.AST) -> Iterator[Write]:
    """Yield the assignments and deletions in some source, and the calls of the methods that change a container."""
    for node in ast.walk(tree):
        match node:
            case ast.Assign(targets=targets, value=value):
                yield from (Write(node, target, [value]) for target in _unpacked(targets))
            case ast.AugAssign() | ast.AnnAssign() | ast.NamedExpr() if node.value:
                yield Write(node, node.target, [node.value])
            case ast.For() | ast.AsyncFor():
                yield from (Write(node, target, [node.iter]) for target in _unpacked([node.target]))
            case ast.With(items=items) | ast.AsyncWith(items=items):
                for item in items:
                    bound = _unpacked(filter(None, [item.optional_vars]))
                    yield from (Write(node, target, [item.context_expr]) for target in bound)
            case ast.Delete(targets=targets):
                yield from (Write(node, target, []) for target in _unpacked(targets))
            case ast.Call(func=ast.Attribute(value=owner, attr=method)) if method in _METHODS:
                yield Write(node, owner, [*node.args, *(keyword.value for keyword in node.keywords)])


def _unpacked(targets: Iterable[ast.expr]) -> Iterator[ast.expr]:
    for target in targets:
        if isinstance(target, ast.Tuple | ast.List):
            yield from _unpacked(target.elts)
        else:
            yield target.value if isinstance(target, ast.Starred) else target


@functools.lru_cache(1024)
def mentions_in(tree: ast.AST, first_line: int = 0, last_line: float = math.inf) -> Mentions:
    """Return what some lines name.

    Examples
    --------
    >>> sorted(mentions_in(ast.parse("rate = config.RATE = 2; fees.update(low=1); setattr(config, 'A', 1)")).written)
    [('config', 'A'), ('config', 'RATE'), ('fees', 'low')]
    >>> sorted(mentions_in(ast.parse("import config as c; fees = c.fees(); fees['low'] = 1")).written)
    [('c', 'fees', '()', 'low'), ('config', 'fees', '()', 'low'), ('fees', 'low')]
    """
    everything = list(ast.walk(tree))
    declared = {name for node in everything if isinstance(node, ast.Global) for name in node.names}
    nodes = [
        node for node in everything if isinstance(node, ast.expr) and first_line <= node.lineno <= last_line
    ]
    calls = [node for node in nodes if isinstance(node, ast.Call)]
    written = {_chain_by_name(call) for call in calls if name_called(call) in _SETTING_BY_NAME}
    rebound: set[Chain] = set()
    reset: set[Chain] = set()
    for write in writes_in(tree):
        is_own_variable = isinstance(write.target, ast.Name) and write.target.id not in declared
        if not first_line <= write.target.lineno <= last_line:
            continue
        if isinstance(write.node, ast.Call):
            written.update([(*write.chain, key) for key in _keys_given(write.node)] or [write.chain])
        elif write.is_reset and not is_own_variable:
            reset.add(write.chain)
        elif not is_own_variable:
            # To assign a global does not change the value that it had.
            (rebound if isinstance(write.target, ast.Name) else written).add(write.chain)
    texts = [node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)]
    chains = (chain_of(node) for node in nodes if isinstance(node, ast.Name | ast.Attribute))
    aliases = _aliases_in(tree)
    return Mentions(
        written=_with_aliases(written, aliases) | rebound,
        reset=_with_aliases((chain for chain in reset if len(chain) > 1), aliases) | set(filter(None, reset)),
        called=_with_aliases(map(chain_of, calls), aliases),
        names=frozenset(chain[-1] for chain in chains),
        words=frozenset(word for text in texts for word in _WORD.findall(text)),
    )


@functools.lru_cache(256)
def _aliases_in(tree: ast.AST) -> dict[str, set[Chain]]:
    """Return the chains that some source assigns to each variable, in any of its scopes."""
    pairs: list[tuple[str, Chain]] = []
    for node in ast.walk(tree):
        match node:
            case ast.arg(arg=name) if name not in ("self", "cls"):
                pairs.append((name, (ARGUMENT,)))
            case ast.Import(names=names):
                pairs += [(each.asname, tuple(each.name.split("."))) for each in names if each.asname]
            case ast.ImportFrom(module=str(module), names=names):
                pairs += [(each.asname or each.name, (*module.split("."), each.name)) for each in names]
    for write in writes_in(tree):
        match write:
            case Write(node=ast.Call() | ast.AugAssign()):
                pass
            case Write(target=ast.Name(id=name), values=[value]) if chain := chain_of(value):
                pairs.append((name, (*chain, RESULT) if isinstance(value, ast.Call) else chain))
    aliases: dict[str, set[Chain]] = {}
    for name, chain in pairs:
        aliases.setdefault(name, set()).add(chain)
    return aliases


def _with_aliases(chains: Iterable[Chain], aliases: Mapping[str, set[Chain]]) -> frozenset[Chain]:
    found = set()
    for chain in filter(None, set(chains)):
        # Each variable is replaced once, since `df = df.dropna()` has no end.
        spellings, replaced = [chain], set()
        for first, *rest in spellings:
            if first not in replaced:
                replaced.add(first)
                spellings += [(*alias, *rest) for alias in sorted(aliases.get(first, ()))]
        found.update(spellings)
    return frozenset(found)


def _chain_by_name(call: ast.Call) -> Chain:
    """Return what a call such as `setattr(config, "RATE", 2)` writes to."""
    names: list[str] = []
    for argument in call.args[:2]:
        if isinstance(argument, ast.Constant):
            return (*names, *str(argument.value).split("."))
        names = names or list(chain_of(argument))
    return tuple(names)


def _keys_given(call: ast.Call) -> list[str]:
    """Return the keys in a call such as `fees.update({"low": 1}, high=2)`."""
    keys = [key for argument in call.args if isinstance(argument, ast.Dict) for key in argument.keys]
    named = [str(key.value) for key in keys if isinstance(key, ast.Constant)]
    return [*named, *filter(None, (keyword.arg for keyword in call.keywords))]
