"""What is told of an exception in a node of the user's own: what the node was doing, and the line that raised.

Law: frames of agentflow's are left out, so what a reader sees is code that can be mended.
"""

from __future__ import annotations

import copy
import inspect
import traceback
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeAlias

from agentflow.core.callback_names import meant_by

__all__ = ["Slip", "slip_of"]

Slip: TypeAlias = dict[str, str]
"""The payload of an `error` record: `error`, type and message in a line; `traceback`; `doing`, when it was raised;
and `line`, that of the author's own which raised it, where there is one."""

_CORE: Final = __file__.removesuffix("callback_errors.py")
_OURS: Final = (_CORE, "runtime".join(_CORE.rsplit("core", 1)))
"""The folders of the machine that calls a callback, and of its guard."""


def slip_of(error: BaseException, doing: str, call: Callable[..., Any] | None = None, form: str = "") -> Slip:
    """Report an exception.

    Parameters
    ----------
    error : BaseException
        What was raised.
    doing : str
        When: `on 'HI' from b`.
    call : callable, optional
        What of the author's was called.
    form : str
        How that has to be written.

    Examples
    --------
    >>> try:
    ...     [].pop()
    ... except IndexError as error:
    ...     slip = slip_of(error, "on timer 'next'")
    >>> slip["error"], slip["doing"]
    ('IndexError: pop from empty list', "on timer 'next'")
    """
    told = traceback.TracebackException.from_exception(error)
    _leave_out_ours(told)
    said = f"{type(error).__name__}: {error}".removesuffix(": ")
    said += f"; {advice}" if (advice := meant_by(error)) else ""
    frames = list(told.stack)
    if not frames and call is not None and (place := _place_of(call)) is not None:
        # The call itself failed: what can be mended is how the function is written.
        frames = [place]
        told.stack = traceback.StackSummary.from_list(frames)
        if isinstance(error, TypeError) and "argument" in said and form:
            said += f"; write {form}"
    slip = {"error": said, "traceback": "".join(told.format()), "doing": doing}
    if frames:
        last = frames[-1]
        slip["line"] = f"{last.name}, line {last.lineno}: {last.line}"
    return slip


def _leave_out_ours(told: traceback.TracebackException) -> None:
    told.stack = traceback.StackSummary.from_list(list(_theirs(told.stack)))
    for other in (told.__cause__, told.__context__):
        if other is not None:
            _leave_out_ours(other)


def _theirs(frames: Iterable[traceback.FrameSummary]) -> Iterable[traceback.FrameSummary]:
    within = False
    for frame in frames:
        # What we call to copy a value is as little the author's as we are.
        within = frame.filename.startswith(_OURS) or (within and frame.filename == copy.__file__)
        if not within:
            yield frame


def _place_of(call: Callable[..., Any]) -> traceback.FrameSummary | None:
    function = call.__init__ if isinstance(call, type) else inspect.unwrap(call)  # type: ignore[misc]
    code = getattr(getattr(function, "__func__", function), "__code__", None)
    if code is None or code.co_filename.startswith(_OURS):
        return None
    return traceback.FrameSummary(code.co_filename, code.co_firstlineno, code.co_name)
