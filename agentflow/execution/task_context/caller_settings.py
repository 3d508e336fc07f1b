"""Captures the settings of libraries such as decimal, NumPy and pandas at submission, and applies them in tasks.

A task runs with the caller's settings on any thread and in any process, and restores the previous ones
afterwards. Only non-default settings of libraries that are already imported are captured.

pandas options are global to a process. An option that a running task has set is therefore never changed for
another task, which gets a warning instead. The locale, the time zone, the umask and the recursion limit are global
too; see `executors.interpreter_settings`.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import sys
import threading
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from types import CoroutineType
from typing import Any, Final, NamedTuple, Protocol

from agentflow._util.system.forks import free_in_children, in_children
from agentflow.errors.suspect_results import SuspectResults, warn_of_results
from agentflow.execution.global_state.chart_settings import changed_rc_params
from agentflow.execution.task_context.call_streams import SharedDraws
from agentflow.execution.task_context.initializer import Initializer
from agentflow.execution.task_context.pandas_options import pandas_options
from agentflow.execution.task_context.task_seeds import TaskSeeds
from agentflow.executors.interpreter_settings import OVERRIDES, InterpreterSettings
from agentflow.ids import AttemptId
from agentflow.serialization.memo_tokens import Cleared
from agentflow.serialization.pickling import is_picklable
from agentflow.task_output.log_levels import LogLevels
from agentflow.task_output.log_records import process_id
from agentflow.task_output.tqdm_bars import add_pandas_methods, has_pandas_methods

Values = dict[str, Any]

_this_process = process_id()
"""It is compared for every call, which should not cost a system call."""


def _follow_fork() -> None:
    global _this_process
    _this_process = process_id()


in_children(_follow_fork)


class ChangedSetting(SuspectResults, RuntimeWarning):
    """A task runs with another setting than that of its submission."""


class CallWatch(Protocol):
    """Checks the program's global state around each call; see `submission.shared_globals`."""

    def before(self, at: int, attempt: AttemptId) -> None:
        """Check the state that the call at a position is about to read."""

    def continues_as(self, attempt: AttemptId, coroutine: Coroutine[Any, Any, Any]) -> None:
        """Record the coroutine that a call has returned."""

    def after(self, at: int, attempt: AttemptId) -> Exception | None:
        """Check the state that the call at a position has left. Return the error that replaces its result, if any."""


class CallerSettings(NamedTuple):
    """The settings of libraries and of the interpreter that the submitting code has changed.

    Attributes
    ----------
    values : dict
        The changed settings by kind, such as "decimal context".
    process : object
        The id of the caller's process.
    has_bars : bool
        Whether `tqdm.pandas()` was called. It changes no result, so it is not among the `values`, which the cache compares.
    rc_params : dict
        The `changed_rc_params` of Matplotlib. They count only for calls that draw, so `Attempts` applies them.
    initializer : Initializer or None
        That of the caller's cluster, which `Attempts` runs.
    log_levels : LogLevels
        Those of the caller, if it submits to workers in other processes. They apply to a whole process, so its worker sets them.
    annotations : dict
        Those of `dask.annotate`, for an executor that is Dask. They are not pickled.
    seeds : TaskSeeds or None
        Makes the calls, if any task has `task_seed=`.
    watch : CallWatch or None
        Is told of each call that shares the program's variables. It is not pickled.
    interpreter : InterpreterSettings or None
        The locale, time zone, umask and recursion limit, for calls in other processes. The cache does not compare them.
    changed_variables : tuple of `module_variables.unsent.ChangedVariable`
        The variables of the user's modules that a worker compares with its own, if it is not sent their values.
    shared_draws : SharedDraws or None
        The random generators of which several calls have copies.
    cleared : tuple of Cleared
        The memoized functions that the program had cleared, which a worker's process then clears too.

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
    has_bars: bool = False
    rc_params: Mapping[str, bytes] = {}
    initializer: Initializer | None = None
    log_levels: LogLevels = LogLevels()
    annotations: Mapping[str, Any] = {}
    seeds: TaskSeeds | None = None
    watch: CallWatch | None = None
    interpreter: InterpreterSettings | None = None
    changed_variables: tuple[Any, ...] = ()
    shared_draws: SharedDraws | None = None
    cleared: tuple[Cleared, ...] = ()

    @classmethod
    def capture(cls) -> CallerSettings:
        """Capture the current thread's settings."""
        annotations: Mapping[str, Any] = getattr(sys.modules.get("dask"), "get_annotations", dict)()
        return cls(
            library_settings(),
            _this_process,
            has_pandas_methods(),
            changed_rc_params(),
            annotations=annotations,
            interpreter=InterpreterSettings.capture(),
        )

    def for_nodes(self) -> CallerSettings:
        """Return the form that is stored for the workers of a home or of other machines."""
        # If the program has changed none of these, a worker keeps its own, such as the time zone of another machine.
        interpreter = self.interpreter if self.interpreter and self.interpreter.changed else None
        return self._replace(log_levels=LogLevels.capture(), interpreter=interpreter)

    @property
    def is_local(self) -> bool:
        """Whether it is known to come from this process."""
        return self.process == _this_process

    def call(self, fn: Callable[..., Any], *args: Any) -> Any:
        """Call a function with these settings. If it returns a coroutine, they apply to that too."""
        if self.has_bars:
            add_pandas_methods()
        has_libraries = self.values or _overrides
        has_interpreter = self.process == _this_process or self.interpreter is OVERRIDES.held
        if has_interpreter and not has_libraries:
            return fn(*args)
        # This runs for every call, so it avoids the context managers of `_await`.
        admission = None if has_interpreter else OVERRIDES.enter(self.interpreter)
        try:
            if admission and admission.problems:
                _warn(admission.problems)
            if has_libraries:
                with self._applied():
                    value = fn(*args)
            else:
                value = fn(*args)
        finally:
            if admission:
                OVERRIDES.leave(admission)
        return self._await(value) if type(value) is CoroutineType else value

    async def _await(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        with contextlib.ExitStack() as stack:
            if not self.is_local:
                admission = OVERRIDES.enter(self.interpreter)
                stack.callback(OVERRIDES.leave, admission)
                _warn(admission.problems)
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
            if self.is_local:
                _check_pandas(options)
            elif options or has_pandas_overrides():
                stack.enter_context(pandas_overrides(options))
            yield

    def __reduce__(self) -> tuple[Any, ...]:
        values = {name: _picklable(name, values) for name, values in self.values.items()}
        return CallerSettings, tuple(self._replace(values=values, annotations={}, watch=None))


def library_settings() -> dict[str, Values]:
    """Return the `CallerSettings.values` of the current thread."""
    found = ((name, kind.read()) for name, kind in _KINDS.items() if kind.module in sys.modules)
    return {name: values for name, values in found if values}


def _warn(problems: Iterable[str]) -> None:
    for problem in problems:
        warn_of_results(problem, ChangedSetting, stacklevel=1)


def _picklable(kind: str, values: Values) -> Values:
    """Drop handlers and formatters that cannot be pickled, with a warning. Most tasks never use them."""
    kept = {key: value for key, value in values.items() if not callable(value) or is_picklable(value)}
    for key in values.keys() - kept.keys():
        warn_of_results(
            f"{key!r} of your {kind} cannot be pickled, so tasks in other processes use its default; set it in the task",
            ChangedSetting,
            stacklevel=1,
        )
    return kept


def _changed(values: Mapping[str, Any], defaults: Mapping[str, Any]) -> Values:
    if values == defaults:  # the usual case, in every submission
        return {}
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
    import decimal  # this waits if another thread is in the middle of importing it

    # Listing the traps takes five times as long as the repr, which shows them too.
    return dict(_decimal_values(repr(decimal.getcontext())))


@functools.lru_cache(16)
def _decimal_values(shown: str) -> Values:
    """Return the settings of the current context, whose repr is `shown`."""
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
    """Return whether print options are thread-local. Before NumPy 2.1, a task would change the notebook's."""
    import numpy as np

    return np.lib.NumpyVersion(np.__version__) >= "2.1.0"


def _read_printing() -> Values:
    import numpy as np

    if not _is_printing_per_thread():
        return {}
    options: Mapping[str, Any] = np.get_printoptions()
    if _PRINT_DEFAULTS.items() <= options.items():
        return {}
    return _changed({name: options[name] for name in _PRINT_DEFAULTS}, _PRINT_DEFAULTS)


def _apply_printing(values: Values) -> AbstractContextManager[Any]:
    import numpy as np

    return np.printoptions(**values)


# --- scikit-learn -----------------------------------------------------------------------------------------


def _read_sklearn() -> Values:
    config = importlib.import_module("sklearn").get_config()
    # This is what a new thread starts with. Without it, every setting counts as changed.
    return _changed(config, getattr(sys.modules.get("sklearn._config"), "_global_config", {}))


def _apply_sklearn(values: Values) -> AbstractContextManager[Any]:
    sklearn = importlib.import_module("sklearn")
    known = sklearn.get_config()
    applied: AbstractContextManager[Any] = sklearn.config_context(
        **{key: value for key, value in values.items() if key in known}
    )
    return applied


# --- pandas -------------------------------------------------------------------------------------------------

_COSMETIC: Final = ("display.", "styler.")


@dataclass
class _Override:
    """An option that running tasks have set: its previous value, and the number of those tasks. `_lock` guards it."""

    replaced: Any
    tasks: int = 0


_lock: Final = free_in_children(threading.Lock())
_overrides: Final[dict[str, _Override]] = {}
"""Guarded by `_lock`."""


def has_pandas_overrides() -> bool:
    """Return whether a task in this process is running with pandas options from another process."""
    return bool(_overrides)


@contextlib.contextmanager
def pandas_overrides(options: Mapping[str, Any]) -> Iterator[None]:
    """Set pandas options, and restore each when the last task that uses it has finished."""
    options = {key: value for key, value in options.items() if key in pandas_options().known}
    with _lock:
        for key, value in options.items():
            if key not in _overrides:
                _overrides[key] = _Override(pandas_options().get(key))
                pandas_options().set(key, value)
            _overrides[key].tasks += 1
        wanted = {key: options.get(key, override.replaced) for key, override in _overrides.items()}
    try:
        _check_pandas(
            wanted, "another run has set it for this worker; with executor='processes' each task has its own"
        )
        yield
    finally:
        with _lock:
            for key in options:
                _overrides[key].tasks -= 1
                if not _overrides[key].tasks:
                    pandas_options().set(key, _overrides.pop(key).replaced)


def _check_pandas(
    options: Mapping[str, Any],
    why: str = "threads share the notebook's options; keep it until the run has ended",
) -> None:
    """Warn about each option that affects results and differs from its value at submission."""
    for key, value in options.items():
        if not key.startswith(_COSMETIC) and (now := pandas_options().get(key)) != value:
            warn_of_results(
                f"the pandas option {key!r} was {value!r} when the task was submitted, but is {now!r}: {why}",
                ChangedSetting,
                stacklevel=1,
            )


class _Kind(NamedTuple):
    module: str
    read: Callable[[], Values]
    apply: Callable[[Values], AbstractContextManager[Any]] | None
    """Applies the settings to the current thread; None if they are global to the process."""


_PANDAS: Final = "pandas options"
_KINDS: Final = {
    "decimal context": _Kind("decimal", _read_decimal, _apply_decimal),
    "NumPy error handling": _Kind("numpy", _read_errors, _apply_errors),
    "NumPy print options": _Kind("numpy", _read_printing, _apply_printing),
    "scikit-learn configuration": _Kind("sklearn", _read_sklearn, _apply_sklearn),
    _PANDAS: _Kind("pandas", lambda: pandas_options().changed(), None),
}
