"""Reads and sets the options of pandas.

They are read for every submission, which only pandas' private tables make fast enough. A version that lacks those is served by
the public functions.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import operator
import re
import threading
import warnings
from collections.abc import Iterator, Mapping
from typing import Any, Final, Protocol

from agentflow._util.system.forks import free_in_children

__all__ = ["PandasOptions", "pandas_options"]

_DESCRIPTION: Final = re.compile(
    r"^(\w+(?:\.\w+)+) .*?\n    \[default: (.*?)\] \[currently: ", re.DOTALL | re.MULTILINE
)

_filters_lock: Final = free_in_children(threading.RLock())


class PandasOptions(Protocol):
    """The options of this process. Using a deprecated one gives no warning."""

    known: Mapping[str, Any]
    """Its keys are those of all options."""

    def changed(self) -> dict[str, Any]:
        """Return the options that differ from their defaults."""
        ...

    def get(self, key: str) -> Any:
        """Return the value of an option."""
        ...

    def set(self, key: str, value: Any) -> None:
        """Set an option."""
        ...


@functools.cache
def pandas_options() -> PandasOptions:
    """Import pandas, and return its options."""
    # The package comes first. Otherwise this thread would hold the submodule's import lock while it waits for another
    # thread's `import pandas`, and Python would break the deadlock by handing out half-imported modules.
    pandas = importlib.import_module("pandas")
    try:
        return _Tables(importlib.import_module("pandas._config.config"))
    except (ImportError, AttributeError, LookupError, TypeError, ValueError):
        return _Functions(pandas)


class _Tables:
    """Uses the private tables. The constructor raises unless they are as expected."""

    def __init__(self, config: Any) -> None:
        self.known: Mapping[str, Any] = config._registered_options
        self._locate = config._get_root
        self._columns = functools.cache(self._list_columns)
        self.changed()

    def changed(self) -> dict[str, Any]:
        keys, holders, names, defaults, _ = self._columns(len(self.known))
        values = tuple(map(operator.getitem, holders, names))
        if values == defaults:
            return {}
        return {
            key: value
            for key, value, default in zip(keys, values, defaults, strict=True)
            if value is not default and value != default
        }

    def _list_columns(self, count: int) -> list[tuple[Any, ...]]:
        """Return the keys, holding dicts, names there, defaults and callbacks of the first `count` options."""
        options = list(self.known.items())[:count]
        rows = [(key, *self._locate(key), each.defval, each.cb) for key, each in options if _has_effect(key)]
        return list(zip(*rows, strict=True)) or [()] * 5  # there are none while pandas is being imported

    def get(self, key: str) -> Any:
        values, name = self._locate(key)
        return values[name]

    def set(self, key: str, value: Any) -> None:
        values, name = self._locate(key)
        values[name] = value
        if callback := self.known[key].cb:
            callback(key)


class _Functions:
    """Uses the public functions, which show the defaults only as text."""

    def __init__(self, pandas: Any) -> None:
        self._pandas = pandas
        with _deprecations_ignored():
            text = pandas.describe_option("", False)  # returned, not printed
        self.known: Mapping[str, Any] = dict(_DESCRIPTION.findall(text))

    def changed(self) -> dict[str, Any]:
        with _deprecations_ignored():
            values = {key: self._pandas.get_option(key) for key in self.known}
        return {
            key: value for key, value in values.items() if str(value) != self.known[key] and _has_effect(key)
        }

    def get(self, key: str) -> Any:
        with _deprecations_ignored():
            return self._pandas.get_option(key)

    def set(self, key: str, value: Any) -> None:
        with _deprecations_ignored():
            self._pandas.set_option(key, value)


@contextlib.contextmanager
def _deprecations_ignored() -> Iterator[None]:
    with _filters_lock, warnings.catch_warnings():
        for category in (DeprecationWarning, FutureWarning, PendingDeprecationWarning):
            warnings.simplefilter("ignore", category)
        yield


def _has_effect(key: str) -> bool:
    # Importing `dask.dataframe` turns this one off. Without numexpr it has no effect, and must not change cache keys.
    return key != "compute.use_numexpr" or importlib.util.find_spec("numexpr") is not None
