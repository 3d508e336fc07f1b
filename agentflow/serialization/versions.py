"""The versions of Python and libraries that processes must share to read each other's pickles.

Bytecode of another Python release is never run: it could crash the interpreter or give a wrong result.
"""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Mapping
from typing import Final

from agentflow.errors import Unpicklable
from agentflow.introspection.bytecode import is_well_formed

PYTHON: Final = "Python"

LIBRARIES: Final = (
    "cloudpickle",
    "numpy",
    "pandas",
    "pyarrow",
    "polars",
    "scipy",
    "scikit-learn",
    "xarray",
    "torch",
)
"""Distributions whose objects are often arguments or results, and whose pickles change between versions."""


@functools.cache
def python_here() -> str:
    """Return the Python version as precisely as bytecode depends on it: `3.12`, `3.15.0alpha2` or `3.11 (pypy)`."""
    major, minor, micro, level, serial = sys.version_info
    name = f"{major}.{minor}" + (f".{micro}{level}{serial}" if level in ("alpha", "beta") else "")
    return name if sys.implementation.name == "cpython" else f"{name} ({sys.implementation.name})"


@functools.cache
def versions_here() -> dict[str, str]:
    """Return the versions of Python and of the installed `LIBRARIES`, without importing these."""
    from importlib import metadata

    found = {PYTHON: python_here()}
    for name in LIBRARIES:
        with contextlib.suppress(
            metadata.PackageNotFoundError, KeyError
        ):  # the latter if it is half installed
            if version := metadata.version(name):
                found[name] = version
    return found


def differences(ours: Mapping[str, str], theirs: Mapping[str, str]) -> dict[str, str]:
    """Return the entries of `theirs` whose version differs from the one in `ours`.

    Examples
    --------
    >>> differences({"Python": "3.12", "numpy": "2.1.0"}, {"Python": "3.12", "numpy": "1.26.4", "torch": "2.5.0"})
    {'numpy': '1.26.4'}
    """
    return {name: version for name, version in theirs.items() if ours.get(name, version) != version}


def check_bytecode(python: str, instructions: bytes) -> None:
    """Raise `Unpicklable` unless this interpreter can run instructions that `python` compiled.

    Pickles of agentflow's earlier releases do not name their Python. Their instructions are checked instead, which
    finds most code of another release, but not all.
    """
    if python == python_here() or (not python and is_well_formed(instructions)):
        return
    theirs = f"Python {python}" if python else "another release of Python"
    raise Unpicklable(
        f"a function or class was sent as bytecode of {theirs}, which this process (Python {python_here()}) cannot "
        "run; use the same release of Python for programs and workers, or define it in a module that both import",
        culprit=PYTHON,
    )
