"""Runs a shell command as a task: `flow.add(af.shell, "sort a.txt > b.txt")`.

The command's output is stored with the attempt, and included in the error if the command fails.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import Final

from agentflow.errors import CommandFailed, InvalidConfig
from agentflow.execution.current_task import current_task

__all__ = ["shell"]

QUOTED_LINES: Final = 5
"""The number of final output lines that are quoted in the error."""


def shell(
    command: str | Sequence[str],
    *,
    cwd: str | os.PathLike[str] | None = None,
    env: Mapping[str, str] | None = None,
    text: str | None = None,
) -> str:
    r"""Run a command, inside or outside a task, and return its standard output.

    Parameters
    ----------
    command : str or sequence of str
        A command line for the shell, or a program and its arguments to run without a shell.
    cwd : path, optional
        The working directory.
    env : mapping, optional
        Environment variables to add to those of this process.
    text : str, optional
        The standard input; empty by default.

    Returns
    -------
    str
        The standard output without its final newline, as with `$(...)`.

    Raises
    ------
    CommandFailed
        If the exit status is not 0. The message includes the last lines of output.

    Examples
    --------
    >>> shell("printf 'b\na\n' | sort")
    'a\nb'
    >>> shell("echo 'no space left' >&2; exit 3")
    Traceback (most recent call last):
    ...
    agentflow.errors.CommandFailed: "echo 'no space left' >&2; exit 3" ended with status 3: no space left
    """
    if not command or not isinstance(command, str | Sequence):
        raise InvalidConfig(f"a command is a line, or a list of words, not {command!r}", field="command")
    is_line = isinstance(command, str)
    line = command if isinstance(command, str) else shlex.join(map(os.fspath, command))
    done = subprocess.run(
        command if is_line else [os.fspath(each) for each in command],
        shell=is_line,
        cwd=cwd,
        env=None if env is None else {**os.environ, **env},
        input=text or "",
        capture_output=True,
        encoding="utf-8",
        errors="backslashreplace",
        check=False,
    )
    if current_task() is not None:  # print it, since a subprocess's own output is not captured
        print(done.stdout, end="")
    print(done.stderr, end="", file=sys.stderr)
    if done.returncode:
        tail = (done.stderr.strip() or done.stdout.strip()).splitlines()[-QUOTED_LINES:]
        how = f"with status {done.returncode}" if done.returncode > 0 else f"by signal {-done.returncode}"
        why = ": " + "\n".join(tail) if tail else " and wrote nothing"
        raise CommandFailed(
            f"{line!r} ended {how}{why}", command=line, status=done.returncode, output=done.stdout
        )
    return done.stdout.removesuffix("\n")
