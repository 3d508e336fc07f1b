"""Looks in the program's source for signs that it has chosen the value of a module's variable.

Nothing records who has assigned a variable, and a statement need not have run. So a sign decides only what is harmless if it
is wrong: a warning, a recomputation, a comparison, or that a process gets the value which a loop would have.
"""

from __future__ import annotations

import functools
import linecache
import sys
from collections.abc import Iterable
from types import FunctionType
from typing import Final

from agentflow.errors.user_code import is_users
from agentflow.execution.module_variables.finding import ModuleVariable, members_of, variables_written
from agentflow.executors.own_modules import OwnModules, module_attribute
from agentflow.introspection.cells import cell_sources
from agentflow.introspection.statements import (
    Chain,
    Mentions,
    definition_of,
    mentions_in,
    stamp_of_source,
    tree_of,
)

_OWN_OBJECTS: Final = ("self", "cls")

_modules: Final = OwnModules()


def program_mentions(module: str) -> Mentions:
    """Return what the script, the cells and the user's other modules write and call, as far as they may mean a module."""
    name, main = module.rpartition(".")[2], vars(sys.modules["__main__"])
    files = _other_files_naming(module)
    if isinstance(script := module_attribute(sys.modules["__main__"], "__file__"), str) and is_users(script):
        files.add(script)
    in_files = Mentions.union([Mentions(), *(mentions_in(tree_of(file)) for file in files)])
    in_cells = Mentions.union([Mentions(), *(mentions_in(tree_of(file)) for file in cell_sources())])

    def selected(of_files: Iterable[Chain], of_cells: Iterable[Chain]) -> frozenset[Chain]:
        of_notebook = (chain for chain in of_cells if chain[0] == name or chain[0] in main)
        return frozenset(chain for chain in (*of_files, *of_notebook) if chain[0] not in _OWN_OBJECTS)

    return Mentions(
        written=selected(in_files.written, in_cells.written),
        reset=selected(in_files.reset, in_cells.reset),
        called=selected(in_files.called, in_cells.called),
    )


def is_written_by_program(
    variable: ModuleVariable, mentions: Mentions, harmless: Iterable[FunctionType] = ()
) -> bool:
    """Return whether the `program_mentions` write a variable, or call a function of its owner that does and is not `harmless`."""
    if mentions.writes(variable.name):
        return True
    called = {chain[-1] for chain in mentions.called}
    functions = [fn for fn in members_of(variable.owner) if fn.__name__ in called and fn not in harmless]
    return any(variable in variables_written([fn]) and not _only_resets(fn, variable) for fn in functions)


def is_written_in_modules(variable: ModuleVariable) -> bool:
    """Return whether a function of its module or any of the user's other modules writes a variable, as an import may."""
    in_others = (mentions_in(tree_of(file)) for file in _other_files_naming(variable.module))
    is_in_own = variable in variables_written(members_of(variable.owner))
    return is_in_own or any(mentions.writes(variable.name) for mentions in in_others)


def _other_files_naming(module: str) -> set[str]:
    files = {file for other, file in _modules.files().copy().items() if other != module}
    return {file for file in files if _has_word(file, stamp_of_source(file), module.rpartition(".")[2])}


def _only_resets(fn: FunctionType, variable: ModuleVariable) -> bool:
    definition = definition_of(fn.__code__)
    return definition is not None and not mentions_in(definition).writes(variable.name)


@functools.lru_cache(4096)
def _has_word(file: str, _stamp: object, word: str) -> bool:
    linecache.checkcache(file)
    return any(word in line for line in linecache.getlines(file))
