"""Finds what has changed in the loaded modules of Python and of libraries, without a list of what agentflow patches."""

import copyreg
import gc
import logging
import os
import signal
import sys
import types
import warnings

_SKIPPED = ("agentflow", "__main__", "__mp_main__", "test", "_cython_")
"""Our own modules, and the one to which Cython's extensions add their shared types on import."""

_ABSENT = object()
_before = {}


def remember():
    """Record the state of this process."""
    _before.clear()
    _before.update(_state())


def changes():
    """Return the names that differ since `remember`. Modules that were imported since then do not count."""
    now = _state()
    return sorted(
        f"{label}.{name}"
        for key, (label, _, old) in _before.items()
        if key in now
        for name in old.keys() | now[key][2].keys()
        if _differs(label, name, old.get(name, _ABSENT), now[key][2].get(name, _ABSENT))
    )


def _differs(label, name, old, new):
    if old is new or label == "settings":
        return old is not new and old != new
    # Libraries keep counters and caches in their variables, so only behaviour counts, and anything of ours.
    is_ours = "agentflow" in f"{name} {type(new).__module__}"
    if not is_ours and type(old) is getattr(types, "LazyImportType", None):
        return False  # Python 3.15 replaces a lazy import on first use
    return is_ours or any(callable(each) or type(each) is types.CodeType for each in (old, new))


def _state():
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    settings = {
        "meta_path": list(sys.meta_path),
        "path": list(sys.path),
        "gc": (list(gc.callbacks), gc.isenabled(), gc.get_threshold()),
        "copyreg": dict(copyreg.dispatch_table),
        "warnings": list(warnings.filters),
        "levels": {each.name: each.level for each in loggers if getattr(each, "level", 0)},
        "environ": dict(os.environ),
        "signals": [signal.getsignal(each) for each in (signal.SIGINT, signal.SIGTERM)],
        "recursion": sys.getrecursionlimit(),
    }
    found = {0: ("settings", None, settings)}
    waiting = [each for each in sys.modules.copy().items() if not each[0].startswith(_SKIPPED)]
    for label, owner in waiting:
        if id(owner) in found:
            continue
        space = dict(getattr(owner, "__dict__", {}))
        if type(owner) is types.FunctionType:
            space["__code__"] = owner.__code__
        found[id(owner)] = label, owner, space
        waiting += [
            (f"{each.__module__}.{each.__qualname__}", each)
            for each in space.values()
            if issubclass(type(each), (type, types.FunctionType))
        ]
    return found
