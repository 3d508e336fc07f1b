"""Runs a student's cells in an IPython shell, to find the class that they define.

The cells define what they would define in Jupyter, and a cell that fails does not stop later cells. The
shell displays nothing, and skips shell commands, installations and calls of `exercises.check`. A
statement that fails only because something was skipped or refused does not end its cell, since it would
have worked in Jupyter.
"""

from __future__ import annotations

import ast
import asyncio
import importlib
import os
import re
import sys
import sysconfig
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.text import SList
from traitlets.config import Config

import agentflow.labs.exercises
from agentflow.labs.exercises.isolation.student_limits import Output, Stopped, limited

_Shell: Any = InteractiveShell  # Which of its methods have annotations varies between versions.

_INSTALLERS: Final = ("pip", "uv", "conda", "mamba", "micromamba")
_SCRIPTS: Final = ("script", "bash", "sh")
_IGNORED: Final = ("timeit", "matplotlib", "pinfo", "pinfo2", "load", "loadpy", "pastebin")
"""Magics that define nothing, but are slow, open a window or a pager, or use the network."""

_NEEDS_LOOP: Final = re.compile(r"\b(create_task|ensure_future|get_running_loop)\(")


def class_in(
    cells: Sequence[str], name: str, file: Path, seconds: float, output: Output
) -> tuple[type | None, str]:
    """Run cells, and return the class called `name` or the reason why there is none.

    This takes over the process: it replaces `__main__`, the working directory and `exercises.check`.

    Parameters
    ----------
    cells : sequence of str
        The source of each cell.
    name : str
        The name of the class.
    file : Path
        The file that the cells come from, in a temporary copy of the student's folder.
    seconds : float
        The CPU time limit of a cell. Once the cells have used twice as much in all, it drops to a tenth, so that a
        notebook with many experiments still finishes before the grader ends its process.
    output : Output
        Where `print` writes. Its limit applies to each cell separately.
    """
    shell = _start_shell(file)
    slow_after = time.process_time() + 2 * seconds
    failures = []
    for number, source in enumerate(cells, 1):
        if error := shell.run_limited(source, seconds if time.process_time() < slow_after else seconds / 10):
            failures.append((f"class {name}" not in source, number, error))
        output.forget()
    found = shell.user_ns.get(name)
    if isinstance(found, type):
        return found, ""
    others = [
        each
        for each, value in shell.user_ns.items()
        if isinstance(value, type) and value.__module__ == "__main__" and not each.startswith("_")
    ]
    reason = f"the {'file' if _is_script(file) else 'notebook'} has no class {name}; it has: {', '.join(others) or 'none'}"
    if failures:
        _, number, error = min(failures)  # The cell with the class, or else the first.
        reason += f"; cell {number} raised {error}"
    if shell.commands:
        reason += f"; shell commands such as {shell.commands[0]!r} are not run during grading"
    return None, reason


def _is_script(file: Path) -> bool:
    return file.suffix.lower() == ".py"


def _start_shell(file: Path) -> _GradingShell:
    os.environ["IPYTHONDIR"] = str(file.parent / ".ipython")  # Not the teacher's profile and history.
    os.environ["MPLBACKEND"] = "agg"
    os.environ.pop("VIRTUAL_ENV", None)  # IPython would add its packages to sys.path.
    # Cells run so quickly that cached bytecode of a module that is written twice would look current.
    sys.dont_write_bytecode = True
    shell: _GradingShell = _GradingShell.instance(config=Config({"HistoryManager": {"enabled": False}}))
    for each in ("check", "get"):
        setattr(agentflow.labs.exercises, each, _Placeholder(shell.note_skip))
    if _is_script(file):
        shell.user_ns["__file__"] = str(file)
    os.chdir(file.parent)
    # As in Jupyter, the working directory comes after the standard library and before installed packages.
    packages = sysconfig.get_path("purelib")
    sys.path.insert(sys.path.index(packages) if packages in sys.path else len(sys.path), "")
    return shell


class _GradingShell(_Shell):  # type: ignore[misc]
    """An IPython shell that starts no processes and displays nothing.

    Attributes
    ----------
    commands : list of str
        The shell commands and installations that were skipped.
    """

    def __init__(self, **options: Any) -> None:
        self.commands: list[str] = []
        self._seconds = 0.0
        self._skips = 0
        self._incomplete: set[str] = set()
        """The variables whose value is missing or made up because something was skipped."""
        self._error: BaseException | None = None
        self._failure = ""
        super().__init__(**options)
        self.display_formatter.format = lambda *_, **__: ({}, {})
        self.loop_runner = self._run_in_loop
        self._loop = asyncio.new_event_loop()
        asyncio.set_event_loop(self._loop)
        for name in (*_INSTALLERS, *_SCRIPTS, *_IGNORED):
            self._skip_magic(name)
        # %%time would run its cell as one statement, which anything that is refused would end.
        self._replace_magic("time", "cell", lambda line, cell: self.run_cell(cell).result)

    def run_limited(self, source: str, seconds: float) -> str:
        """Run a cell within the limits, and describe its first error, if any."""
        self._failure, self._seconds = "", seconds
        importlib.invalidate_caches()  # The previous cell may have written a module.
        try:
            with limited(seconds, may_sleep=True):
                self.run_cell(source, store_history=True)
        except BaseException:  # A limit can also be reached between statements, in IPython's own code.
            self.showtraceback()
        return self._failure

    def note_skip(self) -> None:
        """Record that the running statement did not get a real result."""
        self._skips += 1

    def _skip_magic(self, name: str) -> None:
        def skip(line: str, cell: str | None = None) -> None:
            self.note_skip()
            if name not in _IGNORED:
                self.commands.append(f"{name} {line}".strip())

        self._replace_magic(name, "line_cell", skip)

    def _replace_magic(self, name: str, kind: str, function: Callable[..., Any]) -> None:
        # IPython 9 loads its magics on first use, which would overwrite the replacement.
        if self.find_line_magic(name) or self.find_cell_magic(name):
            self.register_magic_function(function, kind, name)

    def _run_in_loop(self, cell: Coroutine[Any, Any, Any]) -> Any:
        # Waiting uses no CPU time, so it needs a timeout of its own.
        task = self._loop.create_task(cell)
        while not self._loop.run_until_complete(asyncio.wait([task], timeout=self._seconds))[0]:
            task.cancel()
        return task.result()

    # --- methods of InteractiveShell ----------------------------------------------------------------------

    async def run_ast_nodes(self, nodelist: list[ast.stmt], *args: Any, **options: Any) -> bool:
        """Run a cell's statements up to the first error that Jupyter would have too; return whether there was one."""
        for node in nodelist:
            skips = self._skips
            read, assigned = _names(node)
            self._error = None
            has_failed = await super().run_ast_nodes([node], *args, **options)
            is_affected = self._skips > skips or not self._incomplete.isdisjoint(read)
            if has_failed and not (is_affected or self._is_due_to_grading(node)):
                return True
            if has_failed or is_affected:
                self._incomplete |= assigned
            else:
                self._incomplete -= assigned
        return False

    def _is_due_to_grading(self, node: ast.stmt) -> bool:
        """Return whether the last error comes from a limit, or from something that Jupyter has and this shell lacks."""
        error = self._error
        is_magic = any(getattr(each, "attr", "") == "run_line_magic" for each in ast.walk(node))
        is_not_installed = isinstance(error, ImportError) and bool(self.commands)
        needs_kernel = isinstance(error, AttributeError) and isinstance(error.obj, _GradingShell | Output)
        is_limit = isinstance(error, Stopped | asyncio.CancelledError)
        return is_magic or is_not_installed or needs_kernel or is_limit

    def should_run_async(self, raw_cell: str, **options: Any) -> bool:
        """Return whether a cell needs the event loop. In Jupyter it always runs, but `asyncio.run` needs it stopped."""
        return bool(_NEEDS_LOOP.search(raw_cell) and "asyncio.run(" not in raw_cell) or bool(
            super().should_run_async(raw_cell, **options)
        )

    def system(self, cmd: str) -> None:
        """Skip a shell command, except `mkdir`, which a later `%%writefile` may depend on."""
        self.note_skip()
        if re.fullmatch(r"\s*mkdir( +[\w./-]+)+\s*", cmd):
            for word in cmd.split()[1:]:
                if not word.startswith(("-", "/")) and ".." not in word:
                    os.makedirs(word, exist_ok=True)
        else:
            self.commands.append(cmd.strip())

    def getoutput(self, cmd: str, *_: Any, **__: Any) -> Any:
        """Skip `x = !command`, which gives no lines."""
        self.system(cmd)
        return SList()

    def showtraceback(self, exc_tuple: Any = None, *_: Any, **__: Any) -> None:
        """Record an error instead of printing it."""
        error = exc_tuple[1] if isinstance(exc_tuple, tuple) else sys.exception()
        self._error = error
        text = f"{error.msg} (line {error.lineno})" if isinstance(error, SyntaxError) else error
        self._failure = self._failure or f"{type(error).__name__}: {text}"

    showsyntaxerror = showindentationerror = showtraceback

    def ask_exit(self) -> None:
        """Handle `exit()`."""
        raise SystemExit

    def enable_gui(self, gui: str | None = None) -> None:
        """Start no GUI event loop."""


def _names(node: ast.stmt) -> tuple[set[str], set[str]]:
    """Return the names that a statement reads, and those that it assigns or imports."""
    read: set[str] = set()
    assigned: set[str] = set()
    for each in ast.walk(node):
        if isinstance(each, ast.Name):
            (read if isinstance(each.ctx, ast.Load) else assigned).add(each.id)
        elif isinstance(each, ast.alias):
            assigned.add(each.asname or each.name.partition(".")[0])
    # The variables of a definition are local.
    if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
        return read, {node.name}
    return read, assigned


class _Placeholder:
    """Replaces `exercises.check`, `exercises.get` and their results: it accepts any call, attribute or index."""

    def __init__(self, on_call: Callable[[], None]) -> None:
        self._on_call = on_call

    def __call__(self, *_: Any, **__: Any) -> Any:
        self._on_call()
        return self

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return self

    def __getitem__(self, key: Any) -> Any:
        return self

    def __iter__(self) -> Iterator[Any]:
        return iter(())
