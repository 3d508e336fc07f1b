"""Tells whether the program may have written a variable since a submission, while the calls set that variable up.

Python does not record who has assigned a variable. But while a model loads, a program usually only waits for its run. So this
reads the few statements that each thread can have passed since the submission, the cells that have run, and the user's
functions that those name.

Invariant: in doubt, the program may have written it. That costs only a recomputation.
"""

from __future__ import annotations

import ast
import functools
import itertools
import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.errors.user_code import is_users
from agentflow.execution.reach.finding import functions_named, members_of
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.reach.search import functions_called, functions_in
from agentflow.execution.submission.repeats import latest_submission
from agentflow.introspection.bytecode import nested_code
from agentflow.introspection.cells import current_shell
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.statements import Chain, Mentions, mentions_in, tree_of, writes_in
from agentflow.runtime.watchdog import all_stacks

_WRITING_ANYTHING: Final = frozenset({"exec", "setattr"})


class _Place(NamedTuple):
    """Where a frame of the user's code is. The frame itself would keep its variables alive."""

    code: CodeType
    line: int
    offset: int
    namespace: dict[str, Any]

    def is_in_frame_of(self, other: _Place) -> bool:
        # IPython compiles each statement of a cell on its own.
        return (self.code.co_filename, self.code.co_qualname) == (
            other.code.co_filename,
            other.code.co_qualname,
        )


_Stacks: TypeAlias = dict[int, list[_Place]]
"""The user's frames of each thread, outermost first."""


class _Passed(NamedTuple):
    """The statements that may have run."""

    mentions: Mentions
    """What they name, together with the functions that they reach."""
    words: frozenset[str]
    called: list[Any]
    """The words in their own strings, and what they call themselves."""


class ProgramPosition:
    """Where the program's threads are at a submission. Task threads share it; its fields change in single assignments.

    Parameters
    ----------
    own : iterable of function
        The functions of the calls, which are no part of the program.
    """

    def __init__(self, own: Iterable[FunctionType]) -> None:
        self._own = {code for fn in own for code in nested_code(fn.__code__)}
        self._stacks = self._stacks_now()
        self._submission = latest_submission()
        self._cells = len(_cells_run())
        self._latest: tuple[object, _Passed] | None = None

    def may_have_written(self, name: str, setters: Collection[str] = ()) -> bool:
        """Return whether it may have assigned a variable or edited its value, also through functions with these names."""
        mentions, words, _ = self._passed()
        return (
            mentions.writes(name)
            or name in words  # as in `%time config.RATE = 2`
            or any(chain[-1] in _WRITING_ANYTHING for chain in mentions.called)
            or not (mentions.names | words).isdisjoint(setters)
        )

    def is_in_loop_over(self, name: str) -> bool:
        """Return whether a loop that is running assigns a variable, itself or through a function."""
        places = [place for stack in self._stacks.values() for place in stack]
        loops = [
            loop for place in places for loop in _loops_around(tree_of(place.code.co_filename), place.line)
        ]
        is_bound = any(write.chain[-1:] == (name,) for loop in loops for write in writes_in(loop))
        return is_bound or (bool(loops) and self._passed(has_repeated=True).mentions.writes(name))

    def may_have_called(self, function: Any) -> bool:
        """Return whether one of its statements may have called a function, as one does to edit what that returns."""
        return any(each is function for each in self._passed().called)

    def _stacks_now(self) -> _Stacks:
        places = {thread: self._places_in(stack) for thread, stack in all_stacks().items()}
        return {thread: stack for thread, stack in places.items() if stack}

    def _places_in(self, stack: list[FrameType]) -> list[_Place]:
        return [
            _Place(frame.f_code, frame.f_lineno or 0, frame.f_lasti, frame.f_globals)
            for frame in stack
            if is_users(frame.f_code.co_filename) and frame.f_code not in self._own
        ]

    def _passed(self, *, has_repeated: bool = False) -> _Passed:
        now, cells = self._stacks_now(), _cells_run()[self._cells :]
        has_repeated |= latest_submission() is not self._submission
        state = (
            len(cells),
            has_repeated,
            [[place[:3] for place in now.get(thread, ())] for thread in self._stacks],
        )
        if (latest := self._latest) is not None and latest[0] == state:
            return latest[1]
        found = [
            each
            for thread, then in self._stacks.items()
            for each in _between(then, now.get(thread, []), has_repeated=has_repeated)
        ]
        direct = Mentions.union([*(mentions for _, mentions in found), *map(_mentions_of_cell, cells)])
        namespaces = [place.namespace for place, _ in found] + ([current_shell().user_ns] if cells else [])
        inner = (code for place, _ in found for code in nested_code(place.code) if code is not place.code)
        reached = {code for code in inner if code.co_name in direct.names}
        reached.update(fn.__code__ for fn in _functions_named(namespaces, direct.names))
        reached.update(
            fn.__code__ for fn in _methods_named(namespaces, {chain[-1] for chain in direct.called})
        )
        everything = Mentions.union([direct, *map(_mentions_of, reached - self._own)])
        called = [_value_of(chain, space) for chain in direct.called for space in namespaces]
        passed = _Passed(everything, direct.words, called)
        self._latest = state, passed
        return passed


def _between(
    then: list[_Place], now: list[_Place], *, has_repeated: bool
) -> Iterator[tuple[_Place, Mentions]]:
    """Yield each frame of a thread that may have moved, with what its statements in between name."""
    is_unmoved = True
    has_repeated |= [place.offset for place in now] < [place.offset for place in then]
    for before, after in itertools.zip_longest(then, now[: len(then)]):
        tree = tree_of(before.code.co_filename)
        loops = _loops_around(tree, before.line)
        if not (is_unmoved and after and after.is_in_frame_of(before)):
            is_unmoved = False
            yield before, _mentions_of(before.code, before.line, loops=loops)
            continue
        if not has_repeated and after.line >= before.line:
            loops = [
                loop for loop in loops if after.line > (loop.end_lineno or 0) or _may_skip(loop, before.line)
            ]
        is_unmoved = after.line == before.line and not loops
        if not is_unmoved or before is then[-1]:
            # A `with` statement ends on its first line.
            ends = (each.end_lineno or 0 for each in _statements(tree) if each.lineno == after.line)
            last = after.line if after.line >= before.line else max(before.line, *ends, 0)
            yield before, _mentions_of(before.code, before.line, last, loops)


def _may_skip(loop: ast.stmt, line: int) -> bool:
    """Return whether a round of a loop may go past a line without running it."""
    branches = ast.If | ast.IfExp | ast.Match | ast.Try
    return any(
        (isinstance(node, ast.Continue) and node.lineno < line)
        or (isinstance(node, branches) and node.lineno <= line <= (node.end_lineno or 0))
        for node in ast.walk(loop)
    )


def _mentions_of(
    code: CodeType, first: int = 0, last: float | None = None, loops: Iterable[ast.stmt] = ()
) -> Mentions:
    """Return what some lines of code name, by default up to its end, together with some loops."""
    tree = tree_of(code.co_filename)
    if not _statements(tree):  # without its source, any name may be written
        names = frozenset({*reading_of(code).names, *reading_of(code).strings})
        chains = frozenset((name,) for name in names)
        return Mentions(written=chains, called=chains, names=names)
    if last is None:
        lines = (line or 0 for part in nested_code(code) for _, _, line in part.co_lines())
        last = math.inf if code.co_name == "<module>" else max(lines)
    for loop in loops:
        first, last = min(first, loop.lineno), max(last, loop.end_lineno or 0)
    return mentions_in(tree, first or code.co_firstlineno, last)


@functools.lru_cache(64)
def _statements(tree: ast.AST) -> list[ast.stmt]:
    return [node for node in ast.walk(tree) if isinstance(node, ast.stmt)]


def _loops_around(tree: ast.AST, line: int) -> list[ast.stmt]:
    loops = (each for each in _statements(tree) if isinstance(each, ast.For | ast.AsyncFor | ast.While))
    return [loop for loop in loops if loop.lineno <= line <= (loop.end_lineno or 0)]


def _cells_run() -> list[str]:
    shell = current_shell()
    cells: list[str] = [] if shell is None else shell.history_manager.input_hist_parsed
    return cells


def _mentions_of_cell(source: str) -> Mentions:
    try:
        return mentions_in(ast.parse(source))
    except SyntaxError:  # it has not run
        return Mentions()


def _value_of(chain: Chain, namespace: Mapping[str, Any]) -> Any:
    """Return the module, class or function to which the names of a chain lead, or None."""
    value: Any = None
    for name in chain:
        value = namespace.get(name)
        namespace = vars(value if issubclass(type(value), ModuleType | type) else type(value))
    return value.__func__ if type(value) in (classmethod, staticmethod) else value


def _methods_named(spaces: list[dict[str, Any]], names: Collection[str]) -> list[FunctionType]:
    """List the methods with some names of the user's classes, and what they call. A local variable may hold an instance."""
    values = [value for space in spaces for value in list(space.values())]
    modules = [each for each in values if type(each) is ModuleType and is_local(each.__name__)]
    values += [value for module in modules for value in list(vars(module).values())]
    classes = [each for each in values if issubclass(type(each), type) and is_local(each.__module__)]
    return functions_called([fn for each in classes for fn in members_of(each) if fn.__name__ in names])


def _functions_named(spaces: list[dict[str, Any]], names: Collection[str]) -> list[FunctionType]:
    """List the user's functions that some names lead to, also as attributes of the user's modules."""
    values: list[Any] = []
    namespaces = list(spaces)
    searched = {id(namespace) for namespace in namespaces}
    for namespace in namespaces:
        for value in (namespace[name] for name in names if name in namespace):
            if type(value) is not ModuleType:
                values.append(value)
            elif is_local(value.__name__) and id(vars(value)) not in searched:
                searched.add(id(vars(value)))
                namespaces.append(vars(value))
    functions = functions_in(values)
    return functions_named(functions, set(names).union(*(reading_of(fn.__code__).names for fn in functions)))
