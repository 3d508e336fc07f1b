"""The source of classes and functions that a person wrote, with everything that it uses.

Law: what can be imported is imported. What was written in a cell is copied, and what can be neither is refused by name.
"""

from __future__ import annotations

import ast
import builtins
import inspect
import linecache
import symtable
import sys
import textwrap
import types
from collections.abc import Iterator
from typing import Any

from agentflow._util.text import short_repr
from agentflow.check import Property
from agentflow.errors import Refused

__all__ = ["Definitions", "is_decorated", "lambda_text", "names_in"]


class Definitions:
    """Imports and definitions, in the order in which they have to be written.

    Attributes
    ----------
    imports, parts : dict
        Lines of code, and the names that they define.
    """

    def __init__(self) -> None:
        self.imports: dict[str, None] = {}
        self.parts: dict[str, str] = {}
        self._known: dict[str, Any] = {}
        self._around: dict[str, Any] = {}
        """What names stand for where the code is from: a class without functions does not say it."""

    def need(self, name: str, value: Any, user: str = "the run") -> None:
        """Have a name defined as this value; `user` is what uses it.

        Raises
        ------
        Refused
            If it can be neither imported nor copied.
        """
        if name in self._known:
            if self._known[name] is not value and self._known[name] != value:
                raise Refused(f"two things are called {name}, and a test can have one; rename one of them")
            return
        self._known[name] = value
        source = value.claim if isinstance(value, Property) else value
        if isinstance(value, types.ModuleType):
            self._import(f"import {value.__name__}", value.__name__, name)
        elif (own := importable_name(name, value, source)) != "":
            self._import(f"from {source.__module__} import {own}", own, name)
        elif isinstance(source, type | types.FunctionType):
            self._copy(name, source, user)
        elif is_literal(value):
            self.parts[name] = f"{name} = {value!r}"
        else:
            raise Refused(
                f"{user} uses {name} = {short_repr(value)}, which cannot be written down; define it in a module and import it"
            )

    def _import(self, line: str, own: str, name: str) -> None:
        self.imports[line if own == name else f"{line} as {name}"] = None

    def _copy(self, name: str, source: Any, user: str) -> None:
        text = definition_text(source)
        if not text:
            raise Refused(
                f"{user} uses {name}, whose source is not known; define it in a module and import it"
            )
        found = self._around = {**self._around, **surroundings(source)}
        for used in names_in(text):
            if used != name and used in found:
                self.need(used, found[used], name)
        self.parts[name] = text

    def __str__(self) -> str:
        texts = [
            "\n".join(sorted(self.imports, key=lambda line: (line.startswith("from"), line))),
            *self.parts.values(),
        ]
        return "\n\n\n".join(filter(None, texts))


def importable_name(name: str, value: Any, source: Any) -> str:
    """Return by which name other programs can import a class, a function or a property; empty if by none."""
    module = sys.modules.get(getattr(source, "__module__", None) or "")
    if module is None or module.__name__ == "__main__" or getattr(module, "__file__", None) is None:
        return ""
    names = (name, getattr(source, "__name__", name))
    return next((each for each in names if getattr(module, each, None) is value), "")


def is_literal(value: Any) -> bool:
    """Whether the text of a value is the Python that makes it."""
    try:
        return bool(ast.literal_eval(repr(value)) == value)
    except (ValueError, SyntaxError, TypeError, MemoryError, RecursionError):
        return False


def names_in(text: str) -> list[str]:
    """Return the names that a piece of code has from elsewhere.

    Examples
    --------
    >>> names_in("def f(x): return [len(y) + limit for y in x]")
    ['limit']
    """
    whole = symtable.symtable(text, "code", "exec")
    own = {each.get_name() for each in whole.get_symbols() if each.is_assigned() or each.is_imported()}
    names, tables = dict[str, None](), [whole]
    while tables:
        table = tables.pop(0)
        tables += table.get_children()
        used = (each for each in table.get_symbols() if each.is_referenced())
        names.update((each.get_name(), None) for each in used if each.is_global() or table is whole)
    return [name for name in names if name not in own and not hasattr(builtins, name)]


def surroundings(source: Any) -> dict[str, Any]:
    """Return what the names in a class or function stand for."""
    found = dict(vars(sys.modules.get(source.__module__, builtins)))
    found |= {base.__name__: base for base in getattr(source, "__bases__", ())}
    for function in functions_of(source):
        found.update(function.__globals__)
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            if name != "__class__" and cell != types.CellType():
                found[name] = cell.cell_contents
    return found


def functions_of(source: Any) -> list[types.FunctionType]:
    """Return a function, or those that a class defines."""
    if isinstance(source, types.FunctionType):
        return [source]
    members = (inspect.unwrap(each) if callable(each) else each for each in vars(source).values())
    own = [each for each in members if isinstance(each, types.FunctionType)]
    # What a decorator such as `dataclass` wrote is in no file, and what is inherited or put in is in another place.
    return [
        each
        for each in own
        if each.__module__ == source.__module__ and each.__code__.co_filename != "<string>"
    ]


# --- finding the text -------------------------------------------------------------------------------------


def definition_text(source: Any) -> str:
    """Return the text that defines a class or function, with its decorators; empty if it is not known."""
    kinds = ast.ClassDef if isinstance(source, type) else ast.FunctionDef
    lines = [function.__code__.co_firstlineno for function in functions_of(source)]
    for name in files_of(source):
        tree, text = parsed(name)
        found = [each for each in ast.walk(tree) if isinstance(each, kinds) and each.name == source.__name__]
        around = [
            each for each in found if not lines or _first_line(each) <= lines[0] <= (each.end_lineno or 0)
        ]
        if around:
            node = around[-1]
            return textwrap.dedent("\n".join(text[_first_line(node) - 1 : node.end_lineno]))
    return ""


def _first_line(node: Any) -> int:
    return min(int(each.lineno) for each in (node, *node.decorator_list))


def files_of(source: Any) -> Iterator[str]:
    """Give the names under which the text of a class or function may be known, the likeliest first."""
    yield from dict.fromkeys(function.__code__.co_filename for function in functions_of(source))
    module = sys.modules.get(source.__module__)
    if getattr(module, "__file__", None):
        yield module.__file__  # type: ignore[union-attr, misc]
    # A class without functions does not say in which cell it was written: the latest one counts.
    yield from reversed(
        [name for name, entry in linecache.cache.items() if len(entry) > 1 and entry[1] is None]
    )


def parsed(name: str) -> tuple[ast.AST, list[str]]:
    """Return the text of a file or cell as a tree and as lines."""
    lines = [line.rstrip("\n") for line in linecache.getlines(name)]
    try:
        flags = ast.PyCF_ONLY_AST | ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
        tree: ast.AST = compile("\n".join(lines), name, "exec", flags)
    except SyntaxError:
        return ast.Module([], []), []
    return tree, lines


def lambda_text(function: Any) -> str:
    """Return the text of a lambda; empty if it is not known, or if its line has several.

    Examples
    --------
    >>> lambda_text(print)
    ''
    """
    code = getattr(function, "__code__", None)
    if code is None:
        return ""
    tree, _ = parsed(code.co_filename)
    found = [
        each for each in ast.walk(tree) if isinstance(each, ast.Lambda) and each.lineno == code.co_firstlineno
    ]
    return ast.unparse(found[0]) if len(found) == 1 else ""


def is_decorated(function: Any) -> bool:
    """Whether a function stands under a decorator, or is not known well enough to say."""
    text = definition_text(function) if isinstance(function, types.FunctionType) else ""
    return not text or text.startswith("@")
