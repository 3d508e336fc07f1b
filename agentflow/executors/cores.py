"""How many cores this machine offers, and how worker processes share them."""

from __future__ import annotations

import os
from typing import Final

__all__ = ["core_count", "thread_limits"]

THREAD_VARIABLES: Final = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
    "NUMBA_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
)
"""The sizes of the thread pools of numerical libraries; joblib limits the same."""


def core_count() -> int:
    """Return how many cores this process may use: its affinity and a container's CPU quota count."""
    import loky

    return int(loky.cpu_count())


def thread_limits(processes: int) -> dict[str, str]:
    """Return the environment variables that keep so many processes from starting more threads than there are cores.

    Libraries read them when they are loaded, so they also limit those that a task imports later. A variable that is set
    already is left alone.
    """
    threads = str(max(core_count() // processes, 1))
    return {name: threads for name in THREAD_VARIABLES if name not in os.environ}
