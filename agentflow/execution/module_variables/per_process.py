"""Tells a value that differs in each process from one that the program has changed."""

from __future__ import annotations

import ast
import os
import re
import stat
import tempfile
import time
import uuid
from pathlib import Path, PurePath
from types import SimpleNamespace
from typing import Any, Final, TypeAlias

from agentflow.execution.cache.fingerprints.code_origin import is_local
from agentflow.introspection.attributes import own_attributes
from agentflow.introspection.global_generators import given_seed
from agentflow.introspection.reach import SCALARS
from agentflow.introspection.source import parsed

SETTING_DIGITS: Final = 6
"""A float with more significant digits is taken for a time or a measurement. People write shorter ones."""

_RANDOM_UUID: Final = re.compile(r"[0-9a-f]{8}-?[0-9a-f]{4}-?4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}")

_UNIQUE_SOURCES: Final = frozenset(
    {"getpid", "mkdtemp", "token_bytes", "token_hex", "token_urlsafe", "urandom", "uuid1", "uuid4"}
)
"""The functions from which a module makes a name that no other process has."""

_CLOCK_UNITS: Final = (1, 10**3, 10**6, 10**9)
"""The units per second in which programs read the clock."""

_YEAR_SECS: Final = 365 * 24 * 3600

_MAX_ENTRIES: Final = 256

_MAX_CHARS: Final = 1000

Settings: TypeAlias = dict[tuple[str, ...], Any]
"""Plain values, by the names that lead to them."""


def entries_of(value: Any) -> dict[Any, Any]:
    """Return the public entries of a short dict, or the public attributes of one of the user's objects."""
    kind = type(value)
    entries: Any = {}
    if issubclass(kind, dict) and len(value) <= _MAX_ENTRIES:
        entries = dict(value)
    elif kind is SimpleNamespace or (is_local(kind.__module__) and not issubclass(kind, type)):
        entries = own_attributes(value)
    return {
        name: entry for name, entry in entries.items() if not (type(name) is str and name.startswith("_"))
    }


def is_setting(value: Any) -> bool:
    """Return whether a value looks like one that a person has chosen.

    Examples
    --------
    >>> list(map(is_setting, ["fast", 0.25, 1_700_000_000.123, [1]]))
    [True, True, False, False]
    """
    if type(value) is float:
        return float(f"{value:.{SETTING_DIGITS}g}") == value
    return value is None or type(value) is int or (type(value) is str and len(value) <= _MAX_CHARS)


def settings_in(value: Any, depth: int = 3) -> Settings:
    """Return the settings among the entries or attributes of a value, and among theirs.

    Examples
    --------
    >>> settings_in({"db": {"port": 1}, "rows": [], int: {"is_on": True}})
    {('db', 'port'): 1, ('int', 'is_on'): True}
    """
    found: Settings = {}
    for key, entry in entries_of(value).items():
        name = key.__name__ if isinstance(key, type) else key
        if type(name) is not str or len(found) >= _MAX_ENTRIES:
            continue
        if type(entry) is bool or is_setting(entry):
            found[name,] = entry
        elif depth > 1:
            found |= {(name, *path): inner for path, inner in settings_in(entry, depth - 1).items()}
    return found


def is_recent_time(number: float) -> bool:
    """Return whether a number may have been read from the clock while this program ran.

    Examples
    --------
    >>> list(map(is_recent_time, [time.time(), time.time_ns(), time.time() + 3600, 20_240_229]))
    [True, True, False, False]
    """
    now = time.time()
    # The extra second allows for rounding.
    return any(now - _YEAR_SECS < number / unit < now + 1 for unit in _CLOCK_UNITS)


def chosen_seed(generator: Any) -> int | None:
    """Return the `given_seed` of a generator, unless it is the time or the process id, which give each process its own."""
    seed = given_seed(generator)
    if seed is None or seed == os.getpid() or is_recent_time(seed):
        return None
    return seed


def belongs_to_process(own: Any, offered: Any, program_pid: int) -> bool:
    """Return whether two values differ only because each import has used its process id, a UUID or a temporary folder.

    Processes that shared such a value would overwrite each other's files.
    """
    if type(own) is type(offered) is tempfile.TemporaryDirectory:
        return belongs_to_process(own.name, offered.name, program_pid)
    if type(own) is type(offered) is dict and list(own) == list(offered):
        differing = [key for key in own if not _is_same_plain_value(own[key], offered[key])]
        return bool(differing) and all(
            belongs_to_process(own[key], offered[key], program_pid) for key in differing
        )
    if (
        type(own) is not type(offered)
        or not isinstance(own, int | str | PurePath | uuid.UUID)
        or own == offered
    ):
        return False
    if str(offered).replace(str(program_pid), str(os.getpid())) == str(own):
        return True
    if _RANDOM_UUID.sub("", str(own)) == _RANDOM_UUID.sub("", str(offered)):
        return len(str(own)) == len(str(offered))
    return len(str(own)) == len(str(offered)) and _is_temporary(str(own)) and _is_temporary(str(offered))


def _is_same_plain_value(own: Any, offered: Any) -> bool:
    is_plain = type(own) in SCALARS or isinstance(own, PurePath)
    return is_plain and type(own) is type(offered) and own == offered


def _is_temporary(path: str) -> bool:
    """Return whether a path is in a file or folder that `tempfile` has made. Only their owner has access to those."""
    folder = tempfile.gettempdir()
    if not path.startswith(folder + os.sep):
        return False
    made = Path(folder, path.removeprefix(folder + os.sep).partition(os.sep)[0])
    return made.exists() and not made.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO)


def is_unique_name(own: Any, offered: Any, file: str, name: str) -> bool:
    """Return whether two values may both come from a statement such as `PREFIX = uuid4().hex[:8]` in a module's file.

    Such a value cannot be told by its looks from one that a person has chosen. One of another length was assigned.
    """
    if type(own) is not type(offered) or not isinstance(own, str | bytes | PurePath):
        return False
    if len(os.fspath(own)) != len(os.fspath(offered)):
        return False
    tree, _ = parsed(file)
    for statement in ast.iter_child_nodes(tree):
        if isinstance(statement, ast.Assign | ast.AnnAssign):
            nodes = list(ast.walk(statement))
            assigned = {
                node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
            }
            called = {
                ast.unparse(node.func).rpartition(".")[2] for node in nodes if isinstance(node, ast.Call)
            }
            if name in assigned and called & _UNIQUE_SOURCES:
                return True
    return False
