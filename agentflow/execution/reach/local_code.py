"""Tells the user's own modules from installed ones."""

from __future__ import annotations

import functools
import os
import sys
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType
from typing import NamedTuple

from agentflow.errors.user_code import is_library


def is_local(module: str | None) -> bool:
    """Return whether a module is the user's own, such as a script, a notebook or a file next to them."""
    if module is None or module == "__main__":
        return True
    file = getattr(sys.modules.get(module), "__file__", None)
    if file is None and "." in module:  # an extension may create modules, such as `torch._C._nn`
        return is_local(module.rpartition(".")[0])
    return not is_installed_module(module, file)


@functools.lru_cache(4096)
def is_installed_module(name: str, file: str | None) -> bool:
    """Return whether the module with this name and file belongs to Python or to an installed package."""
    top = name.partition(".")[0]
    if top in ("agentflow", "builtins") or (file is None and top in sys.stdlib_module_names):
        return True
    if file is None:
        return False
    return is_library(file) or is_library(os.path.realpath(file)) or _is_recorded(name, file)


def _is_recorded(module: str, file: str) -> bool:
    """Return whether an installer has put a module where it is, as `pip install --target` does in any folder."""
    path = Path(file)
    depth = module.count(".") + path.name.startswith("__init__.")
    try:
        root = path.parents[depth]
        size = _recorded_sizes(root, root.stat().st_mtime_ns).get(path.relative_to(root).as_posix())
        return size == str(path.stat().st_size)  # a copy that the user has edited is the user's code
    except (OSError, IndexError):  # it was not loaded from a folder
        return False


@functools.lru_cache(16)
def _recorded_sizes(root: Path, _changed_ns: int) -> dict[str, str]:
    """Return the size of each file that the distributions in a folder list as theirs."""
    texts = [record.read_text("utf-8", "replace") for record in root.glob("*.dist-info/RECORD")]
    return {line.partition(",")[0]: line.rpartition(",")[2] for text in texts for line in text.splitlines()}


class Source(NamedTuple):
    """The path and contents of a module's file."""

    file: str
    text: bytes


class SourceLoader(SourceFileLoader):
    """Compiles a given source. Cached bytecode is not used: it misses an edit of the same size in the same second."""

    def __init__(self, name: str, source: Source, file: str) -> None:
        super().__init__(name, file)
        self.source = source

    def get_code(self, fullname: str) -> CodeType:  # noqa: D102
        return compile(self.source.text, self.path, "exec", dont_inherit=True)
