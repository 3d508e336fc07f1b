"""Identifies where code comes from: an installed package, or the user's own files and cells."""

from __future__ import annotations

import sys
import types
from typing import Any, Final

from agentflow._util.diverting import original_of
from agentflow.execution.fingerprints.autoreload import has_autoreloaded
from agentflow.execution.fingerprints.files import Stamp, stamp_of
from agentflow.execution.fingerprints.package_versions import file_of, version_of
from agentflow.execution.reach.local_code import is_installed_module, is_local
from agentflow.introspection.lookup import find_named

_HEAP_TYPE: Final = 1 << 9
_IMMUTABLE_TYPE: Final = 1 << 8


def installed_name(thing: Any) -> str:
    """Return the name and version that identify a function or class of an installed package, else an empty string.

    Examples
    --------
    >>> import os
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
    return top in sys.stdlib_module_names or is_installed_module(top, file_of(top))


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
