"""Maps a function over many arguments in local processes.

loky starts them, as it does the workers', so they never run the program's script. Anything they need from it is pickled
by value, and it needs no `if __name__ == "__main__":`.

Invariant: no process outlives its parent, and an interrupt stops them all immediately.
"""

from __future__ import annotations

import contextlib
import functools
import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from multiprocessing.context import SpawnContext
from typing import TYPE_CHECKING, Any, TypeVar, cast

from agentflow._util.system import janitor
from agentflow.core.custom_nodes.remote_nodes import BoundToProcess
from agentflow.executors.spawning import loky_process, sigint_blocked, unblock_sigint
from agentflow.serialization.pickling import dumps, unpack

if TYPE_CHECKING:
    from multiprocessing.connection import _ConnectionBase  # a pipe's class differs on Windows

Given = TypeVar("Given")
Made = TypeVar("Made")


def in_processes(
    function: Callable[[Given], Made], arguments: Iterable[Given], count: int
) -> Generator[tuple[Given, Made], None, None]:
    """Yield each argument with its result, in order of completion.

    Parameters
    ----------
    function : callable
        It may be defined in a notebook cell. Each process has one copy, which can keep state between calls.
    arguments : iterable
        Consumed lazily, so it may be infinite.
    count : int
        The number of processes.
    """
    try:
        sent = dumps(function)
    except BoundToProcess:  # it runs a solution that is being graded
        yield from ((argument, function(argument)) for argument in arguments)
        return
    # Nothing is sent through this pipe. The processes see it close when this one exits.
    child_end, parent_end = multiprocessing.Pipe(duplex=False)
    with child_end, parent_end, ProcessPoolExecutor(count, _loky_context(), _prepare, (child_end,)) as pool:
        waiting: dict[Future[Made], Given] = {}
        try:
            for argument in arguments:
                with sigint_blocked():  # the pool may start a process
                    waiting[pool.submit(_call, sent, argument)] = argument
                if len(waiting) >= 2 * count:
                    yield from _ended(waiting)
            while waiting:
                yield from _ended(waiting)
        except BaseException:
            # The results are not needed, and waiting for the running calls could take long.
            for process in list(getattr(pool, "_processes", {}).values()):
                if process.is_alive():
                    janitor.kill_tree(process.pid)
            raise


def _loky_context() -> SpawnContext:
    """Return a context with loky's processes, and with the queues and locks of `multiprocessing`."""
    context: Any = SpawnContext()
    context.Process = functools.partial(loky_process(), env=_interpreter_options())
    return cast("SpawnContext", context)


def _interpreter_options() -> dict[str, str]:
    """Return Python's `-O`, `-W`, `-B`, `-X dev` and `-X utf8` as environment variables, since loky passes no options."""
    options = {
        "PYTHONOPTIMIZE": sys.flags.optimize,
        "PYTHONWARNINGS": ",".join(sys.warnoptions),
        "PYTHONDONTWRITEBYTECODE": sys.flags.dont_write_bytecode,
        "PYTHONDEVMODE": int(sys.flags.dev_mode),
        "PYTHONUTF8": sys.flags.utf8_mode,
    }
    return {name: str(value) for name, value in options.items() if value}


def _ended(waiting: dict[Future[Made], Given]) -> Iterator[tuple[Given, Made]]:
    done, _ = wait(waiting, return_when=FIRST_COMPLETED)
    for future in done:
        yield waiting.pop(future), future.result()


# --- in the processes -------------------------------------------------------------------------------------


@functools.lru_cache(1)
def _function(sent: bytes) -> Callable[[Any], Any]:
    function: Callable[[Any], Any] = unpack(sent)
    return function


def _call(sent: bytes, argument: Any) -> Any:
    return _function(sent)(argument)


def _prepare(parent: _ConnectionBase) -> None:
    # The parent handles an interrupt, and kills this process.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    unblock_sigint()
    # loky has made itself the default, which a process that the function spawns would not know.
    multiprocessing.set_start_method("spawn", force=True)
    threading.Thread(target=_end_with, args=(parent,), name="agentflow-parent", daemon=True).start()


def _end_with(parent: _ConnectionBase) -> None:
    """Exit this process when its parent exits, even if the parent was killed and could not clean up."""
    with contextlib.suppress(EOFError, OSError):
        parent.recv_bytes()
    os._exit(1)
