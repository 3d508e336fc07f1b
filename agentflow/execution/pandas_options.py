"""The options of pandas for a task. They belong to a whole process, not to a thread.

Law: options that a running task has set are not changed under it. A task that cannot have its own gets a warning.

pandas has no public way to list its options, or to set a deprecated one without a warning.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import threading
import warnings
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from agentflow._util.forks import free_in_children

__all__ = ["are_borrowed", "borrowed", "changed", "check"]

_COSMETIC: Final = ("display.", "styler.")


@dataclass
class _Loan:
    """An option that running tasks have set, and what it was before."""

    replaced: Any
    tasks: int = 0


_lock: Final = free_in_children(threading.Lock())
_loans: Final[dict[str, _Loan]] = {}


def changed() -> dict[str, Any]:
    """Return the options of this process that differ from their defaults."""
    return {
        key: value
        for key, values, name, default in _places(len(_config()._registered_options))
        if (value := values[name]) is not default and value != default
    }


@functools.cache
def _places(count: int) -> list[tuple[str, dict[str, Any], str, Any]]:
    """Find where each of the first `count` options is stored, with its default; an executor reads them for every call."""
    options = list(_config()._registered_options.items())[:count]
    return [(key, *_config()._get_root(key), option.defval) for key, option in options]


def are_borrowed() -> bool:
    """Whether a task of this process runs with the options of another process."""
    return bool(_loans)


@contextlib.contextmanager
def borrowed(options: Mapping[str, Any]) -> Iterator[None]:
    """Set options until the last task that uses them has ended."""
    options = {key: value for key, value in options.items() if key in _config()._registered_options}
    with _lock:
        for key, value in options.items():
            if key not in _loans:
                _loans[key] = _Loan(_get(key))
                _set(key, value)
            _loans[key].tasks += 1
        wanted = {key: options.get(key, loan.replaced) for key, loan in _loans.items()}
    try:
        check(
            wanted, "another run has set it for this worker; with executor='processes' each task has its own"
        )
        yield
    finally:
        with _lock:
            for key in options:
                _loans[key].tasks -= 1
                if not _loans[key].tasks:
                    _set(key, _loans.pop(key).replaced)


def check(
    options: Mapping[str, Any],
    why: str = "threads share the notebook's options; keep it until the run has ended",
) -> None:
    """Warn of each option that changes results and is not as it was at submission."""
    for key, value in options.items():
        if not key.startswith(_COSMETIC) and _get(key) != value:
            warnings.warn(
                f"the pandas option {key!r} was {value!r} when the task was submitted, but is {_get(key)!r}: {why}",
                RuntimeWarning,
                stacklevel=1,
            )


def _get(key: str) -> Any:
    values, name = _config()._get_root(key)
    return values[name]


def _set(key: str, value: Any) -> None:
    values, name = _config()._get_root(key)
    values[name] = value
    if callback := _config()._registered_options[key].cb:
        callback(key)


@functools.cache
def _config() -> Any:
    return importlib.import_module("pandas._config.config")
