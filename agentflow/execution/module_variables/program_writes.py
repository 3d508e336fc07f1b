"""Looks in the program's source for signs that it has chosen the value of a module's variable.

Nothing records who has assigned a variable, and a statement need not have run. So a sign decides only what is harmless if it
is wrong: a warning, a recomputation, a comparison, or that a process gets the value which a loop would have.
"""

from __future__ import annotations

import functools
import linecache
import sys
from collections.abc import Iterable, Iterator, Mapping
from types import FunctionType, ModuleType
from typing import Any, Final

from agentflow.errors.user_code import is_users
from agentflow.execution.reach.finding import ModuleVariable, members_of, variables_written
from agentflow.executors.own_modules import OwnModules, module_attribute
from agentflow.introspection.cells import cell_sources
from agentflow.introspection.reach import SCALARS
from agentflow.introspection.statements import (
    ARGUMENT,
    RESULT,
    Chain,
    Mentions,
    definition_of,
    mentions_in,
    stamp_of_source,
    tree_of,
)

_modules: Final = OwnModules()


class ProgramWrites:
    """What the script, the cells and the user's other modules write and call in one module. It never changes."""

    def __init__(self, module: str) -> None:
        self._module = sys.modules.get(module)
        self._names = {
            id(value): name
            for name, value in getattr(self._module, "__dict__", {}).copy().items()
            if type(value) not in SCALARS and type(value) is not ModuleType
        }
        self._written: set[Chain] = set()
        self._reset: set[Chain] = set()
        self._called: set[str] = set()
        self._of_arguments: set[str] = set()
        self._anywhere: set[str] = set()
        for namespace, mentions in _sources_naming(module):
            self._written.update(self._in_module(mentions.written, namespace))
            self._reset.update(self._in_module(mentions.reset, namespace))
            self._called.update(chain[-1] for chain in self._in_module(mentions.called, namespace) if chain)
            self._of_arguments.update(*(chain for chain in mentions.written if chain[0] == ARGUMENT))
            self._anywhere.update(*(chain for chain in mentions.written if chain[0] not in ("self", "cls")))

    @property
    def has_computed_names(self) -> bool:
        """Whether they assign variables whose names the source does not show, as `setattr(config, name, value)` does."""
        return () in self._written

    def has_statement(self, variable: ModuleVariable) -> bool:
        """Return whether they assign a variable or edit its value, or what it returns if it is a function."""
        rests = _after(variable.path, self._written)
        # After `words = config.WORDS.copy()`, an edit of `words` is none of the variable.
        return any(RESULT not in rest[1:] for rest in rests)

    def writes(self, variable: ModuleVariable, harmless: Iterable[FunctionType] = ()) -> bool:
        """Return whether they have such a statement, or call a function of its owner that has one and is not `harmless`."""
        writers = (fn for fn in self._writers_called(variable) if fn not in harmless)
        return self.has_statement(variable) or not all(only_resets(fn, variable) for fn in writers)

    def resets(self, variable: ModuleVariable) -> bool:
        """Return whether they assign None to a variable, themselves or through a function of its owner."""
        return variable.path in self._reset or any(
            only_resets(fn, variable) for fn in self._writers_called(variable)
        )

    def writes_part(self, name: str) -> bool:
        """Return whether they write an attribute or a key with this name, of a value that may be the module's."""
        return name in self._of_arguments or any(name in chain[1:] for chain in self._written)

    def writes_anywhere(self, name: str) -> bool:
        """Return whether they write to a name, whichever object has it."""
        return name in self._anywhere

    def _writers_called(self, variable: ModuleVariable) -> list[FunctionType]:
        functions = (fn for fn in members_of(variable.owner) if fn.__name__ in self._called)
        return [fn for fn in functions if variable in variables_written([fn])]

    def _in_module(self, chains: Iterable[Chain], namespace: Mapping[str, Any]) -> Iterator[Chain]:
        """Yield those chains that lead into the module, each from its name in the module on."""
        for first, *rest in chains:
            value = namespace.get(first, sys.modules.get(first))  # a function may import it
            while type(value) is ModuleType and value is not self._module and rest:
                value = vars(value).get(rest.pop(0))
            if value is not None and value is self._module:
                yield tuple(rest)
            elif name := self._names.get(id(value)):
                yield name, *rest


def is_written_in_modules(variable: ModuleVariable) -> bool:
    """Return whether a function of its module or any of the user's other modules writes a variable, as an import may."""
    in_others = (mentions_in(tree_of(file)) for _, file in _other_modules_naming(variable.module))
    is_in_own = variable in variables_written(members_of(variable.owner))
    return is_in_own or any(mentions.writes(variable.name) for mentions in in_others)


def only_resets(fn: FunctionType, variable: ModuleVariable) -> bool:
    """Return whether a function that writes a variable assigns only None to it."""
    if (definition := definition_of(fn.__code__)) is None:
        return False
    mentions = mentions_in(definition)
    return not mentions.writes(variable.name) and any(chain[-1] == variable.name for chain in mentions.reset)


def _after(start: Chain, chains: Iterable[Chain]) -> Iterator[Chain]:
    return (chain[len(start) :] for chain in chains if chain[: len(start)] == start)


def _sources_naming(module: str) -> Iterator[tuple[Mapping[str, Any], Mentions]]:
    """Yield the globals and the statements of each part of the program that may use a module."""
    main = sys.modules["__main__"]
    yield vars(main), _mentions_of_cells(tuple(cell_sources()))
    if isinstance(script := module_attribute(main, "__file__"), str) and is_users(script):
        yield vars(main), mentions_in(tree_of(script))
    for other, file in _other_modules_naming(module):
        yield getattr(sys.modules.get(other), "__dict__", {}), mentions_in(tree_of(file))


@functools.lru_cache(1)
def _mentions_of_cells(files: tuple[str, ...]) -> Mentions:
    return Mentions.union([Mentions(), *map(_mentions_of_cell, files)])


@functools.cache  # it grows no faster than the notebook's own history
def _mentions_of_cell(file: str) -> Mentions:
    return mentions_in(tree_of(file))


def _other_modules_naming(module: str) -> list[tuple[str, str]]:
    others = ((other, file) for other, file in _modules.files().copy().items() if other != module)
    word = module.rpartition(".")[2]
    return [(other, file) for other, file in others if _has_word(file, stamp_of_source(file), word)]


@functools.lru_cache(4096)
def _has_word(file: str, _stamp: object, word: str) -> bool:
    linecache.checkcache(file)
    return any(word in line for line in linecache.getlines(file))
