"""The `agentflow` command.

Errors are reported in one line, without a traceback. The exit status is 0 on success, 1 if a check
failed, 2 if the command could not be carried out, 130 after an interrupt and 141 if the output pipe was
closed. `lock run` exits with the status of its command.

`commands` declares the commands, `help` formats their help, and `exit_status` turns their errors into a status.

Most commands are implemented in the module of the same name. `operate` has the others that inspect a running cluster, and
`backups` has backup, restore and recovery. `output` prints text and tables, `signals` waits for a signal to stop, and
`guarded_command` runs the command of `lock run`.
"""

from __future__ import annotations

import importlib
import io
import os
import signal
import sys
from typing import Any

INTERRUPTED = 130


def main() -> None:
    """Run the command line."""
    if (
        signal.getsignal(signal.SIGINT) is signal.default_int_handler
    ):  # the parent may ignore SIGINT on purpose
        signal.signal(signal.SIGINT, exit_at_once)
    if hasattr(signal, "SIGPIPE"):
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # `agentflow --help | head -1`
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            # In cp1252 or ASCII, print "?" for other characters instead of failing.
            stream.reconfigure(errors="replace")
    app = importlib.import_module("agentflow.cli.commands").app
    try:
        app()
    except OSError as error:  # stdout cannot be written
        sys.exit(importlib.import_module("agentflow.cli.exit_status").report_error(error))


def exit_at_once(*_: Any) -> None:
    """Exit immediately. Before a command starts its work, and after it, there is nothing to clean up."""
    os._exit(INTERRUPTED)


def __getattr__(name: str) -> Any:
    if name == "app":
        return importlib.import_module("agentflow.cli.commands").app
    raise AttributeError(f"module 'agentflow.cli' has no attribute {name!r}")
