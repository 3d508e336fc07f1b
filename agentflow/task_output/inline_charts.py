"""Warns when a task shows a chart in a process that has no notebook to show it in."""

from __future__ import annotations

import sys
import warnings
from typing import Any

from agentflow._util.patching import FOR_TASKS


def follow_inline_backend() -> None:
    """Hook the backend that a worker process inherits from a notebook."""
    FOR_TASKS.patch_modules(["matplotlib_inline.backend_inline"], _patch_backend)


def _patch_backend(modules: list[str]) -> None:
    for module in modules:
        FOR_TASKS.wrap(sys.modules[module], "display", _display)


def _display(display: Any, *args: Any, **kwargs: Any) -> Any:
    if sys.modules["IPython"].get_ipython() is None:
        warnings.warn(
            "plt.show() in another process shows nothing in the notebook; write `return plt.gcf()` instead and "
            'display the result, or save the chart with plt.savefig("chart.png")',
            RuntimeWarning,
            stacklevel=1,
        )
    return display(*args, **kwargs)
