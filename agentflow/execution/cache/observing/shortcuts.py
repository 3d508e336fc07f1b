"""Observes `open`, `os.stat` and `os.lstat` with little more than an entry in the call's `Journal`.

A shortcut makes the call itself, and takes the file's status from the result. It leaves every unusual use to the function's
hook, and otherwise gives the same facts as that would.
"""

from __future__ import annotations

import os
from os import fstat
from pathlib import PurePath
from stat import S_ISLNK, S_ISREG
from typing import Any, Final

from agentflow.execution.cache.observing.journal import MAX_ENTRIES
from agentflow.execution.cache.observing.observer import Observer
from agentflow.execution.cache.observing.patches import Hook
from agentflow.execution.cache.observing.uses import READ, WRITE, Use, use_of_stat
from agentflow.execution.file_facts.facts import secs_to_settle
from agentflow.execution.file_facts.folder_watch import WATCH
from agentflow.execution.file_facts.paths import folder_for, is_plain
from agentflow.execution.global_state.callers import caller

_USE_OF_MODE: Final = dict.fromkeys(("w", "wb", "wt"), WRITE)
if os.name == "posix":  # on Windows, `fstat` and `stat` give different times for `st_ctime`
    _USE_OF_MODE.update(dict.fromkeys(("r", "rb", "rt"), READ))

_PATH_OBJECTS: Final = (PurePath, os.DirEntry)


def call_open(
    observer: Observer, hook: Hook, original: Any, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Any:
    """Call `open`."""
    __tracebackhide__ = True
    mode = args[1] if len(args) > 1 else kwargs.get("mode", "r")
    use = _USE_OF_MODE.get(mode) if type(mode) is str else None
    # A cache hashes a file before it is read, and the watch of folders must be told of an opening beforehand.
    can_wait = use and not (observer.is_cached or WATCH.windows or "opener" in kwargs)
    key = _key_of(observer, use, args) if can_wait else None
    if key is not None:
        try:
            file = original(*args, **kwargs)
        except FileNotFoundError:
            observer.journal.setdefault(key, None)
            raise
        except Exception:  # the path may exist, as when its encoding is unknown
            observer.notice(hook, args, kwargs)
            raise
        if use is WRITE:
            observer.journal.setdefault(key, None)
            return file
        if status := _trusted_status(file):
            observer.journal.setdefault(key, status)
            return file
        file.close()
    observer.notice(hook, args, kwargs)
    return original(*args, **kwargs)


def _trusted_status(file: Any) -> os.stat_result | None:
    """Return the status of an open file, or None if the hook must examine the file before it is opened again."""
    try:
        status = fstat(file.fileno())
        can_change_unseen = secs_to_settle(status.st_mtime_ns, status.st_ctime_ns) and S_ISREG(status.st_mode)
    except Exception:  # the hook meets it again, and keeps the result from being used
        return None
    return None if can_change_unseen else status


def call_stat(
    observer: Observer, hook: Hook, original: Any, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Any:
    """Call `os.stat` or `os.lstat`."""
    __tracebackhide__ = True
    key = None if kwargs and kwargs.get("dir_fd") is not None else _key_of(observer, None, args)
    if key is not None:
        try:
            status = original(*args, **kwargs)
        except OSError:
            observer.journal.setdefault(key, None)
            raise
        if not S_ISLNK(status.st_mode):  # a fact describes the target of a link
            observer.journal.setdefault(key, status)
            return status
    observer.notice(hook, args, kwargs)
    return original(*args, **kwargs)


def _key_of(observer: Observer, use: Use | None, args: tuple[Any, ...]) -> tuple[Use, str, bytes] | None:
    """Return the journal's key for a use, by default that of `os.stat`. Return None if it needs the hook."""
    try:
        name = args[0]
        if type(name) is not str and isinstance(name, _PATH_OBJECTS):
            name = os.fspath(name)
        if type(name) is not str or not is_plain(name):
            return None
        stack = caller(3)  # this function, the shortcut and the proxy
        use = use or use_of_stat(stack)
        if use is None or stack.memos or stack.is_bookkeeping or len(observer.journal) >= MAX_ENTRIES:
            return None
        return use, name, folder_for(name)
    except Exception:  # the hook meets it again, and keeps the result from being used
        return None
