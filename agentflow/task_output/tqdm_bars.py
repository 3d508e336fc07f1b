"""Makes the tqdm bars that tasks create report the task's progress.

tqdm has no hook for this, so its base class is patched once the user's code has imported it. agentflow imports it
only to repeat the program's `tqdm.pandas()`. Bars outside tasks, and disabled bars, behave as usual.

The outermost open bar that has a total determines the progress. A task's bar is not redrawn in its output;
only its final line is printed, as `leave=` says.
"""

from __future__ import annotations

import importlib
import importlib.util
import math
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any, Final

from agentflow._util.numeric import number
from agentflow._util.patching import BORROWED, FOR_TASKS
from agentflow._util.system.forks import free_in_children
from agentflow.task_output.output_buffer import OutputBuffer

FindBuffer = Callable[[], OutputBuffer | None]

_BUFFER: Final = "_agentflow_buffer"
"""The attribute of a task's bar that holds the attempt's buffer."""

_adding: Final = free_in_children(threading.Lock())


def patch_tqdm(find_buffer: FindBuffer, modules: list[str]) -> None:
    """Patch some of the `TQDM_MODULES`. `find_buffer` returns the buffer of the current task, if any."""
    for name in modules:
        TQDM_MODULES[name](find_buffer, sys.modules[name])


def has_pandas_methods() -> bool:
    """Return whether `tqdm.pandas()` was called in this process."""
    return "tqdm" in sys.modules and hasattr(
        getattr(sys.modules.get("pandas"), "DataFrame", None), "progress_apply"
    )


def add_pandas_methods() -> None:
    """Call `tqdm.pandas()` unless that was done, or this process lacks a library so that no task could use it."""
    with _adding:
        if has_pandas_methods() or not all(map(importlib.util.find_spec, ("pandas", "tqdm"))):
            return
        BORROWED.undo_later(add_pandas_methods, _remove_pandas_methods)
        importlib.import_module("tqdm").tqdm.pandas()


def _remove_pandas_methods() -> None:
    modules = [sys.modules.get(f"pandas{each}") for each in ("", ".core.groupby", ".core.window")]
    for kind in [
        each for module in modules if module for each in vars(module).values() if isinstance(each, type)
    ]:
        for name in [each for each in vars(kind) if each.startswith("progress_")]:
            delattr(kind, name)


def _patch_bars(find_buffer: FindBuffer, module: Any) -> None:
    def create(original: Any, bar: Any, /, *args: Any, **kwargs: Any) -> None:
        setattr(bar, _BUFFER, find_buffer())
        original(bar, *args, **kwargs)
        if bar.disable:
            setattr(bar, _BUFFER, None)
        _report(bar, bar.n)

    methods: dict[str, Callable[..., Any]] = {
        "__init__": create,
        "__iter__": _iterate,
        "display": _display_outside_tasks,
        "clear": _clear_outside_tasks,
        "close": _close_and_report,
        "update": _call_and_report,
        "refresh": _call_and_report,
    }
    for name, method in methods.items():
        FOR_TASKS.wrap(module.tqdm, name, method)


def _patch_widgets(find_buffer: FindBuffer, module: Any) -> None:
    """Keep the widget of a task's bar from appearing in whichever cell happens to be running."""

    def create(original: Any, bar: Any, /, *args: Any, **kwargs: Any) -> None:
        if find_buffer() is not None:
            kwargs["display"] = False
            kwargs.pop("delay", None)  # tqdm would display the widget after the delay
        original(bar, *args, **kwargs)

    FOR_TASKS.wrap(module.tqdm_notebook, "__init__", create)


TQDM_MODULES: Final = {"tqdm.std": _patch_bars, "tqdm.notebook": _patch_widgets}


def _iterate(iterate: Any, bar: Any) -> Any:
    return iterate(bar) if getattr(bar, _BUFFER, None) is None else _counting(bar, iterate(bar))


def _display_outside_tasks(display: Any, bar: Any, msg: str | None = None, pos: int | None = None) -> Any:
    if not _is_hidden(bar):
        return display(bar, msg, pos)
    if bar.disable and msg is None:  # `close` is printing the final line
        bar.fp.write(str(bar))
    return False


def _clear_outside_tasks(clear: Any, bar: Any, /, *args: Any, **kwargs: Any) -> Any:
    return None if _is_hidden(bar) else clear(bar, *args, **kwargs)


def _close_and_report(close: Any, bar: Any) -> None:
    buffer = getattr(bar, _BUFFER, None)
    if buffer is not None and not getattr(bar, "disable", True):
        _report(bar, bar.n)
        if id(bar) in buffer.bars:
            buffer.bars.remove(id(bar))
    close(bar)
    setattr(bar, _BUFFER, None)


def _call_and_report(method: Any, bar: Any, /, *args: Any, **kwargs: Any) -> Any:
    result = method(bar, *args, **kwargs)
    _report(bar, bar.n)
    return result


def _counting(bar: Any, items: Iterator[Any]) -> Iterator[Any]:
    """Report each item. tqdm itself counts in a local variable, and publishes it only when it redraws."""
    done = bar.n
    for item in items:
        _report(bar, done)
        yield item
        done += 1


def _is_hidden(bar: Any) -> bool:
    """Return whether a task's bar would be drawn in its output, as opposed to a file that the user gave."""
    return getattr(bar, _BUFFER, None) is not None and bar.fp in (sys.stdout, sys.stderr)


def _report(bar: Any, done: Any) -> None:
    buffer: OutputBuffer | None = getattr(bar, _BUFFER, None)
    if buffer is None or buffer.is_explicit:
        return
    total, bars = bar.total, buffer.bars
    if type(total) is not int:
        total = number(total)
    if total and id(bar) not in bars:
        bars.append(id(bar))
    if not bars or bars[0] == id(bar):
        buffer.report(float(done), total or math.nan)
