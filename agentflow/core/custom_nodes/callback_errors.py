"""Error reports for exceptions in custom nodes: what the node was handling, the line that raised, and a likely fix.

agentflow's own frames are removed from the traceback, so that it shows only code that the user can change.
"""

from __future__ import annotations

import copy
import difflib
import inspect
import traceback
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeAlias

from agentflow._util.suggestions import suggestion_table
from agentflow.core.custom_nodes.context import Context
from agentflow.errors.text_secrets import mask_urls
from agentflow.errors.user_code import is_library, is_ours, our_path

ErrorReport: TypeAlias = dict[str, str]
"""The payload of an `error` record.

Keys: `error` (type and message), `traceback`, `doing` (the event that was being handled) and, if known,
`line` (the user's line that raised).
"""

_LABS: Final = our_path("labs", "")
"""The directory of the library's algorithms and exercises, which are nodes like the user's."""

_STUDENT_PROCESS: Final = our_path("labs", "exercises", "isolation", "student_")
"""The modules in there that run a student's nodes."""


def report_error(
    error: BaseException, doing: str, call: Callable[..., Any] | None = None, signature: str = ""
) -> ErrorReport:
    """Build the report of an exception.

    Parameters
    ----------
    error : BaseException
        The exception.
    doing : str
        The event that was being handled, such as `on 'HI' from b`.
    call : callable, optional
        The user's function or class that was called.
    signature : str
        The correct way to declare it, suggested if the call failed because of its arguments.

    Examples
    --------
    >>> try:
    ...     [].pop()
    ... except IndexError as error:
    ...     report = report_error(error, "on timer 'next'")
    >>> report["error"], report["doing"]
    ('IndexError: pop from empty list', "on timer 'next'")
    """
    if attached := vars(error).get("_node_report"):
        return {**attached, "doing": doing}
    formatted = traceback.TracebackException.from_exception(error)
    _remove_internal_frames(formatted)
    summary = f"{type(error).__name__}: {error}".removesuffix(": ")
    summary += f"; {advice}" if (advice := suggest_attribute(error)) else ""
    frames = list(formatted.stack)
    if not frames and call is not None and (place := _definition_frame(call)) is not None:
        # The call failed before the function's body ran, so point at its definition.
        frames = [place]
        formatted.stack = traceback.StackSummary.from_list(frames)
        if isinstance(error, TypeError) and "argument" in summary and signature:
            summary += f"; write {signature}"
    report = {"error": summary, "traceback": "".join(formatted.format()), "doing": doing}
    if frames:
        # A library that rejects its arguments, as `random.choice` does, is not the place to change.
        own = [each for each in frames if each.filename.startswith(_LABS) or not is_library(each.filename)]
        last = (own or frames)[-1]
        report["line"] = f"{last.name}, line {last.lineno}: {last.line}"
    # Only URLs: in an algorithm, a name such as `token` is no sign of a secret.
    return {name: mask_urls(text) for name, text in report.items()}


def attach_report(error: BaseException, call: Callable[..., Any] | None = None, signature: str = "") -> None:
    """Store the report in an exception that will be reported in another process, where it has no traceback."""
    vars(error)["_node_report"] = report_error(error, "", call, signature)


def has_report(error: BaseException) -> bool:
    """Return whether a node's code in another process raised an exception."""
    return "_node_report" in vars(error)


def describe_error(error: BaseException) -> str:
    """Return an exception's type and message, and the line that raised it if that was in another process."""
    summary = mid_sentence(mask_urls(f"{type(error).__name__}: {error}").removesuffix(": "))
    line = vars(error).get("_node_report", {}).get("line")
    return f"{summary}, in {line}" if line else summary


def mid_sentence(summary: str) -> str:
    """Quote an exception's text if it ends in punctuation, so that a sentence can continue after it."""
    return f'"{summary}"' if summary.endswith(tuple(".?!…:;,")) else summary


def _remove_internal_frames(formatted: traceback.TracebackException) -> None:
    formatted.stack = traceback.StackSummary.from_list(list(_user_frames(formatted.stack)))
    for other in (formatted.__cause__, formatted.__context__):
        if other is not None:
            _remove_internal_frames(other)


def _is_internal(file: str) -> bool:
    return is_ours(file) and (not file.startswith(_LABS) or file.startswith(_STUDENT_PROCESS))


def _user_frames(frames: Iterable[traceback.FrameSummary]) -> Iterable[traceback.FrameSummary]:
    within = False
    for frame in frames:
        # Frames of the copy module are internal too if agentflow called it.
        within = _is_internal(frame.filename) or (within and frame.filename == copy.__file__)
        if not within:
            yield frame


def _definition_frame(call: Callable[..., Any]) -> traceback.FrameSummary | None:
    function = call.__init__ if isinstance(call, type) else inspect.unwrap(call)  # type: ignore[misc]
    code = getattr(getattr(function, "__func__", function), "__code__", None)
    if code is None or _is_internal(code.co_filename):
        return None
    return traceback.FrameSummary(code.co_filename, code.co_firstlineno, code.co_name)


# --- suggestions for missing attributes ---------------------------------------------------------------------

_CTX_SYNONYMS: Final = suggestion_table(
    {
        "ctx.id": "node_id me my_id name own_id pid self",
        "ctx.peers": "others neighbors neighbours",
        "[ctx.id, *ctx.peers]": "nodes all all_nodes node_ids everyone members processes",
        "len(ctx.peers) + 1": "n size node_count num_nodes cluster_size",
        "(len(ctx.peers) + 1) // 2 + 1": "majority quorum quorum_size",
        "ctx.send(to, msg)": "send_to sendto unicast send_message",
        "ctx.broadcast(msg)": "multicast bcast send_all send_to_all broadcast_all",
        "ctx.reply(msg)": "answer respond reply_to",
        "ctx.set_timer(name, seconds)": "after call_later schedule set_timeout start_timer timer",
        "await ctx.sleep(seconds)": "wait delay",
        "await ctx.call(node, msg)": "rpc ask sync_rpc",
        "ctx.cancel_timer(name)": "clear_timer clear_timeout stop_timer",
        "ctx.now": "time clock current_time get_time",
        "ctx.random": "rng rand",
        "ctx.log(text)": "print logger info debug",
        "self.stable": "stable storage disk persist persistent state",
    }
)

_CTX_ATTRIBUTES: Final = frozenset(
    {"broadcast", "cancel_timer", "decide", "id", "now", "peers", "reply", "send", "set_timer"}
)
"""Attributes of `ctx` that users look for on `self`. `log` is left out, because many algorithms have a `self.log`."""


def suggest_attribute(error: BaseException) -> str:
    """Suggest a replacement for a missing attribute of `ctx` or of a node; return "" if there is no clear one.

    Examples
    --------
    >>> import random
    >>> try:
    ...     Context("a", ("b",), random.Random(1), 0.0).nodes
    ... except AttributeError as error:
    ...     suggest_attribute(error)
    'use [ctx.id, *ctx.peers]'
    """
    if not isinstance(error, AttributeError) or not error.name:
        return ""
    name, owner = error.name, error.obj
    if isinstance(owner, Context):
        return f"use {found}" if (found := _CTX_SYNONYMS.get(name) or _closest_name(owner, name)) else ""
    is_node = any(each.startswith("on_") for each in dir(type(owner)))
    return f"use ctx.{name}" if is_node and name in _CTX_ATTRIBUTES else ""


def _closest_name(ctx: Any, name: str) -> str:
    known = [each for each in dir(ctx) if not each.startswith("_")]
    return "".join(f"ctx.{each}" for each in difflib.get_close_matches(name, known, 1, 0.75))
