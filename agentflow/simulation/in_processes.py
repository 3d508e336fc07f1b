"""One function for many arguments, in processes of this machine.

Law: no process outlives the one that started it, and an interrupt ends them all at once.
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

from agentflow.executors.pickling import dumps, unpack
from agentflow.executors.spawning import sigint_blocked

__all__ = ["in_processes"]

Given = TypeVar("Given")
Made = TypeVar("Made")


def in_processes(
    function: Callable[[Given], Made], arguments: Iterable[Given], count: int
) -> Generator[tuple[Given, Made], None, None]:
    """Give each argument with its result as soon as that is known.

    Parameters
    ----------
    function : callable
        It may come from a cell. Each process has one copy of it, which can keep what it learns.
    arguments : iterable
        Read only a little ahead, so there may be any number of them.
    count : int
        How many processes.
    """
    sent = dumps(function)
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
            # Nobody wants what they are at, and to wait for it may take long.
            for process in list(pool._processes.values()):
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
    """The program's module as its other threads know it, without the file that a new process would run."""

    def __init__(self, main: ModuleType) -> None:
        super().__init__("__main__")
        self._main = main

    def __getattr__(self, name: str) -> Any:
        if name == "__file__":
            raise AttributeError(name)
        return getattr(self._main, name)


@contextlib.contextmanager
def _starting() -> Iterator[None]:
    """Start processes that hear no interrupt, and do not run the program's script again.

    Whoever started them hears the interrupt, and ends them. What they need of the script is sent by value, so it does
    without `if __name__ == "__main__":`.
    """
    main = sys.modules["__main__"]
    sys.modules["__main__"] = _WithoutScript(main)
    try:
        with sigint_blocked():
            yield
    finally:
        sys.modules["__main__"] = main


def _end_with_parent() -> None:
    """End this process when the one that started it has ended, even if that was killed: nobody else would."""
    parent = multiprocessing.parent_process()
    assert parent is not None, "the pool started this"

    def watch() -> None:
        parent.join()
        os._exit(1)

    threading.Thread(target=watch, name="agentflow-parent", daemon=True).start()
