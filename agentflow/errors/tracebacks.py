"""Builds tracebacks that show only the user's frames.

The frames created here point at source lines but hold no callers, and no variables unless they are given some.
"""

from __future__ import annotations

import ast
import inspect
import itertools
import sys
import traceback
from collections.abc import Iterable, Iterator
from functools import lru_cache
from types import CodeType, FrameType, TracebackType
from typing import Any, Final, NamedTuple

from agentflow.errors.text_secrets import mask_secrets
from agentflow.errors.user_code import is_library, is_ours, module_of

_SYNTHETIC: Final = "a frame made by agentflow"
"""The last constant in the code of the frames that are created here."""


class Place(NamedTuple):
    """The source position of one traceback frame, in a form that can be pickled."""

    file: str
    module: str
    function: str
    first_line: int
    line: int
    end_line: int
    column: int
    end_column: int
    is_library: bool


def places_of(trace: TracebackType | None) -> tuple[Place, ...]:
    """Return the places of a traceback, the outermost first."""
    return tuple(map(_place_of, _links(trace)))


def _place_of(link: TracebackType) -> Place:
    code, line = link.tb_frame.f_code, link.tb_lineno
    position = next(itertools.islice(code.co_positions(), link.tb_lasti // 2, None), (None,) * 4)
    start, end_line, column, end_column = position
    if start is None or end_line is None or column is None or end_column is None:
        end_line, column, end_column = line, -1, -1
    else:
        line = start
    module = str(link.tb_frame.f_globals.get("__name__", ""))
    return Place(
        code.co_filename,
        module,
        code.co_name,
        code.co_firstlineno,
        line,
        end_line,
        column,
        end_column,
        is_library(code.co_filename),
    )


def _links(trace: TracebackType | None) -> Iterator[TracebackType]:
    while trace is not None:
        yield trace
        trace = trace.tb_next


def level_of_caller() -> int:
    """Return the `stacklevel` with which a warning points at the first caller outside agentflow."""
    frame: FrameType | None = sys._getframe(1)
    level = 1
    while frame is not None and module_of(frame).startswith("agentflow."):
        frame, level = frame.f_back, level + 1
    return level


def users(places: Iterable[Place]) -> tuple[Place, ...]:
    """Return the frames from the user's first to the user's last, or all but agentflow's if none is the user's.

    Examples
    --------
    >>> def place(file, is_library): return Place(file, "m", "f", 1, 1, 1, 0, 1, is_library)
    >>> found = users([place("asyncio", True), place("mine", False), place("pandas", True)])
    >>> [each.file for each in found]
    ['mine']
    """
    others = [place for place in places if not is_ours(place.file)]
    mine = [i for i, place in enumerate(others) if not place.is_library]
    return tuple(others[mine[0] : mine[-1] + 1] if mine else others)


def traceback_of(places: Iterable[Place]) -> TracebackType | None:
    """Build a traceback from source positions."""
    return _joined([_link_at(place) for place in places])


class Scope(NamedTuple):
    """A frame's position and variables. Unlike the frame, it does not keep those of its callers alive."""

    place: Place
    globals: dict[str, Any]
    locals: dict[str, Any]


def scopes_of(trace: TracebackType | None) -> tuple[Scope, ...]:
    """Return the scopes of the frames that `users` selects; none if they ran in another process."""
    frames = [(_place_of(link), link.tb_frame) for link in _links(trace)]
    shown = set(map(id, users(place for place, _ in frames)))
    frames = [(place, frame) for place, frame in frames if id(place) in shown]
    if all(_is_synthetic(frame) for _, frame in frames):
        return ()
    return tuple(Scope(place, frame.f_globals, dict(frame.f_locals)) for place, frame in frames)


def traceback_with(scopes: Iterable[Scope]) -> TracebackType | None:
    """Build a traceback in which a debugger finds these variables."""
    return _joined([_link_in(scope) for scope in scopes])


def detached(trace: TracebackType | None) -> TracebackType | None:
    """Return a traceback whose real frames are replaced by their source positions."""
    return _joined(
        [each if _is_synthetic(each.tb_frame) else _link_at(_place_of(each)) for each in _links(trace)]
    )


def _is_synthetic(frame: FrameType) -> bool:
    return frame.f_code.co_consts[-1:] == (_SYNTHETIC,)


def _joined(links: list[TracebackType]) -> TracebackType | None:
    trace: TracebackType | None = None
    for link in reversed(links):
        trace = TracebackType(trace, link.tb_frame, link.tb_lasti, link.tb_lineno)
    return trace


@lru_cache(maxsize=1024)
def _link_at(place: Place) -> TracebackType:
    return _link_in(Scope(place, {"__name__": place.module, "__file__": place.file}, {}))


def _link_in(scope: Scope) -> TracebackType:
    """Create a traceback entry by running code that raises at the scope's position."""
    (link,) = _failing(scope)
    assert link is not None, "the code raises"
    return link


def _failing(scope: Scope) -> Iterator[TracebackType | None]:
    """Yield the traceback of that code. Being a generator, it stops the frame from keeping its callers alive."""
    try:
        exec(_code_at(scope.place), scope.globals, scope.locals)
    except ZeroDivisionError as error:
        yield error.__traceback__ and error.__traceback__.tb_next


@lru_cache(maxsize=1024)
def _code_at(place: Place) -> CodeType:
    tree = ast.parse("def f():\n 1 / 0")
    function = tree.body[0]
    assert isinstance(function, ast.FunctionDef)
    first, last = min(place.first_line, place.line), max(place.line, place.end_line)
    has_columns = place.column >= 0
    for node in ast.walk(function.body[0]):
        if isinstance(node, ast.expr | ast.stmt):
            node.lineno, node.end_lineno = place.line, place.end_line
            node.col_offset = place.column if has_columns else 0
            node.end_col_offset = place.end_column if has_columns else 0
    function.lineno, function.end_lineno, function.col_offset, function.end_col_offset = first, last, 0, 0
    compiled = compile(tree, place.file, "exec", dont_inherit=True, optimize=0)
    code = next(each for each in compiled.co_consts if isinstance(each, CodeType))
    flags = code.co_flags & ~(inspect.CO_OPTIMIZED | inspect.CO_NEWLOCALS)  # its variables are in a dict
    return code.replace(
        co_name=place.function,
        co_qualname=place.function,
        co_consts=(*code.co_consts, _SYNTHETIC),
        co_flags=flags,
    )


def without_ours(trace: TracebackType | None) -> TracebackType | None:
    """Return a traceback without the frames of agentflow; under `python -X dev`, unchanged."""
    if sys.flags.dev_mode:
        return trace
    return _joined([link for link in _links(trace) if not is_ours(link.tb_frame.f_code.co_filename)])


def up_to_user(trace: TracebackType | None) -> TracebackType | None:
    """Trim the traceback of an interrupt after the user's last frame, unless Python runs with `-X dev`.

    Where agentflow or a library was waiting at that moment is of no use to the user.
    """
    if sys.flags.dev_mode:
        return trace
    links = [link for link in _links(trace) if not is_ours(link.tb_frame.f_code.co_filename)]
    while links and is_library(links[-1].tb_frame.f_code.co_filename):
        links.pop()
    return _joined(links)


def text_of(error: BaseException) -> str:
    """Format an exception and its chain, without agentflow's frames and those of libraries before the user's first."""
    shown = traceback.TracebackException.from_exception(error)
    waiting = [shown]
    while waiting:
        each = waiting.pop()
        others = [frame for frame in each.stack if not is_ours(frame.filename)]
        mine = (i for i, frame in enumerate(others) if not is_library(frame.filename))
        each.stack = traceback.StackSummary.from_list(others[next(mine, 0) :])
        before = (each.__cause__, each.__context__, *(each.exceptions or ()))
        waiting += [other for other in before if other is not None]
    return "".join(shown.format())


def for_ipython(error: BaseException) -> list[str]:
    """Format an agentflow error for IPython: the user's frames and the message, in the shell's style."""
    kind = getattr(type(error), "_shown_as", type(error))
    # An OSError, which TimedOut is too, has a `__new__` of its own and refuses that of BaseException.
    shown, last = kind.__new__(kind), _displayed_cause(error)
    shown.args = (str(error),)
    shown.__dict__.update(error.__dict__)
    if last is not error:
        shown.__notes__ = [*_notes_of(last), *vars(error).get("__notes__", ())]
    shown.__cause__, shown.__context__ = _before(last)
    shell = sys.modules["IPython"].get_ipython()
    lines: list[str] = shell.InteractiveTB.structured_traceback(
        kind, shown, without_ours(error.__traceback__)
    )
    if sys.modules["IPython"].version_info < (8, 14):  # it does not print notes
        lines += getattr(shown, "__notes__", ())
    # The chain, the notes and the source lines are saved with the notebook.
    return list(map(mask_secrets, lines))


def _displayed_cause(error: BaseException) -> BaseException:
    """Return the exception whose notes and chain are displayed: for a failed task, the one that its function raised."""
    while getattr(error, "_shows_cause", False) and error.__cause__ is not None:
        error = error.__cause__
    return error


def _before(error: BaseException) -> tuple[BaseException | None, BaseException | None]:
    """Return the nearest cause, or else context, that has a traceback."""
    while True:
        cause, context = error.__cause__, None if error.__suppress_context__ else error.__context__
        earlier = cause or context
        if earlier is None or earlier.__traceback__ is not None:
            return cause, None if cause else context
        error = earlier


def _notes_of(error: BaseException) -> Iterator[str]:
    """Yield the notes of an exception and the subexceptions of a group, which IPython omits."""
    yield from error.__dict__.get("__notes__", ())
    for part in error.exceptions if isinstance(error, BaseExceptionGroup) else ():
        yield f"  {type(part).__name__}: {part}"
        yield from (f"  {note}" for note in _notes_of(part))
