"""The settings of libraries that outlast a task, for `executors.process_state` to restore.

The decimal context is not among them: it is a context variable, and each call has a new context. So are the settings of
recent versions of NumPy.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, Final

from agentflow.execution.task_context.chart_settings import read_rc_params, write_rc_param
from agentflow.execution.task_context.pandas_options import pandas_options
from agentflow.executors.own_modules import module_attribute
from agentflow.executors.process_state import Part, Values


def _part(
    library: str, attribute: str, read: Callable[[Any], Values], write: Callable[[Any, str, Any], object]
) -> Part:
    """Return a part that is empty until a library is imported. `attribute` tells it from a user's module of that name."""

    def read_if_imported() -> Values:
        module = sys.modules.get(library)
        if module is None or module_attribute(module, attribute) is None:
            return {}
        is_being_imported = getattr(module_attribute(module, "__spec__"), "_initializing", False)
        return {} if is_being_imported else read(module)

    return Part(read_if_imported, lambda name, value: write(sys.modules[library], name, value))


def _write_errors(np: Any, name: str, value: Any) -> None:
    if name == "call":
        np.seterrcall(value)
    else:
        np.seterr(**{name: value})


def _write_printing(np: Any, name: str, value: Any) -> None:
    # Each call resets the formatter unless it is passed.
    np.set_printoptions(**{"formatter": np.get_printoptions()["formatter"], name: value})


LIBRARY_PARTS: Final = (
    _part("numpy", "geterr", lambda np: {**np.geterr(), "call": np.geterrcall()}, _write_errors),
    _part("numpy", "get_printoptions", lambda np: dict(np.get_printoptions()), _write_printing),
    _part(
        "sklearn",
        "get_config",
        lambda sklearn: sklearn.get_config(),
        lambda sklearn, name, value: sklearn.set_config(**{name: value}),
    ),
    _part(
        "pandas",
        "set_option",
        lambda _: pandas_options().values(),
        lambda _, name, value: pandas_options().set(name, value),
    ),
    _part(
        "matplotlib",
        "rcParams",
        lambda _: read_rc_params(),
        lambda _, name, value: write_rc_param(name, value),
    ),
)
