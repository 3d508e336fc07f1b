"""What a call of `os.stat` means for a result."""

from __future__ import annotations

import enum
import sys
from typing import Final

from agentflow.execution.file_facts.facts import Aspect
from agentflow.execution.global_state.callers import Caller

PATH_MODULES: Final = frozenset({"genericpath", "ntpath", "os", "pathlib", "posixpath"})
"""These only pass on a question of the user's code."""


class Use(enum.IntEnum):
    """What a call does with a path by `os.stat`."""

    MEASURE = enum.auto()
    """The user's code asks for its size or its times."""
    TEST = enum.auto()
    """The user's code asks whether it exists. That counts even if the call then creates the file."""
    FIND = enum.auto()
    """The standard library does so for its own purposes."""
    FIND_TO_OPEN = enum.auto()
    """Another library does so, and may go on to open it in native code."""


MEASURE, TEST, FIND, FIND_TO_OPEN = Use
"""Aliases for the hot path: looking up an enum member costs more than calling an empty function."""

ASPECT_OF_USE: Final = {
    MEASURE: Aspect.METADATA,
    **dict.fromkeys((TEST, FIND, FIND_TO_OPEN), Aspect.EXISTENCE),
}

_USE_OF_FUNCTION: Final = {
    **dict.fromkeys(("stat", "lstat", "getsize", "getmtime", "getctime"), MEASURE),
    **dict.fromkeys(("resolve", "realpath"), FIND),
}


def use_of_stat(stack: Caller) -> Use | None:
    """Return what a call of `os.stat` means. For a pattern only the matches count, not the other files of their folders."""
    packages = stack.packages
    if not packages:
        return MEASURE
    if packages <= PATH_MODULES:
        return _USE_OF_FUNCTION.get(stack.between[-1].f_code.co_name, TEST)
    if "glob" in packages:
        return None
    return FIND if packages <= sys.stdlib_module_names else FIND_TO_OPEN
