"""Keeps the environment variables of a worker process up to date with the program's.

Only changes are sent, so the process keeps its own variables, such as the limits of its thread pools. It is not restarted,
because importing some libraries sets a variable, and the process may have loaded a model.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
import time
from collections.abc import Mapping
from typing import Final, TypeAlias

Changes: TypeAlias = dict[str, str | None]
"""The new value of each variable, or None if it was deleted."""

OF_A_SESSION: Final = re.compile(
    r"_|(OLD)?PWD|SHLVL|COLUMNS|LINES|STY|WINDOWID|GPG_TTY|KERNEL_ID|INVOCATION_ID|JOURNAL_STREAM|SYSTEMD_EXEC_PID|WT_SESSION"
    r"|PYTEST_CURRENT_TEST|TERM_SESSION_ID|(JPY|SSH|ITERM|VSCODE|XDG_SESSION)_.*|TMUX.*"
)
"""Variables that differ between kernels or terminals, and configure nothing.

One that is missing here costs a home a process, or the cache its results.
"""


def variables_here() -> dict[str, str]:
    """Return this process's variables. Unlike `os.environ.copy`, it works while another thread deletes one."""
    return {name: value for name in os.environ if (value := os.environ.get(name)) is not None}


def working_folder() -> str:
    """Return this process's working folder, or "" if it was deleted."""
    with contextlib.suppress(OSError):
        return os.getcwd()
    return ""


def changes_between(before: Mapping[str, str], after: Mapping[str, str]) -> Changes:
    """Return what turns one set of variables into another.

    Examples
    --------
    >>> changes_between({"A": "1", "B": "2", "C": "3"}, {"A": "1", "B": "4"})
    {'B': '4', 'C': None}
    """
    return {name: after.get(name) for name in {**before, **after} if before.get(name) != after.get(name)}


def apply_changes(changes: Changes) -> None:
    """Change this process's variables."""
    for name, value in changes.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


def follow_variables(changes: Changes) -> None:
    """Change this process's variables, and take the time zone from them as a new process would."""
    apply_changes(changes)
    if "TZ" in changes and sys.platform != "win32":
        time.tzset()
