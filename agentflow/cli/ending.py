"""How a command ends: with a status that says what happened, and a line where something went wrong."""

from __future__ import annotations

import contextlib
import functools
import os
import signal
import sys
from collections.abc import Callable, Iterator
from typing import Any, NoReturn, ParamSpec

import typer
from rich.console import Console
from rich.markup import escape
from rich.text import Text

from agentflow._util.text import visible_lines
from agentflow.cli import INTERRUPTED, leave
from agentflow.errors import AgentflowError

__all__ = ["Screen", "complain", "ending"]

P = ParamSpec("P")

REFUSED = 2
UNREAD = 141
"""What a shell says of a program that was ended by SIGPIPE."""


class Screen(Console):
    """Where a command tells what happens; that nobody reads it any more is for `ending` to hear."""

    def render_str(self, text: str, **options: Any) -> Text:
        """Escape control characters, and leave `:names:` of emojis as they are: the text may hold a user's names."""
        return super().render_str(visible_lines(text), **{**options, "emoji": False})

    def on_broken_pipe(self) -> None:
        """Let the error through, which ends the command in order."""
        raise BrokenPipeError


def complain(error: BaseException) -> int:
    """Say in a line what went wrong, and in others what led to it; give the status for it."""
    screen = Screen(stderr=True)
    reason: BaseException | None = error
    while reason is not None:
        said = str(reason)
        if isinstance(reason, OSError) and reason.filename is not None:
            said = f"{reason.filename}: {reason.strerror}"
        screen.print(f"[red]{type(reason).__name__}[/]: {escape(said)}", highlight=False, soft_wrap=True)
        reason = reason.__cause__ if isinstance(reason, AgentflowError) else None
    _drop_unwritten()
    return REFUSED


def ending(command: Callable[P, int]) -> Callable[P, NoReturn]:
    """Make a command of a function that gives the status to end with."""

    @functools.wraps(command)
    def perform(*args: P.args, **kwargs: P.kwargs) -> NoReturn:
        with _at_work():
            try:
                status = command(*args, **kwargs)
                if sys.stdout is not None:
                    sys.stdout.flush()  # else a reader who has left is found out about when it is too late to say so
            except KeyboardInterrupt:
                status = INTERRUPTED
            except BrokenPipeError:
                status = UNREAD
                _say_no_more()
            except (AgentflowError, OSError) as error:
                status = complain(error)
        # After an interrupt inside `exec`, which also makes dataclasses, Python would end itself by the signal and not
        # with this status, even if the interrupt was caught. Another `exec` clears that.
        exec("")
        raise typer.Exit(status)

    return perform


@contextlib.contextmanager
def _at_work() -> Iterator[None]:
    """While a command works, an interrupt and a closed pipe are errors, so that it can tidy up."""
    if hasattr(signal, "SIGPIPE") and signal.getsignal(signal.SIGPIPE) is signal.SIG_DFL:
        signal.signal(signal.SIGPIPE, signal.SIG_IGN)
    if signal.getsignal(signal.SIGINT) is not leave:  # it is to be deaf, or is called from a program
        yield
        return
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, leave)


def _drop_unwritten() -> None:
    """Give up output that cannot be written: Python would try again at its end, and change the status."""
    try:
        if sys.stdout is not None:
            sys.stdout.flush()
    except OSError:
        _say_no_more()


def _say_no_more() -> None:
    with contextlib.suppress(OSError, ValueError):
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
