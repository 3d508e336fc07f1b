"""The settings of libraries that were in force where work was submitted.

Law: a task computes with them, on any thread and in any process, and leaves the settings of that thread as they were.

Only what differs from a library's defaults is recorded, and only of libraries that were imported.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import importlib.util
import sys
import warnings
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import AbstractContextManager
from types import CoroutineType
from typing import Any, Final, NamedTuple

from agentflow.execution import pandas_options
from agentflow.executors.log_records import here
from agentflow.executors.pickling import can_travel

__all__ = ["CallerSettings"]

Values = dict[str, Any]


class CallerSettings(NamedTuple):
    """What a caller has changed.

    Attributes
    ----------
    values : dict
        The changed settings by their kind, as "decimal context".
    process : object
        Names the caller's process.

    Examples
    --------
    >>> import decimal
    >>> with decimal.localcontext(prec=3):
    ...     settings = CallerSettings.capture()
    >>> settings.call(lambda: decimal.Decimal(1) / 3)
    Decimal('0.333')
    """

    values: Mapping[str, Values] = {}
    process: object = None

    @classmethod
    def capture(cls) -> CallerSettings:
        """Record the settings of this thread."""
        found = {name: kind.read() for name, kind in _KINDS.items() if kind.module in sys.modules}
        changed = {name: values for name, values in found.items() if values}
        return cls(changed, here()) if changed else cls()

    def call(self, fn: Callable[[], Any]) -> Any:
        """Call a function with these settings; if it returns a coroutine, that runs with them too."""
        if not self.values and not pandas_options.are_borrowed():
            return fn()
        with self._applied():
            value = fn()
        return self._await(value) if type(value) is CoroutineType else value

    async def _await(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        with self._applied():
            return await coroutine

    @contextlib.contextmanager
    def _applied(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for name, values in self.values.items():
                module, _, apply = _KINDS[name]
                # A library that is not installed here has no settings that the task could read.
                if apply and (module in sys.modules or importlib.util.find_spec(module)):
                    stack.enter_context(apply(values))
            options = self.values.get(_PANDAS, {})
            if self.process == here():
                pandas_options.check(options)
            elif options or pandas_options.are_borrowed():
                stack.enter_context(pandas_options.borrowed(options))
            yield

    def __reduce__(self) -> tuple[Any, ...]:
        values = {name: _picklable(name, values) for name, values in self.values.items()}
        return CallerSettings, (values, self.process)


def _picklable(kind: str, values: Values) -> Values:
    """Leave out, with a warning, a handler or formatter that cannot be pickled: most tasks never use it."""
    kept = {key: value for key, value in values.items() if not callable(value) or can_travel(value)}
    for key in values.keys() - kept.keys():
        warnings.warn(
            f"{key!r} of your {kind} cannot be pickled, so tasks in other processes use its default; set it in the task",
            RuntimeWarning,
            stacklevel=1,
        )
    return kept


def _changed(values: Mapping[str, Any], defaults: Mapping[str, Any]) -> Values:
    return {key: value for key, value in values.items() if key not in defaults or value != defaults[key]}


# --- decimal ----------------------------------------------------------------------------------------------

_DECIMAL_DEFAULTS: Final = {
    "prec": 28,
    "rounding": "ROUND_HALF_EVEN",
    "Emin": -999_999,
    "Emax": 999_999,
    "capitals": 1,
    "clamp": 0,
    "traps": ("DivisionByZero", "InvalidOperation", "Overflow"),
}


def _read_decimal() -> Values:
    context = sys.modules["decimal"].getcontext()
    values = {name: getattr(context, name) for name in _DECIMAL_DEFAULTS}
    values["traps"] = tuple(sorted(signal.__name__ for signal, is_on in context.traps.items() if is_on))
    return values if values != _DECIMAL_DEFAULTS else {}


def _apply_decimal(values: Values) -> AbstractContextManager[Any]:
    import decimal

    traps = [getattr(decimal, name) for name in values["traps"]]
    return decimal.localcontext(decimal.Context(**values | {"traps": traps}))


# --- NumPy ------------------------------------------------------------------------------------------------

_ERROR_DEFAULTS: Final = {
    "divide": "warn",
    "over": "warn",
    "under": "ignore",
    "invalid": "warn",
    "call": None,
}
_PRINT_DEFAULTS: Final = {
    "edgeitems": 3,
    "threshold": 1000,
    "floatmode": "maxprec",
    "precision": 8,
    "suppress": False,
    "linewidth": 75,
    "nanstr": "nan",
    "infstr": "inf",
    "sign": "-",
    "formatter": None,
    "legacy": False,
}


def _read_errors() -> Values:
    import numpy as np

    return _changed({**np.geterr(), "call": np.geterrcall()}, _ERROR_DEFAULTS)


def _apply_errors(values: Values) -> AbstractContextManager[Any]:
    import numpy as np

    return np.errstate(**values)


@functools.cache
def _is_printing_per_thread() -> bool:
    """Before NumPy 2.1 these options belong to the process, so a task that set them would change the notebook's."""
    import numpy as np

    return np.lib.NumpyVersion(np.__version__) >= "2.1.0"


def _read_printing() -> Values:
    import numpy as np

    if not _is_printing_per_thread():
        return {}
    options: Mapping[str, Any] = np.get_printoptions()
    return _changed({name: options[name] for name in _PRINT_DEFAULTS}, _PRINT_DEFAULTS)


def _apply_printing(values: Values) -> AbstractContextManager[Any]:
    import numpy as np

    return np.printoptions(**values)


# --- scikit-learn -----------------------------------------------------------------------------------------


def _read_sklearn() -> Values:
    config = importlib.import_module("sklearn._config")
    return _changed(config.get_config(), config._global_config)  # the latter is what a new thread starts with


def _apply_sklearn(values: Values) -> AbstractContextManager[Any]:
    sklearn = importlib.import_module("sklearn")
    known = sklearn.get_config()
    applied: AbstractContextManager[Any] = sklearn.config_context(
        **{key: value for key, value in values.items() if key in known}
    )
    return applied


class _Kind(NamedTuple):
    module: str
    read: Callable[[], Values]
    apply: Callable[[Values], AbstractContextManager[Any]] | None
    """Sets them for one thread; None if they belong to the process."""


_PANDAS: Final = "pandas options"
_KINDS: Final = {
    "decimal context": _Kind("decimal", _read_decimal, _apply_decimal),
    "NumPy error handling": _Kind("numpy", _read_errors, _apply_errors),
    "NumPy print options": _Kind("numpy", _read_printing, _apply_printing),
    "scikit-learn configuration": _Kind("sklearn", _read_sklearn, _apply_sklearn),
    _PANDAS: _Kind("pandas", pandas_options.changed, None),
}
