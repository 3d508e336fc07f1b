"""Turns the result or exception of a command into an exit status and an error message."""

from __future__ import annotations

import _thread
import contextlib
import functools
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from typing import NoReturn, ParamSpec

import typer
from rich.markup import escape

from agentflow.cli import INTERRUPTED, exit_at_once
from agentflow.cli.output import TextConsole
from agentflow.errors import AgentflowError, TaskFailed
from agentflow.errors.text_secrets import mask_secrets

P = ParamSpec("P")

REFUSED = 2
BROKEN_PIPE = 141
"""The status that a shell reports for a program killed by SIGPIPE."""


def report_error(error: BaseException) -> int:
    """Print an error and its causes, one line each, and return the exit status."""
    screen = TextConsole(stderr=True)
    reason: BaseException | None = error
    while reason is not None:
        message = str(reason)
        if isinstance(reason, OSError) and reason.filename is not None and not isinstance(reason, TaskFailed):
            message = f"{reason.filename}: {reason.strerror}"
        if reason is not error:  # a cause may be the exception of a task
            message = mask_secrets(message)
        screen.print(f"[red]{type(reason).__name__}[/]: {escape(message)}", highlight=False, soft_wrap=True)
        reason = reason.__cause__ if isinstance(reason, AgentflowError) else None
    _discard_unwritable_output()
    return REFUSED


def exits_with_status(command: Callable[P, int]) -> Callable[P, NoReturn]:
    """Decorate a function that returns an exit status, for use as a Typer command."""

    @functools.wraps(command)
    def perform(*args: P.args, **kwargs: P.kwargs) -> NoReturn:
        with _signals_as_exceptions():
            try:
                status = command(*args, **kwargs)
                if sys.stdout is not None:
                    sys.stdout.flush()  # detect a closed pipe while the status can still change
            except KeyboardInterrupt:
                status = INTERRUPTED
            except AgentflowError as error:  # first, since a task's error may be a BrokenPipeError too
                status = report_error(error)
            except BrokenPipeError:
                status = BROKEN_PIPE
                _discard_stdout()
            except OSError as error:
                status = report_error(error)
            except RuntimeError as error:
                # Python 3.11 wraps an interrupt that comes while a class is being defined.
                if not isinstance(error.__cause__, KeyboardInterrupt):
                    raise
                status = INTERRUPTED
        # After an interrupt inside `exec`, which also makes dataclasses, Python would end itself by the signal and not
        # with this status, even if the interrupt was caught. Another `exec` clears that.
        exec("")
        raise typer.Exit(status)

    return perform


@contextlib.contextmanager
def _signals_as_exceptions() -> Iterator[None]:
    """Raise exceptions for SIGINT and SIGPIPE while a command runs, so that it can clean up."""
    if hasattr(signal, "SIGPIPE") and signal.getsignal(signal.SIGPIPE) is signal.SIG_DFL:
        signal.signal(signal.SIGPIPE, signal.SIG_IGN)
    if (
        signal.getsignal(signal.SIGINT) is not exit_at_once
    ):  # SIGINT is ignored, or the caller has its own handler
        yield
        return
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.unraisablehook = _repeat_dropped_interrupt
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, exit_at_once)


def _repeat_dropped_interrupt(dropped: sys.UnraisableHookArgs) -> None:
    """Interrupt again shortly. Python drops an interrupt that comes during a finalizer, and every import runs one."""
    if dropped.exc_type is KeyboardInterrupt:
        threading.Timer(0.05, _thread.interrupt_main).start()
    else:
        sys.__unraisablehook__(dropped)


def _discard_unwritable_output() -> None:
    """Discard output that cannot be written. Python would retry at exit and change the status."""
    try:
        if sys.stdout is not None:
            sys.stdout.flush()
    except OSError:
        _discard_stdout()


def _discard_stdout() -> None:
    with contextlib.suppress(OSError, ValueError):
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
