"""Writes a violation as the source of a pytest test, with the classes and functions that the test needs.

Anything that can be imported is imported, definitions from notebook cells are copied, and for anything
else an error names the object.
"""

from __future__ import annotations

import ast
import builtins
import contextlib
import functools
import inspect
import re
import symtable
import sys
import textwrap
import types
from collections.abc import Iterable, Iterator
from typing import Any, Final

from agentflow._util.text import short_repr
from agentflow.check import Property
from agentflow.errors import Refused
from agentflow.introspection.cells import cell_sources
from agentflow.introspection.reach import closure_of
from agentflow.introspection.source import parsed

_PLAIN: Final = (str, bytes, int, float, bool, type(None), list, tuple, dict)

_SINGLE_EVENT_CALLS: Final = ("sim.deliver(", "sim.drop(", "sim.timeout(")


def written_test(promise: str, explanation: str, script: str, question: str, known: Iterable[Any]) -> str:
    """Return the source of a pytest function that repeats a run and checks it.

    The test uses the same seed and actions. An action on a single message or timer is skipped if the
    fixed nodes have no such message or timer.

    Parameters
    ----------
    promise : str
        The violated property; the test is named after it.
    explanation : str
        The violation, in one sentence.
    script : str
        The source that repeats the run.
    question : str
        The line that checks the run and raises.
    known : iterable
        The classes, functions and properties that `script` and `question` may refer to.

    Raises
    ------
    Refused
        If something that they refer to can be neither imported nor copied.
    """
    lines = [line for line in script.splitlines() if line and line != "import agentflow as af"]
    if any("(...)" in line for line in lines):
        raise Refused(
            "the run was given a value that cannot be written as source code; script() shows (...) in its place. Create "
            "it in a named function, and use that"
        )
    needed, names = Definitions(), known_names(known)
    for name in names_in("\n".join([*lines, question])):
        if name not in ("af", "sim"):
            if name not in names and name not in sys.modules:
                raise Refused(
                    f"the run uses {name}, whose definition is not known; define it in a module and import it"
                )
            needed.need(name, names.get(name, sys.modules.get(name)))
    needed.need("af", sys.modules["agentflow"])
    if any(line.startswith(_SINGLE_EVENT_CALLS) for line in lines):
        needed.need("contextlib", contextlib)
    body = "\n".join([f"# {promise}: {explanation}", *map(_lenient, lines), question])
    title = re.sub(r"\W+", "_", promise).strip("_").lower()
    return f"{needed}\n\n\ndef test_{title}():\n{textwrap.indent(body, '    ')}\n"


def _lenient(line: str) -> str:
    """Rewrite a line so that it does nothing if the fixed run lacks that message or is already past that time."""
    if line.startswith(_SINGLE_EVENT_CALLS):
        return f"with contextlib.suppress(af.Refused):\n    {line}"
    return re.sub(r"^sim\.run_to\((.*)\)$", r"sim.run_to(max(sim.now, \1))", line)


def known_names(values: Iterable[Any]) -> dict[str, Any]:
    """Return the namespace for code that refers to these classes, functions, properties and messages.

    Examples
    --------
    >>> known_names([Refused, Refused("x")])["Refused"] is Refused
    True
    """
    around, own = dict[str, Any](), dict[str, Any]()
    for value in values:
        source = value.claim if isinstance(value, Property) else value
        if isinstance(source, functools.partial):
            around |= known_names([source.func, *source.args, *source.keywords.values()])
        elif isinstance(source, type | types.FunctionType):
            around |= namespace_of(source)
            own[source.__name__] = value
        elif not isinstance(source, _PLAIN):
            own[type(source).__name__] = type(source)
    return {**around, **own}


class Definitions:
    """The imports and definitions that a piece of code needs, in dependency order.

    Attributes
    ----------
    imports, parts : dict
        The import lines, as an ordered set, and the source of each copied definition by name.
    """

    def __init__(self) -> None:
        self.imports: dict[str, None] = {}
        self.parts: dict[str, str] = {}
        self._known: dict[str, Any] = {}
        self._around: dict[str, Any] = {}
        """The namespace of the code copied so far; a class without methods has no reference to its own."""

    def need(self, name: str, value: Any, user: str = "the run") -> None:
        """Add an import or a definition that binds `name` to `value`; `user` names the code that needs it.

        Raises
        ------
        Refused
            If the value can be neither imported nor copied.
        """
        if name in self._known:
            if self._known[name] is not value and self._known[name] != value:
                raise Refused(
                    f"two different objects are named {name}, and a test can define only one; rename one of them"
                )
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
                f"{user} uses {name} = {short_repr(value)}, which cannot be written as source code; define it in a module and import it"
            )

    def _import(self, line: str, own: str, name: str) -> None:
        self.imports[line if own == name else f"{line} as {name}"] = None

    def _copy(self, name: str, source: Any, user: str) -> None:
        text = definition_text(source)
        if not text:
            raise Refused(
                f"{user} uses {name}, whose source is not known; define it in a module and import it"
            )
        found = self._around = {**self._around, **namespace_of(source)}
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
    """Return the name under which a class, function or property can be imported, or an empty string."""
    module = sys.modules.get(getattr(source, "__module__", None) or "")
    if module is None or module.__name__ == "__main__" or getattr(module, "__file__", None) is None:
        return ""
    names = (name, getattr(source, "__name__", name))
    return next((each for each in names if getattr(module, each, None) is value), "")


def is_literal(value: Any) -> bool:
    """Return whether the repr of a value is a literal that evaluates to it."""
    try:
        return bool(ast.literal_eval(repr(value)) == value)
    except (ValueError, SyntaxError, TypeError, MemoryError, RecursionError):
        return False


def names_in(text: str) -> list[str]:
    """Return the free names in a piece of code, other than builtins.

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


def namespace_of(source: Any) -> dict[str, Any]:
    """Return the namespace that a class or function sees: globals, closure variables and base classes."""
    found = dict(vars(sys.modules.get(source.__module__, builtins)))
    found |= {base.__name__: base for base in getattr(source, "__bases__", ())}
    for function in functions_of(source):
        found.update(function.__globals__)
        found |= {name: value for name, value in closure_of(function).items() if name != "__class__"}
    return found


def functions_of(source: Any) -> list[types.FunctionType]:
    """Return a function as a list, or the functions that a class defines."""
    if isinstance(source, types.FunctionType):
        return [source]
    members = (inspect.unwrap(each) if callable(each) else each for each in vars(source).values())
    own = [each for each in members if isinstance(each, types.FunctionType)]
    # Skip methods that a decorator such as `dataclass` generated, and those assigned from other modules.
    return [
        each
        for each in own
        if each.__module__ == source.__module__ and each.__code__.co_filename != "<string>"
    ]


# --- finding the source -------------------------------------------------------------------------------


def definition_text(source: Any) -> str:
    """Return the source of a class or function with its decorators, or an empty string if it is unknown."""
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
    """Yield the files and cells that may contain the source of a class or function, the most likely first."""
    yield from dict.fromkeys(function.__code__.co_filename for function in functions_of(source))
    module = sys.modules.get(source.__module__)
    if getattr(module, "__file__", None):
        yield module.__file__  # type: ignore[union-attr, misc]
    # A class without methods has no record of its cell, so the latest cell that defines it wins.
    yield from reversed(cell_sources())


def is_decorated(function: Any) -> bool:
    """Return whether a function has a decorator; True if its source is unknown."""
    text = definition_text(function) if isinstance(function, types.FunctionType) else ""
    return not text or text.startswith("@")
