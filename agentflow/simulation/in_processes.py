"""Maps a function over many arguments in local processes.

Invariant: no process outlives its parent, and an interrupt stops them all immediately.
"""

from __future__ import annotations

import contextlib
import functools
import multiprocessing
import os
import sys
import threading
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from types import ModuleType
from typing import Any, TypeVar

from agentflow.core.custom_nodes.remote_nodes import BoundToProcess
from agentflow.executors.spawning import sigint_blocked
from agentflow.serialization.pickling import dumps, unpack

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
    spawning = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(count, mp_context=spawning, initializer=_end_with_parent) as pool:
        waiting: dict[Future[Made], Given] = {}
        try:
            for argument in arguments:
                with _starting():
                    waiting[pool.submit(_call, sent, argument)] = argument
                if len(waiting) >= 2 * count:
                    yield from _ended(waiting)
            while waiting:
                yield from _ended(waiting)
        except BaseException:
            # The results are not needed, and waiting for the running calls could take long.
            for process in list(getattr(pool, "_processes", {}).values()):
                process.kill()
            raise


def _ended(waiting: dict[Future[Made], Given]) -> Iterator[tuple[Given, Made]]:
    done, _ = wait(waiting, return_when=FIRST_COMPLETED)
    for future in done:
        yield waiting.pop(future), future.result()


@functools.lru_cache(1)
def _function(sent: bytes) -> Callable[[Any], Any]:
    function: Callable[[Any], Any] = unpack(sent)
    return function


def _call(sent: bytes, argument: Any) -> Any:
    return _function(sent)(argument)


class _WithoutScript(ModuleType):
    """A proxy for `__main__` that hides `__file__`, so that a spawned process does not run the script again."""

    def __init__(self, main: ModuleType) -> None:
        super().__init__("__main__")
        self._main = main

    def __getattr__(self, name: str) -> Any:
        if name == "__file__":
            raise AttributeError(name)
        return getattr(self._main, name)


@contextlib.contextmanager
def _starting() -> Iterator[None]:
    """Make new processes ignore SIGINT and skip the program's main script.

    The parent handles the interrupt and kills them. Anything they need from the script is pickled by
    value, so the script needs no `if __name__ == "__main__":`.
    """
    main = sys.modules["__main__"]
    sys.modules["__main__"] = _WithoutScript(main)
    try:
        with sigint_blocked():
            yield
    finally:
        sys.modules["__main__"] = main


def _end_with_parent() -> None:
    """Exit this process when its parent exits, even if the parent was killed and could not clean up."""
    parent = multiprocessing.parent_process()
    assert parent is not None, "the pool started this"

    def watch() -> None:
        parent.join()
        os._exit(1)

    threading.Thread(target=watch, name="agentflow-parent", daemon=True).start()
