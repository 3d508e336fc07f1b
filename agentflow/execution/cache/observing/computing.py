"""Recognizes the code and the values that are known to only compute, and so use no file.

This is a claim about everything that was hashed: all the installed modules, functions and classes that it met must be in an
allow list. The class of an object counts like a function, since its methods may use files. NumPy and pandas are not in the
list, because their arrays and tables have such methods.
"""

from __future__ import annotations

import functools
from typing import Final

from agentflow.execution.fingerprints.cache_key import ignored_by
from agentflow.execution.fingerprints.code_hash import CodeHash
from agentflow.execution.fingerprints.package_versions import version_of
from agentflow.execution.fingerprints.value_hash import ValueHash

_PACKAGES: Final = frozenset(
    {
        *("cmath", "decimal", "fractions", "math", "numbers", "random", "statistics"),
        *("array", "bisect", "collections", "copy", "graphlib", "heapq", "itertools", "queue"),
        *("abc", "contextlib", "dataclasses", "enum", "functools", "operator", "types", "typing"),
        *("base64", "binascii", "hashlib", "json", "secrets", "struct", "uuid", "zlib"),
        *("difflib", "html", "pprint", "re", "reprlib", "string", "textwrap", "unicodedata"),
        *("calendar", "datetime", "time", "zoneinfo"),
        *("copyreg", "threading", "warnings"),
        *("inspect", "logging"),  # their files are neither inputs nor outputs, also in an observed call
    }
)
"""The standard packages that cannot open a file, also with a leading underscore. Some can read one that they are given."""

_OWN_MODULES: Final = frozenset(
    version_of(f"agentflow.{module}").strip()  # a module that has moved is hashed under its earlier name
    for module in (
        "cluster.submitting.submit",
        "execution.submission.batches",
        "execution.submission.joint_calls",
        "execution.task_context.once_per_process",
    )
)
"""The modules of our wrappers, which only call the user's functions."""

_OTHER_BUILT_INS: Final = frozenset(
    {"", "__import__", "breakpoint", "compile", "eval", "exec", "globals", "input", "open"}
)
"""The built-ins that may lead to a file. The empty name stands for the whole module."""


def only_computes(hashed: ValueHash) -> bool:
    """Return whether everything that has been hashed, to its end, is known to use no file."""
    # `cache_key` keeps variables and arguments from being hashed.
    has_hidden_parts = isinstance(hashed, CodeHash) and any(map(ignored_by, hashed.functions))
    return not has_hidden_parts and all(map(_is_known, hashed.installed))


@functools.lru_cache(4096)
def _is_known(installed: bytes) -> bool:
    module, name = parts_of_installed(installed)
    if module == "builtins":
        return name not in _OTHER_BUILT_INS
    if module in _OWN_MODULES:
        return True
    return module.partition(".")[0].removeprefix("_") in _PACKAGES


@functools.lru_cache(4096)
def parts_of_installed(installed: bytes) -> tuple[str, str]:
    """Return the module and the name in an item of `ValueHash.installed`. A whole module has no name.

    Examples
    --------
    >>> parts_of_installed(b"pandas.io.parsers 3.0:read_csv"), parts_of_installed(b"math ")
    (('pandas.io.parsers', 'read_csv'), ('math', ''))
    """
    module, _, rest = installed.decode().partition(" ")
    return module, rest.partition(":")[2]
