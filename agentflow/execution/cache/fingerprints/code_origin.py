"""Identifies where code comes from: an installed package, or the user's own files and cells."""

from __future__ import annotations

import functools
import os
import sys
import types
from pathlib import Path
from typing import Any, Final

from agentflow.errors.user_code import is_library
from agentflow.execution.cache.fingerprints.autoreload import has_autoreloaded
from agentflow.execution.cache.fingerprints.files import Stamp, stamp_of
from agentflow.execution.cache.fingerprints.package_versions import file_of, version_of
from agentflow.execution.cache.observing.patches import original_of
from agentflow.introspection.lookup import find_named

_HEAP_TYPE: Final = 1 << 9
_IMMUTABLE_TYPE: Final = 1 << 8


def is_local(module: str | None) -> bool:
    """Return whether a module is the user's own, such as a script, a notebook or a file next to them."""
    if module is None or module == "__main__":
        return True
    file = getattr(sys.modules.get(module), "__file__", None)
    if file is None and "." in module:  # an extension may create modules, such as `torch._C._nn`
        return is_local(module.rpartition(".")[0])
    return not _is_installed(module, file)


def installed_name(thing: Any) -> str:
    """Return the name and version that identify a function or class of an installed package, else an empty string.

    Examples
    --------
    >>> installed_name(os.path.basename).endswith(":basename"), installed_name(lambda: 1)
    (True, '')
    """
    module, name = getattr(thing, "__module__", None), getattr(thing, "__qualname__", None)
    if not isinstance(module, str) or not isinstance(name, str):
        return ""
    if isinstance(thing, type) and thing.__flags__ & (_HEAP_TYPE | _IMMUTABLE_TYPE) != _HEAP_TYPE:
        # A class written in C need not be an attribute of its module; `NoneType` is not.
        return f"{version_of(module)}:{name}"
    if is_local(module):
        return ""
    # A wrapper that replaces a library's function has its name, but the user's globals.
    if type(thing) is types.FunctionType and is_local(thing.__globals__.get("__name__")):
        return ""
    home = sys.modules.get(module)
    if type(thing) is types.BuiltinFunctionType and not hasattr(home, name.partition(".")[0]):
        name = thing.__name__  # it may be named after a hidden class, as `torch.tanh` is
    found = find_named(module, name)
    if type(found) is types.MethodType and isinstance(found.__self__, type):  # a class method
        found = found.__func__
    return f"{version_of(module)}:{name}" if original_of(found) is original_of(thing) else ""


def is_installed_package(module: str) -> bool:
    """Return whether a module belongs to an installed package, without importing it.

    Examples
    --------
    >>> is_installed_package("json.tool"), is_installed_package("no_such_package")
    (True, False)
    """
    top = module.partition(".")[0]
    return top in sys.stdlib_module_names or _is_installed(top, file_of(top))


_loaded: dict[str, tuple[object, Stamp]] = {}
"""For each file, its module's spec, which a reload replaces, and the file's stamp when it was first seen as loaded.

Any thread sets an entry, in one assignment.
"""


def unloaded_edit(namespace: dict[str, Any]) -> Stamp:
    """Return the stamp of a module's file if it was edited but not reloaded, otherwise None.

    Worker processes import the edited file, so they may run different code from this process.
    """
    file, spec = namespace.get("__file__"), namespace.get("__spec__")
    if not isinstance(file, str) or spec is None or namespace.get("__name__") == "__main__":
        return None
    now, known = stamp_of(file), _loaded.get(file)
    # `%autoreload` may patch a module in place, which leaves its spec.
    is_patched = (
        known is not None and known[1] != now and has_autoreloaded(namespace.get("__name__", ""), file)
    )
    if known is None or known[0] is not spec or is_patched:
        known = _loaded[file] = spec, now
    return None if known[1] == now else now


@functools.lru_cache(4096)
def _is_installed(name: str, file: str | None) -> bool:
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
