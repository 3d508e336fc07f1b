"""Reads and sets the options of pandas.

They are read for every submission, which only pandas' private tables make fast enough.

If a version of pandas lacks those tables, submissions fail, because results could otherwise differ unnoticed.
"""

from __future__ import annotations

import functools
import importlib.util
import operator
from collections.abc import Mapping
from typing import Any


@functools.cache
def pandas_options() -> PandasOptions:
    """Import pandas, and return its options."""
    # The package comes first. Otherwise this thread would hold the submodule's import lock while it waits for another
    # thread's `import pandas`, and Python would break the deadlock by handing out half-imported modules.
    importlib.import_module("pandas")
    return PandasOptions(importlib.import_module("pandas._config.config"))


class PandasOptions:
    """The options of this process. Using a deprecated one gives no warning."""

    def __init__(self, config: Any) -> None:
        self.known: Mapping[str, Any] = config._registered_options
        """Its keys are those of all options."""
        self._locate = config._get_root
        self._columns = functools.cache(self._list_columns)

    def changed(self) -> dict[str, Any]:
        """Return the options that differ from their defaults."""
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
        rows = [(key, *self._locate(key), spec.defval, spec.cb) for key, spec in options if _has_effect(key)]
        return list(zip(*rows, strict=True)) or [()] * 5  # there are none while pandas is being imported

    def get(self, key: str) -> Any:
        """Return the value of an option."""
        values, name = self._locate(key)
        return values[name]

    def set(self, key: str, value: Any) -> None:
        """Set an option."""
        values, name = self._locate(key)
        values[name] = value
        if callback := self.known[key].cb:
            callback(key)


def _has_effect(key: str) -> bool:
    # Importing `dask.dataframe` turns this one off. Without numexpr it has no effect, and must not change cache keys.
    return key != "compute.use_numexpr" or importlib.util.find_spec("numexpr") is not None
