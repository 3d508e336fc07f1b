"""Runs a shell command as a task: `flow.add(af.shell, "sort a.txt > b.txt")`.

The command's output becomes that of the attempt as it is written, and is included in the error if the command fails.
"""

from __future__ import annotations

import codecs
import contextlib
import functools
import os
import shlex
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from queue import SimpleQueue
from typing import IO, Final

from agentflow.errors import CommandFailed, InvalidConfig
from agentflow.execution.task_context.current_task import current_task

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
    process = subprocess.Popen(
        command if is_line else [os.fspath(word) for word in command],
        shell=is_line,
        cwd=cwd,
        env=None if env is None else {**os.environ, **env},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        bufsize=0,
    )
    try:
        output, errors = _communicate(process, text or "")
        status = process.wait()
    except BaseException:
        process.kill()
        process.wait()
        raise
    if status:
        tail = (errors.strip() or output.strip()).splitlines()[-QUOTED_LINES:]
        how = f"with status {status}" if status > 0 else f"by signal {-status}"
        why = ": " + "\n".join(tail) if tail else " and wrote nothing"
        raise CommandFailed(f"{line!r} ended {how}{why}", command=line, status=status, output=output)
    return output.removesuffix("\n")


def _communicate(process: subprocess.Popen[bytes], text: str) -> tuple[str, str]:
    """Send a program its input, print its output as it arrives, and return its standard output and error.

    Threads read the pipes, which works on every system. This thread prints, because only its output is captured.
    """
    data = text.replace("\n", os.linesep).encode("utf-8", "backslashreplace")
    pieces: SimpleQueue[tuple[int, str | None]] = SimpleQueue()
    jobs = [
        functools.partial(_write, process.stdin, data),
        functools.partial(_read, process.stdout, 0, pieces),
        functools.partial(_read, process.stderr, 1, pieces),
    ]
    for job in jobs:
        threading.Thread(target=job, name="agentflow-shell", daemon=True).start()
    streams = (None if current_task() is None else sys.stdout, sys.stderr)
    received: tuple[list[str], list[str]] = ([], [])
    for _ in streams:
        while (piece := pieces.get())[1] is not None:
            received[piece[0]].append(piece[1])
            if (stream := streams[piece[0]]) is not None:
                stream.write(piece[1])
    output, errors = ("".join(chunks).replace("\r\n", "\n").replace("\r", "\n") for chunks in received)
    return output, errors


def _write(pipe: IO[bytes] | None, data: bytes) -> None:
    assert pipe is not None, "it was requested"
    with contextlib.suppress(OSError), pipe:  # a program need not read its input
        left = memoryview(data)
        while left:
            left = left[pipe.write(left) :]


def _read(pipe: IO[bytes] | None, number: int, pieces: SimpleQueue[tuple[int, str | None]]) -> None:
    """Put the text from a pipe in the queue as it arrives, followed by None."""
    assert pipe is not None, "it was requested"
    decoder = codecs.getincrementaldecoder("utf-8")("backslashreplace")
    try:
        with pipe:
            while data := pipe.read(1 << 16):
                pieces.put((number, decoder.decode(data)))
        pieces.put((number, decoder.decode(b"", final=True)))
    finally:
        pieces.put((number, None))
