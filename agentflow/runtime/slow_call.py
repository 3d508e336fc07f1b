"""Decides, from stack samples taken by another thread, whether a slow callback is in an endless loop.

A call is charged for the time in which it computes or deliberately blocks. Time lost to a busy machine or
spent in a debugger does not count.
"""

from __future__ import annotations

import ast
import functools
import inspect
import linecache
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from time import monotonic
from types import FrameType, TracebackType
from typing import Any, Final, NamedTuple

from agentflow._util.numeric import seconds
from agentflow._util.text import short_repr
from agentflow.core.custom_nodes.context import Context
from agentflow.errors.tracebacks import Place, places_of
from agentflow.errors.user_code import is_library, is_ours, module_of
from agentflow.runtime.node_code import waits_in
from agentflow.runtime.watchdog import variables_in

LIMIT_S: Final = 3.0
"""How long one loop in a callback may compute or sleep, unless the class has `callback_seconds`."""

LIMIT_BYTES: Final = 10**9
"""How much the process's memory may grow during such a loop."""

WITHOUT_LOOP: Final = 10
"""The factor on the timeout outside the user's loops, since imports and library calls nearly always end."""

_LONGEST_GAP_S: Final = 0.25
"""The most waiting time counted between two samples, because the process may have been suspended."""

_DEBUGGERS: Final = frozenset({"bdb", "pdb", "code", "debugpy", "pydevd", "_pydevd_bundle"})
_BLOCKING: Final = frozenset(
    {
        ("threading", "wait"),
        ("threading", "join"),
        ("threading", "_wait_for_tstate_lock"),
        ("selectors", "select"),
    }
)
_FOR: Final = (ast.For, ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_NO_LOOP, _FOR_LOOP, _WHILE_LOOP = range(3)


class Loop(NamedTuple):
    """A loop in the user's source, or a whole call. Of two loops, the greater one is more likely to be endless."""

    kind: int
    depth: int
    """The position of its frame in the stack."""
    outerness: int
    """Its first line, negated so that an outer loop compares greater."""
    file: str

    @property
    def source(self) -> tuple[str, int]:
        """Its file and first line."""
        return self.file, -self.outerness


class SlowCall:
    """The stack samples of one call.

    Parameters
    ----------
    function, args
        The callback and its arguments.
    cpu : callable
        Returns the CPU time of the thread that runs the call.

    Attributes
    ----------
    name : str
        The name of the callback.
    event : str
        A key that identifies this call and is the same in a replay.
    spent_s, waited_s : float
        The time charged to the call, and the part of it in which the call was blocked.
    wait : str
        The function in which it was blocked at the last sample, if any.
    own : list of frame
        The frames of user code at the last sample, outermost first.
    limit_s : float
        The timeout of the node's class.
    """

    def __init__(self, function: object, args: Sequence[object], cpu: Callable[[], float]) -> None:
        self.name = (
            "__init__" if isinstance(function, type) else getattr(function, "__name__", "the callback")
        )
        self.event = _event_of(function, args)
        self.spent_s = self.waited_s = 0.0
        self.wait = ""
        self.own: list[FrameType] = []
        self.limit_s = LIMIT_S
        self._cpu = cpu
        self._clocks = (cpu(), monotonic())
        self._samples = 0
        self._variables: dict[FrameType, dict[str, Any]] = {}
        self._bytes = memory_bytes()
        self._entered: dict[tuple[FrameType, Loop], tuple[float, int]] = {}
        """The loops that the call is in, each with the time spent and the sample count when it was first seen."""

    def sample(self, stack: Sequence[FrameType]) -> None:
        """Add a sample: the frames below that of `CallbackGuard.call`, outermost first."""
        before, self._clocks = self._clocks, (self._cpu(), monotonic())
        computed, passed = (now - then for now, then in zip(self._clocks, before, strict=True))
        self._samples += 1
        if any(module_of(frame).partition(".")[0] in _DEBUGGERS for frame in stack):
            self.own, self.wait, self._entered = [], "", {}
            return
        self.own = [frame for frame in stack if _is_users(frame, stack[0])]
        kept = {frame: self._variables[frame] for frame in stack if frame in self._variables}
        self._variables = kept | {frame: variables_in(frame) for frame in {*self.own, stack[-1]}}
        self.wait = _wait_of(stack[-1], self._variables[stack[-1]]) if self.own else ""
        waited = min(passed, _LONGEST_GAP_S) if self.wait else 0.0
        self.waited_s += waited
        self.spent_s += max(waited, min(computed, passed))
        self.limit_s = _limit_of(self._variables[frame].get("self") for frame in self.own)
        loops = [(frame, loop) for depth, frame in enumerate(self.own) for loop in _loops_of(frame, depth)]
        self._entered = {each: self._entered.get(each, (self.spent_s, self._samples)) for each in loops}

    def endless(self, share: Callable[[Loop], float]) -> Loop | None:
        """Return the loop to blame if the call must be stopped, otherwise None.

        `share` returns the fraction of the limit that a loop may use.
        """
        # Require several samples, because a single long gap may be a garbage collection.
        ages = {
            loop: self.spent_s - spent_s
            for (_, loop), (spent_s, samples) in self._entered.items()
            if self._samples - samples >= 2
        }
        for loop, age in ages.items():
            limit_s = self.limit_s * share(loop) * (WITHOUT_LOOP if loop.kind == _NO_LOOP else 1)
            if age > limit_s or (loop.kind != _NO_LOOP and self._is_too_large()):
                return max(other for other in ages if ages[other] >= age / 2)
        return None

    def _is_too_large(self) -> bool:
        return self.limit_s == LIMIT_S and memory_bytes() - self._bytes > LIMIT_BYTES

    def places(self, loop: Loop) -> tuple[Place, ...]:
        """Return a traceback that ends at the loop's first line; the current line within it varies between runs."""
        trace = None
        for frame in reversed(self.own if loop.kind == _NO_LOOP else self.own[: loop.depth + 1]):
            trace = TracebackType(trace, frame, frame.f_lasti, _line_of(frame))
        *outer, last = places_of(trace)
        line = loop.source[1] or last.line
        text = linecache.getline(last.file, line).rstrip().encode()
        column = len(text) - len(text.lstrip())
        return (*outer, last._replace(line=line, end_line=line, column=column, end_column=len(text)))


def _event_of(function: object, args: Sequence[object]) -> str:
    parts = [
        f"{each.id} at {each.now}" if isinstance(each, Context) else short_repr(each, 200) for each in args
    ]
    return f"{getattr(function, '__qualname__', '')}({', '.join(parts)})"


def _line_of(frame: FrameType) -> int:
    return frame.f_lineno or frame.f_code.co_firstlineno


def _is_users(frame: FrameType, callback: FrameType) -> bool:
    file = frame.f_code.co_filename
    return not is_ours(file) and (not is_library(file) or file == callback.f_code.co_filename)


def _wait_of(frame: FrameType, variables: Mapping[str, Any]) -> str:
    """Return the name of the call in which a frame is blocked. `input` is exempt: a user may take any time."""
    if (module_of(frame), frame.f_code.co_name) in _BLOCKING:
        return f"{module_of(frame)}.{frame.f_code.co_qualname}"
    call = waits_in(frame.f_code, frame.f_globals, variables).get(_line_of(frame), "")
    return "" if call == "input" else call


def _limit_of(objects: Iterable[object]) -> float:
    for each in objects:
        given = inspect.getattr_static(each, "callback_seconds", LIMIT_S)
        if given is not LIMIT_S:
            return seconds(given) or math.inf
    return LIMIT_S


def _loops_of(frame: FrameType, depth: int) -> list[Loop]:
    """Return the loops that a frame is in. If there is no source, the whole function counts as one."""
    code, line = frame.f_code, _line_of(frame)
    file = code.co_filename
    spans = _loops_in("".join(linecache.getlines(file, frame.f_globals)))
    if spans is None:
        return [Loop(_FOR_LOOP, depth, 0, file)]
    loops = [
        Loop(kind, depth, -first, file)
        for kind, first, last in spans
        if code.co_firstlineno <= first <= line <= last
    ]
    return loops if depth else [*loops, Loop(_NO_LOOP, depth, 0, file)]


@functools.lru_cache(maxsize=32)
def _loops_in(source: str) -> list[tuple[int, int, int]] | None:
    """Return the kind, first line and last line of each loop, or None if the source is missing or invalid."""
    try:
        tree = ast.parse(source)
    except (SyntaxError, ValueError):
        return None
    loops = [node for node in ast.walk(tree) if isinstance(node, (ast.While, *_FOR))]
    spans = [
        (
            _WHILE_LOOP if isinstance(node, ast.While) else _FOR_LOOP,
            node.lineno,
            node.end_lineno or node.lineno,
        )
        for node in loops
    ]
    return spans if source else None


def memory_bytes() -> int:
    """Return the resident memory of this process, or 0 if psutil is not installed."""
    try:
        import psutil
    except ImportError:
        return 0
    return psutil.Process().memory_info().rss
